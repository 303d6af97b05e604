"""Reads the objects that Kubernetes' API server keeps in etcd, without their schemas.  Sans-IO."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from rusd.base.printable import printable

Object = dict[str, Any]

ROOT = "/registry/"

BOOKKEEPING = ("metadata.managedFields", "metadata.generation", "metadata.resourceVersion")
"""The API server changes these fields by itself when it changes others."""

_STORED_AS = {
    "services": "services/specs",
    "endpoints": "services/endpoints",
    "nodes": "minions",
    "replicationcontrollers": "controllers",
    "ingresses": "ingress",
}


def resource_of(key: str) -> str:
    """Return the part of a key that all objects of its kind share, as ``pods`` or ``example.com/apps``."""
    parts = key.removeprefix(ROOT).split("/")
    return "/".join(parts[: 2 if "." in parts[0] or parts[0] == "services" else 1])


def resources_for(group: str, plural: str) -> tuple[str, ...]:
    """Return what :func:`resource_of` may give for a resource of the API, if it is custom or built in."""
    may_be_built_in = "." not in group or group.endswith(".k8s.io")
    return (f"{group}/{plural}", *[_STORED_AS.get(plural, plural)] * may_be_built_in)


def decode(value: bytes) -> Object | None:
    """Return the object that a value holds, or None if it is something else."""
    with suppress(ValueError, RecursionError):
        if value.startswith(b"{"):
            parsed: Object = json.loads(value)
            if isinstance(parsed.get("kind"), str) and isinstance(parsed.get("metadata"), dict):
                return parsed
    return None


def name_of(content: Object) -> str:
    """Return for example ``Pod default/shop``."""
    parts = (content["metadata"].get(part) for part in ("namespace", "name"))
    return printable(f"{content['kind']} {'/'.join(str(part) for part in parts if part)}")


def changes(old: Any, new: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the path and the new value of each field that differs.  A removed field has the value None."""
    if old == new or path in BOOKKEEPING:
        return
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, (before, after) in enumerate(zip(old, new, strict=True)):
            yield from changes(before, after, f"{path}[{index}]")
    elif isinstance(old, dict | None) and isinstance(new, dict | None) and (old or new):
        old, new = old or {}, new or {}
        for name in old | new:
            yield from changes(old.get(name), new.get(name), f"{path}.{name}" if path else name)
    else:
        yield path, new
