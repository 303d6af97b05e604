"""Decoding Kubernetes objects, and showing them by name in the timeline."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from etcdpb import rpc_pb2
from rusd.control import kubernetes
from rusd.control.objects import object_lines
from rusd.control.values import show_value
from rusd.testing import Etcd
from tests.control.targets import Watches, refusal
from tests.control.test_timeline import field
from tests.testing.clients import SECONDS, Client

APP = b"/registry/example.com/apps/default/shop"


def as_protobuf(kind: bytes, *fields: bytes, metadata: bytes = b"") -> bytes:
    named = field(1, field(1, b"shop"), field(3, b"default"), metadata)
    return b"k8s\0" + field(1, field(1, b"v1"), field(2, kind)) + field(2, named, *fields)


def as_json(kind: str = "App", metadata: Any = (), **fields: Any) -> bytes:
    metadata = dict(metadata, name="shop", namespace="default")
    return json.dumps({"kind": kind, "metadata": metadata, **fields}).encode()


def pair(number: int, key: bytes, value: bytes) -> bytes:
    return field(number, field(1, key), field(2, value))


@pytest.mark.parametrize(
    ("key", "group", "plural"),
    [
        ("/registry/pods/default/a", "", "pods"),
        ("/registry/minions/a", "", "nodes"),
        ("/registry/services/specs/default/a", "", "services"),
        ("/registry/ingress/default/a", "networking.k8s.io", "ingresses"),
        ("/registry/example.com/pods/a", "example.com", "pods"),
    ],
)
def test_a_key_belongs_to_its_resource(key: str, group: str, plural: str) -> None:
    assert kubernetes.resource_of(key) in kubernetes.resources_for(group, plural)
    assert kubernetes.resource_of(key) not in kubernetes.resources_for("example.org", plural)


@pytest.mark.parametrize(
    "value", [b"", b"{", b'{"kind": "A"}', b"k8s:enc:", b"k8s\0", b"k8s\0\x0d\0", as_protobuf(b"Pod")[:-1]]
)
def test_other_values_are_not_decoded_as_objects(value: bytes) -> None:
    assert kubernetes.decode(value) is None


@pytest.mark.parametrize(
    ("old", "new", "shown"),
    [
        (as_json(spec={"a": [1, 2], "b": 1}), as_json(spec={"a": [1, 3]}), "spec.a[1] = 3, spec.b = null"),
        (as_json(), as_json(metadata={"generation": 2}), ""),
        (as_json(), as_json(spec={"a\n": 1}), r"spec.a\n = 1"),
        (as_protobuf(b"Pod", field(3, b"a")), as_protobuf(b"Pod", field(3, b"b")), "status"),
        (
            as_protobuf(b"Pod"),
            as_protobuf(b"Pod", metadata=b"\x38\x02" + pair(11, b"a", b"b")),
            'metadata.labels.a = "b"',
        ),
        (as_protobuf(b"Pod"), as_protobuf(b"Pod", metadata=field(14, b"f")), 'metadata.finalizers = ["f"]'),
        (as_protobuf(b"ConfigMap"), as_protobuf(b"ConfigMap", pair(2, b"a", b"b")), 'data.a = "b"'),
        (as_protobuf(b"Role", field(2, b"a")), as_protobuf(b"Role", field(2, b"a") * 2), "(other fields)"),
    ],
)
def test_changed_fields_are_named(old: bytes, new: bytes, shown: str) -> None:
    versions: Any = kubernetes.decode(old), kubernetes.decode(new)
    assert kubernetes.describe_changes(*versions, values=True) == shown
    assert "=" not in kubernetes.describe_changes(*versions)


@pytest.fixture
def server() -> Iterator[Etcd]:
    with Etcd() as etcd:
        yield etcd


@pytest.fixture
def client(server: Etcd) -> Iterator[Client]:
    with Client(server.endpoint) as client:
        yield client


def write(client: Client, key: bytes, revision: int, value: bytes | None) -> int:
    """Write or delete as the API server does."""
    operation = (
        {"request_put": {"key": key, "value": value}} if value else {"request_delete_range": {"key": key}}
    )
    txn = rpc_pb2.TxnRequest(
        compare=[{"key": key, "target": "MOD", "mod_revision": revision}], success=[operation]
    )
    return client.call("KV/Txn", txn, rpc_pb2.TxnResponse).header.revision


def shown_lines(server: Etcd, **options: Any) -> list[str]:
    lines = object_lines(server.timeline.entries(), **options)
    return [line.split(maxsplit=1)[1] for line in lines if "(test)" not in line]


def test_writes_are_shown_except_for_the_api_servers_own(server: Etcd, client: Client) -> None:
    first = write(client, APP, 0, as_json(spec={"replicas": 1}))
    second = write(client, APP, first, as_json(spec={"replicas": 2}))
    write(client, APP, first, as_json(spec={"replicas": 1}, status={"phase": "up"}))
    write(client, APP, second, None)
    client.get(APP)
    client.put(b"compact_rev_key", b"1")
    write(client, b"/registry/masterleases/a", 0, as_protobuf(b"Endpoints"))
    own = as_json("Namespace", {"managedFields": [{"manager": "kube-apiserver"}]})
    write(client, b"/registry/namespaces/default", 0, own)
    assert shown_lines(server) == [
        "create App default/shop",
        "update App default/shop: spec.replicas",
        "update App default/shop: status.phase → conflict",
        "delete App default/shop",
    ]
    assert shown_lines(server, last=1) == ["delete App default/shop"]
    assert shown_lines(server, values=True)[0] == "create App default/shop: spec.replicas = 1"


def test_faults_are_shown_even_for_an_object_from_an_earlier_test(server: Etcd, client: Client) -> None:
    revision = write(client, APP, 0, as_json())
    server.clear_calls()
    with Watches(client) as watches, server.hold_events() as held:
        watches.send(create_request={"key": APP, "prev_kv": True})
        assert watches.next().created
        write(client, APP, revision, as_json(spec=1))
        held.wait(SECONDS)
        server.fail("read", "no leader")
        refusal(client.get, APP)
    assert shown_lines(server) == [
        "update App default/shop: spec",
        'read App default/shop → error "no leader"  [fail with "no leader"]',
        "event for App default/shop  [held]",
    ]


def test_a_streamed_list_provides_the_version_that_a_write_replaced(server: Etcd, client: Client) -> None:
    for number in range(10):  # they fill the first chunk
        client.put(b"/registry/example.com/apps/default/%d" % number, b"")
    revision = write(client, APP, 0, as_json(spec=1, status=1))
    server.clear_calls()
    assert len(list(client.stream(b"/registry/example.com/apps/"))) == 2
    write(client, APP, revision, as_json(spec=2, status=1))
    assert shown_lines(server) == ["update App default/shop: spec"]


@pytest.mark.parametrize(
    "secret", [as_json("Secret", data={"pin": "1234"}), as_protobuf(b"Secret", pair(2, b"pin", b"1234"))]
)
def test_a_secret_shows_no_values(server: Etcd, client: Client, secret: bytes) -> None:
    write(client, b"/registry/secrets/default/shop", 0, secret)
    assert shown_lines(server, values=True) == ["create Secret default/shop: data.pin"]
    assert show_value(secret) == "<Secret default/shop>"


def test_another_registry_keeps_the_usual_timeline(server: Etcd, client: Client) -> None:
    write(client, b"/registry/services/shop", 0, b'{"port": 80}')
    assert object_lines(server.timeline.entries()) == server.timeline.text().splitlines()


REFERENCE = {"kind": "Secret", "name": "tls"}


@pytest.mark.parametrize(
    ("value", "is_shown"),
    [
        (as_json("Gateway", spec={"port": 1234, "refs": [REFERENCE]}), True),
        (as_json("ConfigMap", data={"port": "1234"}, owner=REFERENCE), True),
        (b"kind: Gateway\nmetadata: {}\nport: 1234\nrefs:\n- kind: Secret\n  name: tls", True),
        (as_json("List", items=[REFERENCE, {"kind": "Secret", "stringData": {"pin": "1234"}}]), False),
        (as_json("Bundle", manifests=["kind: Secret\ndata: {pin: 1234}"]), False),
        (b"kind: Secret\nmetadata: {annotations: {pin: 1234}}", False),
        (b'{"kind": "Secret", "data": {"pin": "1234', False),
    ],
)
def test_a_reference_to_a_secret_is_shown_but_a_nested_secret_is_not(value: bytes, is_shown: bool) -> None:
    assert ("1234" in show_value(value)) == is_shown
