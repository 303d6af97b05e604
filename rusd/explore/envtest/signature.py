"""Write signatures, which identify the same write across runs.  Sans-IO."""

import enum
import re
from collections.abc import Iterable

import attrs

from rusd.control.kubernetes import Object

_SECTION = re.compile(r"(metadata\.)?\w*")


class Verb(enum.StrEnum):
    CREATE = "create"
    UPDATE = "update"
    DELETE = "delete"  # with a finalizer, the object stays until REMOVE
    REMOVE = "remove"
    REFUSE = "refuse"  # a write that had no effect
    HOLD = "hold"  # the resource's caches get no events until DELIVER
    ADVANCE = "advance"  # the caches get the oldest held events
    DELIVER = "deliver"
    RESUME = "resume"  # the test gets the response to its write
    TOUCH = "touch"  # another client starts rewriting the controller's objects, unchanged
    UNREADABLE = "unreadable"  # a write to an object that can't be decoded
    WATCH = "watch"
    UNWATCH = "unwatch"
    END = "end"


@attrs.frozen(cache_hash=True)
class WriteSignature:
    """The properties of a write that are the same in every run, unlike its object's name."""

    verb: Verb
    resource: str
    sections: frozenset[str] = frozenset()
    """The parts that an update changes, such as "spec", "status" or "metadata.labels"."""
    creates_owned_object: bool = False

    @property
    def changes_status(self) -> bool:
        return "status" in self.sections


def verb_of(old: Object | None, new: Object | None) -> Verb:
    """Classify a write, given the object before and after it."""
    if old is None:
        return Verb.CREATE
    if "deletionTimestamp" in old["metadata"]:
        return Verb.UPDATE if new else Verb.REMOVE
    return Verb.UPDATE if new and "deletionTimestamp" not in new["metadata"] else Verb.DELETE


def sections_of(fields: Iterable[str]) -> frozenset[str]:
    """Return the section of each field path, such as "spec" for ``spec.replicas``.

    Metadata keeps one more level: ``metadata.labels.app`` gives "metadata.labels".
    """
    return frozenset(found[0] for found in map(_SECTION.match, fields) if found)


def owner_of(content: Object) -> Object:
    """Return an object's first owner reference, or an empty dict."""
    return next(iter(content["metadata"].get("ownerReferences") or ()), {})
