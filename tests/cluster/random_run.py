"""A cluster of whole servers under load and faults, all of them chosen by one seed.

Everything is real but the network, the disks and the clock.  The checkers of ``rusd chaos`` judge the run.
"""

from __future__ import annotations

import itertools
import math
import random
from contextlib import suppress

import attrs
import trio

from chaos.checkers.judge import judge
from chaos.clients.translate import to_answer, to_event, to_message
from chaos.history import OK, UNKNOWN, Delivery, End, Hash, Operation, Recorder, Watch
from chaos.model import WHOLE, Put, Range
from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from rusd.testing import MemoryTransport
from tests.support.cluster import Cluster, Machine, running_cluster

KEYS = tuple(f"k{number}" for number in range(5))
CLIENTS = 4
SETTLE_SECONDS = 90.0
DELIVERY_SECONDS = 1.0
CALL_SECONDS = 4.0
LATENCY_SECONDS = 0.008
DISK_SECONDS = 0.003


class RandomRun:
    """One run of a cluster with ``size`` members, which has faults for ``seconds`` of simulated time."""

    def __init__(self, seed: int, size: int, seconds: float) -> None:
        self._recorder = Recorder(self._now)
        self.history = self._recorder.history
        self.crashes = 0
        self.transfers = 0
        self._random = random.Random(seed)
        self._seconds = seconds
        self._names = [f"n{number}" for number in range(size)]
        self._latency = LATENCY_SECONDS
        self._values = (f"v{number}" for number in itertools.count(1))
        self._time = 0.0
        self._cluster: Cluster

    async def run(self) -> None:
        """Raises :class:`AssertionError` if a member, or the answer of one, is wrong."""
        latencies = random.Random(self._random.random())
        async with running_cluster(
            *self._names,
            network=MemoryTransport(latency=lambda: latencies.uniform(0, self._latency)),
            seed=self._random.getrandbits(30),
            snapshot_count=80,
            snapshot_catchup_entries=40,
            log_level="warn",
        ) as self._cluster:
            async with trio.open_nursery() as watchers:
                for member, machine in enumerate(self._machines):
                    watchers.start_soon(self._watch, member, machine)
                async with trio.open_nursery() as clients:
                    for process in range(CLIENTS):
                        clients.start_soon(self._client, process, random.Random(self._random.random()))
                    with trio.move_on_after(self._seconds):
                        await self._play_faults()
                    clients.cancel_scope.cancel()
                await self._settle()
                watchers.cancel_scope.cancel()
            verdict = judge(self.history)
            assert verdict.passed, "\n".join([verdict.line(), *(one.text for one in verdict.to_show[:5])])
            with trio.fail_after(SETTLE_SECONDS):
                await self._cluster.agree()

    def _now(self) -> float:
        """Return a time that is later than all earlier ones.

        The simulated clock stands still while tasks run.  With equal times, the checkers would allow a read
        to miss a write that was answered just before it.
        """
        self._time = max(trio.current_time(), math.nextafter(self._time, math.inf))
        return self._time

    # -- clients ----------------------------------------------------------------------

    async def _client(self, process: int, chance: random.Random) -> None:
        while True:
            machine, key = chance.choice(self._machines), chance.choice(KEYS)
            if machine.client is not None:
                request = Put(key, next(self._values)) if chance.random() < 0.6 else Range(key)
                with suppress(StatusError):
                    await self._send(process, machine, request)
            await trio.sleep(chance.uniform(0, 0.1))

    async def _send(self, process: int, machine: Machine, request: Put | Range) -> None:
        """Send a request of the client ``process``, and record it.  Raises :class:`StatusError`."""
        number, member = self._recorder.next_id(), self._names.index(machine.name)
        operation = Operation(number, process, member, "random", request, self._now(), None, UNKNOWN)
        path, message, _ = to_message(request)
        try:
            answer = await machine.call(path.removeprefix("/etcdserverpb."), message, timeout=CALL_SECONDS)
            operation = attrs.evolve(operation, returned=self._now(), outcome=OK, answer=to_answer(answer))
        except StatusError as error:
            operation = attrs.evolve(operation, error=error.message)
            raise
        finally:
            self._recorder.add(operation)

    async def _watch(self, member: int, machine: Machine) -> None:
        """Record what a member publishes, from one life of its server to the next."""
        name, session, start = machine.name, 0, 2
        while True:
            if machine.client is not None:
                session += 1
                self._recorder.add(Watch(name, session, member, WHOLE, WHOLE, start, self._now()))
                create = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
                with suppress(StatusError):
                    async with machine.open("Watch/Watch") as stream:
                        await stream.send(rpc_pb2.WatchRequest(create_request=create))
                        while (answer := await stream.receive()) is not None:
                            if events := tuple(map(to_event, answer.events)):
                                start, revision = events[-1].kv.mod + 1, answer.header.revision
                                self._recorder.add(Delivery(name, session, self._now(), revision, events))
            await trio.sleep(0.01)

    # -- faults -----------------------------------------------------------------------

    @property
    def _machines(self) -> list[Machine]:
        return list(self._cluster.machines.values())

    async def _play_faults(self) -> None:
        faults = (
            self._part,
            self._part_one_way,
            self._crash,
            self._crash,
            self._storm,
            self._slow_disk,
            self._move_leader,
        )
        while True:
            await trio.sleep(self._random.uniform(0.1, 1.0))
            await self._random.choice(faults)()

    async def _part(self) -> None:
        """Cut off a minority."""
        names = self._names
        minority = set(self._random.sample(names, self._random.randint(1, len(names) // 2)))
        self._cluster.network.part((a, b) for a in names for b in names if (a in minority) != (b in minority))
        await trio.sleep(self._random.uniform(0.5, 5.0))
        self._cluster.network.heal()

    async def _part_one_way(self) -> None:
        deaf = self._random.choice(self._names)
        self._cluster.network.part((other, deaf) for other in self._names if other != deaf)
        await trio.sleep(self._random.uniform(0.5, 4.0))
        self._cluster.network.heal()

    async def _crash(self) -> None:
        """Kill a process, or cut a machine's power; now and then of all machines."""
        chance = self._random
        victims = self._machines if chance.random() < 0.15 else [chance.choice(self._machines)]
        for machine in victims:
            if machine.is_running:
                self.crashes += 1
                await machine.crash(chance.choice((1.0, 0.5, 0.0)))
        await trio.sleep(chance.choice((0.1, 1.0, 4.0)))
        await self._restart()

    async def _restart(self) -> None:
        for machine in self._machines:
            if machine.failure is not None:
                raise machine.failure
            if not machine.is_running:
                machine.syncs_in_thread = self._random.random() < 0.5
                machine.thread_seconds = self._disk_seconds
                await self._cluster.launch(machine.name)

    async def _storm(self) -> None:
        """Let messages take long, and connections break."""
        self._latency = 0.3
        for _ in range(self._random.randint(2, 10)):
            await trio.sleep(self._random.uniform(0.1, 0.4))
            self._cluster.network.reset_connections(*self._random.sample(self._names, 2))
        self._latency = LATENCY_SECONDS

    async def _slow_disk(self) -> None:
        machine = self._random.choice(self._machines)
        machine.thread_seconds = lambda: self._random.uniform(0, 0.5)
        await trio.sleep(self._random.uniform(0.5, 3.0))
        machine.thread_seconds = self._disk_seconds

    async def _move_leader(self) -> None:
        for machine in self._machines:
            if machine.client is not None:
                try:
                    status = await machine.status()
                    if status.leader == machine.id:
                        target = self._random.choice(self._machines).id
                        request = rpc_pb2.MoveLeaderRequest(targetID=target)
                        await machine.call("Maintenance/MoveLeader", request, timeout=CALL_SECONDS)
                        self.transfers += 1
                except StatusError:
                    pass

    def _disk_seconds(self) -> float:
        return self._random.uniform(0, DISK_SECONDS)

    # -- the end ----------------------------------------------------------------------

    async def _settle(self) -> None:
        """End the faults, wait until all members work again, and record their hashes."""
        self._cluster.network.heal()
        self._latency = LATENCY_SECONDS
        for machine in self._machines:
            machine.thread_seconds = self._disk_seconds
        await self._restart()
        with trio.fail_after(SETTLE_SECONDS):
            while not await self._all_accept_writes():
                await trio.sleep(0.2)
            revision = max(one.answer.revision for one in self.history.operations if one.answer)
            for member, machine in enumerate(self._machines):
                answer = await machine.call("Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=revision))
                # The checker compares only hashes of the same revisions, and nothing was compacted.
                assert (answer.hash_revision, answer.compact_revision) == (revision, -1)
                self._recorder.add(Hash(member, self._now(), revision, answer.hash, answer.compact_revision))
        await trio.sleep(DELIVERY_SECONDS)
        self._recorder.add(End(self._now(), revision, tuple(self._names)))

    async def _all_accept_writes(self) -> bool:
        try:
            for machine in self._machines:
                await machine.wait_serving()
                await self._send(CLIENTS, machine, Put("last", next(self._values)))
            for machine in self._machines:
                await self._send(CLIENTS, machine, Range("last"))
        except StatusError:
            return False
        return True
