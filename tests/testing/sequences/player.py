"""Plays scripts on the rusd that Python imports, and prints what a test could see after each step.

This file is run as a program, so that it also works with earlier releases.  Its input and output have one
line of JSON for each script.  It uses the kit's public methods, but replaces the kit's clock, sockets,
threads and randomness with simulated ones.
"""

from __future__ import annotations

import base64
import json
import math
import queue
import random
import sys
from concurrent.futures import Future
from functools import partial
from types import SimpleNamespace

import trio
import trio.testing

import rusd.testing
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import RealClock
from rusd.environment.memory_network import MemoryTransport
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import connect
from rusd.testing import cluster, etcd, faulty, member, member_environment
from rusd.testing.event_loop import EventLoop

STEP_SECONDS = 0.7301
"""Steps begin at multiples of this time, so that they never coincide with a timer."""

WAIT_SECONDS = 7.0
"""Longer than any ``wait_for_call`` of a script."""


class SteppedLoop(EventLoop):
    """An event loop that stands still between the test's commands, and whose clock jumps during them."""

    def __init__(self, clock):
        super().__init__(clock)
        self._commands = queue.SimpleQueue()

    def _run(self):
        trio.run(self.serve, self._run_commands, clock=self._clock)

    async def _run_commands(self):
        for function, future in iter(self._commands.get, None):
            try:
                future.set_result(await function())
            except Exception as error:
                future.set_exception(error)

    def run(self, function, *arguments):
        self._commands.put((partial(function, *arguments), future := Future()))
        return future.result()

    async def run_async(self, function, *arguments):
        return await function(*arguments)

    def stop(self):
        self._commands.put(None)
        self._thread.join()


class MemberRandom(random.Random):
    """Gives each member fixed timeouts, so that every release elects the same leaders at the same times."""

    def __init__(self, number, seed):
        super().__init__(seed)
        self._number = number

    def randrange(self, stop):
        return stop * self._number // 3

    def uniform(self, a, b):
        return (a + b) / 2


def simulate(seed):
    """Make the next server use a new simulated loop and network, and return these two."""
    clock = trio.testing.MockClock(autojump_threshold=0)
    loop, network, seeds = SteppedLoop(clock), MemoryTransport(), random.Random(seed)
    trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
    trio._core._run._r = random.Random(seed)
    RealClock.monotonic = RealClock.time = staticmethod(clock.current_time)
    RealClock.sleep_until = staticmethod(trio.sleep_until)
    cluster.EventLoop = etcd.EventLoop = lambda: loop
    member_environment.SocketTransport = lambda: network
    member.EndingThreads = faulty.EndingThreads = rusd.testing.InlineThreads

    def start_soon(self, **options):
        number = int(self.name[-1]) if self.name[-1].isdigit() else 0
        member.random = SimpleNamespace(SystemRandom=lambda: MemberRandom(number, seeds.random()))
        _START_SOON(self, **options)

    member.Member.start_soon = start_soon
    return loop, network


_START_SOON = member.Member.start_soon


class Clients:
    """The program under test.  Each client has one gRPC connection to each member, and never retries."""

    def __init__(self, server, loop, network):
        self._loop = loop
        self._environment = SimpleNamespace(clock=RealClock(), transport=network)
        self._ports = {
            name: [int(url.rpartition(":")[2]) for url in server.address_for(name).urls] for name in "ab"
        }
        self._connections = {}
        self.outcomes = {}
        """The outcome of each call that has ended, by its key."""

    async def send(self, key, *, member, method, client, timeout, needs_leader, is_malformed):
        port, metadata = self._ports[client][member], [("hasleader", b"true")] * needs_leader
        self.outcomes[key] = "pending"
        try:
            with trio.fail_after(timeout or math.inf):
                if method == "KV/Txn":
                    self.outcomes[key] = await self._post(port, key.encode(), needs_leader)
                    return
                connection, path = await self._connected(port), f"/etcdserverpb.{method}"
                if method == "Watch/Watch":
                    request = rpc_pb2.WatchRequest(create_request={"key": key.encode()})
                    async with connection.stream(path, metadata) as stream:
                        await stream.send(request.SerializeToString())
                        while await stream.receive() is not None:
                            self.outcomes[key] = "watching"
                else:
                    request = rpc_pb2.PutRequest(key=key.encode())  # also a valid RangeRequest
                    payload = b"\xff" if is_malformed else request.SerializeToString()
                    await connection.unary(path, payload, metadata)
            self.outcomes[key] = "ok"
        except trio.TooSlowError:
            self.outcomes[key] = "gave up"
        except StatusError as error:
            is_from_etcd = error.message.startswith("etcdserver: ")
            self.outcomes[key] = shortened(error.message) if is_from_etcd else error.code.name
        except OSError:
            self.outcomes[key] = "UNAVAILABLE"

    def forget_connections(self, member, client):
        """Use new connections from now on.  A release may close the old ones only after a pause."""
        for name, ports in self._ports.items():
            for number, port in enumerate(ports):
                if member in (None, number) and client in (None, name):
                    self._connections.pop(port, None)

    async def _connected(self, port):
        if port not in self._connections or not self._connections[port].engine.accepts_calls:
            self._connections[port] = await self._loop.nursery.start(self._keep_connection, port)
        return self._connections[port]

    async def _keep_connection(self, port, task_status):
        log = make_logger(rusd.testing.ListSink(), self._environment.clock)
        async with connect(self._environment, "127.0.0.1", port, log) as connection:
            task_status.started(connection)
            await trio.sleep_forever()

    async def _post(self, port, key, needs_leader):
        body = b'{"success": [{"request_put": {"key": "%s"}}]}' % base64.b64encode(key)
        head = b"POST /v3/kv/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n" % len(body)
        channel = await self._environment.transport.connect("127.0.0.1", port)
        try:
            channel.try_send(head + b"Grpc-Metadata-hasleader: true\r\n" * needs_leader + b"\r\n" + body)
            await channel.wait_readable()
            response = channel.try_receive(1 << 16)
        finally:
            channel.close()
        if not response:
            return "UNAVAILABLE"
        return shortened(json.loads(response.partition(b"\r\n\r\n")[2]).get("message", "ok"))


