"""Small programs for the explorer, and their client for the JSON gateway."""

import json
from base64 import b64decode, b64encode
from contextlib import suppress
from http.client import HTTPException

from tests.explore.simulated import connect, pause


class EtcdError(Exception):
    pass


ERRORS = (EtcdError, OSError, HTTPException)
"""The exceptions that a call can raise."""


def encode(text):
    return b64encode(str(text).encode()).decode()


def post(address, path, token="", timeout=None, /, **request):
    """Make one call, and return its response."""
    connection = connect(address.host, address.port, timeout)
    try:
        connection.request(
            "POST", f"/v3/{path}", json.dumps(request), {"Authorization": token} if token else {}
        )
        response = json.load(connection.getresponse())
    finally:
        connection.close()
    if "code" in response:
        raise EtcdError(response["message"])
    return response


def read(address, key, **options):
    """Return a key's value (or None), and the response's revision."""
    response = post(address, "kv/range", key=encode(key), **options)
    value = b64decode(response["kvs"][0].get("value", "")).decode() if "kvs" in response else None
    return value, int(response["header"]["revision"])


def get(address, key, **options):
    return read(address, key, **options)[0]


def put(address, key, value, lease=0):
    post(address, "kv/put", key=encode(key), value=encode(value), lease=lease)


def delete(address, key):
    post(address, "kv/deleterange", key=encode(key))


def put_if(address, comparison, key, value, lease=0):
    request = {"request_put": {"key": encode(key), "value": encode(value), "lease": lease}}
    return post(address, "kv/txn", compare=[comparison], success=[request]).get("succeeded", False)


def swap(address, key, old, new):
    return put_if(address, {"key": encode(key), "target": "VALUE", "value": encode(old)}, key, new)


def create(address, key, value, lease=0):
    return put_if(address, {"key": encode(key), "target": "CREATE", "create_revision": 0}, key, value, lease)


def grant(address, ttl=5):
    return post(address, "lease/grant", TTL=ttl)["ID"]


def renew(address, lease):
    """Renew a lease, and return whether it still exists."""
    response = post(address, "lease/keepalive", ID=lease)
    if "error" in response:
        raise EtcdError(response["error"]["message"])
    return "TTL" in response["result"]


def keep_alive(address, lease, seconds=1.5):
    """Renew a lease at intervals of ``seconds``, until it is gone."""
    pause(seconds)
    while renew(address, lease):
        pause(seconds)


def lock(address, name, lease):
    """Wait for a lock, and return the comparison that holds as long as the caller has it."""
    key = post(address, "lock/lock", name=encode(name), lease=lease)["key"]
    return {"key": key, "target": "CREATE", "result": "GREATER", "create_revision": 0}


def watch(address, key, start=0, /, **more):
    """Yield a watch's responses, except the one that confirms it.  Raises EtcdError if the stream breaks."""
    connection = connect(address.host, address.port)
    try:
        request = {"create_request": {"key": encode(key), "start_revision": start, **more}}
        connection.request("POST", "/v3/watch", json.dumps(request))
        with connection.getresponse() as lines:
            for line in map(json.loads, lines):
                if "result" not in line:
                    raise EtcdError(line["error"]["message"])
                if not line["result"].get("created"):
                    yield line["result"]
        raise EtcdError("the stream ended")
    finally:
        connection.close()


def blind_increment(address):
    put(address, "n", int(get(address, "n")) + 1)


def increment(address):
    while not swap(address, "n", value := get(address, "n"), int(value) + 1):
        pass


def retrying_increment(address):
    while True:
        try:
            return increment(address)
        except EtcdError:
            continue


def counter(actor, **options):
    """Return a test in which two copies of ``actor`` each increment a counter."""

    def test(etcd):
        etcd.put("n", "0")
        run = etcd.explore(actor, actor, **options)
        total = int(etcd.get("n"))
        assert 2 - len(run.gave_up) <= total <= 2, f"Two increments gave {total}"

    return test


def wait_forever(address):
    """Wait forever."""
    list(watch(address, "nothing"))


def follower(after_error):
    """Return a service that watches k.  After an error, it does what ``after_error`` says."""

    def serve(address):
        start = read(address, "k")[1] + 1
        while True:
            with suppress(*ERRORS):
                for response in watch(address, "k", start):
                    if response.get("canceled"):
                        break
            if after_error == "sleep":
                wait_forever(address)
            elif after_error == "exit":
                return
            elif after_error == "typo":
                raise NameError("log2")
            elif after_error == "read":
                start = read(address, "k")[1] + 1
            elif after_error == "now":
                start = 0
            else:
                pause(0.5)

    return serve
