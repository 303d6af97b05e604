"""Identifies the user behind a request.

A client logs in through :mod:`rusd.api.services.auth`, and then sends its token with each call.  With
``--client-cert-auth``, its certificate's common name is enough.

A lagging member has stale users and permissions.  It can catch up before it checks a call
(:mod:`rusd.api.services.catching_up`).
"""

from typing import Final

from rusd.api.services import errors
from rusd.api.services.catching_up import NEWER_TOKEN, UNKNOWN_LOGIN, CatchingUp
from rusd.member.replica import Replica
from rusd.rpc.grpc import Call
from rusd.store.auth.errors import AuthError
from rusd.store.auth.passwords import Passwords
from rusd.store.auth.tokens import Identity, Tokens
from rusd.store.state import StateMachine

_BEARER: Final = b"Bearer "


class Access:
    """Identifies the user behind a call, and checks that user's permissions.

    ``trusts_certificates`` is ``--client-cert-auth``.  The ``require_…`` methods raise a
    :class:`~rusd.rpc.grpc.StatusError` if the user doesn't have the permission.  They allow everything if
    access control is disabled.
    """

    def __init__(
        self,
        machine: StateMachine,
        replica: Replica,
        tokens: Tokens,
        passwords: Passwords,
        *,
        trusts_certificates: bool = False,
    ) -> None:
        self.machine = machine
        self.replica = replica
        self.catching_up = CatchingUp(machine, replica)
        self.tokens = tokens
        self.passwords = passwords
        self.trusts_certificates = trusts_certificates

    def identify(self, call: Call) -> Identity | None:
        """Return the calling user, or None if the client isn't logged in or access control is disabled.

        Raises :class:`~rusd.rpc.grpc.StatusError` for an invalid token.
        """
        auth = self.machine.auth
        if not auth.enabled:
            return None
        user: Identity | None = call.user
        if user is not None and user.revision == auth.revision:
            return user
        token = _token(call)
        if token is None:
            return self._by_certificate(call)
        identity = self.tokens.identify(token, auth.revision)
        if identity is None:
            raise errors.INVALID_TOKEN()
        return identity

    def _by_certificate(self, call: Call) -> Identity | None:
        # A gateway's certificate says nothing about the client behind it.
        if not self.trusts_certificates or call.identity is None or call.header(b"grpcgateway-accept"):
            return None
        return Identity(call.identity, self.machine.auth.revision)

    # -- tokens that are slow to verify -------------------------------------------------------

    def recognises(self, call: Call) -> bool:
        """Return whether :meth:`identify` can check a unary call's token without waiting.

        If it can't, the caller must call :meth:`verify` first.  The user is cached on the call, so that the
        token is looked up only once.
        """
        token = _token(call)
        if token is None:
            return True
        auth = self.machine.auth
        if not auth.enabled:
            return not self._may_be_newer(token)
        call.user = identity = self.tokens.identify(token, auth.revision)
        return identity is not None and identity.revision <= auth.revision

    def _may_be_newer(self, token: bytes) -> bool:
        """Return whether ``token`` may come from a login that this member has not applied yet."""
        is_newer = self.tokens.claims_to_be_newer(
            token, self.replica.applied_index, self.machine.auth.revision
        )
        return is_newer and self.catching_up.is_needed(NEWER_TOKEN)

    def verify_nowait(self, call: Call) -> bool:
        """Non-blocking version of :meth:`verify`.  Return False if it would have to wait."""
        auth = self.machine.auth
        token = _token(call) if auth.is_prepared else None
        if token is None:
            return True
        if not auth.enabled:
            return not self._may_be_newer(token)
        identity = self.tokens.identify(token, auth.revision)
        if identity is None or identity.revision > auth.revision:
            return False
        call.login = self.tokens.keep(token)
        return True

    async def verify(self, call: Call) -> None:
        """Verify the call's token, waiting if necessary.

        For example, a client may log in on one member and send its next request to another, which has not yet
        applied the login, or even ``auth enable``.  Raises :class:`~rusd.rpc.grpc.StatusError` if
        verification needs a quorum and there is none.
        """
        token, auth = _token(call), self.machine.auth
        if token is None:
            return
        if not auth.enabled and self._may_be_newer(token):
            await self.catching_up.wait(NEWER_TOKEN)
        if not auth.enabled:
            return
        identity = self.tokens.identify(token, auth.revision)
        if identity is None:
            identity = await self.tokens.verify(token, auth.revision, self._wait_for_login)
        call.login = self.tokens.keep(token)
        if identity is not None and identity.revision > auth.revision:  # a signed token has a revision
            await self.catching_up.wait(NEWER_TOKEN)

    async def _wait_for_login(self, index: int) -> None:
        """Wait until the entry at ``index`` is applied.

        The index comes from the client's token, so there may be no such entry.  In that case, wait only for
        the entries that are already committed.  etcd would wait until the client gives up.
        """
        if index > self.replica.applied_index:
            await self.catching_up.wait(UNKNOWN_LOGIN)

    # -- permissions ---------------------------------------------------------------------------

    def require_user(self, call: Call) -> Identity | None:
        """Return the calling user.  Raises an error if a login is required but missing."""
        identity = self.identify(call)
        if identity is None and self.machine.auth.enabled:
            raise errors.USER_EMPTY()
        return identity

    def require_read(self, call: Call, key: bytes, range_end: bytes) -> None:
        """Raise an error unless the user may read a range."""
        identity = self.identify(call)
        try:
            self.machine.auth.check_read(identity, key, range_end)
        except AuthError as error:
            raise errors.from_state(error) from error

    def require_admin(self, call: Call) -> None:
        """Raise an error unless the user has the "root" role."""
        identity = self.identify(call)
        try:
            self.machine.auth.check_admin(identity)
        except AuthError as error:
            raise errors.from_state(error) from error


def _token(call: Call) -> bytes | None:
    """Return the call's token, or None if it has none.  HTTP clients send it as ``authorization``."""
    token = call.header(b"token")
    if token is None:
        token = call.header(b"authorization")
    if token is not None and token.startswith(_BEARER):
        return token[len(_BEARER) :]
    return token
