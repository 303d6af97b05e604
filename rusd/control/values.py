"""Values of keys as text for one line, also those that Kubernetes stores."""

from __future__ import annotations

import json
from contextlib import suppress

from rusd.control import kubernetes
from rusd.control.calls import show

SHOWN_JSON = 4000
"""So many characters of a JSON object are shown."""


def show_value(value: bytes) -> str:
    """Return JSON as it is, the kind and name of a Secret or of Kubernetes' protobuf, or quoted text."""
    content = kubernetes.decode(value)
    if content and (value.startswith(kubernetes.PROTOBUF) or kubernetes.is_secret(content)):
        return f"<{kubernetes.name_of(content)}>"
    with suppress(ValueError, RecursionError):
        if value.startswith(b"{"):
            parsed = json.loads(value)
            text = json.dumps(parsed, separators=(",", ":"), ensure_ascii=False)
            if not text.isprintable():
                text = json.dumps(parsed, separators=(",", ":"))
            return text if len(text) <= SHOWN_JSON else f"{text[:SHOWN_JSON]}… ({len(value)} bytes)"
    return show(value)
