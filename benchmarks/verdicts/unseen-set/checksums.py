"""A queue worker. It replaces each document in inbox/ with its checksum in checksums/."""

import base64
import hashlib
import http.client
import json
import os
import random
import sys
import time
import urllib.request

ETCD = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
FAILURES = (OSError, ValueError, http.client.HTTPException)


def encode(data):
    return base64.b64encode(data).decode()


INBOX = {"key": encode(b"inbox/"), "range_end": encode(b"inbox0")}


class Connection:
    """One login. After an error, the worker makes a new one."""

    def __init__(self):
        self.headers = {}
        user, _, password = os.environ["ETCDCTL_USER"].partition(":")
        token = self.call("auth/authenticate", {"name": user, "password": password})["token"]
        self.headers = {"Authorization": token}

    def open(self, path, body, timeout):
        request = urllib.request.Request(f"{ETCD}/v3/{path}", json.dumps(body).encode(), self.headers)
        return urllib.request.urlopen(request, timeout=timeout)

    def call(self, path, body):
        with self.open(path, body, 10) as response:
            return json.load(response)


def process(etcd, job):
    name = base64.b64decode(job["key"]).removeprefix(b"inbox/")
    digest = hashlib.sha256(base64.b64decode(job.get("value", ""))).hexdigest()
    same = {"key": job["key"], "target": "MOD", "result": "EQUAL", "mod_revision": job["mod_revision"]}
    steps = [
        {"request_put": {"key": encode(b"checksums/" + name), "value": encode(digest.encode())}},
        {"request_delete_range": {"key": job["key"]}},
    ]
    if etcd.call("kv/txn", {"compare": [same], "success": steps}).get("succeeded"):
        print(name.decode(errors="replace"), digest, flush=True)


def wait_for_work(etcd, revision):
    """Returns when a document has arrived, or after 25 quiet seconds."""
    request = {"create_request": {**INBOX, "start_revision": revision, "filters": ["NODELETE"]}}
    with etcd.open("watch", request, 25) as stream:
        try:
            for line in stream:
                result = json.loads(line).get("result")
                if result is None or result.get("canceled"):
                    raise ConnectionError(f"the watch has failed: {line.decode().strip()}")
                if result.get("events"):
                    return
        except TimeoutError:
            return
    raise ConnectionError("the watch has ended")


def main():
    pause = 0.25
    while True:
        try:
            etcd = Connection()
            while True:
                answer = etcd.call("kv/range", {**INBOX, "limit": 1})
                if answer.get("kvs"):
                    process(etcd, answer["kvs"][0])
                else:
                    wait_for_work(etcd, int(answer["header"]["revision"]) + 1)
                pause = 0.25
        except FAILURES as error:
            print(f"starting over: {error}", file=sys.stderr, flush=True)
            time.sleep(pause * random.uniform(1, 1.25))
            pause = min(2 * pause, 4)


if __name__ == "__main__":
    main()
