"""Skipping equivalent orders on a real server, with generated programs that use watches, leases and locks."""

import random

import pytest

from rusd.explore import run_test
from tests.explore import programs
from tests.explore.programs import EtcdError, encode, post

OPERATIONS = ("get", "stale get", "put", "create", "delete", "oldest", "leased put", "watch", "lock")


def perform(address, name, operation, key, seen):
    """Perform one operation, and return what it observed."""
    value = f"{name}{len(seen)}{seen[-1:]}"
    match operation:
        case "get" | "stale get":
            return programs.get(address, key, serializable=operation != "get")
        case "put" | "create":
            return getattr(programs, operation)(address, key, value)
        case "delete":
            return programs.delete(address, key)
        case "oldest":
            order = {"sort_target": "CREATE", "sort_order": "ASCEND"}
            return programs.get(address, "k", range_end=encode("l"), **order)
        case "leased put":
            return programs.put(address, key, value, programs.grant(address))
        case "watch":  # the actor's own write guarantees an event
            revision = programs.read(address, key)[1]
            programs.put(address, key, value)
            events = next(programs.watch(address, key, revision + 1)).get("events", [{"kv": {}}])
            return events[0]["kv"].get("value")
    lease = programs.grant(address)
    programs.lock(address, "lock", lease)
    found = programs.get(address, key)
    post(address, "lease/revoke", ID=lease)
    return found


def actor(name, code):
    def run(address):
        seen = []
        for operation, key in code:
            try:
                seen.append(perform(address, name, operation, key, seen))
            except EtcdError:
                return [*seen, "failed"]
        return seen

    return run


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_skipping_reaches_the_results_of_the_full_search(seed):
    rng = random.Random(seed)
    codes = [[(rng.choice(OPERATIONS), rng.choice(["kx", "ky"])) for _ in range(2)] for _ in "ab"]
    faults = rng.sample(["applied", "late", "expire", "break-watch", "compact", "stale"], 2)
    results = {True: set(), False: set()}
    coverage = {}
    for skips in (True, False):

        def test(etcd, skips=skips):
            run = etcd.explore(
                *map(actor, "ab", codes, strict=False), faults=faults, runs=10**6, skip_equivalent=skips
            )
            results[skips].add(repr((run.results, etcd.items("k"))))

        coverage[skips] = run_test(test, remember=False)
    print(f"{coverage[True]} | {coverage[False]}")
    assert results[True] == results[False]
