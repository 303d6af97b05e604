"""Scripts for the load generator: the calls of each client, and what their responses must contain."""

import base64
import json
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

import attrs
from google.protobuf import json_format
from google.protobuf.message import Message

from rusd.api.gateway.paths import METHODS

PREFIX = b"/load/"
"""The start of every key.  The load generator counts these bytes, which is how it checks any response."""

ANY_NUMBER = -1


@attrs.frozen
class Call:
    """One call of a method such as ``KV/Range``."""

    method: str
    requests: Sequence[Message]
    keys: int = 0
    """The number of keys in all responses, or :data:`ANY_NUMBER`."""
    contains: Message | None = None
    """A message with a single field, which a response must have too."""
    responses: int = 0
    """If not 0, the call is a stream that stays open, and the client continues after this many responses."""


Stage = Sequence[Sequence[Call]]
"""The calls of clients that run at the same time.  The next stage begins when all of them have finished."""


def write_script(
    path: Path, stages: Sequence[Stage], *, is_json: bool, connections: int, at_once: bool = False
) -> None:
    """Write a script in the format of ``load/script.go``."""
    script = {
        "JSON": is_json,
        "Connections": connections,
        "AtOnce": at_once,
        # The prefix has a multiple of three bytes, so the rest of a key doesn't affect its encoding.
        "Marker": _text(base64.b64encode(PREFIX) if is_json else PREFIX),
        "Stages": [[[_step(call, is_json) for call in calls] for calls in stage] for stage in stages],
    }
    path.write_text(json.dumps(script))


def _step(call: Call, is_json: bool) -> dict[str, Any]:
    def encode(message: Message) -> bytes:
        if not is_json:
            return message.SerializeToString()
        fields = json_format.MessageToDict(message, preserving_proto_field_name=True)
        return json.dumps(fields, separators=(",", ":")).encode()

    contains = b"" if call.contains is None else encode(call.contains)
    return {
        "Path": _json_paths()[call.method] if is_json else _grpc_path(call.method),
        "Requests": [_text(encode(request)) for request in call.requests],
        "Responses": call.responses,
        "Keys": call.keys,
        "Contains": _text(contains[1:-1] if is_json else contains),
    }


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _grpc_path(method: str) -> str:
    package = {"Lock": "v3lockpb", "Election": "v3electionpb"}.get(method.partition("/")[0], "etcdserverpb")
    return f"/{package}.{method}"


@cache
def _json_paths() -> dict[str, str]:
    return {method.path.rpartition(".")[2]: path for path, method in METHODS.items()}
