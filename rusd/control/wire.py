"""Converts command arguments and results between JSON and Python, according to their declared types."""

import functools
import json
from base64 import b64decode, b64encode
from collections.abc import AsyncGenerator, Iterator, Mapping
from inspect import Parameter
from itertools import islice
from typing import Any
from urllib.parse import urlsplit

import attrs
import trio
from google.protobuf.message import Message

from rusd.api.responses import json_response
from rusd.control.calls import SeenCall
from rusd.control.declarations import Argument, Command, Kind
from rusd.control.handles import Handles
from rusd.control.requests import read_arguments
from rusd.rpc.net import HttpResponse
lazy from rusd.api.gateway.protojson import encode  # few tests list their calls

JSON = (b"Content-Type", b"application/json")

_JSON_TYPES: dict[Kind, Any] = {
    Kind.BOOLEAN: bool,
    **dict.fromkeys((Kind.INTEGER, Kind.REVISION, Kind.CHECKPOINT), int),
    **dict.fromkeys((Kind.HOLD, Kind.DELAY, Kind.FAILURE, Kind.OUTAGE), int),
    **dict.fromkeys((Kind.NUMBER, Kind.SECONDS), float),
    **dict.fromkeys((Kind.TEXT, Kind.BYTES, Kind.CLIENT), str),
    Kind.PREFIXES: list[str],
    Kind.LEASE_ID: int | str,
}
_BASE64 = Argument("base64", Kind.BOOLEAN, "", default=False)


class Codec:
    """Decodes one request for ``command``, and encodes its response.

    ``env`` holds etcdctl's environment variables for certificates and the user.  Methods raise
    :class:`ValueError` for data that they can't convert.
    """

    def __init__(self, command: Command, handles: Handles, env: Mapping[str, str]) -> None:
        self._command = command
        self._handles = handles
        self._env = env
        self._is_base64 = False

    def read(self, body: bytes) -> dict[str, Any]:
        """Parse ``body`` into keyword arguments for the command's implementation, filling in defaults."""
        arguments = self._command.arguments
        aliases = {alias: argument.name for argument in arguments for alias in argument.aliases}
        given = read_arguments(_parameters(self._command), body, aliases)
        self._is_base64 = given.get("base64", False)
        return {each.name: self._decode(each.kind, given.get(each.name, each.default)) for each in arguments}

    def _decode(self, kind: Kind, value: Any) -> object:
        match kind:
            case Kind.PREFIXES:
                return [self._decode(Kind.BYTES, prefix) for prefix in value or ()]
            case Kind.BYTES if value is not None and self._is_base64:
                try:
                    return b64decode(value, validate=True)
                except ValueError:
                    problem = f'with "base64": true, keys and values must be base64, not {value!r}'
                    raise ValueError(problem) from None
            case Kind.LEASE_ID if value is not None:
                try:
                    return int(value)
                except ValueError:
                    raise ValueError(f"lease must be a decimal lease id, not {value!r}") from None
            case Kind.CHECKPOINT:
                return self._handles.checkpoint(value)
        return value

    def respond(self, result: Any) -> HttpResponse:
        """Encode the command's result as an HTTP response."""
        if self._command.result is Kind.CALLS:
            return HttpResponse(200, [JSON], encode_calls(result, '{"result":', "}"))
        if result is None:
            return json_response({"result": None} if self._command.result is Kind.VALUE else {})
        return json_response({"result": self._encode(result)})

    def _encode(self, result: Any) -> object:  # noqa: PLR0911 - one for each kind of result
        match self._command.result:
            case Kind.VALUE:
                return self._text(result)
            case Kind.ITEMS:
                return {self._text(key): self._text(value) for key, value in result.items()}
            case Kind.LEASES:
                # As in etcd's gateway, ids are strings, because JavaScript would round such large numbers.
                return [
                    attrs.asdict(each) | {"id": str(each.id), "keys": list(map(self._text, each.keys))}
                    for each in result
                ]
            case Kind.WATCHES:
                return [
                    attrs.asdict(it) | {"key": self._text(it.key), "range_end": self._text(it.range_end)}
                    for it in result
                ]
            case Kind.CALL | Kind.HELD_CALL:
                return json.loads(_encode_call(result))
            case Kind.ADDRESS:
                return self._address(result)
            case Kind.HOLD:
                return self._handles.add_hold(result)
            case Kind.DELAY:
                return self._handles.add_delay(result)
            case Kind.FAILURE:
                return self._handles.add_failure(result)
            case Kind.CHECKPOINT:
                return self._handles.add_checkpoint(result)
        return result

    def _text(self, stored: bytes) -> str:
        try:
            return (b64encode(stored) if self._is_base64 else stored).decode()
        except UnicodeDecodeError:
            raise ValueError('a key or value is not valid UTF-8; pass "base64": true') from None

    def _address(self, urls: list[str]) -> dict[str, object]:
        first = urlsplit(urls[0])
        return {
            "host": first.hostname,
            "port": first.port,
            "url": urls[0],
            "endpoint": first.netloc,
            "urls": urls,
            "endpoints": [urlsplit(url).netloc for url in urls],
            "env": {"ETCDCTL_ENDPOINTS": ",".join(urls), **self._env},
        }


@functools.cache
def _parameters(command: Command) -> list[Parameter]:
    return [
        Parameter(
            each.name,
            Parameter.KEYWORD_ONLY,
            default=Parameter.empty if each.is_required else each.default,
            annotation=_JSON_TYPES[each.kind] | None if each.is_nullable else _JSON_TYPES[each.kind],
        )
        for each in (*command.arguments, *([_BASE64] if command.accepts_base64 else []))
    ]


async def in_parts(texts: Iterator[str], per_part: int = 20) -> AsyncGenerator[bytes]:
    """Join ``texts`` into batches and yield each as bytes, letting other tasks run between batches.

    Generating 10,000 texts takes about a second, which would otherwise block clients.
    """
    while part := "".join(islice(texts, per_part)):
        yield part.encode(errors="replace")
        await trio.lowlevel.checkpoint()


def json_array(items: Iterator[str], head: str = "", tail: str = "") -> Iterator[str]:
    """Yield the pieces of a JSON array of ``items``, preceded by ``head`` and followed by ``tail``."""
    yield f"{head}["
    for index, item in enumerate(items):
        yield f",\n{item}" if index else item
    yield f"]{tail}"


def encode_calls(calls: list[SeenCall], head: str = "", tail: str = "") -> AsyncGenerator[bytes]:
    """Yield the calls as a JSON array.  They are encoded one at a time, because a request can be large."""
    return in_parts(json_array(map(_encode_call, calls), head, tail), per_part=1)


def _encode_call(call: SeenCall) -> str:
    request = "".join(encode(_without_passwords(call.request)))
    client = f',"client":{json.dumps(call.client)}' if call.client else ""
    return f'{{"method":"{call}","request":{request}{client}}}'


def _without_passwords(request: Message) -> Message:
    secret = [field.name for field in request.DESCRIPTOR.fields if "password" in field.name.lower()]
    if not secret:
        return request
    copy = type(request)()
    copy.CopyFrom(request)
    for name in secret:
        copy.ClearField(name)
    return copy
