"""Watchers that record all events, and resume where they left off.

A watcher uses a series of Watch streams.  When a stream ends, the next one starts after the last event
received, possibly on another member.  etcd guarantees that it then delivers exactly the missing events, and
the checks rely on this.
"""

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import ClientStream

from ..history import Delivery, Recorder, Watch, WatchEnd
from ..model import DELETE, PUT, WHOLE
from .client import CallError, Client
from .confinement import ConfinedStream
from .translate import to_event

_PATH = "/etcdserverpb.Watch/Watch"
_DROPS = {PUT: rpc_pb2.WatchCreateRequest.NOPUT, DELETE: rpc_pb2.WatchCreateRequest.NODELETE}
_PROGRESS = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()
AGAIN_SECONDS = 0.2
CREATE_SECONDS = 10.0


@attrs.define(eq=False)
class Watcher:
    """A watcher of the keys from ``key`` to ``end``.

    ``next``
        The first revision that it has neither seen nor skipped.
    ``resumes_at``
        The next stream skips all revisions before this one, as after a compaction.
    ``skips``
        The number of streams that skipped revisions.
    ``session``
        The number of streams opened so far, which identifies the current one in the history.
    ``previous``
        Ask for the previous key-value pair with each event.
    ``drop``
        The kinds of event to filter out: ``PUT`` or ``DELETE``.
    ``nap``
        How many seconds to wait before reading each new stream, which forces the server
        to buffer the events.
    ``bookmarks``
        Continue after the revision of the last progress notification, even if it had no
        events.
    ``member``
        The member's index, if the client connects to only one member.
    ``impatient``
        Ask for a progress notification immediately after opening a stream.
    """

    name: str
    recorder: Recorder
    client: Client
    key: str = WHOLE
    end: str = WHOLE
    next: int = 2
    previous: bool = True
    drop: tuple[str, ...] = ()
    bookmarks: bool = False
    nap: float = 0.0
    impatient: bool = False
    member: int | None = None
    resumes_at: int = 0
    skips: int = 0
    session: int = 0
    _stream: ClientStream | ConfinedStream | None = None

    async def run(self) -> None:
        """Watch until cancelled, with a new stream whenever one ends."""
        while True:
            await self.one_stream()
            await trio.sleep(AGAIN_SECONDS)

    async def one_stream(self) -> int:
        """Watch until the stream ends.  Return the revision of the compaction that ended it, or 0."""
        reason = "cancelled"
        compacted = 0
        try:
            async with await self.client.stream(_PATH) as stream:
                start = max(self.next, self.resumes_at)
                await stream.send(self._create(start))
                if self.impatient:
                    await stream.send(_PROGRESS)
                self.session += 1
                self.skips += start > self.next
                self.next = start  # only now, so that a run can't end before its history shows the gap
                self.recorder.add(
                    Watch(
                        self.name,
                        self.session,
                        self.client.member if self.member is None else self.member,
                        self.key,
                        self.end,
                        self.next,
                        self.recorder.now(),
                        self.previous,
                        self.drop,
                    )
                )
                self._stream = stream
                try:
                    reason, compacted = await self._read(stream)
                finally:
                    self._stream = None
                    self.recorder.add(
                        WatchEnd(self.name, self.session, self.recorder.now(), reason, compacted)
                    )
        except CallError:
            return 0  # the stream could not be opened
        self.resumes_at = compacted
        self.client.note_end_of_watch(reason)
        self.client.disconnect()
        return compacted

    async def ask_progress(self) -> None:
        """Request a progress notification, if there is a stream."""
        if self._stream is not None:
            await self._stream.send(_PROGRESS)

    def _create(self, start: int) -> bytes:
        create = rpc_pb2.WatchCreateRequest(
            key=self.key.encode(),
            range_end=self.end.encode(),
            start_revision=start,
            prev_kv=self.previous,
            progress_notify=True,
            filters=[_DROPS[kind] for kind in self.drop],
        )
        return rpc_pb2.WatchRequest(create_request=create).SerializeToString()

    async def _read(self, stream: ClientStream | ConfinedStream) -> tuple[str, int]:
        """Record all messages from ``stream``.

        Returns the reason the stream ended, and the compacted revision or 0.
        """
        created = False
        while True:
            try:
                with trio.fail_after(float("inf") if created else CREATE_SECONDS):
                    payload = await stream.receive()
            except StatusError as error:
                return str(error), 0
            except trio.TooSlowError:
                return "not created in time", 0
            if payload is None:
                return "ended by the server", 0
            message = rpc_pb2.WatchResponse.FromString(payload)
            if message.canceled:
                return message.cancel_reason or "cancelled by the server", message.compact_revision
            if message.created:
                created = True
                await trio.sleep(self.nap)
                continue
            self._take(message)

    def _take(self, message: rpc_pb2.WatchResponse) -> None:
        events = tuple(to_event(event) for event in message.events)
        self.recorder.add(
            Delivery(self.name, self.session, self.recorder.now(), message.header.revision, events)
        )
        if events:
            self.next = max(self.next, events[-1].kv.mod + 1)
        elif self.bookmarks:
            self.next = max(self.next, message.header.revision + 1)
