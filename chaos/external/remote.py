"""Connections to the user's cluster, and the preflight checks before a run."""

import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.config import Url
from rusd.environment import Environment
from rusd.member.peers.http import get
from rusd.member.replica.peers import PeerError
from rusd.rpc.net.certificates import LibraryError

from ..clients.client import CALL_SECONDS, Address, CallError, Client, Credentials, NotSent, opened
from ..clients.confinement import Confinement
from ..clients.session import Session
from ..clients.translate import to_message
from ..faults.base import FIRST_PROCESS
from ..history import Recorder
from ..model import WHOLE, Delete, Put, Range, Revoke
from ..runs.observe import READER
from ..runs.recovery import RETRY_SECONDS
from ..runs.run import NotStartedError
from .metrics import Metrics

REACH_SECONDS = 5.0
METRICS_TIMEOUT_SECONDS = 2.0
SAMPLES = 5
"""An address is taken to belong to one member if this many consecutive connections reach that member."""
CLEAN_SECONDS = 20.0
LATEST_LEASES = 100
"""How many of the most recent leases to revoke at the end of a run.

Older leases have already expired, because their TTLs are only a few seconds.
"""
_NO_ACCESS_CONTROL = "authentication is not enabled"
_LEARNER = "not supported for learner"
_REFUSALS = {
    "permission denied": "the user must be allowed to read and write all keys under {prefix};"
    " use --prefix to choose a different prefix",
    "user name is empty": "log in with --user",
    "authentication failed": "check --user and the password",
}
"""Errors that are not worth retrying, each with advice for the user."""


@attrs.frozen
class Survey:
    """The cluster's layout, as discovered before a run.

    ``voters`` holds the voting members by id.  If each address belongs to one member, ``positions`` maps
    member ids to address indexes.  Both are empty behind a proxy that lists itself instead of the members.
    """

    voters: dict[int, rpc_pb2.Member]
    positions: dict[int, int]


@attrs.define(eq=False)
class Remote:
    """Access to the cluster through the user's addresses.  Advertised addresses are never used."""

    urls: Sequence[Url]
    credentials: Credentials
    confinement: Confinement
    environment: Environment
    recorder: Recorder
    processes: Iterator[int] = attrs.field(factory=lambda: itertools.count(FIRST_PROCESS))
    fault_ended: trio.lowlevel.ParkingLot = attrs.Factory(trio.lowlevel.ParkingLot)
    _names: dict[int, str] = attrs.field(factory=dict, init=False)

    @property
    def size(self) -> int:
        """The number of addresses."""
        return len(self.urls)

    def client(self, member: int) -> AbstractAsyncContextManager[Client]:
        """Open a client that is confined to the run's prefix, starting at the address index ``member``."""
        addresses = [Address(url.host, url.port) for url in self.urls]
        return opened(addresses, member, self.environment, self.credentials, self.confinement)

    def name(self, position: int) -> str:
        """Return the name of the member at the address index ``position``, or else "endpoint 1" and so on."""
        return self._names.get(position, f"endpoint {position + 1}")

    def describe(self, position: int) -> str:
        """Return the name and the address at index ``position``."""
        return f"{self.name(position)} ({self.urls[position].authority})"

    async def survey(self, *, for_faults: bool = False) -> Survey:
        """Check each address and the user's permissions, and find out which members the addresses reach.

        This does not modify the cluster.  Raises :class:`NotStartedError`.
        """
        if self.credentials.dialer is not None:
            try:
                await self.credentials.dialer.load()
            except LibraryError as error:
                raise NotStartedError(str(error)) from error
            except OSError as error:
                raise NotStartedError(f"--cacert, --cert or --key cannot be used: {error}") from error
        first, voters = await self._reach(0)
        if first.member_id not in voters:
            voters = {}
        if for_faults and not voters:
            raise NotStartedError(
                f"{self.describe(0)} is a proxy that lists itself instead of the members, as etcd's"
                " grpc-proxy does; a fault is safe only if all members are known to be up, so pass the"
                " members' own addresses"
            )
        if self.size == 1:  # only the later health checks can tell whether this is a load balancer
            return self._learn_names(Survey(voters, {first.member_id: 0} if len(voters) == 1 else {}))
        members = []
        for position in range(self.size):
            headers = [(await self._reach(position))[0] for _ in range(SAMPLES)]
            if any(header.cluster_id != first.cluster_id for header in headers):
                raise NotStartedError(
                    f"{self.describe(0)} and {self.describe(position)} belong to different clusters"
                )
            members.append({header.member_id for header in headers})
        if not voters or any(len(behind) > 1 for behind in members):
            return Survey(voters, {})
        positions: dict[int, int] = {}
        for position, (member,) in enumerate(members):
            if (other := positions.setdefault(member, position)) != position:
                raise NotStartedError(
                    f"{self.describe(other)} and {self.describe(position)} reach the same member; list each"
                    " member only once, or if an address has failed over, start its original member"
                )
        return self._learn_names(Survey(voters, positions))

    def _learn_names(self, survey: Survey) -> Survey:
        """Remember each member's own name.  etcd allows duplicates, which would be ambiguous."""
        uses = Counter(voter.name for voter in survey.voters.values())
        for member, voter in survey.voters.items():
            if member in survey.positions and voter.name and uses[voter.name] == 1:
                self._names[survey.positions[member]] = voter.name
        return survey

    async def metrics(self, position: int) -> Metrics | None:
        """Return the metrics of the member behind an address, or None if there are none now."""
        asked = self.recorder.now()
        url, dialer = str(self.urls[position]), self.credentials.dialer
        try:
            _, page = await get(
                self.environment, url, "/metrics", timeout=METRICS_TIMEOUT_SECONDS, dialer=dialer
            )
        except PeerError:
            return None
        return Metrics.parse(page.decode(errors="replace"), asked)

    async def _reach(self, position: int) -> tuple[rpc_pb2.ResponseHeader, dict[int, rpc_pb2.Member]]:
        deadline = trio.current_time() + REACH_SECONDS
        while True:
            try:
                async with self.client(position) as client:
                    await client.send(Delete(WHOLE, WHOLE))  # the prefix is new, so this just tests access
                    return await list_voters(client, CALL_SECONDS)
            except NotSent as error:
                reason, was_connected = error.reason, error.was_connected
            except CallError as error:
                reason, was_connected = str(error), True
            for sign, advice in _REFUSALS.items():
                if sign in reason:
                    wanted = advice.format(prefix=self.confinement.prefix)
                    raise NotStartedError(f"{self.describe(position)} returned {sign!r}: {wanted}")
            if _NO_ACCESS_CONTROL in reason and self.credentials.user:  # etcdctl also ignores this
                self.credentials = Credentials(self.credentials.dialer)
            elif trio.current_time() > deadline and _LEARNER in reason:
                raise NotStartedError(
                    f"{self.describe(position)} is a learner, which does not serve clients; omit its address,"
                    " and note that $MEMBER counts only the other addresses"
                )
            elif trio.current_time() > deadline:
                need = "a client certificate (--cert, --key)" if self.credentials.dialer else "TLS (--cacert)"
                hint = f"; it may have no leader, or need {need}" if was_connected else ""
                raise NotStartedError(f"{self.describe(position)} does not answer: {reason}{hint}")
            await trio.sleep(RETRY_SECONDS)

    async def clean_up(self) -> bool:
        """Remove this run's keys and leases, and return whether the keys are gone.

        Leases don't affect the result, because any that are left expire on their own.
        """
        leases = list(self.confinement.leases)[-LATEST_LEASES:]
        is_empty = False
        with trio.move_on_after(CLEAN_SECONDS):
            async with self.client(0) as client:
                while True:
                    try:
                        # A write may still be in flight after its client gave up.
                        while (await client.send(Delete(WHOLE, WHOLE))).results != (0,):
                            await trio.sleep(RETRY_SECONDS)
                        is_empty = True
                        while leases:
                            await _revoke(client, leases[-1])
                            leases.pop()
                    except CallError:
                        client.move()
                        await trio.sleep(RETRY_SECONDS)
                    else:
                        break
        return is_empty


