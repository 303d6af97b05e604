"""Ten small programs for etcd's JSON gateway. The first argument names one, and programs.toml explains it."""

import itertools
import json
import os
import sys
import threading
from base64 import b64decode, b64encode
from contextlib import suppress
from http.client import HTTPConnection, HTTPException

ERRORS = (OSError, HTTPException)
pause = threading.Event().wait


def send(path, timeout, body):
    connection = HTTPConnection(os.environ["RUSD_ENDPOINT"], timeout=timeout)
    connection.request("POST", f"/v3/{path}", json.dumps(body))
    for answer in map(json.loads, connection.getresponse()):
        if "code" in answer or "error" in answer:
            raise OSError(answer)
        yield answer.get("result", answer)
    raise OSError("the stream has ended")


def call(path, **body):
    return next(send(path, 5, body))


def encode(text):
    return b64encode(str(text).encode()).decode()


def read(key):
    answer = call("kv/range", key=encode(key))
    value = b64decode(answer["kvs"][0]["value"]).decode() if "kvs" in answer else None
    return value, int(answer["header"]["revision"])


def put(key, value, lease=0):
    call("kv/put", key=encode(key), value=encode(value), lease=lease)


def swap(key, old, new):
    same = {"key": encode(key), "target": "VALUE", "value": encode(old)}
    write = {"request_put": {"key": encode(key), "value": encode(new)}}
    return call("kv/txn", compare=[same], success=[write]).get("succeeded")


def watch(key, start):
    """Yield the revision of each event, until the watch is cancelled."""
    for answer in send("watch", None, {"create_request": {"key": encode(key), "start_revision": start}}):
        if answer.get("canceled"):
            return
        yield from (int(event["kv"]["mod_revision"]) for event in answer.get("events", ()))


def grant(ttl):
    return call("lease/grant", TTL=ttl)["ID"]


def renew(lease):
    return "TTL" in call("lease/keepalive", ID=lease)


def stay_registered(lease):
    put("workers/ada", "ready", lease)
    while renew(lease):
        pause(1)


def registrar():
    while True:
        with suppress(*ERRORS):
            stay_registered(grant(5))
        pause(1)


def registrar_that_revokes():
    while True:
        with suppress(*ERRORS):
            lease = grant(5)
            try:
                stay_registered(lease)
            finally:
                revoke(lease)
        pause(1)


def revoke(lease):
    while True:
        try:
            return call("lease/revoke", ID=lease)
        except ERRORS as error:
            if "lease not found" in str(error):
                return None
        pause(0.5)


def registrar_that_exits():
    while True:
        stay_registered(grant(5))


def heartbeat_by_ttl():
    lease = grant(4)
    while (left := int(call("lease/timetolive", ID=lease).get("TTL", 0))) >= 0:
        put("alive", "yes", lease)
        if left < 3:
            renew(lease)
        pause(1)


def follower():
    while True:
        with suppress(*ERRORS):
            list(watch("config", read("config")[1] + 1))
        pause(1)


def follower_that_resumes():
    revision = read("config")[1]
    while True:
        with suppress(*ERRORS):
            for changed_at in watch("config", revision + 1):
                revision = changed_at
        pause(0.2)


def follower_that_spins():
    events = watch("config", read("config")[1] + 1)
    while True:
        next(events, None)
        read("config")


def poller_with_session():
    lease = grant(9)
    for tick in itertools.count(1):
        read("config")
        pause(0.5)
        if tick % 6 == 0 and not renew(lease):
            pause()


def move():
    put("new", read("old")[0])
    call("kv/deleterange", key=encode("old"))


def deposit():
    for key in itertools.cycle(["old", "new"]):
        if (value := read(key)[0]) and swap(key, value, int(value) + 10):
            return


globals()[sys.argv[1].replace("-", "_")]()
