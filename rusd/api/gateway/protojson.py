"""Converts protobuf messages to and from JSON the same way as etcd's gateway.

This differs from ``google.protobuf.json_format`` in two ways.  That module ignores characters that aren't
base64, so a key that was sent as plain text would silently become another key; here it is an error.  And it
converts a message in one step, which would block the event loop if the message is large; :func:`encode`
yields the text in small pieces.

Error messages match Go's JSON packages.
"""

import json
import re
from base64 import b64decode
from binascii import b2a_base64
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal, InvalidOperation
from functools import cache, partial
from itertools import accumulate, takewhile
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from etcdpb.reflection import is_repeated
from rusd.store.mvcc.nesting import MAX_DEPTH as MAX_TXN_DEPTH

MAX_DEPTH = 3 * MAX_TXN_DEPTH + 10
"""The maximum nesting depth of arrays and objects.  Each transaction level uses three."""

_TOO_DEEP = f"proto: exceeded max recursion depth: arrays and objects may be nested {MAX_DEPTH} levels deep"

_BITS = {
    FieldDescriptor.TYPE_INT32: (-(2**31), 2**31),
    FieldDescriptor.TYPE_INT64: (-(2**63), 2**63),
    FieldDescriptor.TYPE_UINT32: (0, 2**32),
    FieldDescriptor.TYPE_UINT64: (0, 2**64),
    FieldDescriptor.TYPE_ENUM: (-(2**31), 2**31),
}
"""The range of each integer type in etcd's API: minimum (inclusive) and maximum (exclusive)."""

_QUOTED = (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64)
"""Numbers that are sent as strings, because JavaScript would round them."""

_KINDS = {
    FieldDescriptor.TYPE_BOOL: "bool",
    FieldDescriptor.TYPE_BYTES: "bytes",
    FieldDescriptor.TYPE_ENUM: "enum",
    FieldDescriptor.TYPE_INT32: "int32",
    FieldDescriptor.TYPE_INT64: "int64",
    FieldDescriptor.TYPE_STRING: "string",
    FieldDescriptor.TYPE_UINT32: "uint32",
    FieldDescriptor.TYPE_UINT64: "uint64",
}


# -- writing ----------------------------------------------------------------------------------------

_BASE64_BYTES = 3 << 15
"""The chunk size for encoding large values.  It is a multiple of 3, so the chunks need no padding."""


def encode(message: Message) -> Iterator[str]:
    """Yield the JSON text of ``message`` in pieces, without spaces.

    Fields use their names from the ``.proto`` file.  Zero-valued fields are omitted.
    """
    # Not recursive, because each piece would pass through all the generators of a deep transaction.
    stack = [_encode_message(message)]
    while stack:
        for piece in stack[-1]:
            if not isinstance(piece, str):
                stack.append(_encode_message(piece))
                break
            yield piece
        else:
            stack.pop()


def encode_elements(messages: Iterable[Message], before: str) -> Iterator[str]:
    """Yield ``messages`` as comma-separated JSON.  ``before`` is the text that precedes the first one."""
    for message in messages:
        text = _SHORTCUTS.get(message.DESCRIPTOR.full_name, _unchanged)(message)
        if isinstance(text, str):
            yield before + text
        else:
            yield before
            yield from encode(message)
        before = ","


def _encode_message(message: Message) -> Iterator[str | Message]:
    """Yield the JSON text of ``message``, with nested messages yielded in place for the caller to encode."""
    before = "{"
    for field, value in message.ListFields():
        name, repeats, write = _writer(field)
        if repeats:
            between = f"{before}{name}["
            for item in value:
                text = write(item)
                if isinstance(text, str):
                    yield between + text
                else:
                    yield between
                    yield text
                between = ","
            yield "]"
        elif isinstance(value, bytes) and len(value) > _BASE64_BYTES:
            yield f'{before}{name}"'
            for start in range(0, len(value), _BASE64_BYTES):
                yield _base64(value[start : start + _BASE64_BYTES])
            yield '"'
        elif isinstance(text := write(value), str):
            yield f"{before}{name}{text}"
        else:
            yield before + name
            yield text
        before = ","
    yield "{}" if before == "{" else "}"


_Write = Callable[[Any], str | Message]
"""Converts a value to JSON text.  It may return a message unchanged, to be encoded field by field."""


@cache
def _writer(field: FieldDescriptor) -> tuple[str, bool, _Write]:
    """Return a field's JSON prefix, whether it is repeated, and the function that encodes its values."""
    write: _Write = _plain
    if field.message_type is not None:
        write = _SHORTCUTS.get(field.message_type.full_name, _unchanged)
    elif field.type == FieldDescriptor.TYPE_BYTES:
        write = _quoted_base64
    elif field.type in _QUOTED:
        write = '"{}"'.format
    elif field.enum_type is not None:
        write = partial(_enum, {value.number: value.name for value in field.enum_type.values})
    return f'"{field.name}":', is_repeated(field), write