class Marks:
    """Writes a marker key to check that the cluster accepts writes.  ``error`` holds the latest error."""

    def __init__(self, remote: Remote) -> None:
        self.error = "no response"
        self._remote = remote
        self._process = next(remote.processes)
        self._puts = (Put("mark", f"{self._process}.{number}") for number in itertools.count(1))

    async def write(self, seconds: float, position: int = 0) -> int:
        """Write the marker key, trying address ``position`` first.  Return the revision, or 0 on timeout."""
        self.error = "no response"
        with trio.move_on_after(seconds):
            async with self._remote.client(position) as client:
                session = Session(self._process, "mark", client, self._remote.recorder, lambda: 0.0)
                while (answer := await session.do(next(self._puts))) is None:
                    self.error = session.error
                return answer.revision
        return 0

    async def read_all(self, seconds: float, position: int) -> bool:
        """Read all keys, so that the history shows lost writes even before a watcher reconnects."""
        self.error = "no response"
        with trio.move_on_after(seconds):
            async with self._remote.client(position) as client:
                session = Session(0, READER, client, self._remote.recorder, lambda: 0.0)
                while await session.do(Range(WHOLE, WHOLE)) is None:
                    self.error = session.error
                return True
        return False


async def list_voters(
    client: Client, seconds: float
) -> tuple[rpc_pb2.ResponseHeader, dict[int, rpc_pb2.Member]]:
    """Return a response header and the voting members by id.  Raises :class:`CallError`."""
    # A lagging member would send an old list, and etcd 3.4 can't be asked for a linearizable one.
    read = await client.call(*to_message(Range("health")), seconds)
    request, response_type = rpc_pb2.MemberListRequest(), rpc_pb2.MemberListResponse
    members = (await client.call("/etcdserverpb.Cluster/MemberList", request, response_type, seconds)).members
    return read.header, {member.ID: member for member in members if not member.isLearner}


async def _revoke(client: Client, lease: int) -> None:
    try:
        await client.send(Revoke(lease))
    except CallError as error:  # etcd's grpc-proxy keeps the text, but changes the status code
        if "lease not found" not in str(error):
            raise
