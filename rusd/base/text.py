"""Decodes the text files that people write: configurations, lessons and baselines."""

import json


def decode_text(content: bytes, errors: str = "strict") -> str:
    """Decode UTF-8, or the UTF-16 that Windows PowerShell writes.  A leading byte order mark is dropped.

    ``errors`` is as for :meth:`bytes.decode`.  Raises :class:`UnicodeDecodeError`.
    """
    return content.decode(json.detect_encoding(content), errors)
