"""Runs the real explorer and the real server with simulated programs, on simulated time.

A program is a plain function that takes an address.  It speaks HTTP through :func:`connect`, and waits with
:func:`pause` or :func:`sleep`.  Its thread runs only while the event loop is paused, so results don't depend
on the machine's speed, and a 45 s wait is nearly instant.  Outside a simulation, the same functions use real
sockets and real time.
"""

import io
import math
import queue
import sys
import threading
import time
from contextlib import suppress
from http.client import HTTPConnection
from unittest import mock

import attrs
import trio
import trio.testing

from rusd.environment.memory_network import MemoryTransport
from rusd.explore.findings.exploration import Exploration
from rusd.explore.findings.memory import Memory
from rusd.explore.frontends.progress import Progress
from rusd.explore.frontends.script import player, run_exploration
from rusd.explore.programs.actors import Actor, print_to
from rusd.explore.programs.functions import Ending
from rusd.explore.programs.host import Host
from rusd.explore.schedules.schedule import Plan
from rusd.testing import InlineThreads, TrioClock
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.kit import member_settings
from rusd.testing.member import Member
from rusd.testing.with_block import WithBlock

_current = threading.local()


# -- for the programs


def connect(host, port, timeout=None):
    """Return an HTTP connection."""
    if not hasattr(_current, "thread"):
        return HTTPConnection(host, port, timeout)
    connection = HTTPConnection(host, port)
    connection.sock = _Socket(_current.thread, host, port, timeout)
    return connection


def pause(seconds):
    """Wait for a timer, as programs in Go or Node do.  The explorer can't tell that from a deadlock."""
    if hasattr(_current, "thread"):
        _current.thread.call(trio.sleep, seconds)
    else:
        threading.Event().wait(seconds)


def sleep(seconds):
    """Wait in the system's ``sleep``, which the explorer recognizes."""
    if hasattr(_current, "thread"):
        _current.thread.call(_current.thread.incarnation.sleep, seconds)
    else:
        time.sleep(seconds)


def compute(seconds):
    """Keep the simulated program's thread busy."""
    _current.thread.call(_current.thread.incarnation.compute, seconds)


def spawn(function):
    """Call ``function`` in a new thread of the simulated program."""
    _current.thread.call(_current.thread.incarnation.spawn, function)


def now():
    """Return the time that a simulated program sees."""
    return _current.thread.incarnation.host.monotonic()


# -- for the tests


def explore(test, *, replay=None, memory=None, command=str, call_seconds=0.002, screen=None, **options):
    """Call ``test(etcd)`` for each schedule, and return the whole result.

    A program computes for ``call_seconds`` before each call.  Progress is written to the stream ``screen``.
    ``options`` are those of :class:`Exploration`.
    """
    host = SimulatedHost(call_seconds)
    exploration = Exploration(
        memory or Memory(None, ""),
        command,
        Progress(screen),
        replay=replay and Plan.from_token(replay),
        host=host,
        **options,
    )
    return run_exploration(exploration, player(exploration, test, {}, None), None)


def run_test(test, **options):
    """Like :func:`rusd.explore.run_test`: raise the first bug, or return the coverage."""
    result = explore(test, **options)
    if result.failures:
        first, *first.others = result.findings
        raise first
    return result.coverage


def result_of(*actors, values=(), replay=None, call_seconds=0.002, screen=None, **options):
    """Run a full search of programs that have no check.  The keys in ``values`` exist at the start."""

    def test(etcd):
        for key in values:
            etcd.put(key, "0")
        etcd.explore(*actors, **{"first": False, "depth": 1} | options)

    return explore(test, replay=replay, call_seconds=call_seconds, screen=screen)


def verdicts(result):
    """Return the rule of each finding, and whether it is only a warning."""
    return [(finding.kind, finding.is_warning) for finding in result.findings]


def signs(result):
    """Return the verdict symbols of the result table as one string."""
    return "".join(row.sign for row in result.rows())


# -- the machine


class SimulatedHost(Host):
    has_exact_evidence = True

    def __init__(self, call_seconds=0.002):
        self.call_seconds = call_seconds
        self.clock = trio.testing.MockClock()
        self.loop = self.network = None  # of the current run

    def server(self, settings, etcd_binary):
        self.loop, self.network = _Loop(self.clock), MemoryTransport()
        return _Etcd(self)

    def monotonic(self):
        return self.clock.current_time()

    def sleep(self, seconds):
        self.loop.run(trio.sleep, seconds)

    def sample_threads(self):
        return ()

    def thread(self, name, function):
        return _Actor(name, function, self, can_crash=False)

    def process(self, name, function, ports):
        return _Actor(name, function, self, can_crash=True)


class _Loop(EventLoop):
    """An event loop whose time passes only while the test's thread waits for it."""

    def __init__(self, clock):
        super().__init__(clock)
        self._mock_clock = clock

    def run(self, function, *arguments):
        async def with_time():
            self._mock_clock.autojump_threshold = 0
            try:
                return await function(*arguments)
            finally:
                self._mock_clock.autojump_threshold = math.inf

        return super().run(with_time)


class _Etcd(Member, Explorable, WithBlock):
    def __init__(self, host):
        settings = member_settings("default", "http://127.0.0.1:0", "http://127.0.0.1:2380")
        clock = TrioClock()
        clock.monotonic = host.monotonic  # the test's thread reads it too
        with (
            mock.patch("rusd.testing.member.RealClock", return_value=clock),
            mock.patch("rusd.testing.faulty.RealClock", return_value=clock),
        ):
            super().__init__(host.loop, host.network, settings | {"bcrypt_cost": 4, "log_level": "error"})

    async def _open(self):
        await self.start()

    def launch(self, nursery, config, environment, memory=None):
        super().launch(nursery, config, attrs.evolve(environment, threads=InlineThreads()), memory)