def _plain(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _unchanged(message: Message) -> Message:
    return message


def _enum(names: dict[int, str], number: int) -> str:
    return f'"{names[number]}"' if number in names else str(number)


def _base64(value: bytes) -> str:
    return b2a_base64(value, newline=False).decode()


def _quoted_base64(value: bytes) -> str:
    return f'"{_base64(value)}"'


def _key_value(kv: Any) -> str | Message:
    """Encode a ``KeyValue`` in one expression, which is four times as fast as going field by field."""
    key, created, modified, version = kv.key, kv.create_revision, kv.mod_revision, kv.version
    value, lease = kv.value, kv.lease
    if not (key and created and modified and version) or len(key) + len(value) > _BASE64_BYTES:
        return _unchanged(kv)
    rest = f',"value":"{_base64(value)}"' if value else ""
    if lease:
        rest += f',"lease":"{lease}"'
    return (
        f'{{"key":"{_base64(key)}","create_revision":"{created}","mod_revision":"{modified}",'
        f'"version":"{version}"{rest}}}'
    )


def _event(event: Any) -> str | Message:
    """Encode an ``Event`` in one expression, like :func:`_key_value`."""
    kv = event.kv
    if not event.type:
        kind, text = "", _key_value(kv)
    elif (
        event.type == 1 and kv.mod_revision and 0 < len(kv.key) < _BASE64_BYTES and len(kv.ListFields()) == 2
    ):
        kind, text = '"type":"DELETE",', f'{{"key":"{_base64(kv.key)}","mod_revision":"{kv.mod_revision}"}}'
    else:
        return _unchanged(event)
    previous = _key_value(event.prev_kv) if event.HasField("prev_kv") else ""
    if not isinstance(text, str) or not isinstance(previous, str):
        return _unchanged(event)
    return f'{{{kind}"kv":{text},"prev_kv":{previous}}}' if previous else f'{{{kind}"kv":{text}}}'


def _header(header: Any) -> str | Message:
    """Encode a ``ResponseHeader`` in one expression, like :func:`_key_value`."""
    cluster, member, revision, term = header.cluster_id, header.member_id, header.revision, header.raft_term
    if not (cluster and member and revision and term):
        return _unchanged(header)
    return f'{{"cluster_id":"{cluster}","member_id":"{member}","revision":"{revision}","raft_term":"{term}"}}'


_SHORTCUTS: dict[str, _Write] = {
    "mvccpb.KeyValue": _key_value,
    "mvccpb.Event": _event,
    "etcdserverpb.ResponseHeader": _header,
}


# -- reading ----------------------------------------------------------------------------------------


class JsonError(ValueError):
    """The text is not valid JSON, or doesn't match the expected message type."""


class _Object(list[tuple[str, Any]]):
    """A JSON object as a list of pairs, so that duplicate fields can be detected and rejected."""


class _Number:
    """A JSON number kept as text, because a float would round an id such as ``9007199254740993.0``."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


class _MismatchError(Exception):
    """A JSON value doesn't match the message's schema.

    ``path`` locates the value, as its index within each enclosing object or array.  ``text`` is the error
    message, with a ``{token}`` placeholder for the token at that location.  ``at_name`` is true if the error
    is about the last member's name rather than its value.
    """

    def __init__(self, path: Sequence[int], text: str = "", *, at_name: bool = False) -> None:
        super().__init__(text)
        self.path = path
        self.text = text
        self.at_name = at_name


def _refuse_constant(name: str) -> None:
    """Reject ``NaN`` and ``Infinity``, which Python accepts even though they aren't valid JSON."""
    raise JsonError(f"invalid character '{name[0]}' looking for beginning of value")


def _make_object(members: list[tuple[str, Any]]) -> _Object:
    """Build an object in Python code, so that the parser's thread can yield the GIL to the event loop."""
    return _Object(members)


def _without_strings(text: str) -> str:
    return _STRING.sub(lambda _: "", text)  # a function, for the same reason


_reader = json.JSONDecoder(
    object_pairs_hook=_make_object, parse_int=_Number, parse_float=_Number, parse_constant=_refuse_constant
)
_SPACE = re.compile(r"[ \t\r\n]*")
_STRING = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?', re.DOTALL)
_BRACKET = re.compile(r"[][{}]")
_NOT_UTF8 = re.compile("[\udc80-\udcff]")
_NOT_HEX = re.compile(r"[^0-9A-Fa-f]")
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][-+]?[0-9]++)?(?![-+._0-9A-Za-z])")


