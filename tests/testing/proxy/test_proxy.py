"""``rusd fault-proxy`` in front of rusd.  tests/interop runs it in front of a real etcd."""

import json
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
import trio

import rusd
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.config import Url, UsageError, parse, parse_url
from rusd.environment import Environment, RealClock
from rusd.rpc.grpc import Call, Code, Registry, StatusError
from rusd.rpc.net import Client as Connection
from rusd.rpc.net import ConnectionLimits, Flusher, Server, connect
from rusd.rpc.net.certificates import TlsSettings
from rusd.rpc.net.tls import TlsDialer
from rusd.testing import Etcd, ListSink, MemoryTransport, local_config, make_environment
from rusd.testing.certificates import Authority
from rusd.testing.proxy import command as fault_proxy
from rusd.testing.proxy.grpc_proxy import Proxy
from tests.control.test_api import Api
from tests.control.test_faults import Watch, error_of
from tests.support.waiting import eventually
from tests.test_cli import Running, fatal, run
from tests.testing.clients import Client

LOG = make_logger(ListSink(), RealClock())
PUT = "/etcdserverpb.KV/Put"
PATIENCE = 60.0
COMPACTED = "required revision has been compacted"


# -- the command


@pytest.fixture(scope="module")
def shared_etcd() -> Iterator[Etcd]:
    with Etcd() as etcd:
        yield etcd


@pytest.fixture
def etcd(shared_etcd: Etcd) -> Etcd:
    shared_etcd.clear_calls()
    return shared_etcd


