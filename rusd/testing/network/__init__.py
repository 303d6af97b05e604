"""The network between members that run as processes.  All their traffic passes through its proxies."""
