"""Random histories have equal hashes on rusd and on a real etcd, also after a ``kill -9``.

The hash covers every stored byte of the history: revisions, sub-revisions, tombstones, and what each
compaction keeps.  So it proves more than any other response.  Each history is hashed at several revisions,
before and after each of its compactions.

The histories compact only with ``physical=true``.  etcd's hash skips the entries that a running compaction
has yet to remove, unless the compaction keeps nothing at all.  In that case, etcd's own hash depends on the
progress of the removal.
"""

import contextlib
import random
from pathlib import Path

import pytest

from etcdpb import rpc_pb2
from tests.differential.conftest import Pair
from tests.differential.generator import LEASES, Generator
from tests.differential.lockstep import Lockstep
from tests.differential.steps import FROM_KEY, Call, Step
from tests.support.processes import Server, kind_under_test

HISTORY_KINDS = ("KV/Put", "KV/DeleteRange", "KV/Txn", "KV/Compact", "Lease/LeaseGrant", "Lease/LeaseRevoke")
FAST_SEEDS, LONG_SEEDS = range(2), [*range(2, 5), *range(200, 250)]
STEPS = 250
RESTARTS = 3


def next_change(generator: Generator, lockstep: Lockstep) -> Step:
    """Return the generator's next step that changes the store."""
    while True:
        step = generator.next(lockstep.view)
        if isinstance(step, Call) and step.name in HISTORY_KINDS:
            if isinstance(step.request, rpc_pb2.CompactionRequest):
                if step.request.revision == 0:
                    continue  # from then on, HashKV of revision 0 is that compaction's hash, until a restart
                step.request.physical = True
            return step


def hash_everywhere(lockstep: Lockstep, chance: random.Random, *, remembered: bool = True) -> None:
    """Compare the hashes of the current revision, of the oldest readable ones, and of some in between.

    At the revision of a compaction, servers return the hash that the compaction computed.  etcd forgets that
    hash at a restart, but rusd has it again if it replays the compaction from its log.  ``remembered=False``
    skips that revision.
    """
    view = lockstep.view
    oldest = max(view.compacted, 1)
    revisions = {
        0,
        view.revision,
        oldest,
        oldest + 1,
        *(chance.randint(oldest, view.revision) for _ in range(3)),
    }
    if not remembered:
        revisions.discard(view.compacted)
    for revision in sorted(revisions):
        lockstep.run(Call("Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=revision)))


def play(lockstep: Lockstep, generator: Generator, chance: random.Random, *, remembered: bool = True) -> None:
    """Run the next part of a random history."""
    hash_everywhere(lockstep, chance, remembered=remembered)
    for number in range(STEPS):
        step = next_change(generator, lockstep)
        lockstep.run(step)
        compacted = isinstance(step, Call) and step.name == "KV/Compact"
        if compacted or number % 25 == 24:
            hash_everywhere(lockstep, chance, remembered=remembered)


@pytest.mark.parametrize("seed", FAST_SEEDS)
def test_equal_histories_have_equal_hashes(pair: Pair, seed: int) -> None:
    with pair() as lockstep:
        play(lockstep, Generator(f"history {seed}"), random.Random(f"hashes of {seed}"))


@pytest.mark.long
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_many_equal_histories_have_equal_hashes(pair: Pair, seed: int) -> None:
    test_equal_histories_have_equal_hashes(pair, seed)


def compare_everything(lockstep: Lockstep) -> None:
    """Compare the keys at several revisions, the leases, the members and the status."""
    view = lockstep.view
    for revision in {0, view.revision, max(view.compacted, 1), max(view.compacted + 1, view.revision // 2)}:
        everything = rpc_pb2.RangeRequest(key=FROM_KEY, range_end=FROM_KEY, revision=revision)
        lockstep.run(Call("KV/Range", everything))
    lockstep.run(Call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()))
    for lease in LEASES:
        lockstep.run(Call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)))
    lockstep.run(Call("Cluster/MemberList", rpc_pb2.MemberListRequest(linearizable=True)))
    lockstep.run(Call("Maintenance/Status", rpc_pb2.StatusRequest()))


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_histories_continue_alike_after_each_kill(tmp_path: Path, seed: int) -> None:
    generator, chance = Generator(f"killed history {seed}"), random.Random(f"hashes of killed {seed}")
    folders = [tmp_path / name for name in ("reference", "actual")]
    for folder in folders:
        folder.mkdir()
    view = None
    with Server("etcd", folders[0]) as reference, Server(kind_under_test(), folders[1]) as actual:
        for _ in range(RESTARTS):
            with contextlib.closing(Lockstep(reference.target, actual.target, view)) as lockstep:
                compare_everything(lockstep)
                play(lockstep, generator, chance, remembered=False)
                view = lockstep.view
            for server in (reference, actual):
                server.kill()
                server.start()
        with contextlib.closing(Lockstep(reference.target, actual.target, view)) as lockstep:
            compare_everything(lockstep)
