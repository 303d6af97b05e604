"""The requests that the clients send.  ``WORKLOADS`` contains all workloads by name."""

from . import access, keys, leases, watches
from .base import Workload

WORKLOADS: dict[str, Workload] = {
    one.name: one for one in (*keys.WORKLOADS, *leases.WORKLOADS, *watches.WORKLOADS, *access.WORKLOADS)
}

__all__ = ["WORKLOADS", "Workload"]
