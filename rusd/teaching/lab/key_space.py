"""Lists a member's keys for the page."""

from typing import Any

from rusd.store.mvcc import RangeRequest, evaluate
from rusd.store.mvcc.index import prefix_end
lazy from rusd import Server

MAX_KEYS = 500
MAX_VALUE_BYTES = 1000


def count_keys(server: Server, prefix: str) -> int:
    """Return how many keys in the server's store start with ``prefix``."""
    start = prefix.encode()
    request = RangeRequest(key=start or b"\0", range_end=prefix_end(start), count_only=True)
    return evaluate(server.components.context.machine.store, request).count


def list_keys(server: Server, prefix: str) -> list[dict[str, Any]]:
    """Return up to 500 keys from the server's store that start with ``prefix``."""
    start = prefix.encode()
    request = RangeRequest(key=start or b"\0", range_end=prefix_end(start), limit=MAX_KEYS)
    result = evaluate(server.components.context.machine.store, request)
    return [
        {
            "key": record.key.decode(errors="replace"),
            "value": _value_text(record.value),
            "revision": record.mod_revision,
            "created": record.create_revision,
            "version": record.version,
            "lease": f"{record.lease:x}" if record.lease else "",
        }
        for record in result.records
    ]


def _value_text(value: bytes) -> str:
    return value[:MAX_VALUE_BYTES].decode(errors="replace") + ("…" if len(value) > MAX_VALUE_BYTES else "")
