# mypy: ignore-errors
"""Prints each error that python-etcd3 passes on.  See visibility.py."""

import os
import time

import etcd3

host, port = os.environ["RUSD_ENDPOINT"].split(",")[0].split(":")
client = etcd3.client(host, port, timeout=5)
lease = client.lease(10)
client.add_watch_callback("watched", lambda event: isinstance(event, Exception) and print("error in watch"))
calls = {
    "read": lambda: client.get("key"),
    "write": lambda: client.put("key", "1"),
    "lease": lambda: lease.refresh()[0].TTL > 0 or print("error in lease"),
}
while True:
    for what, call in calls.items():
        try:
            call()
        except Exception as error:
            print("error in", what, error)
    time.sleep(1)
