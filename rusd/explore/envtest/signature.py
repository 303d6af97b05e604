"""The signature of a write, by which it is recognized in another run.  Sans-IO."""

from __future__ import annotations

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
    HOLD = "hold"  # the caches of a resource get no events until DELIVER
    ADVANCE = "advance"  # they get the oldest of these events
    DELIVER = "deliver"
    RESUME = "resume"  # the test gets the answer to its write
    TOUCH = "touch"  # a bystander begins to write the controller's objects again, unchanged
    UNREADABLE = "unreadable"  # a write of an object that can't be decoded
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
    """Return what a write does."""
    if old is None:
        return Verb.CREATE
    if "deletionTimestamp" in old["metadata"]:
        return Verb.UPDATE if new else Verb.REMOVE
    return Verb.UPDATE if new and "deletionTimestamp" not in new["metadata"] else Verb.DELETE


def sections_of(fields: Iterable[str]) -> frozenset[str]:
    """Return for example "spec" for ``spec.replicas``, and "metadata.labels" for ``metadata.labels.app``."""
    return frozenset(found[0] for found in map(_SECTION.match, fields) if found)


def owner_of(content: Object) -> Object:
    """Return the first reference to an owner, or nothing."""
    return next(iter(content["metadata"].get("ownerReferences") or ()), {})
