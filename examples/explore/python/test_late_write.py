"""``late``: a write that timed out may still be in flight, and undo a later one."""

from contextlib import suppress

import etcd3gw
from etcd3gw.exceptions import Etcd3Exception


def work(address):
    client = etcd3gw.client(address.host, address.port, api_path="/v3/")
    with suppress(Etcd3Exception):  # "it is only for the status page"
        client.put("job", "running")
    client.put("job", "done")


def work_repaired(address):
    """Say from which state the job may change to "running"."""
    client = etcd3gw.client(address.host, address.port, api_path="/v3/")
    with suppress(Etcd3Exception):
        client.replace("job", "waiting", "running")
    client.put("job", "done")


def finish_the_job(etcd, worker):
    etcd.put("job", "waiting")
    run = etcd.explore(worker)
    assert run.gave_up or etcd.get("job") == b"done", "A finished job is shown as running"


def test_bug(etcd):
    finish_the_job(etcd, work)


def test_repaired(etcd):
    finish_the_job(etcd, work_repaired)
