"""The clients that send a scenario's requests.

A client sends one request at a time, and each gets a row in the report.  So clients are reused: ten writes in
a row need one client, and three reads at the same time need three.
"""

import contextlib
from collections import defaultdict
from collections.abc import Iterator, Sequence

import attrs
import trio

from ..clients.client import Client
from ..clients.session import Session
from ..faults import Stage


@attrs.frozen
class PooledClient:
    """A client, and the session that sends requests through it and records them."""

    client: Client
    session: Session


class ClientPool:
    """Lends clients that each stay with one member.  Their connections run in ``nursery``."""

    def __init__(self, stage: Stage, nursery: trio.Nursery, members: Sequence[int]) -> None:
        self.tokens: dict[int, str] = {}
        """The auth token that borrowed clients send, by member."""
        self._stage = stage
        self._nursery = nursery
        self._members = list(members)
        self._idle: defaultdict[int, list[PooledClient]] = defaultdict(list)

    def new_client(self, member: int) -> Client:
        """Return a client that is not part of the pool.  Raises :class:`ValueError` for an unknown member."""
        cluster = self._stage.cluster
        if member not in range(cluster.size):
            raise ValueError(f"there is no member {member!r}; the members are {self._members}")
        credentials = cluster.security.credentials()
        return Client(cluster.addresses, member, self._stage.environment, self._nursery, credentials)

    @contextlib.contextmanager
    def borrow(self, member: int) -> Iterator[PooledClient]:
        """Lend an idle client of ``member``, or a new one, for the ``with`` block."""
        if idle := self._idle[member]:
            pooled = idle.pop()
        else:
            client, process = self.new_client(member), next(self._stage.processes)
            session = Session(process, "scenario", client, self._stage.recorder, lambda: 0.0, stays=True)
            pooled = PooledClient(client, session)
        pooled.client.token = self.tokens.get(member, "")
        try:
            yield pooled
        finally:
            idle.append(pooled)

    def disconnect(self, member: int) -> None:
        """Close the idle connections to ``member``, because they lead to its previous process."""
        for pooled in self._idle[member]:
            pooled.client.disconnect()

    def forget(self, member: int) -> None:
        """Stop reusing the clients of ``member``, because it has a new address."""
        self._idle.pop(member, None)
