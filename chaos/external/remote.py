"""The way to the user's cluster, and what must be true before a run begins."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.config import Url
from rusd.environment import Environment

from ..clients.client import Address, CallError, Client, Credentials, Failed, opened
from ..clients.confinement import Confinement
from ..faults.base import FIRST_PROCESS
from ..history import Recorder
from ..model import WHOLE, Delete, Range, Revoke
from ..runs.run import RETRY_SECONDS, NotStartedError

REACH_SECONDS = 5.0
CLEAN_SECONDS = 20.0
LATEST_LEASES = 100
"""So many leases are revoked at the end.  Older ones have expired, because they live for a few seconds."""
_NO_ACCESS_CONTROL = "authentication is not enabled"
_REFUSALS = {
    "permission denied": "the user must be allowed to read and write all keys under {prefix}; choose their"
    " place with --prefix",
    "user name is empty": "log in with --user",
    "authentication failed": "check --user and the password",
}
"""Errors for which another try is of no use, each with advice."""


@attrs.define(eq=False)
class Remote:
    """The addresses that the user has given.  Those that members advertise are never used."""

    urls: Sequence[Url]
    credentials: Credentials
    confinement: Confinement
    environment: Environment
    recorder: Recorder
    processes: Iterator[int] = attrs.field(factory=lambda: itertools.count(FIRST_PROCESS))
    fault_ended: trio.lowlevel.ParkingLot = attrs.Factory(trio.lowlevel.ParkingLot)

    @property
    def size(self) -> int:
        """The number of addresses."""
        return len(self.urls)

    def client(self, member: int) -> AbstractAsyncContextManager[Client]:
        """Open a confined client, which begins at the address with the index ``member``."""
        addresses = [Address(url.host, url.port) for url in self.urls]
        return opened(addresses, member, self.environment, self.credentials, self.confinement)

    def describe(self, place: int) -> str:
        """Return the name of the address with the index ``place``."""
        return f"n{place + 1} ({self.urls[place].authority})"

    async def survey(self) -> dict[int, str]:
        """Check each address and the user's rights, and return the names of the voting members by their ids.

        This changes nothing.  Raises :class:`NotStartedError`.
        """
        if self.credentials.dialer is not None:
            try:
                await self.credentials.dialer.load()
            except OSError as error:
                raise NotStartedError(f"--cacert, --cert or --key cannot be used: {error}") from error
        lists = [await self._reach(place) for place in range(self.size)]
        for (one, first), (other, second) in itertools.combinations(enumerate(lists), 2):
            both = f"{self.describe(one)} and {self.describe(other)}"
            if first.header.cluster_id != second.header.cluster_id:
                raise NotStartedError(f"{both} belong to different clusters")
            if first.header.member_id == second.header.member_id:
                raise NotStartedError(f"{both} lead to the same member; give each member once")
        return {member.ID: member.name for member in lists[0].members if not member.isLearner}

    async def _reach(self, place: int) -> rpc_pb2.MemberListResponse:
        deadline = trio.current_time() + REACH_SECONDS
        while True:
            try:
                async with self.client(place) as client:
                    await client.send(Range(WHOLE, WHOLE))
                    await client.send(Delete(WHOLE, WHOLE))  # the prefix is new, so this only needs the right
                    members: rpc_pb2.MemberListResponse = await client.call(
                        "/etcdserverpb.Cluster/MemberList",
                        rpc_pb2.MemberListRequest(),
                        rpc_pb2.MemberListResponse,
                    )
                    return members
            except CallError as error:
                reason = str(error).removeprefix("not sent: ")
            for sign, advice in _REFUSALS.items():
                if sign in reason:
                    wanted = advice.format(prefix=self.confinement.prefix)
                    raise NotStartedError(f"{self.describe(place)} says {sign!r}: {wanted}")
            if _NO_ACCESS_CONTROL in reason and self.credentials.user:  # etcdctl goes on too
                self.credentials = Credentials(self.credentials.dialer)
            elif trio.current_time() > deadline:
                need = "a client certificate (--cert, --key)" if self.credentials.dialer else "TLS (--cacert)"
                hint = (
                    "" if reason.startswith("no connection") else f"; it may have no leader, or need {need}"
                )
                raise NotStartedError(f"{self.describe(place)} does not answer: {reason}{hint}")
            await trio.sleep(RETRY_SECONDS)

    async def clean_up(self) -> bool:
        """Remove the leases and the keys of this run.  Return whether that has succeeded."""
        leases = list(self.confinement.leases)[-LATEST_LEASES:]
        with trio.move_on_after(CLEAN_SECONDS):
            async with self.client(0) as client:
                while True:
                    try:
                        # A write whose client has given up may still be on its way.
                        while (await client.send(Delete(WHOLE, WHOLE))).results != (0,):
                            await trio.sleep(RETRY_SECONDS)
                        while leases:
                            await _revoke(client, leases[-1])
                            leases.pop()
                    except CallError:
                        client.move()
                        await trio.sleep(RETRY_SECONDS)
                    else:
                        return True
        return False


async def _revoke(client: Client, lease: int) -> None:
    try:
        await client.send(Revoke(lease))
    except Failed as error:
        if "lease not found" not in str(error):
            raise
