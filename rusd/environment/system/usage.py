"""This process's resource usage, as reported by the operating system."""

import os
import resource
import sys
from contextlib import suppress
from pathlib import Path

lazy import psutil

from rusd.environment import system


def process_usage() -> dict[str, float]:
    """Return the standard Prometheus process metrics, keyed by name without the ``process_`` prefix.

    The network metrics are available only on Linux.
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
    try:
        process = psutil.Process()
        memory = process.memory_info()
        return {
            "open_fds": process.num_fds(),
            "start_time_seconds": process.create_time(),
            "virtual_memory_bytes": memory.vms,
            "resident_memory_bytes": memory.rss,
        }
    except OSError, psutil.Error:  # for example, no descriptor is free
        return {}


def _network_usage() -> dict[str, float]:
    """Return the byte counters of this process's network namespace, which other processes may share."""
    try:
        with open("/proc/self/net/netstat") as file:
            names, values = (line.split()[1:] for line in file if line.startswith("IpExt:"))
    except OSError, ValueError:
        return {}
    counts = dict(zip(names, values, strict=True))
    return {
        "network_receive_bytes_total": int(counts.get("InOctets", 0)),
        "network_transmit_bytes_total": int(counts.get("OutOctets", 0)),
    }


def processor_wait() -> float | None:
    """Return how many seconds the calling thread has spent runnable but waiting for a CPU.

    Returns None if the system doesn't report this.  A call takes about 10 microseconds.
    """
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            return int(file.read(100).split()[1]) / 1e9
    except OSError:
        return None


def resident_memory() -> int:
    """Return how many bytes of memory this process uses, or 0 if the system doesn't report this."""
    with suppress(OSError), open("/proc/self/statm", "rb", buffering=0) as file:
        return int(file.read(100).split()[1]) * resource.getpagesize()
    return 0


def usable_memory(root: str = "/") -> int:
    """Return how many bytes this process may use: the physical memory, or a lower limit that applies to it.

    ``root`` is the folder that contains ``proc`` and ``sys``.
    """
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    address_space, _ = resource.getrlimit(resource.RLIMIT_AS)
    if address_space != resource.RLIM_INFINITY:
        limits.append(address_space)
    for path in _cgroup_memory_files(Path(root)):
        with suppress(OSError, ValueError):  # a cgroup without a limit has no such file, or it says "max"
            limits.append(int(path.read_text()))
    return min(limits)


def _cgroup_memory_files(root: Path) -> list[Path]:
    """Return where the memory limits of this process's cgroup and its ancestors would be, in v2 and v1."""
    files = []
    with suppress(OSError):  # only Linux has cgroups
        for line in os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines():
            _, controllers, name = line.split(":", 2)
            if not controllers or "memory" in controllers.split(","):
                file = "memory.limit_in_bytes" if controllers else "memory.max"
                mount, group = root / "sys/fs/cgroup" / controllers, Path(name.lstrip("/"))
                files += [mount / folder / file for folder in (group, *group.parents)]
    return files


def usable_cores() -> int:
    """Return the number of cores that this process may run on."""
    cores = os.cpu_count() or 1
    if sys.platform == "linux":
        cores = len(os.sched_getaffinity(0))
    return cores


def ready_threads() -> float:
    """Return the number of other runnable threads on the machine.

    If ``/proc`` is not available, return the load average instead.
    """
    try:
        with open("/proc/loadavg", "rb") as file:
            return int(file.read().split()[3].partition(b"/")[0]) - 1
    except OSError:
        return os.getloadavg()[0]
