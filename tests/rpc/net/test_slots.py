"""How descriptors are divided, and which connection makes room."""

from __future__ import annotations

import attrs
import pytest

from rusd.rpc.net.slots import Slots, share_descriptors


@attrs.define(eq=False)
class Connection:
    busy: bool = False
    closed: bool = False
    reads: int = 0

    def activity(self) -> int:
        return self.reads

    def is_busy(self) -> bool:
        return self.busy

    def close(self) -> None:
        self.closed = True


@pytest.mark.parametrize("limit", [256, 1024, 4096, 65_536, 1_048_576])
@pytest.mark.parametrize("listeners", [4, 20])
def test_all_shares_together_leave_descriptors_for_the_log(limit: int, listeners: int) -> None:
    shares = share_descriptors(listeners, limit)
    assert limit - sum(attrs.astuple(shares)) - 4 * listeners == 62


def test_the_oldest_idle_connection_makes_room_but_no_new_one() -> None:
    slots = Slots(4, closes_idle=True, grace_seconds=1.0)
    connections = [Connection(busy=True), Connection(), Connection(), Connection()]
    for now, connection in enumerate(connections):
        slots.add(connection, now)
    slots.make_room(3.5)
    assert [connection.closed for connection in connections] == [False, True, False, False]
    slots.make_room(3.5)
    slots.make_room(3.5)
    assert [connection.closed for connection in connections] == [False, True, True, False]


def test_a_client_between_two_calls_is_spared_until_it_falls_silent() -> None:
    slots = Slots(1, closes_idle=True, grace_seconds=1.0, spares_active=True)
    connection = Connection()
    slots.add(connection, 0)
    for now in range(5):
        connection.reads += 1
        slots.make_room(now)
    slots.make_room(4.5)
    assert not connection.closed
    slots.make_room(5)
    assert connection.closed