# -- the programs


class _Actor(Actor):
    def __init__(self, name, function, host, *, can_crash):
        super().__init__(name, function.name)
        self.can_crash = can_crash
        self._function, self._host, self._incarnation = function, host, None

    def start(self, address, on_end=lambda: None):
        async def live(incarnation):
            self.ending = await incarnation.run(lambda: self._function.call(address))
            on_end()

        self.ending, self._incarnation = None, _Incarnation(self._host, self.output)
        self.output.begin_incarnation()
        self._host.loop.nursery.start_soon(live, self._incarnation)

    def sample(self):
        return () if self._incarnation is None or self.ending is not None else self._incarnation.sample()

    def timed_sleep(self):
        return self._incarnation and self._incarnation.sleep_number

    async def crash(self):
        self._incarnation.scope.cancel()

    def stop(self):
        if self._incarnation is not None:
            with suppress(RuntimeError):  # the server has stopped, and all programs with it
                self._host.loop.call(self._incarnation.scope.cancel)


class _Incarnation:
    """A program's threads and connections, from its start to its exit."""

    def __init__(self, host, output):
        self.host, self.output, self.scope = host, output, trio.CancelScope()
        self.channels, self.wakeups, self.sleep_number = [], 0, None
        self._computing, self._nursery = 0, None

    async def run(self, main):
        ending = Ending(error=OSError("killed"), summary="signal 9")
        try:
            with self.scope:
                async with trio.open_nursery() as self._nursery:
                    await self.compute(10 * self.host.call_seconds)
                    ending = await _Thread(self).run(main)
                    self.scope.cancel()
        finally:
            for channel in self.channels:
                channel.close()
        return ending

    async def spawn(self, function):
        self._nursery.start_soon(_Thread(self).run, function)

    def sample(self):
        return None if self._computing or self._nursery is None else self.wakeups

    async def compute(self, seconds):
        self._computing += 1
        try:
            await trio.sleep(seconds)
        finally:
            self._computing -= 1

    async def sleep(self, seconds):
        self.sleep_number = self.wakeups
        await trio.sleep(seconds)
        self.sleep_number = None


class _Thread:
    """A thread that takes turns with the event loop."""

    def __init__(self, incarnation):
        self.incarnation = incarnation
        self._requests, self._results = queue.SimpleQueue(), queue.SimpleQueue()
        self._planned = []
        self._is_killed = False
        self._result = self._error = None

    async def run(self, function):
        """In the event loop: call ``function`` in the thread, and serve its requests."""
        thread = threading.Thread(target=self._main, args=(function,), daemon=True)
        thread.start()
        try:
            while request := self._requests.get():
                self._results.put(await self._serve(request))
            await self._serve(self._planned)
        finally:
            self._is_killed = True
            self._results.put((None, SystemExit()))
            thread.join()
        if self._error is not None:  # in a spawned thread, so the test's program has a bug
            raise self._error
        return self._result

    async def _serve(self, calls):
        self.incarnation.wakeups += 1
        result = None
        try:
            for function, *arguments in calls:
                result = await function(*arguments)
        except OSError as error:
            return None, error
        return result, None

    def plan(self, function, *arguments):
        """In the thread: queue ``function`` ahead of the next :meth:`call`, which saves a thread switch."""
        self._planned.append((function, *arguments))

    def call(self, function, *arguments):
        """In the thread: await ``function`` in the event loop."""
        if self._is_killed:
            sys.exit()
        calls, self._planned = [*self._planned, (function, *arguments)], []
        self._requests.put(calls)
        result, error = self._results.get()
        if error is not None:
            raise error
        return result

    def _main(self, function):
        _current.thread = self
        print_to(self.incarnation.output)
        try:
            self._result = function()
        except SystemExit:
            pass
        except Exception as error:
            self._error = error
        finally:
            self._requests.put(None)


class _Socket:
    """A minimal socket for ``http.client``.  It stays open until its file object is closed too."""

    def __init__(self, thread, host, port, timeout):
        self._incarnation, self._timeout, self._users = thread.incarnation, timeout or math.inf, 1
        self._thread, self._channel = thread, None
        thread.plan(self._connect, host, port)

    async def _connect(self, host, port):
        await self._incarnation.compute(self._incarnation.host.call_seconds)
        self._channel = await self._incarnation.host.network.connect(host, port)
        self._incarnation.channels.append(self._channel)

    def sendall(self, data):
        self._thread.plan(self._send, bytes(data))

    async def _send(self, data):
        while data := data[self._channel.try_send(data) :]:
            await self._channel.wait_writable()

    def receive(self, max_bytes):
        return self._thread.call(self._receive, max_bytes)

    async def _receive(self, max_bytes):
        with trio.move_on_after(self._timeout):
            while (data := self._channel.try_receive(max_bytes)) is None:
                await self._channel.wait_readable()
            return data
        raise TimeoutError("timed out")

    def makefile(self, mode):
        self._users += 1
        return io.BufferedReader(_Reader(self))

    def close(self):
        self._users -= 1
        if not self._users and self._channel is not None:
            self._thread.plan(self._close)

    async def _close(self):
        self._incarnation.channels.remove(self._channel)
        self._channel.close()


class _Reader(io.RawIOBase):
    def __init__(self, socket):
        self._socket = socket

    def readable(self):
        return True

    def readinto(self, buffer):
        data = self._socket.receive(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def close(self):
        if not self.closed:
            super().close()
            self._socket.close()
