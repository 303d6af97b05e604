"""Clients that write, read and watch keys.  The checkers of ``rusd chaos`` verify their history."""

import itertools
from collections.abc import Sequence
from contextlib import suppress

import attrs
import trio

from chaos.checkers.judge import judge
from chaos.clients.translate import to_answer, to_event, to_message
from chaos.history import OK, UNKNOWN, Delivery, End, Hash, Operation, Recorder, Run, Watch
from chaos.model import WHOLE, Put, Range
from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.world import World, metadata
from tests.support.cluster import Machine

KEYS = tuple(f"k{number}" for number in range(5))
CLIENTS = 4
WATCHERS = 3


class Keys:
    """The workload on the keys that start with "k".  ``is_shared`` means that other clients write too."""

    def __init__(self, world: World, *, is_shared: bool) -> None:
        self._world = world
        self._recorder = Recorder(world.now)
        self.history = self._recorder.history
        if is_shared:
            self._recorder.add(Run(0, 0, 0.0, (), (), "rusd", endpoints=("in memory",)))
        self._values = (f"v{number}" for number in itertools.count(1))
        self._processes = itertools.count(CLIENTS)
        self._watched = dict.fromkeys(range(WATCHERS), 1)  # the last revision that each watcher received

    async def use(self, max_pause_seconds: float) -> None:
        """Write and read until cancelled."""
        async with trio.open_nursery() as nursery:
            for process in range(CLIENTS):
                nursery.start_soon(self._client, process, max_pause_seconds)

    async def watch(self) -> None:
        """Record all events until cancelled."""
        async with trio.open_nursery() as nursery:
            for number in self._watched:
                nursery.start_soon(self._watch, number)

    async def write(self, machine: Machine) -> int:
        """Put a key, and return the revision.  Raises :class:`StatusError`."""
        return await self._send(next(self._processes), machine, Put("klast", next(self._values)))

    async def write_once(self, machine: Machine) -> None:
        """Put a key that no other call uses."""
        value = next(self._values)
        with suppress(StatusError):
            await self._send(next(self._processes), machine, Put(f"k{value}", value))

    async def _client(self, process: int, max_pause_seconds: float) -> None:
        chance = self._world.random
        while True:
            machine, key = await self._world.any_member(), chance.choice(KEYS)
            request = Put(key, next(self._values)) if chance.random() < 0.6 else Range(key)
            with suppress(StatusError):
                await self._send(process, machine, request)
            await self._world.pause(max_pause_seconds)

    async def _send(self, process: int, machine: Machine, request: Put | Range) -> int:
        """Send a request as the client ``process``, record it, and return the response's revision."""
        now, number = self._world.now, self._recorder.next_id()
        operation = Operation(number, process, _index(machine), "random", request, now(), None, UNKNOWN)
        path, message, _ = to_message(request)
        try:
            response = await self._world.root.call(machine, path.removeprefix("/etcdserverpb."), message)
            operation = attrs.evolve(operation, returned=now(), outcome=OK, answer=to_answer(response))
        except StatusError as error:
            operation = attrs.evolve(operation, error=error.message)
            raise
        finally:
            self._recorder.add(operation)
        return int(response.header.revision)

    async def _watch(self, number: int) -> None:
        """Watch at one member after another, and record the events."""
        for session in itertools.count(1):
            await trio.sleep(0.05)
            machine = await self._world.any_member()
            with suppress(StatusError):
                await self._watch_at(machine, number, session)

    async def _watch_at(self, machine: Machine, number: int, session: int) -> None:
        world, name, start = self._world, f"w{number}", self._watched[number] + 1
        self._recorder.add(Watch(name, session, _index(machine), WHOLE, WHOLE, start, world.now()))
        create = rpc_pb2.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=start)
        async with machine.open("Watch/Watch", metadata=metadata(world.root.token)) as stream:
            await stream.send(rpc_pb2.WatchRequest(create_request=create))
            while (response := await stream.receive()) is not None and not response.canceled:
                if events := tuple(map(to_event, response.events)):
                    self._watched[number] = events[-1].kv.mod
                    self._recorder.add(Delivery(name, session, world.now(), response.header.revision, events))
        await world.root.renew(machine)

    async def check(self, voters: Sequence[Machine]) -> None:
        """Record the end of the run, and check the history.  All other writers must have stopped."""
        world, revision = self._world, 0

        async def all_have_the_last_write() -> bool:
            nonlocal revision
            revision = await self.write(voters[0])
            for machine in voters:
                await self._send(next(self._processes), machine, Range("klast"))
                request = rpc_pb2.HashKVRequest(revision=revision)
                response = await world.root.call(machine, "Maintenance/HashKV", request)
                # The checker compares only hashes of the same revisions, and nothing was compacted.
                assert (response.hash_revision, response.compact_revision) == (revision, -1)
                self._recorder.add(Hash(_index(machine), world.now(), revision, response.hash, -1))
            return True

        async def watchers_have_it() -> bool:
            return min(self._watched.values()) >= revision

        await world.eventually("all voters have the last write", all_have_the_last_write)
        await world.eventually("all watchers have the last write", watchers_have_it)
        self._recorder.add(End(world.now(), revision, tuple(f"w{number}" for number in self._watched)))
        verdict = judge(self.history)
        assert verdict.passed, "\n".join([verdict.line(), *(one.text for one in verdict.to_show[:5])])


def _index(machine: Machine) -> int:
    return int(machine.name.removeprefix("n"))
