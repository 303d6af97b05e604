"""The network as the tool sees it: the addresses that the user gives, and the proxies behind them."""

import itertools
from contextlib import suppress

import trio

from rusd.config import Url
from rusd.environment.memory_network import MemoryChannel
from tests.chaos.external.worlds.plan import Harm, Way
from tests.chaos.external.worlds.world import LEARNER, TOOL, World
from tests.support.channels import channel_pair

PASSWORD = "the password of the tool"
_PORT = 2379
_WATCH = b"/etcdserverpb.Watch/Watch"
_WEIGHT = 20
_BRISK_SECONDS = 0.15
_SLUGGISH_SECONDS = 0.3


def url_of(name: str) -> Url:
    """Return the address of a member or a load balancer.  Members advertise other ones."""
    return Url("http", f"{name}.invalid", _PORT)


class Gateway:
    """The tool's transport.  It counts the ``logins``, and notes ``strays``: calls to other addresses."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._plan = plan = world.plan.addresses
        self._members = [*world.voters, *([LEARNER] if plan.has_learner else [])]
        self.logins = 0
        self.strays: list[str] = []
        self.is_closed = False
        self._watches: list[MemoryChannel] = []
        self._no_watches_until = 0.0
        match plan.way:
            case Way.DIRECT | Way.FAILING_OVER:
                names = self._members
            case Way.ALL_BUT_ONE:
                names = self._members[1:]
            case Way.ONE_MEMBER:
                names = [LEARNER if plan.has_learner else self._members[plan.first]]
            case _:
                names = ["balancer"]
        self.urls = [url_of(name) for name in names]
        self._names = {(url.host, url.port): name for url, name in zip(self.urls, names, strict=True)}
        self._rotation = itertools.cycle(self._one_round())

    def _one_round(self) -> list[str]:
        """Return the members that a load balancer chooses, one for each connection."""
        first = self._members[self._plan.first]
        if self._plan.way is Way.STANDBY:
            return [first]
        if self._plan.way is Way.WEIGHTED:
            others = itertools.cycle(name for name in self._members if name != first)
            return [*itertools.islice(others, _WEIGHT), first]
        return self._members

    async def connect(self, host: str, port: int) -> MemoryChannel:
        await trio.lowlevel.checkpoint()
        if (host, port) not in self._names:
            self.strays.append(f"{host}:{port}")
            raise ConnectionRefusedError
        for name in self._candidates(self._names[host, port]):
            with suppress(ConnectionRefusedError):
                return self._tapped(await self._connect_to(name))
        raise ConnectionRefusedError

    def _candidates(self, name: str) -> list[str]:
        """Return the members that an address tries, in order."""
        if self.is_closed:
            return []
        if self._plan.way in (Way.DIRECT, Way.ALL_BUT_ONE, Way.ONE_MEMBER):
            return [name]
        start = self._members.index(name if name in self._members else next(self._rotation))
        order = self._members[start:] + self._members[:start]
        return [each for each in order if not (self._plan.checks_health and self._world.outage_of(each))]

    async def _connect_to(self, name: str) -> MemoryChannel:
        outage, cluster = self._world.outage_of(name), self._world.cluster
        if outage and outage.harm is Harm.HANG:  # the kernel accepts the connection, but nothing responds
            return channel_pair()[0]
        return await cluster.network.connect("127.0.0.1", cluster[name].port, machine=TOOL)

    def _tapped(self, channel: MemoryChannel) -> MemoryChannel:
        send, wait, opened = channel.try_send, channel.wait_readable, trio.current_time()

        def try_send(data: bytes) -> int:
            if not self._plan.has_metrics and bytes(data).startswith(b"GET "):
                channel.reset()
            if _WATCH in bytes(data):
                self._watches.append(channel)
                if trio.current_time() < self._no_watches_until:
                    channel.reset()
            sent = send(data)
            self.logins += bytes(data[:sent]).count(PASSWORD.encode())
            return sent

        async def wait_readable() -> None:
            await wait()
            if self._plan.is_sluggish and trio.current_time() > opened + _BRISK_SECONDS:
                await trio.sleep(_SLUGGISH_SECONDS)

        channel.try_send, channel.wait_readable = try_send, wait_readable
        return channel

    async def keep_cutting(self, seconds: float) -> None:
        """Keep resetting all connections, as a proxy does when its configuration is reloaded."""
        while True:
            await trio.sleep(seconds)
            self.cut()

    def cut(self) -> None:
        """Reset all connections."""
        for name in self._members:
            self._world.cluster.network.reset_connections(TOOL, name)

    def refuse_watches(self, seconds: float) -> None:
        """Reset the connections that carry a watch, now and for ``seconds``."""
        self._no_watches_until = max(self._no_watches_until, trio.current_time() + seconds)
        while self._watches:
            self._watches.pop().reset()
