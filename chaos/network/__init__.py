"""The network between the members.  All their traffic passes through proxies of this tool."""
