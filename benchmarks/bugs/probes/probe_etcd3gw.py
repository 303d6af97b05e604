# mypy: ignore-errors
"""Prints each error that etcd3gw passes on.  See visibility.py."""

import os
import threading
import time

import etcd3gw


def follow() -> None:
    """Watch a key until the library ends the watch."""
    try:
        list(etcd3gw.client(host, port, api_path="/v3/").watch("watched")[0])
    finally:
        print("error in watch")


host, port = os.environ["RUSD_ENDPOINT"].split(",")[0].split(":")
client = etcd3gw.client(host, port, timeout=5, api_path="/v3/")
lease = client.lease(10)
threading.Thread(target=follow).start()
calls = {
    "read": lambda: client.get("key"),
    "write": lambda: client.put("key", "1"),
    "lease": lambda: lease.refresh() > 0 or print("error in lease"),
}
while True:
    for what, call in calls.items():
        try:
            call()
        except Exception as error:
            print("error in", what, error)
    time.sleep(1)
