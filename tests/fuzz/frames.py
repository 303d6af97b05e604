"""Fuzz target: an HTTP/2 connection in either role.

The first bytes choose the role, settings and limits.  The rest is either raw input from the peer, split into
pieces, or a list of instructions that build mostly valid frames, in order to reach deep states.  The
connection's API is used by a host that behaves like the gRPC layer: it responds, resets streams, acknowledges
data late or never, and occasionally fails.

The target checks that:

* No exception escapes, except the host's own.
* Events keep their order.
* The output follows the rules of :class:`~tests.fuzz.peer_view.PeerView`.
* Buffers stay within their bounds, and ``check()`` always passes.
"""

import contextlib

from rusd.rpc.http2 import Connection, FloodLimits, Role, Settings
from tests.fuzz.frame_script import Peer
from tests.fuzz.host import REQUEST, HostBrokeError, ScriptedHost
from tests.fuzz.peer_view import PeerView
from tests.fuzz.source import Source


class Harness:
    """A connection, its host and its peer."""

    def __init__(self, source: Source) -> None:
        choices = source.byte()
        self.is_client = bool(choices & 1)
        self.structured = bool(choices & 2)
        dribble = choices & 4
        self._budget = 1 if dribble else 256
        variety = source.byte()
        self.settings = Settings(
            header_table_size=(4096, 0, 100, 8192)[variety & 3],
            max_concurrent_streams=(None, 3)[choices >> 3 & 1],
            initial_window_size=(65_535, 0, 100, 1 << 20)[variety >> 2 & 3],
            max_frame_size=(16_384, 20_000)[variety >> 4 & 1],
            max_header_list_size=(2000, 65_536)[variety >> 5 & 1],
        )
        window = (65_535, 1 << 20)[variety >> 6 & 1]
        limits = (
            FloodLimits(continuations=3, unsent_answers=20, spoilt_streams=5)
            if variety & 0x80
            else FloodLimits()
        )
        self.host = ScriptedHost(Source(source.take(8 + (choices >> 6) * 8)))
        self.connection = self.host.connection = Connection(
            Role.CLIENT if self.is_client else Role.SERVER,
            self.host,
            self.settings,
            window,
            low_water_mark=100 if choices & 0x20 else 64 * 1024,
            output_limit=1000 if choices & 0x10 else None,
            limits=limits,
        )
        self.view = PeerView(
            client=self.is_client, window=window, stream_window=self.settings.initial_window_size
        )
        self._abandoned = False
        self.connection.initiate()

    def feed(self, data: bytes) -> None:
        """Pass ``data`` to the connection, and let it parse everything."""
        if not self.connection.closed:
            self.view.sent(data)
        more = True
        while more:
            with contextlib.suppress(HostBrokeError):
                more = self.connection.receive(data, self._budget)
            data = b""
        self.check()

    def drain(self) -> None:
        """Take the connection's output, and check it."""
        for _ in range(1000):  # bounded, because 200 kB takes long with an output limit
            try:
                data = self.connection.sender.data_to_send()
            except HostBrokeError:
                continue
            if self._abandoned:
                assert not data, "output after the end"
            self.view.received(data)
            if not data:
                break
        else:
            return
        if not self.connection.closed:
            self.view.settled({number: self.connection.sender.queued(number) for number in self.host.known})

    def check(self) -> None:
        connection = self.connection
        connection.check()
        assert connection._available <= self.settings.max_frame_size + 9 or connection.closed
        list_limit = self.settings.max_header_list_size or 0
        assert connection._block_size <= 2 * list_limit + self.settings.max_frame_size
        if self.settings.max_concurrent_streams is not None and not self.is_client:
            assert len(connection.sender.streams) <= self.settings.max_concurrent_streams
        alive = self.host.unacknowledged.items()
        held = max((length for stream_id, length in alive if stream_id in connection._streams), default=0)
        assert held <= max(65_535, self.settings.initial_window_size), "a stream holds more than its window"

    def end(self) -> None:
        """Run the final checks."""
        self.check()
        self.drain()
        if not self._abandoned and self.host.closed:
            assert self.connection.closed
            assert self.view.goaway == self.host.closed[0], "closed, and the peer was not told why"
        if self.connection.closed:
            assert len(self.connection.sender.streams) == 0
        self.connection.abandon()
        assert self.connection.sender.data_to_send() == b""

    def abandon(self) -> None:
        self.connection.abandon()
        self._abandoned = True


def target(data: bytes) -> None:
    """Run one input.  Any exception is a bug."""
    source = Source(data)
    harness = Harness(source)
    if harness.structured:
        if harness.is_client:
            for _ in range(2):
                harness.host.opened(harness.connection.open_stream(REQUEST), False)
        Peer(harness, source).run()
    else:
        step = source.byte() or 10_000
        if harness.is_client:
            harness.host.opened(harness.connection.open_stream(REQUEST), True)
        rest = source.rest()
        for at in range(0, len(rest), step):
            harness.feed(rest[at : at + step])
            if at & 1:
                harness.drain()
    harness.end()
