"""A cluster of three servers on this machine, which communicate over the loopback interface."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from types import TracebackType
from typing import Self

import attrs
import trio

from benchmarks.servers import BenchmarkError, Server, Subject
from chaos.clients.client import Silence
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import real_environment
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import Client, connect

SIZE = 3
ELECTED_SECONDS = 60.0
POLL_SECONDS = 0.05
_STATUS = "/etcdserverpb.Maintenance/Status"


@attrs.frozen
class Status:
    """A Status response: the ids of the member and its leader, the applied index and the term."""

    member: int
    leader: int
    applied: int
    term: int


class Cluster:
    """Three members.

    As a context manager, it starts them and waits for a leader.  Afterwards it kills them and
    deletes their data.  The members advertise ``peer_urls``, if these are given.
    """

    def __init__(self, subject: Subject, folder: Path, peer_urls: Sequence[str] = ()) -> None:
        self.members = [Server(subject, folder / f"n{number}", f"n{number}") for number in range(SIZE)]
        for member, url in zip(self.members, peer_urls, strict=False):
            member.advertised_peer_url = url
        for member in self.members:
            member.initial_cluster = [f"{each.name}={each.peer_url}" for each in self.members]

    def __enter__(self) -> Self:
        for member in self.members:
            member.launch()
        try:
            self.leader()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for member in self.members:
            member.kill()
        for member in self.members:
            member.__exit__(kind, error, trace)

    def leader(self) -> Server:
        """Return the leader, once all members agree.

        Raises :class:`BenchmarkError` if they don't agree within a minute.
        """
        return trio.run(self.wait_for_leader)

    def followers(self) -> list[Server]:
        """Return the members that don't lead."""
        leader = self.leader()
        return [member for member in self.members if member is not leader]

    def through(self, member: Server) -> Through:
        """Return a target whose calls go to ``member``."""
        return Through(member, self)

    def cpu_seconds(self) -> float:
        """Return the CPU time that all running members have used so far."""
        return sum(member.cpu_seconds() for member in self.members if member.running)

    async def wait_for_leader(self) -> Server:
        """Like :meth:`leader`, for callers inside Trio."""
        with trio.move_on_after(ELECTED_SECONDS):
            while True:
                found = [await status(member) for member in self.members]
                leaders = {one.leader if one is not None else 0 for one in found}
                for member, one in zip(self.members, found, strict=True):
                    if one is not None and leaders == {one.member}:
                        return member
                await trio.sleep(POLL_SECONDS)
        for member in self.members:
            member.check()
        raise BenchmarkError(f"{self.members[0].subject.label}: no leader in {ELECTED_SECONDS:.0f} s")


@attrs.frozen
class Through:
    """A cluster that is reached through one of its members.  The CPU time is that of all members."""

    member: Server
    cluster: Cluster

    @property
    def address(self) -> str:
        """The address of the member."""
        return self.member.address

    def cpu_seconds(self) -> float:
        """Return the CPU time of the whole cluster."""
        return self.cluster.cpu_seconds()


def client_of(member: Server) -> AbstractAsyncContextManager[Client]:
    """Connect to a member, for the few calls that the load generator doesn't make."""
    return client_at(member.port)


def client_at(port: int) -> AbstractAsyncContextManager[Client]:
    """Connect to a port of this machine."""
    environment = real_environment()
    return connect(environment, "127.0.0.1", port, make_logger(Silence(), environment.clock))


async def status(member: Server, timeout: float = 1.0) -> Status | None:
    """Return a member's status, or ``None`` if it doesn't respond within ``timeout`` seconds."""
    request = rpc_pb2.StatusRequest().SerializeToString()
    try:
        async with client_of(member) as client:
            response = rpc_pb2.StatusResponse.FromString(
                await client.unary(_STATUS, request, timeout=timeout)
            )
    except StatusError, OSError:
        return None
    return Status(response.header.member_id, response.leader, response.raftAppliedIndex, response.raftTerm)
