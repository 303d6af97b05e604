"""Formats values, requests and responses for the page.  Passwords and tokens are never shown."""

import codecs
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from etcdpb.reflection import is_repeated
from rusd.control import kubernetes
from rusd.control.calls import show

MAX_CHARACTERS = 8000
"""The approximate limit for the text of a value or a message."""

_BRIEF_BYTES = 100
_DUMPED_BYTES = 256
_MAX_DECODED_BYTES = 100_000
_MAX_ITEMS = 20
_HEX_FIELDS = ("ID", "lease", "member_id", "memberID", "leader", "targetID")

# Persian spells many words with U+200C.  It is visible between two letters that would otherwise be joined.
_VISIBLE_NON_JOINER = re.compile(
    r"(?<=[\u0626\u0628\u062a-\u062e\u0633-\u063a\u0641-\u0647\u064a\u067e\u0686\u06a9\u06af\u06cc])"
    r"\u200c(?=[\u0622-\u064a\u067e\u0686\u0698\u06a9\u06af\u06cc])"
)


def readable_key(key: bytes) -> str:
    """Return a key on one line.  Its letters stay readable, even beside an invisible character.

    A backslash always begins an escape, as in ``showKey`` of ``bytes.js``.
    """
    return show(key, quote=_quoted, must_quote=b"\\" in key)


def _quoted(text: str) -> str:
    """Return ``text`` as a JSON string, in which only the invisible characters are escapes."""
    text = json.dumps(text, ensure_ascii=False)
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() or _VISIBLE_NON_JOINER.match(text, index) else json.dumps(each)[1:-1]
        for index, each in enumerate(text)
    )


def brief_value(value: bytes) -> str:
    """Return the start of a value on one line.  This is cheap, because it runs for every call."""
    if value.startswith(kubernetes.PROTOBUF) or kubernetes.holds_secret(value):
        return f"<Kubernetes object, {len(value):,} bytes>"
    if (text := _as_text(value, _BRIEF_BYTES)) is None:
        return f"<binary, {len(value):,} bytes>"
    line = " ".join(text.splitlines())
    if len(value) > _BRIEF_BYTES:
        return f"{line}…"
    return line if line and line == line.strip() else f'"{line}"'


def full_value(value: bytes) -> str:
    """Return a value as text, as indented JSON, or as a hex dump."""
    if kubernetes.holds_secret(value):
        return f"<Kubernetes Secret, {len(value):,} bytes>"
    rest = f"\n… ({len(value):,} bytes in total)"
    if text := _indented(value):
        return text[:MAX_CHARACTERS] + (rest if len(text) > MAX_CHARACTERS else "")
    if (text := _as_text(value, MAX_CHARACTERS)) is not None:
        return (text or '""') + (rest if len(value) > MAX_CHARACTERS else "")
    rows = [value[start : start + 8] for start in range(0, min(len(value), _DUMPED_BYTES), 8)]
    lines = [
        f"{row.hex(' '):23}  {''.join(chr(it) if 32 <= it < 127 else '.' for it in row)}" for row in rows
    ]
    return "\n".join(lines) + (rest if len(value) > _DUMPED_BYTES else "")


def hidden_value(value: bytes) -> str:
    """Return the text that stands for a value if the user hasn't asked for values."""
    return "<1 byte>" if len(value) == 1 else f"<{len(value):,} bytes>"


def format_message(message: Message, values: bool) -> str:
    """Return a protobuf message as indented lines, with etcd's field names."""
    lines, room = [], MAX_CHARACTERS
    for line in _lines(message, values, ""):
        if room < 0:
            lines.append("… (the rest is not shown)")
            break
        lines.append(line)
        room -= len(line)
    return "\n".join(lines)


def _lines(message: Message, values: bool, indent: str) -> Iterator[str]:
    for field, content in message.ListFields():
        items = content if is_repeated(field) else [content]
        if isinstance(content, Mapping):
            items = [content.GetEntryClass()(key=key, value=content[key]) for key in content]  # type: ignore[attr-defined]
        for item in items[:_MAX_ITEMS]:
            if field.name == "header":
                yield f"{indent}header.revision: {item.revision}"
            elif field.message_type is not None:
                yield f"{indent}{field.name}:"
                yield from _lines(item, values, f"{indent}  ")
            else:
                text = _scalar(field, item, values)
                space = "\n" if "\n" in text else " "
                yield f"{indent}{field.name}:{space}{text}".replace("\n", f"\n{indent}  ")
        if len(items) > _MAX_ITEMS:
            yield f"{indent}… and {len(items) - _MAX_ITEMS:,} more"


def _scalar(field: FieldDescriptor, value: Any, values: bool) -> str:
    if field.name in ("password", "hashedPassword", "token", "blob"):  # a blob is part of a backup
        return "<hidden>"
    if field.name == "value":
        return full_value(value) if values else hidden_value(value)
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    if isinstance(value, bytes | str):
        return readable_key(value if isinstance(value, bytes) else value.encode())
    return f"{value:x}" if field.name in _HEX_FIELDS else json.dumps(value)


def _as_text(value: bytes, max_bytes: int) -> str | None:
    """Return the start of a value, or None if it is binary."""
    try:
        text, _ = codecs.utf_8_decode(value[:max_bytes], "strict", len(value) <= max_bytes)
    except UnicodeDecodeError:
        return None
    return None if min("".join(text.split()), default=" ") < " " else text


def _indented(value: bytes) -> str | None:
    """Return the start of a JSON or Kubernetes object with one field per line, so that diffs are short."""
    if len(value) <= _MAX_DECODED_BYTES and value.startswith((b"{", b"[", kubernetes.PROTOBUF)):
        with suppress(ValueError, RecursionError):
            is_protobuf = value.startswith(kubernetes.PROTOBUF)
            content = kubernetes.decode(value) if is_protobuf else json.loads(value, parse_float=_exact_float)
            text = ""
            for piece in json.JSONEncoder(ensure_ascii=False, indent=2).iterencode(_tidied(content)):
                if len(text := text + piece) > MAX_CHARACTERS:
                    break
            return text.encode(errors="backslashreplace").decode() if content else None
    return None


def _exact_float(text: str) -> float:
    if repr(number := float(text)) != text:
        raise ValueError(f"{text} would be shown as {number}")
    return number


def _tidied(content: Any) -> Any:
    """Shorten the parts of a Kubernetes object that would hide its interesting fields."""
    if isinstance(content, dict) and isinstance(metadata := content.get("metadata"), dict):
        for part in (content, metadata):
            part |= {
                name: f"<hash {it[:6]}>" for name, it in part.items() if isinstance(it, kubernetes.Opaque)
            }
        if "managedFields" in metadata:
            metadata["managedFields"] = "<not shown>"
    return content
