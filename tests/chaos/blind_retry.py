"""An application with a bug: it retries a write that got no response, so a job can be announced twice.

usage: blind_retry.py JOBS.  It exits with status 1 as soon as the key's version is too high.
"""

import base64
import itertools
import json
import os
import sys
import time
import urllib.request
from typing import Any

ENDPOINTS = itertools.cycle(os.environ["ETCDCTL_ENDPOINTS"].split(","))
KEY = base64.b64encode(b"jobs").decode()


def call(method: str, **request: str) -> Any:
    """Retry until there is a response."""
    while True:
        url = f"{next(ENDPOINTS)}/v3/kv/{method}"
        try:
            with urllib.request.urlopen(url, json.dumps(request).encode(), timeout=0.5) as response:
                return json.load(response)
        except OSError as error:
            print(f"{method} failed ({error}), trying again")
            time.sleep(0.05)


if __name__ == "__main__":
    for job in range(1, int(sys.argv[1]) + 1):
        call("put", key=KEY, value=base64.b64encode(b"job-%d" % job).decode())
        if job % 20 == 0 and (version := int(call("range", key=KEY)["kvs"][0]["version"])) != job:
            sys.exit(f"{job} jobs were announced {version} times")
        time.sleep(0.02)
