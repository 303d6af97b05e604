"""The operating system's figures about this process."""

from __future__ import annotations

import os
import resource
import sys

from rusd.environment import system


def process_usage() -> dict[str, float]:
    """Return what Prometheus' client libraries report of a process, by their names without ``process_``.

    Only Linux has the numbers of the network.
    """
    usage = resource.getrusage(resource.RUSAGE_SELF)
    numbers: dict[str, float] = {"cpu_seconds_total": usage.ru_utime + usage.ru_stime}
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    numbers["max_fds"] = limit
    memory_limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    numbers["virtual_memory_max_bytes"] = (
        2**64 - 1 if memory_limit == resource.RLIM_INFINITY else memory_limit
    )
    return numbers | _network_usage() | (_own_usage() if system.has_psutil() else {})


def _own_usage() -> dict[str, float]:
    import psutil

    try:
        process = psutil.Process()
        memory = process.memory_info()
        return {
            "open_fds": process.num_fds(),
            "start_time_seconds": process.create_time(),
            "virtual_memory_bytes": memory.vms,
            "resident_memory_bytes": memory.rss,
        }
    except (OSError, psutil.Error):  # for example, no descriptor is free
        return {}


def _network_usage() -> dict[str, float]:
    """Return how many bytes went through the network of this process, which other processes may share."""
    try:
        with open("/proc/self/net/netstat") as file:
            names, values = (line.split()[1:] for line in file if line.startswith("IpExt:"))
    except (OSError, ValueError):
        return {}
    counts = dict(zip(names, values, strict=True))
    return {
        "network_receive_bytes_total": int(counts.get("InOctets", 0)),
        "network_transmit_bytes_total": int(counts.get("OutOctets", 0)),
    }


def processor_wait() -> float | None:
    """Return for how many seconds the calling thread has been ready to run, but has had no processor.

    Returns None if the system doesn't tell.  A call takes about 10 microseconds.
    """
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            return int(file.read(100).split()[1]) / 1e9
    except OSError:
        return None


def usable_cores() -> int:
    """Return on how many cores this process may run."""
    cores = os.cpu_count() or 1
    if sys.platform == "linux":
        cores = len(os.sched_getaffinity(0))
    return cores


def ready_threads() -> float:
    """Return how many other threads run or wait for a core now.  Without ``/proc``, it is an average."""
    try:
        with open("/proc/loadavg", "rb") as file:
            return int(file.read().split()[3].partition(b"/")[0]) - 1
    except OSError:
        return os.getloadavg()[0]
