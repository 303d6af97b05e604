"""Whole runs: start a cluster, break it, and let it recover.  Start reading with ``run``."""
