"""How long ``etcd.restore`` takes for 1,000 changed keys, among 2,000 keys of 1 KB.

usage: python -m benchmarks.restore
"""

import statistics
import time

from rusd.testing import Cluster, Etcd

KEYS = 2000
CHANGED = 1000
ROUNDS = 9


def measure(etcd: Etcd | Cluster) -> list[float]:
    """Return the milliseconds of each restore.  Half of the changed keys are new, and half overwritten."""
    for number in range(KEYS):
        etcd.put(f"key/{number:04}", bytes(1000))
    saved = etcd.checkpoint()
    times = []
    for _ in range(ROUNDS):
        for number in range(KEYS - CHANGED // 2, KEYS + CHANGED // 2):
            etcd.put(f"key/{number:04}", b"1" * 1000)
        start = time.perf_counter()
        changes = etcd.restore(saved)
        times.append(1000 * (time.perf_counter() - start))
        assert changes == CHANGED
    return times


def main() -> None:
    """Print the times for a server and for a cluster of three."""
    for kind in Etcd, Cluster:
        with kind(etcd_binary="") as etcd:
            times = measure(etcd)
        print(f"{kind.__name__}: median {statistics.median(times):.0f} ms, at most {max(times):.0f} ms")


if __name__ == "__main__":
    main()
