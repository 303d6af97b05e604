"""Count how many round trips between members a call needs, in the same way for rusd and etcd.

Links between members have a delay, and clients' links have none.  So a call's duration, divided by the
round-trip time, is the number of round trips that the client waited for.
"""

import base64
import enum
import itertools
import math
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.round_trips.kinds import KEY, KINDS, LEASE_SECONDS, PASSWORD, Caller, Kind
from tests.support.access import add_role, add_user, log_in
from tests.support.calls import Calls

MEMBERS = ("leader", "follower")
CALLS = (1, 100)
GROWS = 20
"""A measurement stops at this many round trips, which means that the count grows with the calls."""


class Setup(enum.Enum):
    """The state of access control, and the header that the client sends."""

    NO_USER = "no user"
    ROOT = "root exists"
    ENABLED = "enabled"
    OLD_TOKEN = "off, token"
    OLD_JWT = "off, JWT"
    BASIC = "off, Basic"


class Cell(NamedTuple):
    """One measurement: a number of ``calls`` of one kind are sent to a member."""

    kind: str
    setup: Setup
    member: str
    calls: int

    def __str__(self) -> str:
        return f"{self.calls} x {self.kind} at the {self.member} ({self.setup.value})"


Counts = dict[Cell, int]


@attrs.frozen
class World:
    """A running cluster of three members."""

    members: Mapping[str, Calls]
    """A connection to each of ``MEMBERS``."""
    set_delay: Callable[[float], None]
    """Sets the one-way delay between members, in seconds."""
    round_trip_seconds: float


def settings(setup: Setup, folder: Path) -> dict[str, Any]:
    """Return the members' settings.  Heartbeats are rare, so that a call that waits for one stands out."""
    chosen = {
        "heartbeat_interval": 1000,
        "election_timeout": 10_000,
        "bcrypt_cost": 4,
        "auth_token_ttl": 3600,
    }
    if setup is Setup.OLD_JWT:
        (folder / "key").write_text("0123456789abcdef" * 4)
        chosen["auth_token"] = f"jwt,sign-method=HS256,priv-key={folder / 'key'},ttl=1h"
    return chosen


def cells(setup: Setup) -> Iterator[tuple[Kind, Cell]]:
    """Yield all measurements that make sense with ``setup``."""
    for kind, member, calls in itertools.product(KINDS, MEMBERS, CALLS):
        if (calls == 1 or not kind.only_one) and (setup is Setup.ENABLED or not kind.needs_access_control):
            yield kind, Cell(kind.name, setup, member, calls)


async def measure(
    world: World,
    setup: Setup,
    wanted: Callable[[Cell], bool] = lambda _: True,
    *,
    tries: int,
    expected: Mapping[Cell, int],
) -> Counts:
    """Bring a new cluster into the state ``setup``, and measure the ``wanted`` cells.

    A busy machine can increase a count, and so can a call that just misses a batch.  So a cell whose count is
    above the ``expected`` one is measured up to ``tries`` times, each with a longer delay, and keeps its
    lowest count.
    """
    leader = world.members["leader"]
    await leader.put(KEY)
    lease, numbers = await leader.grant(LEASE_SECONDS), itertools.count()
    options, without_permissions = await _set_up(leader, setup)
    left = [(kind, cell) for kind, cell in cells(setup) if wanted(cell)]
    random.Random(setup.name).shuffle(left)  # otherwise all clusters would need the CPU at once
    counts: Counts = {}
    for attempt in range(1, tries + 1):
        seconds = attempt * world.round_trip_seconds
        for kind, cell in left:
            admin = Caller(world.members[cell.member], options, seconds / 10, lease, numbers)
            caller = attrs.evolve(admin, options=without_permissions) if kind.without_permissions else admin
            try:
                requests = await kind.prepare(admin, cell.calls)
                await admin.call("KV/Range", key=KEY)  # the member catches up, and the links become empty
                count = await _count(world, seconds, partial(kind.send, caller, kind.method, requests))
                counts[cell] = min(count, counts.get(cell, count))
            except* StatusError as errors:  # a machine that stalls makes calls time out
                if attempt == tries or errors.split(_is_timeout)[1] is not None:
                    raise
        left = [(kind, cell) for kind, cell in left if counts.get(cell, math.inf) > expected.get(cell, 0)]
    status = await leader.call("Maintenance/Status", rpc_pb2.StatusRequest(), **options)
    assert status.leader == status.header.member_id, "an election invalidated the counts"
    return counts


def _is_timeout(error: BaseException) -> bool:
    return isinstance(error, StatusError) and "timed out" in error.message


async def _set_up(leader: Calls, setup: Setup) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the call options for root, and for a user without permissions."""
    if setup is Setup.NO_USER:
        return {}, {}
    await add_role(leader, "root")
    await add_user(leader, "root", PASSWORD, ("root",))
    if setup is Setup.ROOT:
        return {}, {}
    await add_user(leader, "guest")
    await leader.call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    root = await log_in(leader, "root", PASSWORD)
    if setup is Setup.ENABLED:
        return root, await log_in(leader, "guest")
    await leader.call("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), **root)
    if setup is Setup.BASIC:
        return {"metadata": [("authorization", b"Basic " + base64.b64encode(b"proxy:secret"))]}, {}
    return root, {}


async def _count(world: World, round_trip_seconds: float, send: Callable[[], Awaitable[None]]) -> int:
    world.set_delay(round_trip_seconds / 2)
    began = trio.current_time()
    try:
        with trio.move_on_after(GROWS * round_trip_seconds):
            await send()
    finally:
        world.set_delay(0.0)
    round_trips = (trio.current_time() - began) / round_trip_seconds
    # Round down, because the head start and the work of the processes add to the time.
    return min(int(round_trips + 0.01), GROWS)
