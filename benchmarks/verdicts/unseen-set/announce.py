"""Announces a web server to the load balancers: its address, its zone, and whether it is draining."""

import base64
import http.client
import json
import logging
import os
import time
import urllib.request

ETCD = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
NAME = os.environ.get("SERVER_NAME", "web1")
DRAIN_FILE = os.environ.get("DRAIN_FILE", "drain")
TTL = 10

log = logging.getLogger("announce")


class EtcdError(Exception):
    pass


def encode(text):
    return base64.b64encode(text.encode()).decode()


def post(path, body):
    request = urllib.request.Request(f"{ETCD}/v3/{path}", json.dumps(body).encode())
    try:
        with urllib.request.urlopen(request, timeout=8) as response:
            answer = json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise EtcdError(f"{path}: {error}") from error
    if "error" in answer:
        raise EtcdError(f"{path}: {answer['error']}")
    return answer.get("result", answer)


def facts():
    return {
        "address": os.environ.get("SERVER_ADDRESS", "web1.example:8080"),
        "zone": os.environ.get("SERVER_ZONE", "west"),
        "state": "draining" if os.path.exists(DRAIN_FILE) else "serving",
    }


class Announcer:
    def __init__(self):
        self.lease = None
        self.published = {}

    def keep_lease(self):
        if self.lease is not None:
            if int(post("lease/keepalive", {"ID": self.lease}).get("TTL", 0)) > 0:
                return
            log.warning("the lease has expired")
            self.lease = None
        self.lease = post("lease/grant", {"TTL": TTL})["ID"]

    def publish(self):
        # Each write makes all load balancers reload, so write only what has changed.
        for name, value in facts().items():
            if self.published.get(name) != value:
                self.published.pop(name, None)
                key = f"servers/{NAME}/{name}"
                post("kv/put", {"key": encode(key), "value": encode(value), "lease": self.lease})
                self.published[name] = value
                log.info("%s is %s", name, value)


def main():
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    announcer = Announcer()
    while True:
        try:
            announcer.keep_lease()
            announcer.publish()
        except EtcdError as error:
            log.warning("%s", error)
        time.sleep(2)


if __name__ == "__main__":
    main()
