"""A watcher that resumes after any message gets each event once, and only whole revisions."""

from contextlib import AsyncExitStack

import trio

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.rpc.net import ConnectionLimits, connect
from tests.promises.world import covers, running_world
from tests.support.calls import ConnectedCalls

NARROW = ConnectionLimits(stream_window=65_535)

WHOLE_STREAM = -1
"""The watch id of the response to a progress request."""


def changes(response):
    return [(event.kv.mod_revision, event.kv.key, event.type) for event in response.events]


class Watch:
    """What one watch has received.

    For each message, ``stops`` has the revision from which etcd's client would resume after it, and the
    number of events so far.
    """

    def __init__(self, span, start):
        self.span, self.start = span, start
        self.events = []
        self.stops = []

    def note(self, response):
        self.events += changes(response)
        reached = self.events[-1][0] if response.events else response.header.revision
        assert reached + 1 >= (self.stops[-1][0] if self.stops else self.start), "progress goes backwards"
        self.stops.append((reached + 1, len(self.events)))

    def check(self, history):
        wanted = [event for event in history if event[0] >= self.start and covers(*self.span, event[1])]
        for resume, count in self.stops:
            assert self.events[:count] == [event for event in wanted if event[0] < resume], (
                f"resuming at {resume} would repeat or lose events"
            )


class Client:
    """A stream that creates and cancels watches, asks for progress, and is slow to read."""

    def __init__(self, world, stream, watches):
        self._world, self._stream, self._watches = world, stream, watches
        self._asked = []
        self._open = {}

    async def send(self):
        world, watch_id = self._world, self._world.random.randint(1, 6)
        request = rpc_pb2.WatchRequest(progress_request={})
        match world.random.choice(["create", "create", "cancel", "progress", "progress"]):
            case "create":
                watch = Watch(
                    world.key_range(), await world.recent_revision() + world.random.choice([0, 0, 2]) or 1
                )
                self._asked.append(watch)
                create = request.create_request
                create.key, create.range_end = watch.span
                create.start_revision, create.watch_id, create.progress_notify = watch.start, watch_id, True
            case "cancel":
                request.cancel_request.watch_id = watch_id
        await self._stream.send(request)

    async def read(self):
        await self._world.pause(0.6)
        with trio.move_on_after(0.3):
            while True:
                self._note(await self._stream.receive())

    def _note(self, response):
        if response.created:
            watch = self._asked.pop(0)
            if not response.canceled:
                self._open[response.watch_id] = watch
                self._watches.append(watch)
        elif response.canceled:
            self._open.pop(response.watch_id, None)
        elif response.watch_id == WHOLE_STREAM:
            for watch in self._open.values():
                watch.note(response)
        else:
            self._open[response.watch_id].note(response)


async def test_a_watcher_can_resume_after_any_message(seed, autojump_clock):
    history = []
    watches: list[Watch] = []

    async def record(task_status):
        async with world.steady.open("Watch/Watch") as stream:
            await stream.send(rpc_pb2.WatchRequest(create_request={"key": b"\0", "range_end": b"\0"}))
            await stream.receive()
            task_status.started()
            while True:
                history.extend(changes(await stream.receive()))

    async def write():  # large values fill the window of a stream
        await world.write(bytes(world.random.choice([1, 40_000, 70_000])))

    async with running_world(seed, watch_progress_notify_interval=0.2) as world, AsyncExitStack() as stack:
        actions = [write, write, world.compact]
        for member in world.members:
            log = make_logger(member.sink, member.environment.clock)
            narrow = await stack.enter_async_context(
                connect(member.environment, "127.0.0.1", member.port, log, NARROW)
            )
            stream = await stack.enter_async_context(ConnectedCalls(narrow).open("Watch/Watch"))
            client = Client(world, stream, watches)
            actions += [client.send, client.read]
        async with trio.open_nursery() as nursery:
            await nursery.start(record)
            await world.play(6, *actions)
            await trio.sleep(0.5)
            nursery.cancel_scope.cancel()
    assert any(watch.events for watch in watches)
    for watch in watches:
        watch.check(history)
