"""The two servers of a differential run, and the comparison of their responses."""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from tests.differential.known_differences import explain
from tests.differential.normalise import normalise
from tests.differential.steps import FROM_KEY, STREAMS, View, is_delete
from tests.differential.watchers import RecordedStream
from tests.support.client import Answer, Client, Duplex
from tests.support.processes import Server, kind_under_test


@contextlib.contextmanager
def start_servers(folder: Path, *flags: str) -> Iterator[tuple[Server, Server]]:
    """Start a fresh reference and a fresh server under test, with the same flags and data in ``folder``."""
    folders = [folder / name for name in ("reference", "actual")]
    for one in folders:
        one.mkdir(parents=True)
    with (
        Server("etcd", folders[0], flags, sync=False) as reference,
        Server(kind_under_test(), folders[1], flags, sync=False) as actual,
    ):
        yield reference, actual


class DifferenceError(AssertionError):
    """The two servers differ, or one of them breaks a rule that both must follow."""


class Side:
    """One of the two servers: its client and all its streams.  ``name`` is used in error messages."""

    def __init__(self, name: str, target: str, revision: int) -> None:
        self.name = name
        self.client = Client(target)
        self.streams = [RecordedStream(self.client) for _ in range(STREAMS)]
        self.oracle_stream = RecordedStream(self.client)
        # After a restart, watch the last change again, so that the oracle knows the server's revision.
        start = revision if revision > 1 else 0
        everything = rpc_pb2.WatchCreateRequest(
            key=FROM_KEY, range_end=FROM_KEY, prev_kv=True, start_revision=start
        )
        self.oracle = self.oracle_stream.create_logged(everything)
        self._kept_alive: list[Any] = []
        self._keep_alive: Duplex[Any] = Duplex(self.client, "Lease/LeaseKeepAlive", self._kept_alive.append)

    def keep_alive(self, request: rpc_pb2.LeaseKeepAliveRequest) -> Answer:
        """Send one request on the long-lived LeaseKeepAlive stream, and return its response."""
        count = len(self._kept_alive)
        self._keep_alive.send(request)
        self._keep_alive.wait(lambda: len(self._kept_alive) > count, "a response")
        return Answer("OK", "", self._kept_alive[count])

    def close(self) -> None:
        """Close all streams and the channel."""
        for stream in (*self.streams, self.oracle_stream):
            stream.close()
        self._keep_alive.close()
        self.client.close()


class ServerPair:
    """The reference and the server under test.  Raises :class:`DifferenceError` if their responses differ.

    ``view`` is the state seen in the reference's responses.  ``known_differences`` counts how often each
    known difference occurred, by name.
    """

    def __init__(self, reference: str, actual: str, view: View) -> None:
        self.reference = Side("etcd", reference, view.revision)
        self.actual = Side("the server under test", actual, view.revision)
        self.sides = (self.reference, self.actual)
        self.view = view
        self.known_differences: Counter[str] = Counter()
        self._removal_pending = view.compacted > 0

    def close(self) -> None:
        """Close all streams and channels to both servers."""
        for side in self.sides:
            side.close()

    def call(self, name: str, request: Message) -> Answer:
        """Make a unary call on both servers, and return the reference's response."""
        return self.both(name, request, lambda side: side.client.call(name, request))

    def both(self, what: str, request: Message | None, ask: Callable[[Side], Answer]) -> Answer:
        """Call ``ask`` for each server, compare the responses, and return the reference's."""
        reference, actual = (ask(side) for side in self.sides)
        self.compare(what, request, reference, actual)
        if reference.ok:
            header = getattr(reference.message, "header", None)
            self.view.revision = max(self.view.revision, header.revision if header is not None else 0)
        return reference

    def compare(self, what: str, request: Message | None, reference: Answer, actual: Answer) -> None:
        """Raise :class:`DifferenceError` unless the responses are equal or their difference is known."""
        wanted, got = normalise(request, reference), normalise(request, actual)
        if wanted == got:
            return
        if (row := explain(what, request, wanted, got)) is not None:
            self.known_differences[row.name] += 1
            return
        if (
            isinstance(request, rpc_pb2.HashKVRequest)
            and wanted.ok
            and got.ok
            and self._has_wrong_hash(request, wanted)
        ):
            return
        asked = "" if request is None else f" {{{' '.join(str(request).split())[:2000]}}}"
        raise DifferenceError(
            f"{what}{asked}\n"
            f"at revision {self.view.revision}, compacted {self.view.compacted}\n"
            f"{self.reference.name} says {str(wanted)[:4000]}\n"
            f"{self.actual.name} says {str(got)[:4000]}"
        )

    def _has_wrong_hash(self, request: rpc_pb2.HashKVRequest, etcd: Answer) -> bool:
        """Whether etcd's response has the bug FROZEN_HASH or CHANGING_HASH in compatibility.md."""
        if not request.revision:
            return not etcd.message.hash_revision
        events = self.reference.oracle.events
        last = {event.kv.key: event for event in events if event.kv.mod_revision <= request.revision}
        return bool(last) and request.revision <= self.view.compacted and all(map(is_delete, last.values()))

    def changes_a_key_twice(self, revision: int) -> bool:
        """Whether compacting at ``revision`` would trigger the bug PARTIAL_REVISION in compatibility.md."""
        keys = [event.kv.key for event in self.reference.oracle.events if event.kv.mod_revision == revision]
        return len(set(keys)) < len(keys)

    # -- compaction -----------------------------------------------------------

    def compact(self, request: rpc_pb2.CompactionRequest) -> Answer:
        """Compact both servers."""
        if self.would_compact(request):
            self.finish_removal()
        answer = self.call("KV/Compact", request)
        if answer.ok:
            self.view.compacted = request.revision
            self._removal_pending = not request.physical
        return answer

    def would_compact(self, request: rpc_pb2.CompactionRequest) -> bool:
        """Whether the request's revision can be compacted."""
        return self.view.compacted < request.revision <= self.view.revision

    def finish_removal(self) -> None:
        """Wait until the last compaction has removed its history.

        A physical compaction of the same revision is rejected, but only after the removal has finished.
        """
        if self._removal_pending:
            self._removal_pending = False
            again = rpc_pb2.CompactionRequest(revision=self.view.compacted, physical=True)
            self.call("KV/Compact", again)
