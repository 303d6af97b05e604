# mypy: ignore-errors
"""A member of a tooz group. It joins again when it finds itself missing."""

import os
import time

from tooz import coordination

url = f"etcd3+http://{os.environ['RUSD_ENDPOINT']}?api_version=v3&membership_timeout=2"
coordinator = coordination.get_coordinator(url, b"worker")
coordinator.start(start_heart=True)
coordinator.join_group_create(b"workers")
while True:
    time.sleep(1)
    try:
        if b"worker" not in coordinator.get_members(b"workers").get():
            coordinator.join_group(b"workers").get()
    except Exception as error:
        print(repr(error))