@pytest.fixture(scope="module")
def proxy(shared_etcd: Etcd, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    flags = (f"--upstream={shared_etcd.url}", "--listen=http://127.0.0.1:0")
    proxy = Running(tmp_path_factory.mktemp("proxy"), "fault-proxy", *flags)
    yield proxy
    proxy.kill()


@pytest.fixture
def api(proxy: Running) -> Iterator[Api]:
    api = Api(proxy.ready["control_url"], proxy.ready["control_token"])
    api("/clear-calls", {})  # first, because some tests use the proxy without this fixture
    yield api
    api("/break-watches", {})  # the proxy may not have noticed yet that a watch is closed
    api("/clear-faults", {})


@pytest.fixture
def client(proxy: Running) -> Iterator[Client]:
    with Client(proxy.ready["client_urls"][0].removeprefix("http://")) as client:
        yield client


def test_a_call_fails_before_it_reaches_etcd_or_after_it_was_applied(
    etcd: Etcd, api: Api, client: Client
) -> None:
    assert api("/fail", {"method": "KV/Put", "error": "leader changed"})[0] == 200
    assert api("/fail", {"method": "KV/Put", "error": "request timed out", "applied": True})[0] == 200
    assert error_of(client.put, b"1", b"1") == (grpc.StatusCode.UNAVAILABLE, "etcdserver: leader changed")
    assert error_of(client.put, b"2", b"2") == (grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
    assert (client.get(b"1"), client.get(b"2")) == (None, b"2")
    assert etcd.calls == ["KV/Put", "KV/Range", "KV/Range"]
    assert api("/calls")[1] == [
        {"method": "KV/Put", "request": {"key": "MQ==", "value": "MQ=="}},
        {"method": "KV/Put", "request": {"key": "Mg==", "value": "Mg=="}},
        {"method": "KV/Range", "request": {"key": "MQ=="}},
        {"method": "KV/Range", "request": {"key": "Mg=="}},
    ]


def test_a_response_is_delayed_or_dropped(api: Api, client: Client) -> None:
    api("/delay", {"method": "KV/Range", "seconds": 0.2, "times": 1})
    began = time.monotonic()
    assert client.get(b"late") is None
    assert time.monotonic() - began >= 0.2
    api("/drop-answer", {"method": "KV/Put"})
    call = client.begin("KV/Put", rpc_pb2.PutRequest(key=b"late", value=b"1"), rpc_pb2.PutResponse)
    eventually(lambda: client.get(b"late") is not None, "the write is applied")
    client.put(b"late", b"2")
    assert not call.done()
    call.cancel()
    assert api("/unmet") == (200, [])


def test_reads_are_stale_until_the_faults_are_cleared(api: Api, client: Client) -> None:
    assert api("/stale-reads", {"share": 10}) == (400, "share must be greater than 0 and at most 1, not 10")
    assert api("/stale-reads", {}) == (200, {})
    for value in (b"old", b"new"):
        client.put(b"stale", value)
        assert client.get(b"stale") == b"old"
    api("/clear-faults", {})
    assert client.get(b"stale") == b"new"


def test_a_streamed_range_is_stale_too(api: Api, client: Client) -> None:
    keys = [b"list/%02d" % number for number in range(12)]
    for key in keys:
        client.put(key, b"old")
    api("/stale-reads", {})
    assert (
        client.get(b"list/", range_end=b"list/\xff") == b"old"
    )  # the same request, with a different response type
    assert [len(chunk.kvs) for chunk in client.stream(b"list/")] == [10, 2]
    client.put(keys[-1], b"new")
    (stale,) = client.stream(b"list/")
    assert ([kv.value for kv in stale.kvs], stale.count) == ([b"old"] * 12, 12)


def test_a_read_that_etcd_rejects_does_not_get_a_stale_response(etcd: Etcd, api: Api, client: Client) -> None:
    api("/stale-reads", {})
    client.get(b"k")
    etcd.fail("KV/Range", "permission denied")
    assert error_of(client.get, b"k")[1] == "etcdserver: permission denied"


def test_watches_break_with_an_error(api: Api, client: Client) -> None:
    watch = Watch(client)
    assert watch.next().created
    client.put(b"k", b"1")
    assert watch.next().events[0].kv.value == b"1"
    assert api("/break-watches", {}) == (200, {"result": 1})
    assert error_of(watch.next) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
    watch.close()


def test_watches_are_cancelled_as_if_their_history_was_compacted(api: Api, client: Client) -> None:
    client.put(b"k", b"1")
    watch = Watch(client)
    created = watch.next()
    assert created.created
    assert api("/break-watches", {"error": COMPACTED}) == (200, {"result": 1})
    cancelled = watch.next()
    assert (cancelled.canceled, cancelled.watch_id) == (True, created.watch_id)
    assert cancelled.compact_revision == created.header.revision
    assert cancelled.header.member_id == created.header.member_id
    watch.create()  # the stream stays open, and etcd has forgotten the old watch
    assert watch.next().created
    client.put(b"k", b"2")
    event = watch.next()
    assert (event.watch_id, event.events[0].kv.value) == (created.watch_id + 1, b"2")
    watch.close()


def test_compaction_and_the_quota_apply_to_the_real_etcd(api: Api, client: Client) -> None:
    client.put(b"k", b"1")
    client.put(b"k", b"2")
    status, response = api("/compact", {})
    assert (status, api("/compact", {})) == (200, (200, response))
    assert error_of(lambda: client.get(b"k", revision=response["result"] - 1))[1].endswith(COMPACTED)
    assert "future revision" in api("/compact", {"revision": 1_000_000})[1]
    assert api("/fill-quota", {}) == (200, {})
    assert error_of(client.put, b"k", b"3")[1] == "etcdserver: mvcc: database space exceeded"
    (alarm,) = client.call("Maintenance/Alarm", rpc_pb2.AlarmRequest(), rpc_pb2.AlarmResponse).alarms
    disarm = rpc_pb2.AlarmRequest(
        action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
    )
    client.call("Maintenance/Alarm", disarm, rpc_pb2.AlarmResponse)
    client.put(b"k", b"3")


def test_http_requests_get_etcds_responses(etcd: Etcd, proxy: Running) -> None:
    url = proxy.ready["client_urls"][0]
    with urllib.request.urlopen(f"{url}/health", timeout=PATIENCE) as response:
        assert json.load(response) == {"health": "true", "reason": ""}
    put = json.dumps({"key": "aA==", "value": "MQ=="}).encode()
    urllib.request.urlopen(f"{url}/v3/kv/put", put, PATIENCE).close()
    assert etcd.calls == ["KV/Put"]
    with pytest.raises(urllib.error.HTTPError, match="404") as refusal:
        urllib.request.urlopen(f"{url}/nothing", timeout=PATIENCE)
    refusal.value.close()


def test_load_balancer_health_checks_are_answered(proxy: Running) -> None:
    """They often use HTTP/1.0, without a ``Host`` header."""
    host, port = proxy.ready["client_urls"][0].removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), PATIENCE) as connection:
        connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")
        with connection.makefile("rb") as response:
            assert b" 200 " in response.readline()


