"""``RealEtcd``: an etcd process, which a test uses like ``Etcd``."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

import rusd
from etcdpb import rpc_pb2
from rusd.rpc.grpc import Code, StatusError
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.proxy.grpc_proxy import Proxy
from rusd.testing.real_etcd import RealEtcd
from tests.support.client import CALL_SECONDS, Client
from tests.support.tools import etcd_binary

QUICK = {"heartbeat_interval": 10, "election_timeout": 100}


@pytest.mark.full
def test_an_untriggered_error_is_reported_at_the_end_of_the_block() -> None:
    path = etcd_binary()
    with pytest.raises(AssertionError, match="but no matching call arrived"), RealEtcd(str(path)) as etcd:
        etcd.fail("KV/Put", "no leader")


@pytest.mark.full
def test_the_login_works_on_an_etcd_that_ignores_password_hashes_as_3_4_does(monkeypatch):
    ask = Proxy.ask

    async def without_hash(proxy, name, request):
        if hasattr(request, "hashedPassword"):
            request.hashedPassword = ""
        return await ask(proxy, name, request)

    monkeypatch.setattr(Proxy, "ask", without_hash)
    with RealEtcd(str(etcd_binary()), auth=True, bcrypt_cost=4) as etcd:
        assert etcd.items() == {}


@pytest.mark.full
def test_a_restart_drops_held_calls_and_lets_new_calls_wait(monkeypatch):
    is_starting, may_start, launch = threading.Event(), threading.Event(), EtcdProcess.launch_with

    def launch_late(process, settings):
        is_starting.set()
        may_start.wait(CALL_SECONDS)
        launch(process, settings)

    with (
        RealEtcd(str(etcd_binary()), **QUICK) as etcd,
        Client(etcd.endpoint) as client,
        Client(etcd.endpoint) as later,  # the first client might send its next call into the closed socket
        ThreadPoolExecutor() as pool,
    ):
        monkeypatch.setattr(EtcdProcess, "launch_with", launch_late)
        held = etcd.hold("write", key="old")
        old = client.start("KV/Put", rpc_pb2.PutRequest(key=b"old"))
        held.wait()
        restarting = pool.submit(etcd.restart)
        try:
            assert "UNAVAILABLE" in str(old())
            assert is_starting.wait(CALL_SECONDS)
            new = later.start("KV/Put", rpc_pb2.PutRequest(key=b"new"))
            etcd.wait_for_call("write", key="new", unserved=True)
        finally:
            may_start.set()
        restarting.result()
        held.release()
        assert new().ok and etcd.items() == {b"new": b""}


@pytest.mark.full
def test_etcd_restarts_although_its_quota_is_full():
    with RealEtcd(str(etcd_binary()), **QUICK) as etcd:
        etcd.put("k", "v")
        etcd.fill_quota()
        etcd.restart()
        assert etcd.items() == {b"k": b"v"}


@pytest.mark.full
def test_the_proxy_logs_in_again_after_the_error_of_etcd_3_4(monkeypatch):
    ask_as, errors = Proxy.ask_as, [StatusError(Code.UNKNOWN, "auth: invalid auth token")]

    async def like_3_4(proxy, metadata, name, request):
        if name == "Maintenance/Alarm" and errors:
            raise errors.pop()
        return await ask_as(proxy, metadata, name, request)

    with RealEtcd(str(etcd_binary()), auth=True, bcrypt_cost=4, **QUICK) as etcd:
        monkeypatch.setattr(Proxy, "ask_as", like_3_4)
        assert etcd.put("k", "v") == 2
    assert not errors


def status_of(server, path, host, body=None):
    with closing(HTTPConnection(server.endpoint, timeout=CALL_SECONDS)) as connection:
        connection.request("POST" if body else "GET", path, body, {"Host": host})
        return connection.getresponse().status


@pytest.mark.full
@pytest.mark.parametrize(
    ("settings", "statuses"),
    [
        ({"host_whitelist": ["a.test"]}, [200, 421, 200, 421]),
        ({"enable_grpc_gateway": False}, [200, 200, 404, 404]),
    ],
)
def test_flags_for_http_apply_behind_the_proxy(settings, statuses):
    requests = [("/version", None), ("/v3/kv/range", '{"key": "YQ=="}')]
    with RealEtcd(str(etcd_binary()), **QUICK, **settings) as etcd:
        found = [
            status_of(etcd, path, host, body) for path, body in requests for host in ("a.test", "b.test")
        ]
    assert found == statuses


@pytest.mark.full
def test_the_limit_on_streams_applies_to_each_client():
    with (
        RealEtcd(str(etcd_binary()), max_concurrent_streams=1, **QUICK) as etcd,
        Client(etcd.address_for("watcher").endpoint) as watcher,
        Client(etcd.endpoint) as writer,
        watcher.watch() as watch,
    ):
        watch.create(b"k")
        writer.put(b"k", b"v")
        watch.wait_for_events(1)


def test_etcd_inherits_the_variable_for_arm_but_no_settings(tmp_path, monkeypatch):
    (program := tmp_path / "etcd").write_text('#!/bin/sh\necho "<$ETCD_UNSUPPORTED_ARCH$ETCD_NAME>"\n')
    program.chmod(0o755)
    monkeypatch.setenv("ETCD_UNSUPPORTED_ARCH", "arm64")
    monkeypatch.setenv("ETCD_NAME", "other")
    with pytest.raises(rusd.StartError, match="<arm64>"), RealEtcd(str(program)):
        pass
