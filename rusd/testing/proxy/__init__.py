"""A proxy that adds faults in front of any etcd, and its command ``rusd fault-proxy``."""
