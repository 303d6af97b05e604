# mypy: ignore-errors
"""Prints a setting and its changes with python-etcd3. After an error, it reads and watches again."""

import os
import time

import etcd3

host, port = os.environ["RUSD_ENDPOINT"].rsplit(":", 1)
etcd = etcd3.client(host=host, port=int(port), timeout=3)
while True:
    try:
        # The watch comes first, so that no change falls between the two calls.
        events, cancel = etcd.watch("config/colour")
        try:
            print(etcd.get("config/colour")[0])
            for event in events:
                print(event.value)
        finally:
            cancel()
    except Exception as error:
        print(repr(error))
    time.sleep(1)
