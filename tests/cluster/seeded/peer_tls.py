"""An operator who switches peer TLS on or off, one member at a time.

The oracle: after each member is switched, all voters accept writes.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio

from etcdpb import rpc_pb2
from rusd.testing.certificates import Authority
from tests.cluster.seeded.faults import Faults
from tests.cluster.seeded.world import World
from tests.support.cluster import Machine

UPDATE_FIRST = "for each member, update its URL and then restart it"
RESTART_FIRST = "for each member, restart it and then update its URL"
URLS_FIRST = "update all URLs, and then restart each member"


@contextmanager
def certificate_flags() -> Iterator[dict[str, Any]]:
    """Provide the settings with which members accept only each other's certificate."""
    with TemporaryDirectory() as folder:
        authority = Authority(Path(folder))
        issued = authority.issue("member")
        yield {
            "peer_cert_file": str(issued.cert),
            "peer_key_file": str(issued.key),
            "peer_trusted_ca_file": str(authority.cert),
            "peer_client_cert_auth": True,
        }


class PeerTls:
    """Switches the members' TLS.  ``certificates`` comes from :func:`certificate_flags`."""

    def __init__(self, world: World, certificates: dict[str, Any]) -> None:
        self._world = world
        self._certificates = certificates
        self._is_on = False
        self._switched: set[Machine] = set()  # in the current switch
        self._all_have_certificates = False

    def url(self, machine: Machine) -> str:
        """Return the peer URL at which ``machine`` listens after its next start."""
        return _url(machine, secure=self._uses_tls(machine))

    def flags(self, machine: Machine) -> dict[str, Any]:
        """Return the settings for the next start of ``machine``."""
        urls = {"listen_peer_urls": self.url(machine), "initial_advertise_peer_urls": self.url(machine)}
        return urls | (self._certificates if self._all_have_certificates or self._uses_tls(machine) else {})

    def _uses_tls(self, machine: Machine) -> bool:
        return self._is_on != (machine in self._switched)

    async def switch(self, faults: Faults, bring_all_back: Callable[[], Awaitable[object]]) -> None:
        """Switch all members, which must be running.  ``bring_all_back`` waits until all accept writes."""
        world, chance = self._world, self._world.random
        order = chance.choice((UPDATE_FIRST, RESTART_FIRST, URLS_FIRST))
        machines = chance.sample(world.members, len(world.members))
        # A member without certificates can't connect to one that uses TLS, which these orders require.
        needs_certificates = order == (RESTART_FIRST if self._is_on else URLS_FIRST)
        world.log(f"switch peer TLS {'off' if self._is_on else 'on'}: {order}")
        await self._hand_out(needs_certificates or chance.random() < 0.3, machines, bring_all_back)
        if order == URLS_FIRST:
            for machine in machines:
                await self._update(machine)
                await world.pause(2)
                await bring_all_back()
        for machine in machines:
            if order == UPDATE_FIRST:
                await self._update(machine)
                await world.pause(2)
                await bring_all_back()
            self._switched.add(machine)
            await self._restart(machine)
            if order == RESTART_FIRST:
                await world.pause(2)
                await self._update(machine)
            await bring_all_back()
            # As on etcd, a broken connection can't be reestablished while URLs and listeners differ.
            if order != URLS_FIRST and chance.random() < 0.5:
                with trio.move_on_after(3):
                    await faults.play()
                await bring_all_back()
        self._is_on, self._switched = not self._is_on, set()

    async def _hand_out(
        self, to_all: bool, machines: Sequence[Machine], bring_all_back: Callable[[], Awaitable[object]]
    ) -> None:
        """Set whether members without TLS have certificates, and restart those that now need them."""
        must_restart = to_all and not self._all_have_certificates and not self._is_on
        self._all_have_certificates = to_all
        for machine in machines if must_restart else ():
            await self._restart(machine)
            await bring_all_back()

    async def _restart(self, machine: Machine) -> None:
        await self._world.kill(machine)
        await self._world.pause(1)
        await self._world.start(machine)

    async def _update(self, machine: Machine) -> None:
        world, url = self._world, _url(machine, secure=not self._is_on)
        world.log(f"change the URL of {machine.name} to {url}")

        async def is_changed() -> bool:
            through = await world.any_member()
            members = (
                await world.root.call(through, "Cluster/MemberList", rpc_pb2.MemberListRequest())
            ).members
            for member in members:
                if member.peerURLs[0].endswith(f":{machine.port + 1}"):
                    request = rpc_pb2.MemberUpdateRequest(ID=member.ID, peerURLs=[url])
                    await world.root.call(through, "Cluster/MemberUpdate", request)
                    return True
            return False

        await world.eventually(f"the URL of {machine.name} can be changed", is_changed)


def _url(machine: Machine, *, secure: bool) -> str:
    return machine.peer_url.replace("http:", "https:") if secure else machine.peer_url
