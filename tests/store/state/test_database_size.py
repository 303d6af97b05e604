"""The size of the database grows with the state, and shrinks only by a defragmentation."""

import pytest

from etcdpb import rpc_pb2
from rusd.store.state import RequestKind, StateMachine
from rusd.store.state.database_size import DatabaseSize


class Database:
    def __init__(self) -> None:
        self.in_use = 0
        self.size = DatabaseSize(lambda: self.in_use)

    def use(self, in_use: int) -> tuple[int, bool]:
        """Return the size, and whether some of it is free."""
        self.in_use = in_use
        return self.size.measure(), self.size.has_freed_space


def test_the_size_is_the_peak_of_what_was_in_use() -> None:
    database = Database()
    assert [database.use(size) for size in (0, 50, 20, 70)] == [
        (0, False),
        (50, False),
        (50, True),
        (70, False),
    ]
    database.size.grow_to(60)
    assert database.use(20) == (70, True)
    database.size.grow_to(90)
    assert database.use(70) == (90, True)


@pytest.mark.parametrize("meanwhile", [0, 30, 80])
def test_a_defragmentation_frees_space_only_when_it_finishes(meanwhile: int) -> None:
    database = Database()
    database.in_use = 50
    database.size.begin_defragmentation()
    assert database.use(meanwhile) == (max(50, meanwhile), meanwhile < 50)
    database.size.finish_defragmentation()
    assert database.use(0) == (meanwhile, meanwhile > 0)


ALARM = {"memberID": 1, "alarm": rpc_pb2.NOSPACE}


@pytest.mark.parametrize(
    ("add", "remove", "size"),
    [
        (
            (RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=5)),
            (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1)),
            72,
        ),
        (
            (RequestKind.ALARM, rpc_pb2.AlarmRequest(action="ACTIVATE", **ALARM)),
            (RequestKind.ALARM, rpc_pb2.AlarmRequest(action="DEACTIVATE", **ALARM)),
            32,
        ),
        (
            (RequestKind.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name="r")),
            (RequestKind.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role="r")),
            66,
        ),
    ],
    ids=["lease", "alarm", "role"],
)
def test_what_was_removed_still_counts_although_the_size_was_not_asked_for(add, remove, size: int) -> None:
    machine = StateMachine()
    empty = machine.bytes_in_use()
    assert empty == machine.store.bytes_retained
    machine.apply(*add)
    assert machine.bytes_in_use() == empty + size
    machine.apply(*remove)
    assert (machine.bytes_in_use(), machine.database_size.measure()) == (empty, empty + size)
