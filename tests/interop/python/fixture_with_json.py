"""Targeted faults, as a JSON gateway client sees them.  ``test_testing_page.py`` runs this."""

from concurrent.futures import ThreadPoolExecutor
from queue import Queue

import etcd3gw
import pytest
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.watch import Watcher


def connect(address):
    return etcd3gw.client(address.host, address.port, api_path="/v3/")


def test_one_key_fails(etcd):
    client = connect(etcd.address_for("worker"))
    etcd.fail("write", "request timed out", key="jobs/2", client="worker")
    client.put("jobs/1", "done")
    with pytest.raises(Etcd3Exception):
        client.put("jobs/2", "done")
    assert client.get("jobs/2") == []


def test_a_lease_expires(etcd):
    client = connect(etcd)
    client.put("jobs/1", "taken", client.lease(ttl=10))
    etcd.advance(60)
    assert client.get("jobs/1") == []


def test_a_held_write_replaces_a_later_one(etcd):
    with ThreadPoolExecutor() as pool, etcd.hold("write", key="jobs/1") as held:
        pool.submit(connect(etcd).put, "jobs/1", "old")
        held.wait()
        connect(etcd).put("jobs/1", "new")
    assert connect(etcd).get("jobs/1") == [b"old"]


def test_a_watcher_lags(etcd):
    events = Queue()
    watcher = Watcher(connect(etcd), "config/size", events.put)
    with etcd.hold_events(prefix="config/") as held:
        connect(etcd).put("config/size", "2")
        held.wait()
        assert events.empty()
    assert events.get(timeout=10)["kv"]["value"] == b"2"
    watcher.stop()
