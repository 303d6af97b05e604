"""``/metrics``: both servers count the same requests alike."""

import json
import re
import urllib.request
from base64 import b64encode
from typing import Any

import pytest

from tests.support.processes import Server, kind_under_test


def key(name: str) -> str:
    return b64encode(name.encode()).decode()


REQUESTS: list[tuple[str, Any]] = [
    *(("kv/put", {"key": key(f"k{number}"), "value": key("v" * number)}) for number in range(5)),
    ("kv/put", {"key": key("k0"), "value": key("again")}),
    ("kv/deleterange", {"key": key("k1"), "range_end": key("k3")}),
    ("kv/deleterange", {"key": key("none")}),
    (
        "kv/txn",
        {"success": [{"request_put": {"key": key("a")}}, {"request_delete_range": {"key": key("k4")}}]},
    ),
    ("kv/txn", {"success": [{"request_put": {"key": key("a")}}]}),
    *(("lease/grant", {"ID": lease, "TTL": 100}) for lease in (7, 8)),
    *(("kv/put", {"key": key(name), "lease": 7}) for name in ("b", "c")),
    ("lease/revoke", {"ID": 7}),
    ("kv/compaction", {"revision": 9, "physical": True}),
    ("maintenance/hash", {}),
    ("maintenance/hashkv", {}),
    ("maintenance/defragment", {}),
    ("maintenance/snapshot", {}),
]

COUNTED_ALIKE = [
    *("mvcc_put_total", "mvcc_delete_total", "mvcc_txn_total", "debugging_mvcc_keys_total"),
    *("debugging_mvcc_total_put_size_in_bytes", "debugging_mvcc_db_compaction_keys_total"),
    *("debugging_mvcc_current_revision", "debugging_mvcc_compact_revision", "debugging_lease_granted_total"),
    *(
        "debugging_lease_revoked_total",
        "debugging_server_lease_expired_total",
        "mvcc_hash_duration_seconds_count",
    ),
    *("mvcc_hash_rev_duration_seconds_count", "disk_backend_defrag_duration_seconds_count"),
    "disk_backend_snapshot_duration_seconds_count",
]


def scrape(server: Server) -> str:
    for path, request in REQUESTS:
        body = json.dumps(request).encode()
        urllib.request.urlopen(f"{server.url}/v3/{path}", body, timeout=30).read()
    with urllib.request.urlopen(f"{server.url}/metrics", timeout=30) as response:
        text: str = response.read().decode()
    return text


def limits(text: str) -> dict[str, list[str]]:
    """Return the bucket boundaries of each histogram."""
    found: dict[str, list[str]] = {}
    for name, limit in re.findall(r'^(\w+)_bucket{.*?le="([^"]+)"', text, re.MULTILINE):
        if limit not in found.setdefault(name, []):
            found[name].append(limit)
    return found


def test_metrics_are_alike(tmp_path_factory: pytest.TempPathFactory) -> None:
    folders = [tmp_path_factory.mktemp(name) for name in ("reference", "actual")]
    with (
        Server("etcd", folders[0], sync=False) as reference,
        Server(kind_under_test(), folders[1], sync=False) as actual,
    ):
        texts = scrape(reference), scrape(actual)
    wanted, counted = (dict(re.findall(r"^etcd_(\w+) (\S+)$", text, re.MULTILINE)) for text in texts)
    for name in COUNTED_ALIKE:
        assert float(counted[name]) == float(wanted[name]), name
    wanted_limits, found_limits = map(limits, texts)
    shared = wanted_limits.keys() & found_limits.keys()
    assert len(shared) > 15
    assert {name: found_limits[name] for name in shared} == {name: wanted_limits[name] for name in shared}
