"""Watches large values with PyPI's etcd3gw, which treats each HTTP chunk as one message.

Run it in that package's own environment: ``drive_etcd3gw.py host port``.
"""

import os
import queue
import sys
from base64 import b64encode

import etcd3gw
from etcd3gw.watch import Watcher


def main(host, port):
    """A backlog of 1,200 events and a large value, and then new large values."""
    client, events, big = etcd3gw.client(host=host, port=int(port)), queue.Queue(), os.urandom(500_000)
    puts = [{"request_put": {"key": b64encode(b"b%d" % n).decode(), "value": "eA=="}} for n in range(100)]
    client.put("big", big)
    for _ in range(12):
        client.transaction({"success": puts})
    watcher = Watcher(client, "b", events.put, range_end="c", start_revision=1)
    try:
        assert [events.get(timeout=60)["kv"]["value"] for _ in range(1201)] == [big] + [b"x"] * 1200
        for value in big[:20_000], big:
            client.put("big", value)
            assert [events.get(timeout=60)["kv"]["value"]] == client.get("big") == [value]
    finally:
        watcher.stop()
    print("ok big values")


if __name__ == "__main__":
    main(*sys.argv[1:])
