"""Checks, with gRPC clients, what docs/testing.md states without an example.

``test_testing_page.py`` runs this.
"""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import aetcd
import etcd3
import grpc
import pytest

from etcdpb.rpc_pb2 import PutRequest, PutResponse


@pytest.fixture
def client(etcd):
    with etcd3.client(etcd.host, etcd.port) as client:
        yield client


def test_etcdctl(etcd):
    subprocess.run(["etcdctl", "put", "greeting", "hello"], env=os.environ | etcd.env, check=True)


def test_grpcio(etcd):
    with grpc.insecure_channel(etcd.endpoint) as channel:
        path = "/etcdserverpb.KV/Put"
        put = channel.unary_unary(path, PutRequest.SerializeToString, PutResponse.FromString)
        assert put(PutRequest(key=b"greeting", value=b"hello")).header.revision == 2


@pytest.mark.asyncio
async def test_aetcd(etcd):
    async with aetcd.Client(host=etcd.host, port=etcd.port) as client:
        await client.put(b"greeting", b"hello")
        assert (await client.get(b"greeting")).value == b"hello"


def test_a_restore(etcd, client):
    saved = etcd.checkpoint(exclude=["own/"])
    client.put("jobs/1", "done")
    assert (etcd.restore(saved), etcd.items()) == (1, {})


def test_the_flag_in_the_ini_file(client):
    with pytest.raises(Exception, match="request is too large"):
        client.put("greeting", "hello" * 1000)


def test_a_watch_ends_with_its_client(client):
    client.add_watch_callback("greeting", print)


def test_greeting(etcd, client):
    etcd.put("name", "Ada")
    client.put("greeting", b"hello " + client.get("name")[0])
    assert etcd.get("greeting") == b"hello Ada"


def test_a_write_times_out(etcd, client):
    etcd.fail("write", "request timed out")
    with pytest.raises(etcd3.exceptions.ConnectionFailedError):
        client.put("jobs/1", "done")
    assert etcd.get("jobs/1") is None


def test_the_workers_second_write_times_out_but_is_applied(etcd):
    address = etcd.address_for("worker")  # also has url, endpoint and env
    etcd.fail("write", "request timed out", applied=True, prefix="jobs/", client="worker", skip=1)
    with etcd3.client(address.host, address.port) as worker:
        worker.put("jobs/1", "done")
        with pytest.raises(etcd3.exceptions.ConnectionFailedError):
            worker.put("jobs/2", "done")
    assert etcd.get("jobs/2") == b"done"
    assert etcd.calls == ["KV/Put", "KV/Put"]
    assert etcd.calls_matching("write", client="worker")[-1].request.key == b"jobs/2"


def wait_for(client, key):
    """Code under test: returns the value of a key as soon as it exists."""
    read = client.get_response(key)
    if read.kvs:
        return read.kvs[0].value
    return client.watch_once(key, timeout=5, start_revision=read.header.revision + 1).value


def test_a_key_written_before_the_watch_starts_is_found(etcd, client):
    with ThreadPoolExecutor() as pool, etcd.hold("Watch/Watch") as held:
        found = pool.submit(wait_for, client, "config")
        held.wait()
        etcd.put("config", "new")
    assert found.result() == b"new"


def take_job(client, worker):
    """Code under test: assigns a job to the first worker."""
    with client.lock("jobs", ttl=10) as lock:
        if client.get("jobs/1")[0] is None:
            still_mine = client.transactions.value(lock.key) == lock.uuid
            write = client.transactions.put("jobs/1", worker)
            client.transaction(compare=[still_mine], success=[write], failure=[])


def test_a_worker_that_has_lost_its_lock_writes_nothing(etcd, client):
    with ThreadPoolExecutor() as pool, etcd.hold("write", key="jobs/1") as held:
        pool.submit(take_job, client, "slow")
        held.wait()
        etcd.advance(60)
        take_job(client, "fast")
    assert etcd.get("jobs/1") == b"fast"


def test_a_client_works_again_after_an_outage(etcd, client):
    with etcd.outage("no leader"), pytest.raises(etcd3.exceptions.ConnectionFailedError):
        client.put("jobs/1", "done")
    client.put("jobs/1", "done")


def test_a_watch_breaks(etcd, client):
    events, _ = client.watch("config")  # returns when the watch is open
    assert etcd.break_watches(key="config") == 1
    with pytest.raises(etcd3.exceptions.ConnectionFailedError):
        next(events)


def test_a_lease_survives_a_renewal_that_fails(etcd, client):
    lease = client.lease(60)
    with ThreadPoolExecutor() as pool, etcd.hold("Lease/LeaseKeepAlive") as held:
        renewal = pool.submit(lease.refresh)
        held.wait()
        assert etcd.break_renewals() == 1
        assert renewal.exception()
    assert lease.refresh()[0].TTL == 60


@pytest.mark.etcd(auth=True, tls=True)  # python-etcd3 sends tokens only with TLS
def test_a_login_expires(etcd):
    login = {"user": etcd.user, "password": etcd.password}
    with etcd3.client(etcd.host, etcd.port, ca_cert=etcd.ca_file, **login) as client:
        assert etcd.expire_logins() == 1
        with pytest.raises(grpc.RpcError, match="invalid auth token"):
            client.get("jobs/1")


@pytest.mark.etcd(max_request_bytes=1000, frozen_time=True, tls=True, auth=True)
def test_a_worker_that_hangs_loses_its_job(etcd):
    login = {"user": etcd.user, "password": etcd.password}
    with etcd3.client(etcd.host, etcd.port, ca_cert=etcd.ca_file, **login) as client:
        client.put("jobs/1", "worker 1", lease=client.lease(3600))
        etcd.advance(3600)
        assert client.get("jobs/1")[0] is None


def test_a_write_survives_although_it_was_not_answered(etcd_cluster):
    leader = etcd_cluster.leader
    etcd_cluster.crash_at(leader, "beforeAnswer")
    with etcd3.client(etcd_cluster[leader].host, etcd_cluster[leader].port) as client:
        with pytest.raises(etcd3.exceptions.ConnectionFailedError):
            client.put("greeting", "hello")
    etcd_cluster.wait_for_crash(leader)
    etcd_cluster.restart(leader)
    with etcd3.client(etcd_cluster[leader].host, etcd_cluster[leader].port) as client:
        assert client.get("greeting")[0] == b"hello"
