"""Errors and delays on demand, for one server or a cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from difflib import get_close_matches
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import urlsplit

import attrs
import trio

from rusd.config import Config
from rusd.control import Control, Faults, SeenCall, Timeline, find_error
from rusd.control.arguments import Text
from rusd.environment import RealClock
from rusd.testing.aiming import Address, Held, Outage
from rusd.testing.event_loop import EventLoop

if TYPE_CHECKING:
    from rusd.testing.proxy.grpc_proxy import ProxyControl

T = TypeVar("T")

__tracebackhide__ = True  # pytest shows the line of the test instead


class UnmetFaultError(AssertionError):
    """A test has planned an error that no call has met."""


class Faulty:
    """Something whose calls a test can disturb: a :class:`~rusd.testing.Member`, or a whole cluster.

    These arguments select calls, and raise :class:`ValueError` if they are wrong:

    ``method``  a name like ``KV/Put`` or ``Watch/Watch``, or a pattern like ``KV/*``.  "write" stands for the
                calls that can change a key, and "read" for those that only read keys.
    ``key``     a key that occurs anywhere in the request, also in a range or in a nested Txn
    ``prefix``  the same for any key that begins with it
    ``client``  a name that was given to :meth:`address_for`
    ``skip``    how many of these calls to leave out first
    """

    def __init__(self, loop: EventLoop, shared_faults: Faults | None = None, member: str = "") -> None:
        self._loop = loop
        self._faults = Faults(RealClock(), shared=shared_faults, name=member)
        self._has_addresses = False

    @property
    def calls(self) -> list[SeenCall]:
        """The calls that clients have made, in order, for example ``["KV/Put", "KV/Range"]``.

        Each call is text with the attributes ``request``, which is etcd's protobuf message, and ``client``.
        The latest 10,000 calls are kept.
        """
        return self._faults.calls

    @property
    def timeline(self) -> Timeline:
        """The :class:`~rusd.testing.Timeline`, which records what has happened: calls of clients, watch
        events, leases that have ended, and the test's own actions.  ``print(etcd.timeline)`` shows one line
        for each.

        ``timeline.text(values=True)`` also shows the values.  The members of a cluster share one timeline.
        """
        return self._faults.timeline

    @property
    def env(self) -> dict[str, str]:
        """Environment variables with which ``etcdctl`` finds the server."""
        raise NotImplementedError

    def address_for(self, name: str, *, port: int = 0, endpoints: int = 1) -> Address:
        """Return a separate address for one client.  All calls to this address count as calls of the client
        ``name``.

        A name keeps its address, also when the server restarts.  On a single server, ``port`` fixes the port,
        and raises :class:`ValueError` if it is in use.  With ``endpoints=3``, the client gets three ports,
        and sees a member for each of them.
        """
        return Address(name, self._loop.run(self._open_address, name, port, endpoints), self.env)

    def calls_matching(
        self,
        method: str = "*",
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
    ) -> list[SeenCall]:
        """Return the :attr:`calls` that the arguments select.  For example, ``calls_matching("KV/Put",
        key="a")`` selects the Puts of the key a, and ``skip=2`` leaves out the first two of them.
        :meth:`fail`, :meth:`delay`, :meth:`drop_answer` and :meth:`hold` select calls with the same arguments
        (docs/testing.md#selecting-calls).
        """
        return self._faults.calls_matching(method, **_selected(key, prefix, client, skip))

    def fail(
        self,
        method: str,
        error: str,
        *,
        times: int | None = 1,
        applied: bool = False,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
    ) -> None:
        """Make the next ``times`` selected calls fail.  ``times=None`` fails all of them.  ``error`` is the
        text of one of etcd's errors, for example "request timed out".  With ``applied=True``, the server
        carries the calls out before they fail.

        Real clients also see a call fail that was carried out, when its answer gets lost.

        If fewer calls come, the test fails at its end.
        """
        which = _selected(key, prefix, client, skip)
        self._loop.call(
            lambda: self._faults.fail(method, find_error(error), times=times, applied=applied, **which)
        )

    def delay(
        self,
        method: str,
        seconds: float,
        *,
        times: int | None = None,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
    ) -> None:
        """Make the next ``times`` selected calls wait for ``seconds`` before they are served.  ``times=None``
        delays all of them.
        """
        which = _selected(key, prefix, client, skip)
        self._loop.call(lambda: self._faults.delay(method, seconds, times=times, **which))

    def drop_answer(
        self,
        method: str,
        *,
        times: int | None = 1,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
    ) -> None:
        """Carry out the next ``times`` selected calls, but don't answer them.  ``times=None`` does this to
        all of them.

        Their clients wait until they give up.  If fewer calls come, the test fails at its end.
        """
        which = _selected(key, prefix, client, skip)
        self._loop.call(lambda: self._faults.drop_answer(method, times=times, **which))

    def hold(
        self,
        method: str,
        *,
        times: int | None = 1,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
    ) -> Held:
        """Hold back the next ``times`` selected calls until the test releases them.  ``times=None`` holds all
        of them.

        Use the result in a ``with`` block.  After the block, the calls have been carried out, even if their
        clients have given up.
        """
        which = _selected(key, prefix, client, skip)
        return Held(self._loop, self._loop.call(lambda: self._faults.hold(method, times=times, **which)))

    def hold_events(
        self, *, key: Text | None = None, prefix: Text | None = None, client: str | Address | None = None
    ) -> Held:
        """Hold back the watch events of the selected keys until the end of a ``with`` block.

        Later events of the same watch wait behind them, and so do progress notifications.
        """
        name = _name_of(client)
        hold = self._loop.call(lambda: self._faults.hold_events(key=key, prefix=prefix, client=name))
        return Held(self._loop, hold)

    def lag_events(
        self,
        seconds: float,
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
    ) -> Held:
        """Send the watch events of the selected keys ``seconds`` late, until the end of a ``with`` block.

        Each watch stays in order.  Progress notifications wait only behind events.
        """
        name = _name_of(client)
        hold = self._loop.call(lambda: self._faults.lag_events(seconds, key=key, prefix=prefix, client=name))
        return Held(self._loop, hold)

    def outage(self, kind: str = "refused", *, client: str | Address | None = None) -> Outage:
        """Make the server unavailable to ``client``, or to all clients, until the end of a ``with`` block.
        ``kind`` is "refused", "no leader", "cut off" or "silent" (docs/testing.md#the-server-is-unavailable).

        "refused"    connections are closed, and new ones are refused
        "no leader"  streams end and calls fail with this error
        "cut off"    the member has no leader: it answers serializable reads, and other calls time out
        "silent"     connections stay open, but nothing answers.  The calls are carried out afterwards

        Leases get older meanwhile, and the test's own methods such as ``put`` and ``advance`` work.
        """
        outage = self._loop.call(partial(self._faults.begin_outage, kind, _name_of(client)))
        return Outage(self._loop, partial(self._faults.end_outage, outage))

    def break_renewals(self, error: str = "no leader", *, client: str | Address | None = None) -> int:
        """End the streams that renew leases, with one of etcd's errors.  Return how many streams were ended.

        The leases stay until they expire, so a client that opens a new stream keeps them.
        """
        return self._loop.call(partial(self._faults.break_renewals, error, _name_of(client)))

    def clear_faults(self) -> None:
        """Drop all planned errors, delays and dropped answers, release all holds, and end all outages."""
        must_wait = bool(self._faults.holds or self._faults.outages)
        self._loop.call(self._faults.clear)
        if must_wait:
            self._loop.run(self._faults.wait_released)

    def clear_calls(self) -> None:
        """Empty :attr:`calls` and :attr:`timeline`."""
        self._loop.call(self._faults.forget_calls)

    def check_faults(self) -> None:
        """Raise :class:`AssertionError` if an error was planned that no call has met.

        This happens by itself at the end of the ``with`` block.
        """
        if unmet := self._faults.unmet():
            raise UnmetFaultError("; ".join(unmet))

    async def _open_address(self, name: str, port: int = 0, endpoints: int = 1) -> list[str]:
        if not self._has_addresses:
            self._has_addresses = True
            await self._loop.nursery.start(self._keep_addresses, name="named addresses")
        return await self._faults.address_for(name, port=port, endpoints=endpoints)

    async def _keep_addresses(self, task_status: trio.TaskStatus[None]) -> None:
        """Free the ports of named addresses when the event loop ends."""
        try:
            task_status.started()
            await trio.sleep_forever()
        finally:
            self._faults.close_addresses()


class FaultyServer(Faulty):
    """A single server, with its address in all forms that clients ask for.

    ``settings`` are fields of :class:`rusd.Config`.  Raises :class:`TypeError` if there is no such field.
    """

    def __init__(
        self, loop: EventLoop, settings: Mapping[str, Any], shared_faults: Faults | None = None
    ) -> None:
        has_peers = shared_faults is not None and "," in settings.get("initial_cluster", "")
        super().__init__(loop, shared_faults, settings["name"] if has_peers else "")
        known = [field.name for field in attrs.fields(Config)]
        for name in settings:
            if name not in known:
                similar = get_close_matches(name, [*known, "frozen_time", "tls", "auth"], n=3, cutoff=0.3)
                raise TypeError(f"etcd has no setting {name!r}; similar ones are: {', '.join(similar)}")
        self._settings = dict(settings)

    @property
    def url(self) -> str:
        """The address for clients, for example ``http://127.0.0.1:41234``."""
        raise NotImplementedError

    @property
    def control(self) -> Control | ProxyControl:
        """What can be done to the running server."""
        raise NotImplementedError

    @property
    def endpoint(self) -> str:
        """The address without the scheme: ``127.0.0.1:41234``."""
        return urlsplit(self.url).netloc

    @property
    def host(self) -> str:
        """The host of the address."""
        return urlsplit(self.url).hostname or ""

    @property
    def port(self) -> int:
        """The port of the address."""
        return urlsplit(self.url).port or 0

    @property
    def env(self) -> dict[str, str]:
        """Environment variables with which ``etcdctl`` finds the server."""
        return {"ETCDCTL_ENDPOINTS": self.url}

    # -- what a test can do to the server

    def advance(self, seconds: float) -> None:
        """Let leases get older by ``seconds``.  When this returns, those that have expired are gone.

        With ``frozen_time=True``, nothing else makes leases older.  If there is no leader, this waits for
        one, and raises :class:`ValueError` if that takes too long.
        """
        self._run(self.control.advance, seconds)

    def compact(self, revision: int = 0) -> int:
        """Delete the history that is older than ``revision``, and return this revision.  The default is the
        current revision.
        """
        return self._run(self.control.compact, revision)

    def fill_quota(self) -> None:
        """Refuse writes with "database space exceeded" from now on, as a full server does.

        ``etcdctl alarm disarm`` ends this.
        """
        self._run(self.control.fill_quota)

    def break_watches(
        self,
        error: str = "no leader",
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
    ) -> int:
        """End each stream that has a watch which matches ``key``, ``prefix`` and ``client``.  The client gets
        ``error``, which is one of etcd's errors.  Return how many streams were ended.

        The other watches of these streams end too, and many clients have only one stream.  Only "required
        revision has been compacted" ends no stream: it compacts the history, cancels the selected watches as
        if they had missed changes, and returns their number.  Events that are held for a watch end with it.
        """
        return self._run(self.control.break_watches, error, key, prefix, _name_of(client))

    def expire_logins(self, *, client: str | Address | None = None) -> int:
        """Make the login tokens of ``client``, or of all clients, expire.  Return how many have expired.

        Calls and new watches with these tokens fail with "invalid auth token", and a new login works.
        """
        return self._run(self.control.expire_logins, _name_of(client))

    def lose_leader(self, seconds: float = 3.0) -> None:
        """Make the server act as if it had no leader for ``seconds``.  This method returns at once.

        Writes and reads wait meanwhile, and time out after 7 s.  Clients that require a leader get the error
        "no leader".
        """
        self._loop.call(lambda: self.control.lose_leader(seconds))

    def _run(self, command: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Run a method of :attr:`control`, and return its result."""
        return self._loop.run(command, *arguments)


def _selected(
    key: Text | None, prefix: Text | None, client: str | Address | None, skip: int
) -> dict[str, Any]:
    return {"key": key, "prefix": prefix, "client": _name_of(client), "skip": skip}


def _name_of(client: str | Address | None) -> str | None:
    return client.name if isinstance(client, Address) else client
