"""Which applied entries affect the tokens."""

from unittest.mock import Mock

from etcdpb import rpc_pb2
from rusd.raft import Log
from rusd.server.logins import Logins
from rusd.store.state import RequestKind


def test_a_new_password_invalidates_tokens_even_if_a_snapshot_just_replaced_the_log() -> None:
    tokens, replica = Mock(), Mock(applied_index=7)
    replica.core.node.log = entries = Log([], base_index=5, base_term=2)
    logins = Logins(tokens, replica, Mock(), Mock(), last_replayed=5)
    entries.reset(100, 2)  # queued entries are applied until the write loop sees the snapshot
    logins.access_changed(RequestKind.USER_CHANGE_PASSWORD, rpc_pb2.AuthUserChangePasswordRequest(name="u"))
    tokens.drop_user.assert_called_once_with("u")