def test_commands_that_a_real_etcd_cannot_support_are_rejected(api: Api) -> None:
    for command in ("/advance", "/lose-leader"):
        status, text = api(command, {"seconds": 1})
        assert status == 400
        assert "`rusd --control` can do that" in text


def test_wrong_tokens_and_foreign_web_pages_are_rejected(api: Api) -> None:
    assert api("/fail", {}, Authorization="Bearer wrong")[0] == 401
    assert api("/fail", {}, Origin="http://evil.example")[0] == 403


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--listen=https://127.0.0.1:0"], "--listen must begin with http:// or unix://"),
        (["--listen=http://127.0.0.1:0", "--control=here"], "--control must be HOST:PORT"),
        (["--listen=http://127.0.0.1:0", "--upstream=127.0.0.1:2379"], "URL scheme must be http"),
        (["--listen=http://127.0.0.1:0", "--upstream=unix:///run/etcd"], "--upstream must look like http://"),
    ],
)
def test_errors_for_invalid_flags_explain_the_fix(
    flags: list[str], text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as end:
        fault_proxy.main(["--upstream=http://127.0.0.1:2379", *flags])
    assert end.value.code == 2
    assert text in capsys.readouterr().err


def test_certificates_for_an_etcd_without_tls_get_a_warning(etcd: Etcd, tmp_path: Path) -> None:
    flags = (f"--upstream={etcd.url}", "--listen=http://127.0.0.1:0", "--cacert=missing.pem")
    proxy = Running(tmp_path, "fault-proxy", *flags)
    proxy.kill()
    assert proxy.log("ignoring --cacert, --cert and --key, because no --upstream begins with https://")


def test_a_missing_certificate_is_reported_at_startup(etcd: Etcd, tmp_path: Path) -> None:
    flags = (f"--upstream=https://{etcd.endpoint}", "--listen=http://127.0.0.1:0", "--cacert=missing.pem")
    proxy = Running(tmp_path, "fault-proxy", *flags)
    proxy.kill()
    (warning,) = proxy.log("calls will fail; check --cacert, --cert and --key")
    assert "missing.pem" in warning["error"]


def test_a_port_in_use_fails_startup() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        flags = ("--upstream=http://127.0.0.1:2379", "--listen=http://127.0.0.1:0", f"--control={taken}")
        done = run("fault-proxy", *flags)
    assert done.returncode == 1
    assert fatal(done.stderr)["error"].startswith("cannot listen on --control: ")


def test_only_the_first_argument_is_a_subcommand() -> None:
    with pytest.raises(UsageError, match='"fault-proxy" is not a valid flag'):
        parse(["--name=a", "fault-proxy"], {}, str)


# -- forwarding a call


async def serve(environment: Environment, registry: Registry, nursery: trio.Nursery, port: int = 0) -> Url:
    listener = await environment.transport.listen("127.0.0.1", port)
    server = Server(registry, None, environment, LOG, ConnectionLimits(), Flusher())
    await nursery.start(server.serve, listener)
    return Url("http", *listener.address)


def etcd_that(put: object) -> Registry:
    """An etcd that has only ``KV/Put``."""
    registry = Registry()
    registry.inline(PUT, rpc_pb2.PutRequest, put)  # type: ignore[arg-type]
    return registry


async def connect_to(proxy: Proxy, environment: Environment, nursery: trio.Nursery) -> Connection:
    url = await serve(environment, proxy.registry(), nursery)

    async def hold(task_status: trio.TaskStatus[Connection]) -> None:
        async with connect(environment, url.host, url.port, LOG) as client:
            task_status.started(client)
            await trio.sleep_forever()

    client: Connection = await nursery.start(hold)
    return client


async def test_metadata_deadline_and_trailers_are_forwarded() -> None:
    environment = make_environment(transport=MemoryTransport())
    seen = []

    def refuse(call: Call, request: rpc_pb2.PutRequest) -> bytes:
        assert call.deadline is not None
        seen.append((request.key, list(call.metadata.pairs()), call.deadline - RealClock().monotonic()))
        raise StatusError(Code.ABORTED, "naïve", [("why-bin", b"\0\xff")])

    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:
            upstream = await serve(environment, etcd_that(refuse), nursery)
            proxy = Proxy([upstream], environment, LOG, nursery)
            client = await connect_to(proxy, environment, nursery)
            request = rpc_pb2.PutRequest(key=b"k").SerializeToString()
            with pytest.raises(StatusError) as caught:
                await client.unary(PUT, request, [("token", b"t"), ("id-bin", b"\0\1")], timeout=1000)
            nursery.cancel_scope.cancel()
    assert (caught.value.code, caught.value.message) == (Code.ABORTED, "naïve")
    assert sorted(caught.value.trailers) == [("content-type", b"application/grpc"), ("why-bin", b"\0\xff")]
    ((key, metadata, seconds),) = seen
    assert key == b"k"
    assert {("token", b"t"), ("id-bin", b"\0\1")} <= set(metadata)
    assert [name for name, _ in metadata].count("content-type") == 1
    assert 0 < seconds <= 1000


async def test_the_first_reachable_etcd_is_used_even_after_a_disconnect() -> None:
    environment = make_environment(transport=MemoryTransport())
    registry = etcd_that(lambda _call, _request: b"")
    dead = parse_url("http://127.0.0.1:1")
    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as etcd:
                upstream = await serve(environment, registry, etcd)
                proxy = Proxy([dead, upstream], environment, LOG, nursery)
                client = await connect_to(proxy, environment, nursery)
                assert await client.unary(PUT, b"") == b""
                etcd.cancel_scope.cancel()
            with pytest.raises(StatusError) as lost:
                await client.unary(PUT, b"")
            assert lost.value.code is Code.UNAVAILABLE
            with pytest.raises(StatusError, match=f"can't reach etcd at .*{upstream}: Connection refused"):
                await client.unary(PUT, b"")
            await serve(environment, registry, nursery, upstream.port)
            assert await client.unary(PUT, b"") == b""
            nursery.cancel_scope.cancel()


async def test_etcd_can_require_a_certificate(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    issued = authority.issue("etcd")
    files = {
        "cert_file": str(issued.cert),
        "key_file": str(issued.key),
        "trusted_ca_file": str(authority.cert),
    }
    url = "https://127.0.0.1:0"
    config = local_config(listen_client_urls=url, advertise_client_urls=url, client_cert_auth=True, **files)
    environment = make_environment()
    with trio.fail_after(PATIENCE):
        async with rusd.serve(config) as server, trio.open_nursery() as nursery:
            dialer = TlsDialer(TlsSettings(**files), environment, LOG)
            proxy = Proxy([parse_url(server.client_urls[0])], environment, LOG, nursery, dialer)
            client = await connect_to(proxy, environment, nursery)
            await client.unary(PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString())
            nursery.cancel_scope.cancel()
