"""Logins that expire, and the test's own commands under access control."""

import json
import pickle
import queue
import urllib.request

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster, Etcd
from rusd.testing.real_etcd import RealEtcd
from tests.control.targets import Proxied, Watches, in_loop, refusal
from tests.support.tools import etcd_binary
from tests.testing.clients import SECONDS, Client

INVALID = "etcdserver: invalid auth token"
REAL = pytest.param("real", marks=pytest.mark.full)


@pytest.fixture(params=["server", "proxy", REAL])
def etcd(request):
    if request.param == "real":
        with RealEtcd(str(etcd_binary())) as real:
            yield real
        return
    with Etcd(bcrypt_cost=4) as server:
        if request.param == "server":
            yield server
        else:
            with Proxied(server.url) as proxy:
                yield proxy


class User(Client):
    """A client that sends the token of its latest login."""

    def __init__(self, endpoint, name="root", password="secret"):
        super().__init__(endpoint)
        self._login = rpc_pb2.AuthenticateRequest(name=name, password=password)
        self.log_in()

    def log_in(self):
        self.token = super().call("Auth/Authenticate", self._login, rpc_pb2.AuthenticateResponse).token

    def call(self, *arguments, **options):
        return super().call(*arguments, metadata=[("token", self.token)], **options)

    def _open(self, method, request, response, requests):
        path = f"/etcdserverpb.{method}"
        stream = self._channel.stream_stream(path, request.SerializeToString, response.FromString)
        return stream(requests, timeout=SECONDS, metadata=[("token", self.token)])


def with_users(etcd, *names):
    in_loop(etcd, etcd.control.enable_auth, "secret")
    for name in names:
        in_loop(etcd, etcd.control.add_user, name, "secret")
    return [User(etcd.address_for(name).endpoint, name) for name in names]


def test_only_the_clients_existing_tokens_expire(etcd, pool):
    a, b = with_users(etcd, "a", "b")
    with a, b:
        a.log_in()
        with etcd.hold("KV/Put", client="a") as held:
            late = pool.submit(refusal, a.put, b"k", b"late")
            held.wait()
            assert etcd.expire_logins(client="a") == 2
        assert late.result() == INVALID
        with pytest.raises(grpc.RpcError) as raised:
            a.get(b"k")
        assert (raised.value.code(), raised.value.details()) == (grpc.StatusCode.UNAUTHENTICATED, INVALID)
        url = f"{etcd.address_for('a').url}/v3/kv/range"
        request = urllib.request.Request(
            url, json.dumps({"key": "aw=="}).encode(), {"Authorization": a.token}
        )
        assert refusal(urllib.request.urlopen, request, None, SECONDS) == INVALID
        assert b.get(b"k") is None
        a.log_in()
        a.put(b"k", b"v")
        assert etcd.expire_logins() == 2
        assert etcd.expire_logins() == 0
        etcd.clear_faults()


def test_open_watches_continue_but_new_ones_and_renewals_are_refused(etcd):
    (a,) = with_users(etcd, "a")
    renewals, renewal = queue.Queue(), rpc_pb2.LeaseKeepAliveRequest(ID=a.grant(60))
    with a, Watches(a, b"a/") as earlier:
        renewing = a.keep_alive(iter(renewals.get, None))
        renewals.put(renewal)
        assert next(renewing).TTL == 60
        etcd.expire_logins()
        renewals.put(renewal)
        renewals.put(None)
        assert refusal(next, renewing) == INVALID
        with Watches(a) as later:
            for watches in (earlier, later):
                watches.send(create_request={"key": b"b"})
                response = watches.next()
                assert (response.created, response.canceled, response.watch_id) == (True, True, -1)
                assert response.cancel_reason == f"rpc error: code = Unauthenticated desc = {INVALID}"
        in_loop(etcd, etcd.data.put, "a/1", "v")
        assert earlier.keys(1) == [b"a/1"]


def test_a_login_expires_on_all_members():
    with Cluster(3, auth=True, heartbeat_interval=20, election_timeout=200) as cluster:
        with User(cluster[0].endpoint, password=cluster.password) as user:
            assert cluster.expire_logins() == 1
        request, metadata = rpc_pb2.RangeRequest(key=b"k"), [("token", user.token)]
        for member in cluster:
            with Client(member.endpoint) as client, pytest.raises(grpc.RpcError, match=INVALID):
                client.call("KV/Range", request, rpc_pb2.RangeResponse, metadata=metadata)


def test_only_the_hash_of_a_password_is_stored():
    with Etcd() as etcd:
        in_loop(etcd, etcd.control.add_user, "some-user", "some-password")
        stored = pickle.dumps(etcd.copy_disk())
    assert b"some-user" in stored and b"some-password" not in stored


def test_adding_a_user_again_changes_the_password_and_auth_is_enabled_only_once(etcd):
    in_loop(etcd, etcd.control.add_user, "a", "first")
    in_loop(etcd, etcd.control.enable_auth, "secret")
    in_loop(etcd, etcd.control.enable_auth, "ignored")
    in_loop(etcd, etcd.control.add_user, "a", "second")
    assert etcd.calls == []
    with User(etcd.endpoint, "a", "second") as a, User(etcd.endpoint) as root:
        a.put(b"k", b"v")
        assert root.get(b"k") == b"v"
    with pytest.raises(ValueError, match="1 to 72 bytes"):
        in_loop(etcd, etcd.control.add_user, "a", "x" * 73)


@pytest.mark.parametrize("etcd", ["server", REAL], indirect=True)
def test_commands_work_after_a_client_has_enabled_access_control(etcd):
    with Client(etcd.endpoint) as client:
        lease = client.grant(60)
        client.put(b"k", b"v", lease)
        for method, fields in {
            "UserAdd": {"name": "root", "password": "own"},
            "UserGrantRole": {"user": "root", "role": "root"},
            "AuthEnable": {},
        }.items():
            kind = getattr(rpc_pb2, f"Auth{method.removeprefix('Auth')}Request")
            client.call(f"Auth/{method}", kind(**fields), rpc_pb2.AuthEnableResponse)
    assert etcd.compact() == 2
    in_loop(etcd, etcd.control.enable_auth, "ignored")
    with User(etcd.endpoint, password="own") as root:
        change = rpc_pb2.AuthUserChangePasswordRequest(name="root", password="new")
        root.call("Auth/UserChangePassword", change, rpc_pb2.AuthUserChangePasswordResponse)
    saved = etcd.checkpoint()
    in_loop(etcd, etcd.control.add_user, "a", "secret")
    etcd.put("k", "changed")
    assert etcd.restore(saved) == 1  # which also renews the lease
    assert etcd.items() == {b"k": b"v"}
