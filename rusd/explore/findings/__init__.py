"""From the first run to the verdict, and how a finding is told.  Start reading in :mod:`.exploration`."""
