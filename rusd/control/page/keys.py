"""The page's list of keys, and the history of a key."""

from collections.abc import Sequence
from contextlib import aclosing

import trio

from rusd.api.services import errors
from rusd.control.calls import KeyRange
from rusd.control.page.messages import brief_value, full_value, hidden_value
from rusd.control.page.rows import MAX_RESPONSE_BYTES, Json, encode_key
from rusd.control.readers import Reader, Version

PAGE_SIZE = 50
_MAX_DELETED = 20
_MAX_WRITTEN = 30  # the page sends one more, if it has more
_MAX_FOLDER_BYTES = 200
_MAX_QUEUE = 2000


def is_queued(key: bytes, lease: str) -> bool:
    """Return whether ``key`` is named ``NAME/LEASE``.  Node's etcd3 writes the id in decimal."""
    _, slash, end = key.rpartition(b"/")
    return bool(slash and lease) and end in (lease.encode(), b"%d" % int(lease, 16))


class Queues:
    """The queues of locks and elections at ``revision``.

    A client writes the key ``NAME/LEASE``, and waits until no older key begins with ``NAME/``.  That includes
    plain keys, and the keys of other locks such as ``NAME/a``.
    """

    def __init__(self, reader: Reader, revision: int) -> None:
        self._reader = reader
        self._revision = revision
        self._queues: dict[bytes, dict[bytes, int]] = {}

    async def count_ahead(self, key: bytes, change: Json) -> int | None:
        """Return how many keys are ahead of ``key``.  None means that it isn't queued, or that is unknown."""
        if not (change["version"] and is_queued(key, change["lease"])):
            return None
        name, slash, _ = key.rpartition(b"/")
        if name not in self._queues:
            keys = KeyRange.of_prefix(name + slash)
            self._queues[name] = await self._reader.names(keys, self._revision, _MAX_QUEUE + 1)
        queue = self._queues[name]
        if len(queue) > _MAX_QUEUE or key not in queue:
            return None
        return sum(created < queue[key] for created in queue.values())


async def listing(
    reader: Reader, prefix: bytes, start: bytes, revision: int, written: Sequence[bytes]
) -> Json:
    """List a page of the keys with ``prefix``, from ``start`` on.  If there are many, list their folders.

    Deleted keys are listed separately, beginning with those among the recently ``written`` keys.  With
    ``revision`` 0, each step reads the latest state, because counting keys at a past revision takes O(n).
    """
    keys = KeyRange.of_prefix(prefix)
    names = list(await reader.names(KeyRange(max(start, keys.key), keys.end), revision, PAGE_SIZE + 1))
    has_more = len(names) > PAGE_SIZE
    has_folders = has_more or bool(start)
    depth = len(await _common_folder(reader, prefix, names[0], revision)) if names and has_folders else 0
    items: list[Json] = []
    queues = Queues(reader, revision)
    while names and not _is_full(items, PAGE_SIZE):
        await trio.lowlevel.checkpoint()
        name = names[0]
        folder = name[: name.find(b"/", depth or 1) + 1] if has_folders else b""
        if folder and (count := await reader.count(KeyRange.of_prefix(folder), revision)) > 1:
            items.append({"key": encode_key(folder), "count": count})
            start = KeyRange.of_prefix(folder).end
        else:
            if (version := await reader.get(name, revision)) and version.version:
                item = {"key": encode_key(name), **_change(version, values=True)}
                items.append(item | {"ahead": await queues.count_ahead(name, item)})
            start = name + b"\0"
        names = [each for each in names if each >= start]
        if not names and has_more and keys.contains(start):
            names = list(await reader.names(KeyRange(start, keys.end), revision, PAGE_SIZE + 1))
            has_more = len(names) > PAGE_SIZE
    deleted = await _deleted(reader, keys, written, revision)
    return {"items": items, "next": encode_key(start) if names else "", **deleted}


def _is_full(items: Sequence[Json], limit: int) -> bool:
    return len(items) >= limit or sum(len(item["key"]) for item in items) > MAX_RESPONSE_BYTES


async def _common_folder(reader: Reader, prefix: bytes, sample: bytes, revision: int) -> bytes:
    """Extend ``prefix`` by the folders of ``sample`` that contain all the keys, such as ``/registry/``."""
    keys = KeyRange.of_prefix(prefix)
    while folder := sample[: sample.find(b"/", len(prefix), _MAX_FOLDER_BYTES) + 1]:
        for outside in (KeyRange(keys.key, folder), KeyRange(KeyRange.of_prefix(folder).end, keys.end)):
            if await reader.names(outside, revision, 1):
                return prefix
        prefix = folder
    return prefix


async def _deleted(reader: Reader, keys: KeyRange, written: Sequence[bytes], revision: int) -> Json:
    listed = reader.deleted(keys, _MAX_DELETED + 1)
    # The list lacks what a compaction has removed, and what was deleted at ``revision`` but is back.
    is_list_complete = not (reader.is_remote or revision or (await reader.revisions())[1])
    found: list[Json] = []
    for key in dict.fromkeys([*written[:_MAX_WRITTEN], *listed]):
        version = await reader.get(key, revision)
        if version is None and not is_list_complete and key in written:
            found.append({"key": encode_key(key)})
        elif version is not None and not version.version:
            before = await reader.get(key, version.mod_revision - 1)
            found.append({"key": encode_key(key), "revision": version.mod_revision, "lease": _lease(before)})
        if _is_full(found[:-1], _MAX_DELETED):
            return {"deleted": found[:-1], "moreDeleted": True}
    has_unchecked = len(listed) > _MAX_DELETED or (len(written) > _MAX_WRITTEN and not is_list_complete)
    return {"deleted": found, "moreDeleted": has_unchecked}


async def history(
    reader: Reader, key: bytes, revision: int, hints: Sequence[int], *, values: bool, limit: int = PAGE_SIZE
) -> Json:
    """Return a key's changes from ``revision`` backwards.  A deletion has the lease that the key had before.

    ``end`` is "more" or "compacted" if there may be older changes.
    """
    current, compacted = await reader.revisions()
    changes: list[Json] = []
    end = "compacted" if compacted else ""
    try:
        async with aclosing(reader.history(key, revision or current, hints)) as versions:
            async for version in versions:
                if changes and not changes[-1]["version"]:
                    changes[-1]["lease"] = _lease(version)
                if len(changes) == limit:
                    end = "more"
                    break
                changes.append(_change(version, values))
                if values and version.version:
                    changes[-1]["text"] = full_value(version.value)
                    await trio.lowlevel.checkpoint()
    except ValueError as error:
        if str(error) != errors.COMPACTED.text:
            raise
        end = "compacted"
    return {"changes": changes, "end": end}


def _change(version: Version, values: bool) -> Json:
    return {
        "revision": version.mod_revision,
        "created": version.create_revision,
        "version": version.version,
        "lease": _lease(version),
        "value": (brief_value if values else hidden_value)(version.value),
    }


def _lease(version: Version | None) -> str:
    return f"{version.lease:x}" if version and version.lease else ""