def shortened(message):
    """Return one of etcd's errors without its prefix and its guess at the cause."""
    text = message.removeprefix("etcdserver: ").partition(", possibly")[0]
    return "UNAVAILABLE" if text == "server stopped" else text  # a killed member may or may not send this


def key_of(call):
    """Return the key of a call, which is the number of the step that sent it.  A malformed call has "?"."""
    keys = call.access.reads + call.access.writes
    return (keys[0].key.decode() if keys else "") or "?"


class Player:
    """Runs the steps of one script."""

    def __init__(self, server, size, loop, network):
        self._server, self._loop = server, loop
        self._lists = [None, *range(size)]
        self._clients = Clients(server, loop, network)
        self._endings = []
        self._waits = {}
        self._step = 0

    def play(self, steps):
        """Return an observation for each step, and a last one for the time after all faults."""
        observations = []
        self._sleep(3.0)
        for self._step, step in enumerate(steps):
            arguments = {name: value for name, value in step.items() if name != "do"}
            error = error_of(partial(getattr(self, step["do"]), **arguments))
            self._sleep(0.1)
            observations.append({"error": error, **self._observe()})
        self._step = len(steps)
        self._sleep(WAIT_SECONDS)
        faults = {"unmet faults": error_of(self._server.check_faults)}
        self._server.clear_faults()
        for number in self._lists[1:]:
            if not self._server[number].is_running:
                self._server.restart(number)
        self._sleep(WAIT_SECONDS)
        stored = [str(number) for number in range(len(steps)) if self._server.get(str(number)) is not None]
        return [*observations, {**self._observe(), **faults, "stored": stored, "waits": self._waits}]

    def _sleep(self, seconds):
        end = math.ceil((RealClock.monotonic() + seconds) / STEP_SECONDS) * STEP_SECONDS
        self._loop.run(trio.sleep_until, end)

    def _observe(self):
        lists = {f"calls of {each}": list(map(key_of, self._target(each).calls)) for each in self._lists}
        watches = sorted(watch.key.decode() for watch in self._server.watches())
        return {**lists, "watches": watches, "outcomes": dict(self._clients.outcomes)}

    def _target(self, member):
        return self._server if member is None else self._server[member]

    def _start(self, function):
        self._loop.call(lambda: self._loop.nursery.start_soon(function))

    # -- the steps

    def send(self, **call):
        self._start(partial(self._clients.send, str(self._step), **call))

    def wait_for_call(self, member, method, **options):
        """Wait in the background, as another thread of the test would."""

        async def wait(step):
            deadline = trio.current_time() + options["timeout"]
            try:
                key = key_of(await self._target(member).wait_for_call_async(method, **options))
            except TimeoutError:
                key = None
            self._waits[step] = {
                "call": key,
                "step": self._step,
                "time_is_up": trio.current_time() >= deadline,
            }

        self._start(partial(wait, self._step))

    def clear_calls(self, member):
        self._target(member).clear_calls()

    def pause(self, member):
        self._server.pause(member)

    def resume(self, member):
        self._server.resume(member)

    def kill(self, member):
        self._server.kill(member)

    def restart(self, member):
        self._server.restart(member)

    def lose_leader(self, seconds):
        self._server.lose_leader(seconds)

    def fail(self, member, method, client):
        self._target(member).fail(method, "too many requests", client=client)

    def hold(self, member, method, client):
        self._endings.append(partial(self._target(member).hold(method, client=client).release, timeout=0.2))

    def outage(self, member, kind, client):
        self._endings.append(self._target(member).outage(kind, client=client).end)
        if kind == "refused":
            self._clients.forget_connections(member, client)

    def end(self, index):
        self._endings.pop(index)()


def error_of(function):
    """Call ``function``, and return the name of the error that the kit raises, if any."""
    try:
        function()
    except (AssertionError, RuntimeError, TimeoutError, ValueError) as error:
        return type(error).__name__
    return None


def play(seed, size, steps):
    loop, network = simulate(seed)
    with rusd.testing.Cluster(size) if size else rusd.testing.Etcd() as server:
        return Player(server, size, loop, network).play(steps)


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(play(**json.loads(line))), flush=True)
