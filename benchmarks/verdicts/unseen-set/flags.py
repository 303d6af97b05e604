"""Follows the feature flags. A watch brings changes quickly, and a poll brings them in any case."""

import base64
import http.client
import itertools
import json
import logging
import os
import threading
import time
import urllib.request

MEMBERS = os.environ["ETCDCTL_ENDPOINTS"].split(",")
FAILURES = (OSError, ValueError, http.client.HTTPException)
RANGE = {"key": base64.b64encode(b"flags/").decode(), "range_end": base64.b64encode(b"flags0").decode()}
POLL_SECONDS = 10

log = logging.getLogger("flags")


def send(member, path, body, timeout):
    headers = {"Grpc-Metadata-Hasleader": "true"}
    request = urllib.request.Request(f"{member}/v3/{path}", json.dumps(body).encode(), headers)
    return urllib.request.urlopen(request, timeout=timeout)


def decode(text):
    return base64.b64decode(text).decode(errors="replace")


class Flags:
    def __init__(self):
        self.values = None
        self.revision = 0
        self.loaded = threading.Event()
        self.outdated = threading.Event()

    def load(self, member):
        with send(member, "kv/range", RANGE, 5) as response:
            answer = json.load(response)
        values = {decode(kv["key"]): decode(kv.get("value", "")) for kv in answer.get("kvs", [])}
        if values != self.values:
            log.info("the flags are %s", values)
        self.values = values
        self.revision = int(answer["header"]["revision"])
        self.loaded.set()

    def poll(self):
        """Stays with a member for as long as it answers."""
        for member in itertools.cycle(MEMBERS):
            try:
                while True:
                    self.outdated.clear()
                    self.load(member)
                    self.outdated.wait(POLL_SECONDS)
            except FAILURES as error:
                log.warning("can't read from %s: %s", member, error)
                time.sleep(0.5)

    def listen(self, member):
        request = {"create_request": {**RANGE, "start_revision": self.revision + 1}}
        with send(member, "watch", request, 300) as stream:
            for line in stream:
                result = json.loads(line).get("result")
                if result is None or result.get("canceled"):
                    log.warning("the watch on %s has ended: %s", member, line.decode().strip())
                    return
                if result.get("events"):
                    self.outdated.set()

    def watch(self):
        """Only wakes the poller, which is the one that reads the values."""
        self.loaded.wait()
        for member in itertools.cycle(MEMBERS):
            try:
                self.listen(member)
            except FAILURES as error:
                log.warning("can't watch on %s: %s", member, error)
            self.outdated.set()
            time.sleep(1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    flags = Flags()
    threading.Thread(target=flags.watch, daemon=True).start()
    flags.poll()
