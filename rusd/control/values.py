"""Formats stored values, including Kubernetes objects, as a single line of text."""

import json
from contextlib import suppress

from rusd.control import kubernetes
from rusd.control.calls import show

SHOWN_JSON = 4000
"""The maximum number of characters shown for a JSON object."""


def show_value(value: bytes) -> str:
    """Format a value on one line, as JSON or as text that is quoted if necessary.

    For Kubernetes Secrets and protobuf objects, only the kind and name are shown.
    """
    content = kubernetes.decode(value)
    if kubernetes.holds_secret(value) or (content and value.startswith(kubernetes.PROTOBUF)):
        return f"<{kubernetes.name_of(content) if content else 'Secret'}>"
    with suppress(ValueError, RecursionError):
        if value.startswith(b"{"):
            parsed = json.loads(value)
            text = json.dumps(parsed, separators=(",", ":"), ensure_ascii=False)
            if not text.isprintable():
                text = json.dumps(parsed, separators=(",", ":"))
            return text if len(text) <= SHOWN_JSON else f"{text[:SHOWN_JSON]}… ({len(value)} bytes)"
    return show(value)
