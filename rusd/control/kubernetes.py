"""Decodes the objects that the Kubernetes API server stores in etcd, as far as all kinds agree.  Sans-IO."""

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from google.protobuf.message import DecodeError, Message

from etcdpb import kubernetes_pb2
from rusd.base.printable import printable
from rusd.base.words import cut

Object = dict[str, Any]

ROOT = "/registry/"
COMPACTION_KEY = b"compact_rev_key"
PROTOBUF = b"k8s\0"

BOOKKEEPING = ("metadata.managedFields", "metadata.generation", "metadata.resourceVersion")
"""Fields that the API server updates automatically when other fields change."""

_STORED_AS = {
    "services": "services/specs",
    "endpoints": "services/endpoints",
    "nodes": "minions",
    "replicationcontrollers": "controllers",
    "ingresses": "ingress",
}

_KIND_IS_SECRET = re.compile(rb"""kind["']?\s*:\s*["']?Secret\b|kind[\x46\x66]Secret""")
"""Matches JSON and YAML, or CBOR."""

_MORE_THAN_REFERENCE = re.compile(
    rb"""(?im)(\bdata|stringData)[\\"']*\s*:|^kind:\s*["']?Secret\b|kind[\x46\x66]Secret"""
)
"""Matches a field for secret data, a YAML document that is a Secret, or any Secret in CBOR."""

_OWN_KEYS = (
    "masterleases/",
    "peerserverleases/",
    "leases/kube-system/apiserver-",
    "ranges/",
    "ipaddresses/",
    "servicecidrs/kubernetes",
)
_OWN_MANAGERS = ("kube-apiserver", "api-priority-and-fairness-")

_WITH_SPEC = (
    "CronJob", "DaemonSet", "Deployment", "HorizontalPodAutoscaler", "Ingress", "Job", "Lease", "LimitRange",
    "Namespace", "NetworkPolicy", "Node", "PersistentVolume", "PersistentVolumeClaim", "Pod",
    "PodDisruptionBudget", "ReplicaSet", "ReplicationController", "ResourceQuota", "Service", "StatefulSet",
)  # fmt: skip
_TOP_FIELDS = {kind: {"second": "spec", "third": "status"} for kind in _WITH_SPEC} | {
    "ConfigMap": {"second": "data", "third": "binaryData"},
    "Secret": {"second": "data", "third": "type"},
}


class Opaque(str):
    """The hash of a field that can't be decoded without a schema.  It only reveals whether it changed."""

    __slots__ = ()


def resource_of(key: str) -> str:
    """Return the resource part of an object's etcd key, such as ``pods`` or ``example.com/apps``."""
    parts = key.removeprefix(ROOT).split("/")
    return "/".join(parts[: 2 if "." in parts[0] or parts[0] == "services" else 1])


def resources_for(group: str, plural: str) -> tuple[str, ...]:
    """Return the possible :func:`resource_of` values for an API resource, whether custom or built in."""
    may_be_built_in = "." not in group or group.endswith(".k8s.io")
    return (f"{group}/{plural}", *[_STORED_AS.get(plural, plural)] * may_be_built_in)


def decode(value: bytes) -> Object | None:
    """Decode an etcd value as a Kubernetes object, or return None if it isn't one.

    For protobuf values, only the metadata and the data of ConfigMaps and Secrets are decoded.  Most other
    fields are :class:`Opaque`.
    """
    with suppress(DecodeError, ValueError, RecursionError):
        if value.startswith(PROTOBUF):
            envelope = kubernetes_pb2.Envelope.FromString(value.removeprefix(PROTOBUF))
            head = _texts(envelope.type)
            content = _as_json(envelope.object, _TOP_FIELDS.get(head["kind"], {}))
            return {"metadata": {}, **head, **content} if head["kind"] else None
        if value.startswith(b"{"):
            parsed: Object = json.loads(value)
            if isinstance(parsed.get("kind"), str) and isinstance(parsed.get("metadata"), dict):
                return parsed
    return None


