"""The interface between a replica and the state machine."""

from typing import Protocol

lazy from rusd.base.steps import TimeBudget
lazy from rusd.store.auth.tokens import Identity
lazy from rusd.store.state import RequestKind
lazy from rusd.store.state.proposal import AnyRequest


class Machine(Protocol):
    """The state machine interface used by the replica.

    An entry's result must depend only on the state and the entry, never on the time or on random numbers.
    This ensures that all members have the same state after the same entry.
    """

    def apply(
        self, kind: RequestKind, request: AnyRequest, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        """Apply a request and return the result.

        A large request may take too long for one time slice.  Then this method returns a generator, and the
        caller has to run the generator to its end to get the result.  ``budget`` limits the work per time
        slice (:mod:`rusd.base.steps`).

        ``identity`` is the user who sent the request.  It is None if access control was disabled, or if the
        client had not logged in.

        If the request is refused, this method or the generator raises one of
        :data:`rusd.store.state.STATE_ERRORS`.  A refused request changes nothing.
        """

    def check_configuration(self, data: bytes) -> None:
        """Raise :class:`rusd.store.state.MemberError` if the change conflicts with the member list."""

    def apply_configuration(self, data: bytes) -> object:
        """Apply a committed membership change, and return the result."""
