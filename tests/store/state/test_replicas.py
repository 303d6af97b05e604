"""The same entries give the same results and state, however a replica came to its state.

The replicas keep running, apply in tiny steps, restart from their snapshots, install another's snapshot, or
restore a backup.  They start as after an import by 0.12.0, so a key's lease can be missing.
"""

import pytest

from etcdpb import auth_pb2, rusd_pb2
from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import ENDLESS, TimeBudget, finish, is_steps
from rusd.etcd_files import backend
from rusd.etcd_files.bbolt import Database
from rusd.store.mvcc import Compaction
from rusd.store.state import STATE_ERRORS, RequestKind, StateMachine, proposal, snapshot
from tests.etcd_files.backend.conftest import history_hash, save
from tests.store.state.random_requests import CONFIGURATION, KEYS, LEASES, ROLES, USERS, RandomRequests
from tests.store.state.test_snapshot import chunks
from tests.support.results import describe

REQUESTS = 250
TINY = Sizes(
    page=2, publish_at_once=2, many_leased_keys=2, lease_shards=3, chunk_records=3, compaction_records=2,
    slice_revisions=2, sort_run=4, sample_every=2,
)  # fmt: skip


def copy(source, into):
    """Load a snapshot of ``source`` into a machine, and return that."""
    cut = snapshot.cut(source, 9, 1, [1], [])
    snapshot.load(into, cut.header, chunks(cut))
    return into


def restored(source):
    machine = StateMachine()
    backend.import_database(machine, backend.Backend(Database(save(source))))
    return machine


def old_import(random):
    """Return a state with oddities that only data from etcd has, such as missing leases and roles."""
    machine = StateMachine()
    for key in random.sample(KEYS, random.randrange(8)):
        lease = random.choice([0, *LEASES])
        if lease and not machine.leases.exists(lease) and random.chance(0.4):
            machine.leases.grant(lease, random.choice([0, 5, -1]))
        machine.store.put(key, b"v", lease)
    if random.chance(0.7):
        users = [{"name": b"root", "roles": ["root"]}]
        users += [{"name": name.encode(), "roles": random.choices(ROLES[1:], k=3)} for name in USERS[1:]]
        roles = [
            auth_pb2.Role(name=name.encode(), keyPermission=[random.permission() for _ in range(3)])
            for name in ROLES[1:3]
        ]
        machine.auth.load(
            rusd_pb2.AuthState(enabled=random.chance(0.7), revision=20, users=users, roles=roles)
        )
    return machine


def apply(machine, kind, data, random):
    """Apply an entry, and return its result as text.  A compaction may advance between the steps."""
    try:
        if kind == CONFIGURATION:
            machine.check_configuration(data)
            return repr(machine.apply_configuration(data))
        entry = proposal.decode(data, lazily=machine.sizes is TINY)
        budget = TimeBudget(3, TINY) if machine.sizes is TINY else TimeBudget(1 << 30)
        result = machine.apply(entry.kind, entry.request, budget, entry.identity)
        while is_steps(result):
            budget.left = 3
            try:
                next(result)
            except StopIteration as end:
                result = end.value
            if machine.store.compactions and random.chance(0.3):
                machine.store.compactions[-1].step(2)
    except STATE_ERRORS as error:
        return "refused" if len(data) > 2000 else type(error).__name__  # steps may find another error first
    return "compacted" if isinstance(result, Compaction) else describe(result)


def state_of(machine):
    machine.store.check()  # the check of the users would reject their missing roles
    cut = snapshot.cut(machine, 9, 1, [1], [])
    return {
        "header": rusd_pb2.SnapshotHeader.FromString(cut.header),
        "history": b"".join(chunk[1:] for chunk in chunks(cut)),
        "hash": history_hash(machine),
        "size": machine.bytes_in_use(),
        "attached": {lease: machine.leases.keys(lease) for lease in machine.leases.ids()},
        "refused grants": {lease for lease in LEASES if machine.stray_key(lease)},
    }


def values_of(machine):
    return [(each.key, each.value, each.mod_revision) for each in machine.store.range(b"", b"\0").records]


def has_strays(machine):
    return any(map(machine.stray_key, LEASES))


def compare_replicas(seed, *, refuses_grants=True):
    random = RandomRequests(seed)
    origin = old_import(random)
    running = copy(origin, StateMachine())
    sizes = {"stepping": TINY, "restarting": SIZES, "restarting in steps": TINY, "installing": SIZES}
    replicas = {name: copy(origin, StateMachine(sizes=each)) for name, each in sizes.items()}
    for number in range(1, REQUESTS + 1):
        kind, request = random.next(running)
        proposer = random.choice([running, *replicas.values()])
        if kind == RequestKind.LEASE_GRANT and refuses_grants and proposer.stray_key(request.ID):
            continue
        data = request.SerializeToString()
        if kind != CONFIGURATION:
            data = proposal.encode(kind, 1, 1, number, request, identity=random.identity(running))
        expected = apply(running, kind, data, random)
        finish(running.store.compaction_steps(ENDLESS))
        for name, machine in replicas.items():
            if name == "installing" and random.chance(0.1):
                copy(running, machine)
                continue
            assert apply(machine, kind, data, random) == expected, (name, number, request)
            if machine.store.compactions and random.chance(0.4):
                machine.store.compactions[-1].step(random.choice([1, 5, 50]))
            if name.startswith("restarting") and random.chance(0.15):
                replicas[name] = copy(machine, StateMachine(sizes=machine.sizes))
        if random.chance(0.03):
            check_backup(running, replicas)
        if number % 10 == 0:
            state = state_of(running)
            for name, machine in replicas.items():
                assert state_of(machine) == state, (name, number)


def check_backup(running, replicas):
    """Restore a backup.  It becomes a replica, unless it differs because stray keys lose their leases."""
    if running.store.compact_revision == 0:  # etcd's format can't tell this from no compaction
        return
    machine = restored(replicas.get("restored", running))
    assert values_of(machine) == values_of(running)
    assert not machine.leases.missing
    if not has_strays(running):
        replicas["restored"] = machine


@pytest.mark.parametrize("seed", range(4))
def test_replicas_never_differ(seed):
    compare_replicas(seed)


@pytest.mark.long
def test_replicas_never_differ_in_over_50_000_requests():
    for seed in range(4, 224):
        compare_replicas(seed)


def test_replicas_differ_if_a_missing_lease_is_granted():
    with pytest.raises(AssertionError, match=r"restarting|installing"):
        compare_replicas(0, refuses_grants=False)
