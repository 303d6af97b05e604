"""A client certificate without a common name, with access control: every method responds like etcd's."""

import contextlib
from pathlib import Path

import grpc
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.testing.certificates import Authority
from tests.differential.access import add_root, outcome
from tests.support.client import OPTIONS, Client
from tests.support.methods import METHODS
from tests.support.processes import Server, kind_under_test

FIELDS = {"key": b"k", "name": "n", "user": "n", "role": "n", "TTL": 600, "ID": 7, "lease": 7}
"""Field values that make the requests of most methods valid."""


def outcomes_without_a_name(kind: str, folder: Path) -> dict[str, tuple[str, str]]:
    """Call every method with a client certificate that has no common name, and without a token."""
    folder.mkdir()
    authority = Authority(folder)
    own, nameless = authority.issue("server"), authority.issue("", file="nameless")
    flags = [f"--cert-file={own.cert}", f"--key-file={own.key}", f"--trusted-ca-file={authority.cert}"]
    credentials = grpc.ssl_channel_credentials(
        *(path.read_bytes() for path in (authority.cert, nameless.key, nameless.cert))
    )
    with Server(kind, folder, [*flags, "--client-cert-auth"], sync=False, secure=True) as server:
        client = Client(server.target)
        client.close()
        client.channel = grpc.secure_channel(server.target, credentials, OPTIONS)
        with contextlib.closing(client):
            add_root(client)
            client.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=600))
            client.ok("KV/Put", rpc_pb2.PutRequest(key=b"k", lease=7))
            client.ok("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
            outcomes = {}
            for name in METHODS:
                outcomes[f"{name}, empty"] = outcome(client, name, plain_request(name))
                outcomes[name] = outcome(client, name, filled(plain_request(name)))
            return outcomes


def plain_request(name: str) -> Message:
    if name == "Watch/Watch":  # an empty request gets no response
        return rpc_pb2.WatchRequest(create_request={})
    return METHODS[name].request()


def filled(request: Message) -> Message:
    for field in request.DESCRIPTOR.fields:
        if field.name in FIELDS:
            setattr(request, field.name, b"k" if field.type == field.TYPE_BYTES else FIELDS[field.name])
    return request


def test_a_certificate_without_a_name_may_do_the_same(tmp_path: Path) -> None:
    outcomes = outcomes_without_a_name(kind_under_test(), tmp_path / "actual")
    assert outcomes == outcomes_without_a_name("etcd", tmp_path / "reference")
    assert outcomes["Cluster/MemberList"] == outcomes["Maintenance/Alarm"] == ("OK", "")
    assert outcomes["KV/Put"] == ("PERMISSION_DENIED", "etcdserver: permission denied")