def name_of(content: Object) -> str:
    """Return an object's kind and name, such as ``Pod default/shop``."""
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


def describe_changes(old: Object, new: Object, values: bool = False, limit: int = 8) -> str:
    """List up to ``limit`` changed fields, such as ``spec.replicas, status.phase``.

    If ``values`` is true, include the new values, unless they are secret or opaque.
    """
    texts = []
    for path, value in changes(old, new):
        is_shown = values and not is_secret(new) and not isinstance(value, Opaque)
        text = f"{path} = {json.dumps(value, ensure_ascii=False)}" if is_shown else path
        texts.append(cut(text, 200))
    return printable(", ".join(texts[:limit]) + (f", {len(texts) - limit} more" if texts[limit:] else ""))


def is_secret(content: Object) -> bool:
    """Return whether the object is a Secret.

    All of a Secret's values must be hidden, because even its annotations can contain the secret data.
    """
    return bool(content["kind"] == "Secret")


def holds_secret(value: bytes) -> bool:
    """Return whether a stored value may be a Secret or contain one, in any of the API server's formats."""
    if value.startswith(PROTOBUF):
        return b"\x06Secret" in value[:20]
    if b"Secret" not in value or not _KIND_IS_SECRET.search(value):
        return False
    with suppress(ValueError, RecursionError):
        return _json_holds_secret(json.loads(value))
    return bool(_MORE_THAN_REFERENCE.search(value))


def _json_holds_secret(part: object) -> bool:
    """Search parsed JSON.  A reference such as ``{"kind": "Secret", "name": "tls"}`` is not a Secret."""
    if isinstance(part, dict):
        if part.get("kind") == "Secret" and set(map(str.lower, part)) & {"metadata", "data", "stringdata"}:
            return True
        part = list(part.values())
    if isinstance(part, list):
        return any(map(_json_holds_secret, part))
    return isinstance(part, str) and holds_secret(part.encode(errors="replace"))  # an embedded manifest


def is_background(key: str, written: Object | None) -> bool:
    """Return whether a write is the API server's own housekeeping.  ``written`` is None for a deletion."""
    if key.removeprefix(ROOT).startswith(_OWN_KEYS):
        return True
    match written:
        case {"metadata": {"managedFields": [_, *_] as managed}}:
            return all(
                isinstance(each, dict) and str(each.get("manager")).startswith(_OWN_MANAGERS)
                for each in managed
            )
    return False


# -- protobuf


def _as_json(message: Message, names: Mapping[str, str]) -> Object:
    """Take the fields out of a message, and return their JSON form, as far as they are declared.

    ``names`` says what the fields "second" and "third" mean for this kind of object.
    """
    content: Object = {}
    for field, value in message.ListFields():
        match name := names.get(field.name, field.name):
            case "second" | "third":
                continue
            case "metadata":
                content[name] = _as_json(value, {})
            case "name" | "generateName" | "namespace" | "uid":
                content[name] = _text(value)
            case "labels" | "annotations" | "data":
                pairs = map(kubernetes_pb2.Pair.FromString, value) if name == "data" else value
                content[name] = {_text(pair.key): _text(pair.value) for pair in pairs}
            case "finalizers":
                content[name] = [_text(each) for each in value]
            case "ownerReferences" | "managedFields":
                content[name] = [_texts(each) for each in value]
            case _:
                content[name] = _opaque(type(message)(**{field.name: value}))
        message.ClearField(field.name)
    if message.SerializeToString():
        content["(other fields)"] = _opaque(message)
    return content


def _opaque(message: Message) -> Opaque:
    return Opaque(hashlib.sha256(message.SerializeToString()).hexdigest())


def _texts(message: Message) -> dict[str, str]:
    return {name: _text(getattr(message, name)) for name in message.DESCRIPTOR.fields_by_name}


def _text(raw: bytes) -> str:
    return raw.decode(errors="backslashreplace")