def has_more_values(body: bytes, max_values: int) -> bool:
    """Return whether the JSON text ``body`` has more than about ``max_values`` values, without parsing it."""
    if len(body) <= max_values:
        return False
    text = body.decode("latin-1")
    # Each value follows one of these characters.  Stripping strings is slow, so do it only if necessary.
    return (
        sum(map(text.count, "{[,")) > max_values
        and sum(map(_without_strings(text).count, "{[,")) > max_values
    )


def _is_too_deep(text: str) -> bool:
    if text.count("{") + text.count("[") <= MAX_DEPTH:
        return False
    steps = (1 if bracket[0] in "{[" else -1 for bracket in _BRACKET.finditer(_without_strings(text)))
    return any(depth > MAX_DEPTH for depth in takewhile(lambda depth: depth >= 0, accumulate(steps)))


class JsonReader:
    """Reads messages from ``body``, a sequence of concatenated JSON values.

    Raises :class:`JsonError` if they are nested too deeply.
    """

    def __init__(self, body: bytes) -> None:
        self._text = body.decode(errors="surrogateescape")  # arbitrary bytes may follow the last message
        self._position = 0
        if _is_too_deep(self._text):
            raise JsonError(_TOO_DEEP)

    def read[M: Message](self, message_type: type[M]) -> M | None:
        """Return the next message, or ``None`` at the end.  Raises :class:`JsonError`."""
        text = self._text
        start = _skip_space(text, self._position)
        if start == len(text):
            return None
        message = message_type()
        try:
            value, self._position = _reader.raw_decode(text, start)
            if not text.isascii() and (bad := _NOT_UTF8.search(text, start, self._position)):
                offset = len(text[: bad.start()].encode(errors="surrogateescape"))
                raise JsonError(f"invalid UTF-8 at byte {offset}")
            _fill(message, value, ())
        except json.JSONDecodeError as error:
            raise JsonError(_syntax_error(text, error)) from None
        except _MismatchError as error:
            raise JsonError(_describe(text[start : self._position], error)) from None
        except RecursionError:  # possible if the caller's stack is already deep
            raise JsonError(_TOO_DEEP) from None
        return message


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    return match.end() if match else position


@cache
def _fields(descriptor: Descriptor) -> dict[str, FieldDescriptor]:
    """Return a message's fields, indexed by both their JSON name and their ``.proto`` name."""
    fields = {field.json_name: field for field in descriptor.fields}
    return fields | {field.name: field for field in descriptor.fields}


def _fill(message: Message, value: Any, path: tuple[int, ...]) -> None:
    """Set the fields of ``message`` from a JSON object, ignoring unknown names."""
    if not isinstance(value, _Object):
        raise _MismatchError(path)
    fields = _fields(message.DESCRIPTOR)
    seen = set()
    for number, (name, member) in enumerate(value):
        field = fields.get(name)
        if field is None:
            continue
        here = (*path, number)
        if field.number in seen:
            raise _MismatchError(here, "duplicate field {token}", at_name=True)
        seen.add(field.number)
        if member is None:
            continue
        if is_repeated(field):
            if not isinstance(member, list) or isinstance(member, _Object):
                raise _MismatchError(here)
            for position, item in enumerate(member):
                _add(message, field, item, (*here, position))
            continue
        group = field.containing_oneof
        if group is not None and message.WhichOneof(group.name) is not None:
            text = f"error parsing {{token}}, oneof {group.full_name} is already set"
            raise _MismatchError(here, text, at_name=True)
        if field.message_type is not None:
            child = getattr(message, field.name)
            child.SetInParent()
            _fill(child, member, here)
        elif (scalar := _scalar(field, member, here)) is not None:
            setattr(message, field.name, scalar)


def _add(message: Message, field: FieldDescriptor, item: Any, path: tuple[int, ...]) -> None:
    """Add one element to a repeated field."""
    items = getattr(message, field.name)
    if field.message_type is not None:
        _fill(items.add(), item, path)
    elif (scalar := _scalar(field, item, path)) is not None:
        items.append(scalar)


def _scalar(field: FieldDescriptor, value: Any, path: tuple[int, ...]) -> Any:
    """Convert ``value`` to the field's type.  Return ``None`` for an unknown enum name."""
    kind = field.type
    result: Any = None
    if kind == FieldDescriptor.TYPE_BOOL:
        result = value if isinstance(value, bool) else None
    elif kind == FieldDescriptor.TYPE_STRING:
        result = value if isinstance(value, str) and _is_text(value) else None
    elif kind == FieldDescriptor.TYPE_BYTES:
        result = _bytes(value) if isinstance(value, str) else None
    elif field.enum_type is not None and isinstance(value, str):
        known = field.enum_type.values_by_name.get(value)
        return None if known is None else known.number
    else:
        result = _integer(value, *_BITS[kind])
    if result is None:
        text = f"invalid value for {_KINDS[kind]} field {field.json_name}: {{token}}"
        raise _MismatchError(path, text)
    return result


