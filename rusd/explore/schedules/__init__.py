"""Which schedules to run, and in which order.  Sans-IO.  Start reading in :mod:`.schedule`."""
