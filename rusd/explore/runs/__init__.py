"""One run of a test: the moves, the faults and the waiting.  Start reading in :mod:`.director`."""
