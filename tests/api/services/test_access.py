"""Identifying a call's user by token or by client certificate."""

from typing import Any, cast

import pytest

from etcdpb import rpc_pb2
from rusd.api.services.access import Access
from rusd.rpc.grpc import Call, StatusError
from rusd.store.auth.tokens import Identity, Login, SimpleTokens
from rusd.store.state import StateMachine
from rusd.testing import ManualClock, make_environment

TOKEN = b"abcdefghijklmnop.5"


def make_access(**settings: Any) -> Access:
    """Return the ``Access`` of a member that knows bob's token."""
    machine = StateMachine()
    machine.auth.add_user(rpc_pb2.AuthUserAddRequest(name="root", options={"no_password": True}))
    machine.auth.grant_role(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    machine.auth.enable(rpc_pb2.AuthEnableRequest())
    tokens = SimpleTokens(ManualClock(), make_environment().random)
    tokens.add(Login("bob", machine.auth.revision, "abcdefghijklmnop", 5))
    nothing = cast("Any", None)
    return Access(machine, nothing, tokens, nothing, **settings)


def call_with(*headers: tuple[bytes, bytes], certificate: str | None = None) -> Call:
    call = Call(headers=headers)
    call.identity = certificate
    return call


@pytest.mark.parametrize(
    ("call", "user"),
    [
        (call_with(), None),
        (call_with(certificate="alice"), "alice"),
        (call_with((b"token", TOKEN), certificate="alice"), "bob"),
        (call_with((b"authorization", TOKEN)), "bob"),
        (call_with((b"authorization", b"Bearer " + TOKEN)), "bob"),
        (call_with((b"grpcgateway-accept", b"*/*"), certificate="alice"), None),
    ],
)
def test_a_token_takes_precedence_over_a_certificate(call: Call, user: str | None) -> None:
    access = make_access(trusts_certificates=True)
    expected = None if user is None else Identity(user, access.machine.auth.revision)
    assert access.identify(call) == expected


def test_a_certificate_counts_only_if_the_server_requires_one() -> None:
    assert make_access().identify(call_with(certificate="alice")) is None


def test_an_invalid_token_does_not_fall_back_to_the_certificate() -> None:
    with pytest.raises(StatusError, match="invalid auth token"):
        make_access(trusts_certificates=True).identify(call_with((b"token", b"x"), certificate="alice"))
