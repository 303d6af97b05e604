"""A storage node's agent. It polls the node's quota, and reports how much of the disk is in use."""

import base64
import http.client
import json
import logging
import os
import shutil
import threading
import time
import urllib.error
import urllib.request

ETCD = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
NODE = os.environ.get("NODE_NAME", "store1")
FAILURES = (OSError, ValueError, http.client.HTTPException)

log = logging.getLogger("meter")


def encode(text):
    return base64.b64encode(text.encode()).decode()


def post(path, body, headers):
    request = urllib.request.Request(f"{ETCD}/v3/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=10) as response:
        return json.load(response)


class Session:
    def __init__(self, login):
        self.user, _, self.password = login.partition(":")
        self.headers = {"Content-Type": "application/json"}

    def log_in(self):
        answer = post("auth/authenticate", {"name": self.user, "password": self.password}, {})
        self.headers["Authorization"] = answer["token"]

    def call(self, path, body, headers=None):
        headers = headers or self.headers
        try:
            return post(path, body, headers)
        except urllib.error.HTTPError as error:
            if error.code != 401:
                raise
        log.info("logging in again")
        self.log_in()
        return post(path, body, headers)


def report_usage(session):
    headers = {**session.headers, "User-Agent": f"meter/{NODE}"}
    while True:
        try:
            usage = json.dumps({"bytes": shutil.disk_usage(".").used, "at": int(time.time())})
            session.call("kv/put", {"key": encode(f"usage/{NODE}"), "value": encode(usage)}, headers)
        except FAILURES as error:
            log.warning("can't report the usage: %s", error)
        time.sleep(2)


def follow_quota(session):
    quota = None
    while True:
        try:
            found = session.call("kv/range", {"key": encode(f"quotas/{NODE}")}).get("kvs")
            latest = base64.b64decode(found[0].get("value", "")).decode() if found else "unlimited"
            if latest != quota:
                quota = latest
                log.info("the quota is %s", quota)
        except FAILURES as error:
            log.warning("can't read the quota: %s", error)
        time.sleep(3)


def main():
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    session = Session(os.environ["ETCDCTL_USER"])
    while True:
        try:
            session.log_in()
            break
        except FAILURES as error:
            log.warning("can't log in: %s", error)
            time.sleep(1)
    threading.Thread(target=report_usage, args=(session,), daemon=True).start()
    follow_quota(session)


if __name__ == "__main__":
    main()
