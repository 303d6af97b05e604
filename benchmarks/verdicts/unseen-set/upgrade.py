"""Runs before each replica of an application starts, and upgrades the shared settings under a lock."""

import base64
import http.client
import json
import os
import sys
import threading
import time
import urllib.request
import uuid

ETCD = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
FAILURES = (OSError, ValueError, http.client.HTTPException)
VERSION = 2


def encode(text):
    return base64.b64encode(text.encode()).decode()


def send(path, body, timeout):
    return urllib.request.urlopen(f"{ETCD}/v3/{path}", json.dumps(body).encode(), timeout)


def call(path, body):
    """Makes a call, with up to five attempts."""
    for attempt in range(5):
        time.sleep(0.3 * attempt)
        try:
            with send(path, body, 10) as response:
                answer = json.load(response)
            if "error" not in answer:
                return answer.get("result", answer)
            print(f"{path}: {answer['error']}", file=sys.stderr)
        except FAILURES as error:
            print(f"{path}: {error}", file=sys.stderr)
    raise ConnectionError(f"giving up on {path}")


def put(key, value):
    return {"request_put": {"key": encode(key), "value": encode(value)}}


class Lock:
    def __init__(self, name):
        self.key = encode(name)
        self.owner = encode(uuid.uuid4().hex)
        self.released = threading.Event()

    def __enter__(self):
        self.lease = call("lease/grant", {"TTL": 15})["ID"]
        threading.Thread(target=self.renew, daemon=True).start()
        claim = {
            "compare": [{"key": self.key, "target": "CREATE", "result": "EQUAL", "create_revision": 0}],
            "success": [{"request_put": {"key": self.key, "value": self.owner, "lease": self.lease}}],
        }
        while True:
            answer = call("kv/txn", claim)
            if answer.get("succeeded"):
                return self
            print("waiting for the lock", flush=True)
            self.wait_for_release(int(answer["header"]["revision"]) + 1)

    def __exit__(self, *_):
        self.released.set()
        try:
            call("lease/revoke", {"ID": self.lease})
        except ConnectionError:
            print("leaving the lock to expire", file=sys.stderr)

    def is_held(self):
        return {"key": self.key, "target": "VALUE", "result": "EQUAL", "value": self.owner}

    def renew(self):
        while not self.released.wait(5):
            try:
                alive = int(call("lease/keepalive", {"ID": self.lease}).get("TTL", 0)) > 0
            except ConnectionError:
                continue
            if not alive and not self.released.is_set():
                print("the lease has expired", file=sys.stderr, flush=True)
                os._exit(1)

    def wait_for_release(self, revision):
        request = {"create_request": {"key": self.key, "start_revision": revision, "filters": ["NOPUT"]}}
        try:
            with send("watch", request, None) as stream:
                for line in stream:
                    result = json.loads(line).get("result")
                    if result is None or result.get("canceled"):
                        break
                    if result.get("events"):
                        return
        except FAILURES as error:
            print(f"watch: {error}", file=sys.stderr)
        time.sleep(0.5)


def main():
    with Lock("locks/upgrade") as lock:
        found = call("kv/range", {"key": encode("settings/version")}).get("kvs")
        if found and int(base64.b64decode(found[0]["value"])) >= VERSION:
            print("the settings are up to date")
            return
        writes = [put("settings/page-size", "50"), put("settings/version", str(VERSION))]
        if not call("kv/txn", {"compare": [lock.is_held()], "success": writes}).get("succeeded"):
            sys.exit("the lock is lost")
        print(f"upgraded to version {VERSION}")


if __name__ == "__main__":
    try:
        main()
    except ConnectionError as error:
        sys.exit(str(error))
