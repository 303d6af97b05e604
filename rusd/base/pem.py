"""A parser for PEM files (RFC 7468) that is as lenient as Go's."""

import base64
import binascii
import re
from collections.abc import Iterator

import attrs

_BLOCK = re.compile(
    rb"-----BEGIN (?P<label>[^\n]*)-----[ \t]*\r?\n"
    rb"(?P<headers>(?:[^\n:]*:[^\n]*\n)*)"
    rb"(?P<body>(?:[^:]*\n)?)"
    rb"-----END (?P=label)-----[ \t]*(?:\r?\n|\Z)"
)


@attrs.frozen
class Block:
    """The data between ``-----BEGIN label-----`` and its END line.  Encrypted keys can have headers."""

    label: str
    data: bytes
    has_headers: bool = False


def blocks(text: bytes) -> Iterator[Block]:
    """Return the blocks in ``text``.  Malformed blocks and all other text are skipped.

    >>> list(blocks(b"comment\\n-----BEGIN X-----\\n\\n  aG\\nk=\\n-----END X-----"))
    [Block(label='X', data=b'hi', has_headers=False)]
    """
    for part in re.split(rb"(?m)^(?=-----BEGIN )", text):
        found = _BLOCK.match(part)
        if found is None:
            continue
        try:
            data = base64.b64decode(found["body"].translate(None, b" \t\r\n"), validate=True)
        except binascii.Error:
            continue
        yield Block(found["label"].decode("latin-1"), data, bool(found["headers"]))
