"""The long jobs: reads of all keys, hashes, backups, compactions and defragmentations.

A job raises :class:`CallError` if a call fails, and fails the scenario if a response contradicts the model.
"""

import hashlib
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError

from ...clients.client import CallError, Client, classify
from ..scene import Scene
from .model import END, FIRST, Key, Model, as_keys, describe_difference

PAGE_KEYS = 2000
JOB_SECONDS = 60.0
DIGEST_BYTES = 32


class Backup(NamedTuple):
    """A backup, which must have all writes up to ``revision``, and may have later ones."""

    content: bytes
    revision: int


class Jobs:
    """Runs jobs, and checks their results.  ``name`` is always the member's name for the report."""

    def __init__(self, scene: Scene, model: Model) -> None:
        self.backup: Backup | None = None
        """The latest backup."""
        self._scene = scene
        self._model = model

    async def read_pages(self, client: Client, name: str, *, oldest: int = 0) -> None:
        """Read all keys in pages, at the revision of the first page.

        That revision must be at least ``oldest``, or by default that of the last acknowledged write.
        """
        oldest = oldest or self._model.acknowledged
        request = rpc_pb2.RangeRequest(key=FIRST, range_end=END, limit=PAGE_KEYS)
        page = await _call(client, "KV/Range", request, rpc_pb2.RangeResponse)
        request.revision, count, keys = page.header.revision, page.count, as_keys(page.kvs)
        while page.more and page.kvs and len(keys) <= count:
            request.key = page.kvs[-1].key + b"\0"
            page = await _call(client, "KV/Range", request, rpc_pb2.RangeResponse)
            keys += as_keys(page.kvs)
        self._check(f"the pages from {name}", keys, count, request.revision, oldest)

    async def read_stream(
        self, client: Client, name: str, interrupt: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Read all keys with RangeStream.  ``interrupt`` is called after the first message."""
        oldest, keys, last = self._model.acknowledged, list[Key](), rpc_pb2.RangeResponse()

        async def take(payload: bytes) -> None:
            nonlocal last, interrupt
            last = rpc_pb2.RangeStreamResponse.FromString(payload).range_response
            keys.extend(as_keys(last.kvs))
            if interrupt is not None:
                await interrupt()
                interrupt = None

        await _stream(client, "KV/RangeStream", rpc_pb2.RangeRequest(key=FIRST, range_end=END), take)
        self._check(f"a RangeStream from {name}", keys, last.count, last.header.revision, oldest)

    async def save_backup(self, client: Client, name: str) -> None:
        """Take a backup, and verify its checksum."""
        revision, blobs = self._model.acknowledged, []

        async def take(payload: bytes) -> None:
            blobs.append(rpc_pb2.SnapshotResponse.FromString(payload).blob)

        await _catch_up(client)
        await _stream(client, "Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), take)
        content = b"".join(blobs)
        digest = hashlib.sha256(memoryview(content)[:-DIGEST_BYTES]).hexdigest()
        self._scene.expect(f"the checksum of a backup from {name}", content[-DIGEST_BYTES:].hex(), digest)
        self.backup = Backup(content, revision)

    async def compact(self, client: Client, _name: str, *, physical: bool = True) -> None:
        """Compact the history up to the last acknowledged write."""
        request = rpc_pb2.CompactionRequest(revision=self._model.acknowledged, physical=physical)
        try:
            await _call(client, "KV/Compact", request, rpc_pb2.CompactionResponse)
        except CallError as error:
            if "has been compacted" not in str(error):  # by an earlier attempt
                raise

    async def defragment(self, client: Client, _name: str) -> None:
        """Defragment a member."""
        await _call(client, "Maintenance/Defragment", rpc_pb2.DefragmentRequest(), rpc_pb2.DefragmentResponse)

    async def compare_hashes(self, _client: Client, _name: str) -> None:
        """Hash the history on all members, and compare the hashes."""
        request = rpc_pb2.HashKVRequest(revision=self._model.acknowledged)
        first_of: dict[int, tuple[int, int]] = {}
        for member in self._scene.members:
            with self._scene.client(member) as client:
                await _catch_up(client)
                found = await _call(client, "Maintenance/HashKV", request, rpc_pb2.HashKVResponse)
            other, right = first_of.setdefault(found.compact_revision, (member, found.hash))
            subject = f"n{member}'s hash at revision {request.revision}, compared with n{other}'s"
            self._scene.expect(subject, f"{found.hash:08x}", f"{right:08x}", rule="hash")
        if len(first_of) > 1:
            raise CallError("the members were compacted at different revisions")

    def _check(self, subject: str, keys: list[Key], count: int, revision: int, oldest: int) -> None:
        expect, newest = self._scene.expect, self._model.revision
        expect(f"the revision of {subject}", revision, min(max(revision, oldest), newest))
        expect(f"{subject} at revision {revision}", *describe_difference(keys, self._model.keys(revision)))
        expect(f"the count in {subject} at revision {revision}", count, len(keys))


async def _call(client: Client, method: str, request: Message, answer: type[Message]) -> Any:
    return await client.call(f"/etcdserverpb.{method}", request, answer, JOB_SECONDS)


async def _catch_up(client: Client) -> None:
    """Wait until the member has applied all acknowledged writes."""
    await _call(client, "KV/Range", rpc_pb2.RangeRequest(key=FIRST), rpc_pb2.RangeResponse)


async def _stream(
    client: Client, method: str, request: Message, take: Callable[[bytes], Awaitable[None]]
) -> None:
    """Call a method that streams its response, and pass each message to ``take``."""
    async with await client.stream(f"/etcdserverpb.{method}") as stream:
        try:
            await stream.send(request.SerializeToString())
            stream.end()
            while (payload := await stream.receive()) is not None:
                await take(payload)
        except StatusError as error:
            client.disconnect()
            raise classify(error) from error
