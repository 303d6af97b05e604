"""Administrative calls for state other than keys: users, alarms, members and so on.

The checkers' model covers only keys.  So a scenario makes these changes one at a time, and stops if one has
an unknown outcome.  That way it knows exactly how each member must respond, and asserts it with
:meth:`Scene.expect`.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from etcdpb import rpc_pb2

from ..clients.client import CALL_SECONDS, CallError
from ..faults.crash_point import ABSENCE_SECONDS
from .limits import NotReached
from .scene import ASK_SECONDS, ONCE_SECONDS, Scene

SERVED = "served"
DENIED = "permission denied"
NO_USER = "user name is empty"
BAD_TOKEN = "invalid auth token"
BAD_LOGIN = "invalid user ID or password"
NO_PASSWORD = "password was given for no password user"
NOT_ENABLED = "authentication is not enabled"
NO_SPACE = "database space exceeded"
CORRUPT = "corrupt cluster"
NO_LEASE = "requested lease not found"
COMPACTED = "required revision has been compacted"
FOR_VOTERS = "rpc not supported for learner"
NO_MEMBER = "member not found"
NOT_IN_SYNC = "can only promote a learner member which is in sync with leader"
DOWNGRADING = "cluster has a downgrade job in progress"
BAD_TARGET = "invalid downgrade target version"
_REFUSALS = (
    *(DENIED, NO_USER, BAD_TOKEN, BAD_LOGIN, NO_PASSWORD, NO_SPACE, CORRUPT, NO_LEASE, COMPACTED, FOR_VOTERS),
    *(DOWNGRADING, BAD_TARGET, "wrong downgrade target version format", "cluster version not found"),
    *("user name not found", "role name not found", "user name already exists", "role name already exists"),
    *(
        NOT_ENABLED,
        "revision of auth store is old",
        "is not granted",
        NO_MEMBER,
        NOT_IN_SYNC,
        "too many learner",
    ),
)
"""The errors that reflect a member's state.  Any other error could be caused by a busy machine."""
ROUNDS, ROUND_SECONDS = 40, 0.3

_METHODS = {
    method.name: method for one in rpc_pb2.DESCRIPTOR.services_by_name.values() for method in one.methods
}


def _refusal(error: CallError) -> str:
    return next((one for one in _REFUSALS if one in str(error)), "")


class Admin:
    """An administrative client for one member.  Calls take a method name, and request fields as keywords.

    ``after`` describes what happened to the member, for use in messages.  With ``judges=False``, an
    unexpected response only raises :class:`NotReached`, and is not a violation.  Use that when the cluster's
    state is unknown.
    """

    def __init__(self, scene: Scene, member: int, after: str = "", *, judges: bool = True) -> None:
        self.scene = scene
        self.member = member
        self._after = after
        self._judges = judges

    async def change(self, method: str, **fields: Any) -> Any:
        """Make a change, and return the response.  It is never retried, as a duplicate could arrive late."""
        try:
            return await self._call(method, fields, ONCE_SECONDS)
        except CallError as error:
            self.expect(f"the call {method}", _refusal(error) or SERVED, SERVED)
            raise NotReached(f"{method} failed at n{self.member} with {error}") from error

    async def refuses(self, refusal: str, method: str, **fields: Any) -> None:
        """Request a change once, and expect the member to reject it with the error ``refusal``."""
        outcome = SERVED
        try:
            await self._call(method, fields, ONCE_SECONDS)
        except CallError as error:
            outcome = _refusal(error)
            self.scene.require(outcome, f"{method} failed at n{self.member} with {error}")
        self.expect(f"the call {method}", outcome, refusal)

    async def ask(self, method: str, token: str | None = None, **fields: Any) -> Any:
        """Retry a call until the member responds, and return the response or the rejection message.

        Without a ``token``, the user is root.
        """
        with self.scene.within(f"n{self.member} did not answer {method}"):
            while True:
                try:
                    return await self._call(method, fields, CALL_SECONDS, token)
                except CallError as error:
                    if refusal := _refusal(error):
                        return refusal
                await trio.sleep(ASK_SECONDS)

    async def outcome(self, method: str, token: str | None = None, **fields: Any) -> str:
        """Make a call, and return ``SERVED`` or the rejection message."""
        response = await self.ask(method, token, **fields)
        return response if isinstance(response, str) else SERVED

    async def get(self, method: str, token: str | None = None, **fields: Any) -> Any:
        """Return the response to a call that the member must serve."""
        response = await self.ask(method, token, **fields)
        self.expect(f"the call {method}", response if isinstance(response, str) else SERVED, SERVED)
        return response

    def expect(self, subject: str, found: object, right: object, etcd_bug: str = "") -> None:
        """Call :meth:`Scene.expect` for a value that was observed on this member."""
        where = f"{subject} at n{self.member} {self._after}".rstrip()
        self.scene.require(self._judges or found == right, f"{where} was {found}")
        self.scene.expect(where, found, right, etcd_bug=etcd_bug)

    async def drop_log(self) -> None:
        """Add log entries until the leader drops the old ones, so that an absent member needs a snapshot.

        The members must run with the ``SHORT_LOG`` flags.  This works even while an alarm blocks writes.
        """
        await trio.sleep(ABSENCE_SECONDS)
        for _ in range(30):
            await self.get("Alarm")

    async def eventually(self, attempt: Callable[[], Awaitable[bool | None]], otherwise: str) -> bool:
        """Poll ``attempt()``, and return whether it returns True within ``ROUNDS`` attempts.

        A busy machine must not look like a bug, so a failed attempt counts only if this member responds
        promptly.  ``attempt`` can return None for an inconclusive result, which does not count either.
        """
        rounds = 0
        with self.scene.within(otherwise, 3 * ROUNDS * ROUND_SECONDS):
            while rounds < ROUNDS and not (result := await attempt()):
                began = trio.current_time()
                status = await self.scene.status(self.member)
                await trio.sleep(ROUND_SECONDS)
                is_quick = status is not None and trio.current_time() - began < 1.5 * ROUND_SECONDS
                rounds += is_quick and result is not None
        return rounds < ROUNDS

    async def _call(self, name: str, fields: dict[str, Any], timeout: float, token: str | None = None) -> Any:
        method = _METHODS[name]
        request, response = (getattr(rpc_pb2, one.name) for one in (method.input_type, method.output_type))
        with self.scene.client(self.member) as client:
            if token is not None:
                client.token = token
            path = f"/{method.containing_service.full_name}/{name}"
            return await client.call(path, request(**fields), response, timeout)