def _is_text(value: str) -> bool:
    """Return whether ``value`` can be encoded as UTF-8.  JSON strings may contain lone surrogates."""
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


def _bytes(value: str) -> bytes | None:
    """Decode standard or URL-safe base64, with or without padding.

    Line breaks are ignored, but Go counts them when deciding whether to expect padding.
    """
    digits = value.replace("\n", "").replace("\r", "")
    if len(value) % 4:
        if digits.endswith("="):
            return None
        digits += "=" * (-len(digits) % 4)
    if len(digits) % 4 or digits.endswith("==="):
        return None
    try:
        if "-" in digits or "_" in digits:
            return None if "+" in digits or "/" in digits else b64decode(digits, b"-_", validate=True)
        return b64decode(digits, validate=True)
    except ValueError:
        return None


def _integer(value: Any, lowest: int, too_high: int) -> int | None:
    """Convert a JSON number, or the number at the start of a string, to an integer.

    Returns ``None`` unless it is a whole number from ``lowest`` to ``too_high`` (exclusive).
    """
    if isinstance(value, _Number):
        text = value.text
    elif isinstance(value, str) and value == value.strip() and (found := _NUMBER.match(value)):
        text = found[0]
    else:
        return None
    try:
        number = Decimal(text)
    except InvalidOperation:  # an exponent with more than 18 digits
        return None
    return int(number) if lowest <= number < too_high and number == number.to_integral_value() else None


# -- error texts --------------------------------------------------------------------------------------


def _describe(text: str, error: _MismatchError) -> str:
    """Format ``error`` with its line, column and offending token."""
    position = _find(text, error)
    found = text[position]
    if found not in "{[":
        _, end = _reader.raw_decode(text, position)
        found = text[position:end]
    location = f"(line {text.count(chr(10), 0, position) + 1}:{position - text.rfind(chr(10), 0, position)})"
    if error.text:
        return f"proto: {location}: {error.text.format(token=found)}"
    return f"proto: syntax error {location}: unexpected token {found}"


def _find(text: str, error: _MismatchError) -> int:
    """Return the offset in ``text`` of the value or name that caused ``error``."""
    position = 0
    for depth, number in enumerate(error.path, 1):
        is_object = text[position] == "{"
        position = _skip_space(text, position + 1)
        for skipped in range(number + 1):
            name = position
            if is_object:
                _, position = _reader.raw_decode(text, position)
                position = _skip_space(text, _skip_space(text, position) + 1)  # the colon
            if skipped < number:
                _, position = _reader.raw_decode(text, position)
                position = _skip_space(text, _skip_space(text, position) + 1)  # the comma
        if error.at_name and depth == len(error.path):
            return name
    return position


_CONTEXTS = {
    "Expecting value": "looking for beginning of value",
    "Expecting property name enclosed in double quotes": "looking for beginning of object key string",
    "Illegal trailing comma before end of object": "looking for beginning of object key string",
    "Illegal trailing comma before end of array": "looking for beginning of value",
    "Expecting ':' delimiter": "after object key",
    "Expecting ',' delimiter": "after {pair or element}",
    "Invalid control character at": "in string literal",
    "Invalid \\escape": "in string escape code",
}
"""Maps Python's JSON error messages to the context phrases that Go's parser uses."""


def _syntax_error(text: str, error: json.JSONDecodeError) -> str:
    """Translate a Python JSON error into Go's error message."""
    context = next((context for message, context in _CONTEXTS.items() if error.msg.startswith(message)), None)
    position = error.pos
    if error.msg.startswith("Illegal trailing comma"):  # Go names what follows the comma
        position += 1
    if context == "in string escape code":
        position += 1
    elif context != "in string literal":
        position = _skip_space(text, position)
    if error.msg.startswith("Invalid \\uXXXX") and (bad := _NOT_HEX.search(text, position + 1, position + 5)):
        position, context = bad.start(), "in \\u hexadecimal character escape"
    if position >= len(text) or context is None:
        return "unexpected EOF"
    if "{" in context:
        context = "after array element" if _in_array(text[:position]) else "after object key:value pair"
    # Go shows the first byte of a character, as if it were Latin-1.
    character = chr(text[position].encode(errors="surrogateescape")[0])
    shown = "'\\''" if character == "'" else repr(character)
    return f"invalid character {shown} {context}"


def _in_array(before: str) -> bool:
    """Return whether the innermost open container at the end of ``before`` is an array."""
    depth = 0
    for character in reversed(_STRING.sub("", before)):
        if character in "]}":
            depth += 1
        elif character in "[{":
            if depth == 0:
                return character == "["
            depth -= 1
    return False
