"""Formats a timeline in Kubernetes terms: object writes, test actions, and anything that a fault hit."""

from collections.abc import Iterator, Sequence
from typing import Any

from rusd.base.printable import printable
from rusd.control import kubernetes
from rusd.control.calls import KeyRange, inner_call
from rusd.control.describing import LISTED, Style, as_lines, describe_outcome, describe_request, quoted
from rusd.control.entries import Entry
from rusd.control.kubernetes import Object

_ROOT = kubernetes.ROOT.encode()
_OUTCOME_STYLE = Style(values=False, success="")


def object_lines(entries: Sequence[Entry], values: bool = False, *, last: int | None = None) -> list[str]:
    """Return lines such as ``update App default/shop: spec.replicas``, or only the ``last`` ones.

    If the entries contain no Kubernetes objects, return the ordinary timeline lines.
    """
    objects = _Objects(entries, values)
    if not objects.kinds:
        return list(as_lines(entries[::-1][:last][::-1], values))
    lines: list[str] = []
    for entry in reversed(entries):
        if len(lines) == last:
            break
        if text := objects.describe(entry):
            faults = f"  [{'; '.join(entry.faults)}]" if entry.faults else ""
            lines.append(f"{entry.time:7.3f}  {text}{faults}")
    return lines[::-1]


class _Objects:
    """Describes timeline entries as changes to Kubernetes objects.

    It indexes every object version in ``entries``, because a write doesn't include the value that it
    replaces.
    """

    def __init__(self, entries: Sequence[Entry], values: bool) -> None:
        self._values = values
        self._versions = {
            (key, revision): value
            for entry in entries
            for key, revision, value in _versions_in(entry)
            if value
        }
        self.kinds: dict[str, str] = {}
        for (key, _), value in self._versions.items():
            resource = kubernetes.resource_of(key.decode(errors="replace"))
            if key.startswith(_ROOT) and resource not in self.kinds and (content := kubernetes.decode(value)):
                self.kinds[resource] = content["kind"]

    def describe(self, entry: Entry) -> str:
        """Return the text for an entry, or "" if it is left out."""
        if entry.call is None:
            return f"(test) {entry.text}" if entry.kind == "action" else ""
        access = entry.call.access
        if entry.kind == "event":
            if not entry.faults:
                return ""
            names = [self._name(KeyRange(event.kv.key)) for event in entry.response.events[:LISTED]]
            return (
                f"event for {', '.join(names)}"
                if names
                else f"the watch on {self._name(access.reads[0])} ends"
            )
        if entry.stream_error and access.reads:
            return f"watch {self._name(access.reads[0])} → later ended with {quoted(entry.stream_error)}"
        if write := _write_in(entry):
            text = self._write(entry, *write)
        elif not entry.faults and all(keys.key == kubernetes.COMPACTION_KEY for keys in access.writes):
            return ""
        elif access.reads and not access.writes:
            text = f"{access.kind or 'watch'} {self._name(access.reads[0])}"
        else:
            text = describe_request(entry)
        if text and (entry.error or entry.gave_up or not entry.applied):
            return f"{text} → {describe_outcome(entry, style=_OUTCOME_STYLE)}"
        return text

    def _write(self, entry: Entry, key: bytes, revision: int, value: bytes | None) -> str:
        old, new = (
            kubernetes.decode(self._versions.get((key, revision), b"")),
            kubernetes.decode(value or b""),
        )
        if not entry.faults and kubernetes.is_background(key.decode(errors="replace"), new):
            return ""
        text = (
            f"{'delete' if value is None else 'update' if revision else 'create'} {self._name(KeyRange(key))}"
        )
        if new and not revision and self._values:
            old = _identity(new)
        if old and new and (fields := kubernetes.describe_changes(old, new, self._values)):
            text += f": {fields}"
        if entry.applied and not (entry.response.succeeded or entry.cut_bytes):
            text += " → conflict" if revision else " → already exists"
        return text

    def _name(self, keys: KeyRange) -> str:
        if not keys.key.startswith(_ROOT):
            return str(keys)
        key = keys.key.decode(errors="replace")
        resource = kubernetes.resource_of(key)
        name = key.removeprefix(kubernetes.ROOT + resource).removeprefix("/")
        return printable(f"{self.kinds.get(resource, resource)} {name}{'*' if keys.end else ''}")


def _identity(content: Object) -> Object:
    """Return an object's ``apiVersion``, ``kind`` and ``metadata``.

    The timeline leaves these fields out when it lists the contents of a new object.
    """
    return {name: content.get(name) for name in ("apiVersion", "kind", "metadata")}


def _write_in(entry: Entry) -> tuple[bytes, int, bytes | None] | None:
    """Return an API server write's key, expected revision and value (None for a deletion).

    Return None if the entry is not such a write.
    """
    txn: Any = entry.call.request if entry.call is not None and entry.call == "KV/Txn" else None
    if txn is None or len(txn.compare) != 1 or len(txn.success) != 1:
        return None
    name, request = inner_call(txn.success[0])
    if name not in ("KV/Put", "KV/DeleteRange") or not request.key.startswith(_ROOT):
        return None
    return request.key, txn.compare[0].mod_revision, request.value if name == "KV/Put" else None


def _versions_in(entry: Entry) -> Iterator[tuple[bytes, int, bytes | None]]:
    """Yield the key, revision and value of everything that an entry wrote, read or sent."""
    response, pairs = entry.response, []
    if write := _write_in(entry):  # even a failed write reveals the object's kind
        yield write[0], response.header.revision if response and response.succeeded else -1, write[2]
    if entry.kind == "event":
        pairs = [pair for event in response.events for pair in (event.prev_kv, event.kv)]
    elif found := entry.found:
        pairs = found.kvs
    elif response and entry.call == "KV/Txn":
        pairs = [*each.response_range.kvs for each in response.responses]
    for pair in pairs:
        yield pair.key, pair.mod_revision, pair.value
