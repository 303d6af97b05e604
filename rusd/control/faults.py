"""The faults that a test has planned for the calls of a server, and a list of these calls.

:class:`ControlHooks` puts a :class:`Faults` around each handler when a server is built.  A server without
these hooks has its plain handlers and listeners, so this costs it nothing.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import attrs
import trio

from rusd.api.services import errors
from rusd.control.addresses import Addresses, client_of
from rusd.control.arguments import Text, check_flag, check_seconds, checked_count
from rusd.control.calls import KeyRange, SeenCall
from rusd.control.connections import OWN, origin_of
from rusd.control.errors import find_error
from rusd.control.handlers import Unary
from rusd.control.holds import Effect, EventHold, Hold, describe_failure, wait_settled
from rusd.control.logins import Logins
from rusd.control.methods import RENEWAL, WATCH
from rusd.control.outages import NO_LEADER, REFUSED, SILENT, Outage
from rusd.control.selection import Selection, select
from rusd.control.streams import FaultyStream, FaultyWatchStream, Handler
from rusd.control.timeline import Entry, Timeline
from rusd.environment import Clock, Hooks, Listener, Transport
from rusd.rpc.grpc import Call, HandlerKind, Method, Requests, Responses, StatusError
from rusd.store.mvcc.requests import Request
from rusd.store.state.proposal import AnyRequest

if TYPE_CHECKING:
    from rusd.config import Url

__all__ = ["ControlHooks", "Fault", "Faults", "SeenCall"]

Kind = Literal["hold", "delay", "failure"]

_ENDING_SECONDS = 1.0
"""How long a broken stream may take to end, which usually takes one pass of the event loop."""


@attrs.define(eq=False)
class Fault:
    """What happens to the calls of ``selection``: they are held, are late, fail, or get no answer.

    ``left`` is how many calls it still meets, or ``None`` for any number.  With ``applied``, a call fails
    only after it was carried out.  With ``unanswered``, it is carried out too, and its client waits for an
    answer that never comes.  A fault that belongs to an ``outage`` ends with it, and need not meet a call.
    """

    selection: Selection
    left: int | None
    seconds: float = 0.0
    error: StatusError | None = None
    applied: bool = False
    unanswered: bool = False
    hold: Hold | None = None
    skipped: int = 0
    met: int = 0
    outage: Outage | None = None

    @property
    def kind(self) -> Kind:
        """A call meets at most one fault of each kind."""
        if self.hold is not None:
            return "hold"
        return "delay" if self.error is None and not self.unanswered else "failure"

    @property
    def label(self) -> str:
        """What the timeline shows for a call that has met this fault."""
        if self.error is not None:
            return describe_failure(self.error, self.applied)
        if self.hold is not None:
            return "held"
        return "drop the answer" if self.unanswered else f"delay by {self.seconds:g} s"

    def describe_unmet(self) -> str:
        """Say that fewer calls have come than planned."""
        what = "get no answer" if self.error is None else f'fail with "{self.error.message}"'
        came = self.skipped + self.met
        return f"{self.selection} was to {what}, but no call came" + (
            f" after the first {came}" if came else ""
        )


class Faults:
    """The faults of one server, or of several servers together.  ``clock`` measures delays.

    The latest ``most_calls`` calls are remembered, or fewer if their requests have more than
    ``most_call_bytes`` together.  Each stream of watches holds about ``most_event_bytes`` at most.

    ``shared`` are the faults of the cluster in which the server is the member ``name``.  Calls are listed
    there too, and meet those faults before the server's own.  The cluster has one timeline.

    For the arguments that select calls, see :func:`~rusd.control.selection.select`.  Methods raise
    :class:`ValueError` for wrong arguments.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        shared: Faults | None = None,
        name: str = "",
        most_calls: int = 10_000,
        most_call_bytes: int = 64 << 20,
        most_event_bytes: int = 4 << 20,
    ) -> None:
        self.clock = clock
        self.timeline: Timeline = Timeline(clock) if shared is None else shared.timeline
        self.holds: dict[int, Hold | EventHold] = {}
        """The holds that are not released, by their ids."""
        self.outages: dict[int, Outage] = {}
        """The outages that have not ended, by their ids."""
        self.logins: Logins = Logins() if shared is None else shared.logins
        """The tokens that clients have got."""
        self._shared = shared
        self._name = name
        self._most_calls = most_calls
        self._most_call_bytes = most_call_bytes
        self._most_event_bytes = most_event_bytes
        self._members: list[Faults] = []
        self._ids: Iterator[int] = itertools.count(1) if shared is None else shared._ids
        self._faults: list[Fault] = []
        self._released: list[Entry] = []  # by the latest clear()
        # The calls that wait in a delay now, on any member of the cluster.
        self._delays: dict[trio.CancelScope, tuple[Entry, Effect]] = {} if shared is None else shared._delays
        self._calls: deque[SeenCall] = deque()
        self._sizes: deque[int] = deque()  # of the requests when they came, because handlers change them
        self._call_bytes = 0
        self._open_streams: dict[FaultyStream, None] = {}
        self._addresses = Addresses(
            is_refused=partial(self._has_outage, REFUSED), is_silent=partial(self._has_outage, SILENT)
        )
        self._nursery: trio.Nursery | None = None
        if shared is not None:
            shared._members.append(self)

    # -- what has happened

    @property
    def calls(self) -> list[SeenCall]:
        """The calls of all clients, in order."""
        return list(self._calls)

    def calls_matching(
        self,
        method: str = "*",
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | None = None,
        skip: int = 0,
    ) -> list[SeenCall]:
        """Return the selected ones of :attr:`calls`."""
        return self._select(method, key, prefix, client, skip).among(self.calls)

    def watches(self, client: str | None = None) -> list[KeyRange]:
        """Return the keys of each open watch, or of those of ``client``."""
        return [
            keys for each in self._watch_streams() if client in (None, each.client) for keys in each.watches
        ]

    def open_streams(self, method: str, client: str | None = None) -> int:
        """Return how many streams of ``method`` are open, or how many of those of ``client``."""
        return len(self._selected_streams(self._select(method, None, None, client, 0)))

    def tokens(self, client: str | None = None) -> list[bytes]:
        """Return the tokens that ``client`` has got by logging in, or those of all clients."""
        return self.logins.tokens(self._select("*", None, None, client, 0).client)

    def unmet(self) -> list[str]:
        """Describe the errors that fewer calls have met than planned."""
        return [
            fault.describe_unmet()
            for fault in list(self._faults)
            if fault.kind == "failure" and fault.outage is None and (fault.left or not fault.met)
        ]

    def note(self, action: str) -> None:
        """Record in the timeline what the test does."""
        self.timeline.action(action, self._name)

    def forget_calls(self) -> None:
        """Empty :attr:`calls`, and the timeline unless it belongs to a cluster."""
        self._calls.clear()
        self._sizes.clear()
        self._call_bytes = 0
        if self._shared is None:
            self.timeline.clear()

    # -- names of clients

    async def address_for(self, name: str, *, port: int = 0, endpoints: int = 1) -> list[str]:
        """Return the URLs at which a client has ``name``; for a cluster, one for each member.

        A single server can give it several ``endpoints``, and the first of them a fixed ``port``.
        """
        servers = self._members or [self]
        if (port and len(servers) > 1) or (endpoints != 1 and len(self._all_addresses()) > 1):
            raise ValueError(
                "port and endpoints are for a single server; a cluster gives a free port at each member"
            )
        for server in servers:
            await server._addresses.open(name, port, endpoints)
        return [url for server in servers for url in server._addresses.urls(name)]

    def close_address(self, name: str) -> None:
        """Free the ports of the client ``name``."""
        for server in self._members or [self]:
            server._addresses.close(name)

    def close_addresses(self) -> None:
        """Free the ports of all clients."""
        for name in self._clients():
            self.close_address(name)

    def url_for(self, client: str, url: str, endpoint: int = 0) -> str:
        """Return the URL at which ``client`` reaches the member that has ``url``."""
        for addresses in self._all_addresses():
            url = addresses.replace(url, client, endpoint)
        return url

    def _clients(self) -> set[str]:
        return {name for addresses in self._all_addresses() for name in addresses.names}

    def _all_addresses(self) -> list[Addresses]:
        root = self._shared or self
        return [server._addresses for server in root._members or [root]]

    # -- planning

    def fail(
        self,
        method: str,
        error: StatusError,
        *,
        times: int | None = 1,
        applied: bool = False,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | None = None,
        skip: int = 0,
    ) -> None:
        """Let the next ``times`` selected calls fail with ``error``; with ``None``, all of them.

        With ``applied``, the server carries them out before.
        """
        selection = self._select(method, key, prefix, client, skip)
        check_flag("applied", applied)
        if applied:
            selection = selection.without_streams("applied=True")
        self._plan(Fault(selection, _checked(times), error=error, applied=applied))

    def delay(
        self,
        method: str,
        seconds: float,
        *,
        times: int | None = None,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | None = None,
        skip: int = 0,
    ) -> None:
        """Let the next ``times`` selected calls wait before they are served; with ``None``, all of them."""
        selection = self._select(method, key, prefix, client, skip)
        check_seconds("a delay", seconds, may_be_endless=True)
        self._plan(Fault(selection, _checked(times), seconds=seconds))

    def drop_answer(
        self,
        method: str,
        *,
        times: int | None = 1,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | None = None,
        skip: int = 0,
    ) -> None:
        """Carry out the next ``times`` selected calls without an answer; with ``None``, all of them."""
        selection = self._select(method, key, prefix, client, skip).without_streams("a dropped answer")
        self._plan(Fault(selection, _checked(times), unanswered=True))

    def hold(
        self,
        method: str,
        *,
        times: int | None = 1,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | None = None,
        skip: int = 0,
    ) -> Hold:
        """Let the next ``times`` selected calls stand still until their release; with ``None``, all."""
        selection, left = self._select(method, key, prefix, client, skip), _checked(times)
        self.note(f"hold {selection}{_how_often(left)}")
        hold = Hold(next(self._ids), selection, self.timeline, self._end_hold)
        self.holds[hold.id] = hold
        self._faults.append(Fault(selection, left, hold=hold))
        return hold

    def hold_events(
        self, *, key: Text | None = None, prefix: Text | None = None, client: str | None = None
    ) -> EventHold:
        """Keep the events of the selected keys from watchers until their release.

        Later events of the same watch wait behind them.  Watches on these keys get no progress meanwhile.
        """
        selection = self._select(WATCH, key, prefix, client, 0)
        self.note(f"hold events{selection.details}")
        hold = EventHold(next(self._ids), selection, self.timeline, self._end_hold, self._watch_streams)
        self.holds[hold.id] = hold
        return hold

    async def break_watches(
        self,
        error: str,
        compact: Callable[[], Awaitable[int]],
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | None = None,
        members: Sequence[Faults] | None = None,
    ) -> int:
        """End the streams that have a selected watch with the error of this text.  Return their number.

        Their other watches end too.  Only "required revision has been compacted" ends no stream: it calls
        ``compact``, cancels the selected watches, and returns their number.  In a cluster, ``members`` are
        those whose watches can be selected.
        """
        status, selection = find_error(error), self._select(WATCH, key, prefix, client, 0)
        self.note(f'break watches{selection.details} with "{error}"')
        servers = [self] if members is None else members
        if status.message == errors.COMPACTED.text:
            revision = await compact()
            return sum(server.cancel_watches(revision, selection) for server in servers)
        broken = [
            each for server in servers for each in server._watch_streams() if each.is_selected(selection)
        ]
        for stream in broken:
            stream.end(status)
        await self.timeline.wait_until(lambda: set(broken).isdisjoint(self._watch_streams()), _ENDING_SECONDS)
        return len(broken)

    def cancel_watches(self, compact_revision: int, selection: Selection | None = None) -> int:
        """Cancel all watches, or the selected ones, as if they needed compacted changes.  Count them."""
        selection = selection or select(WATCH)
        return sum(each.cancel_as_compacted(selection, compact_revision) for each in self._watch_streams())

    def break_streams(
        self, method: str, error: StatusError, *, client: str | None = None, endpoint: int | None = None
    ) -> int:
        """End the open streams of ``method`` with ``error``, and return their number.

        ``client`` and ``endpoint`` select streams by the address at which they came in.
        """
        selection, where = self._select(method, None, None, client, 0), ""
        if endpoint is not None:
            where = f" at endpoint {checked_count('endpoint', endpoint, least=0)}"
        self.note(f'break the streams of {selection}{where} with "{error.message}"')
        broken = [each for each in self._selected_streams(selection) if endpoint in (None, each.endpoint)]
        for stream in broken:
            stream.end(error)
        return len(broken)

    def break_renewals(self, error: str = "no leader", client: str | None = None) -> int:
        """End the streams that renew leases with the error of this text.  Return their number."""
        return self.break_streams(RENEWAL, find_error(error), client=client)

    # -- outages

    def begin_outage(self, kind: str = REFUSED, client: str | None = None) -> Outage:
        """Begin an outage for ``client``, or for all clients.  See :mod:`rusd.control.outages` for the kinds.

        It lasts until :meth:`end_outage`, also if the server restarts.
        """
        selection = self._select("*", None, None, client, 0)
        outage = Outage(next(self._ids), kind, client)
        self.note(f"begin the {outage}")
        self.outages[outage.id] = outage
        if kind == NO_LEADER:
            # It comes first, so that the errors that the test has planned are left for later calls.
            self._faults.insert(0, Fault(selection, None, error=errors.NO_LEADER(), outage=outage))
            for stream in self._selected_streams(selection):
                stream.end(errors.NO_LEADER())
        elif kind == SILENT:
            outage.hold = Hold(outage.id, selection, self.timeline, lambda _hold: None)
            self._faults.append(Fault(selection, None, hold=outage.hold, outage=outage))
            outage.events = EventHold(
                outage.id, selection, self.timeline, lambda _hold: None, self._watch_streams
            )
        self._apply_outages()
        return outage

    async def end_outage(self, outage: Outage) -> None:
        """End an outage unless it has ended.  Return when clients can connect, and held calls are done."""
        self._end_outage(outage)
        await self._listen_again()
        if outage.hold is not None:
            await wait_settled(outage.hold.released)

    def refuse_connections(self, client: str | None = None) -> None:
        """Close the connections of ``client``, and refuse new ones until :meth:`accept_connections`.

        None stands for all clients, also those at the server's own address and those that get a name later.
        """
        self.begin_outage(REFUSED, client)

    async def accept_connections(self, client: str | None = None) -> None:
        """Accept the connections of ``client`` again, or those of all clients."""
        self._select("*", None, None, client, 0)
        for outage in [each for each in self.outages.values() if each.kind == REFUSED]:
            if client is None or client == outage.client:
                self._end_outage(outage)
            elif outage.strikes(client):
                self.note(f"end the {outage} for {client}")
                outage.spared.add(client)
        await self._listen_again()

    def _end_outage(self, outage: Outage) -> None:
        if self.outages.pop(outage.id, None) is None:
            return
        self.note(f"end the {outage}")
        self._faults = [fault for fault in self._faults if fault.outage is not outage]
        self._apply_outages()
        for hold in (outage.events, outage.hold):
            if hold is not None:
                hold.release()

    def _has_outage(self, kind: str, client: str) -> bool:
        if self._shared is not None and self._shared._has_outage(kind, client):
            return True
        return any(outage.kind == kind and outage.strikes(client) for outage in self.outages.values())

    def _apply_outages(self) -> None:
        for server in self._members or [self]:
            server._addresses.apply_outages()

    async def _listen_again(self) -> None:
        try:
            with trio.CancelScope(shield=True):  # or clients would stay refused after the outage
                for server in self._members or [self]:
                    await server._addresses.listen()
        except OSError as error:
            raise ValueError(f"cannot accept connections again: {error}") from error

    # -- ending faults

    def clear(self) -> None:
        """Drop all faults, release all holds, and end all outages.  :meth:`wait_released` completes this."""
        outages, holds = list(self.outages.values()), list(self.holds.values())
        for outage in outages:
            self._end_outage(outage)
        for hold in holds:
            hold.release()
        with_calls = [hold for hold in (*(each.hold for each in outages), *holds) if isinstance(hold, Hold)]
        self._released = [entry for hold in with_calls for entry in hold.released]
        if self._faults:
            self.note("clear faults")
        self._faults.clear()

    async def wait_released(self) -> None:
        """After :meth:`clear`, accept connections again, and wait until the released calls are carried out.

        This gives up if one of them stands still.
        """
        await self._listen_again()
        await wait_settled(self._released)

    async def end_delays(self) -> None:
        """Let the calls that wait in a delay go on, and wait until they are carried out."""
        delays = dict(self._delays)
        while delays:
            for scope in delays:
                scope.cancel()
            if await wait_settled([entry for entry, _ in delays.values()]):
                return  # a member stands still
            # Released calls go on one after the other, so the next one begins its delay only now.
            await trio.lowlevel.checkpoint()
            delays = {scope: call for scope, call in self._delays.items() if call[1].held is not None}

    def _select(
        self, method: str, key: Text | None, prefix: Text | None, client: str | None, skip: int
    ) -> Selection:
        return select(method, key=key, prefix=prefix, client=client, skip=skip, clients=self._clients())

    def _plan(self, fault: Fault) -> None:
        self.note(f"plan for {fault.selection}{_how_often(fault.left)}: {fault.label}")
        self._faults.append(fault)

    def _end_hold(self, hold: Hold | EventHold) -> None:
        self.note(f"release {hold}")
        del self.holds[hold.id]
        self._faults = [fault for fault in self._faults if fault.hold is not hold]

    def _all_streams(self) -> list[FaultyStream]:
        return [stream for server in self._members or [self] for stream in server._open_streams]

    def _selected_streams(self, selection: Selection) -> list[FaultyStream]:
        return [
            stream
            for stream in self._all_streams()
            if stream.is_open
            and stream.name in selection.methods
            and selection.client in (None, stream.client)
        ]

    def _watch_streams(self) -> list[FaultyWatchStream]:
        return [stream for stream in self._all_streams() if isinstance(stream, FaultyWatchStream)]

    def _event_holds(self) -> list[EventHold]:
        holds = (*self.holds.values(), *(outage.events for outage in self.outages.values()))
        own = [hold for hold in holds if isinstance(hold, EventHold)]
        return own if self._shared is None else self._shared._event_holds() + own

    # -- around the handlers

    @property
    def nursery(self) -> trio.Nursery:
        """For tasks that end with the server."""
        assert self._nursery is not None, "the server does not serve clients"
        return self._nursery

    def begin_serving(self, nursery: trio.Nursery) -> None:
        """Take the nursery of a server that is about to serve clients."""
        self._nursery = nursery

    async def extend_listener(self, listener: Listener, url: Url, transport: Transport) -> Listener:
        """Return a listener that also accepts the connections to the addresses of :meth:`address_for`."""
        self._nursery = None  # because a new server is starting
        return await self._addresses.extend(listener, url, transport)

    def lease_ended(self, lease: int, revision: int) -> None:
        """Record the end of a lease, unless the server is only reading its log again."""
        if self._nursery is not None:
            self.timeline.lease_ended(lease, revision, self._name)

    def wrap(self, method: Method, handler: Callable[..., Any]) -> Callable[..., Any]:
        """Return a handler for ``method`` whose calls meet the faults and then ``handler``."""
        name = method.path.rpartition(".")[2]
        match method.kind:
            case HandlerKind.INLINE:
                return Unary(self, name, method, handler).serve_inline
            case HandlerKind.TASK:
                return Unary(self, name, method, handler).serve_task
            case HandlerKind.STREAM if name == WATCH:
                return partial(self._serve_watches, method.decode, handler)
            case HandlerKind.STREAM:
                return lambda *ends: self._serve(FaultyStream(self, name, handler, *ends))
        return handler

    async def _serve_watches(
        self,
        decode: Callable[[bytes], Any],
        handler: Handler,
        call: Call,
        requests: Requests,
        responses: Responses,
    ) -> None:
        stream = FaultyWatchStream(
            self,
            handler,
            call,
            requests,
            responses,
            client=client_of(call),
            holds=self._event_holds,
            decode=decode,
            most_bytes=self._most_event_bytes,
        )
        await self._serve(stream)

    async def _serve(self, stream: FaultyStream) -> None:
        self._open_streams[stream] = None
        try:
            await stream.serve()
        finally:
            del self._open_streams[stream]
            self.timeline.notify()

    def meet(self, name: str, request: AnyRequest | bytes) -> Effect | None:
        """Note a call that the caller serves itself.  Return what it meets, for :meth:`suffer`."""
        return self.admit(name, request)[1]

    async def suffer(self, effect: Effect, entry: Entry | None = None) -> None:
        """Wait as long as ``effect`` says, and raise its error unless the call is to be carried out."""
        if effect.seconds:
            with trio.CancelScope() as delay:
                if entry is not None:
                    self._delays[delay] = entry, effect
                try:
                    await self.clock.sleep_until(self.clock.monotonic() + effect.seconds)
                finally:
                    self._delays.pop(delay, None)
            if entry is not None:
                self.timeline.add(entry)
        if effect.error is not None and not effect.applied:
            raise effect.error.again()

    def admit(
        self, name: str, request: AnyRequest | bytes, call: Call | None = None
    ) -> tuple[Entry, Effect | None]:
        """Note a call.  Return its entry in the timeline, and what it meets: the first fault of each kind."""
        is_proxied = isinstance(request, bytes)  # because only the proxy doesn't decode requests
        if isinstance(request, Request):
            request = request.encoded  # SeenCall makes a message of it for the test
        size = len(request) if isinstance(request, bytes) else request.ByteSize()
        origin = OWN if call is None else origin_of(call)
        seen = SeenCall(name, request, origin.client)
        entry = Entry(
            "call",
            seen.client,
            self._name,
            seen,
            is_done=False,
            is_proxied=is_proxied,
            size=size,
            source=call,
            endpoint=origin.endpoint,
        )
        self.timeline.add(entry)
        met: dict[Kind, Fault] = {}
        for faults in (self,) if self._shared is None else (self._shared, self):
            faults._list(seen, size)
            faults._take(seen, met)
        return entry, _effect(entry, met) if met else None

    def _take(self, call: SeenCall, met: dict[Kind, Fault]) -> None:
        """Add the faults that ``call`` meets to ``met``.  Each fault counts the calls to skip by itself."""
        for fault in [fault for fault in self._faults if fault.selection.matches(call)]:
            if fault.skipped < fault.selection.skip:
                fault.skipped += 1
            elif met.setdefault(fault.kind, fault) is fault:
                fault.met += 1
                if fault.left is not None:
                    fault.left -= 1
                    if not fault.left:
                        self._faults.remove(fault)

    def _list(self, call: SeenCall, size: int) -> None:
        self._calls.append(call)
        self._sizes.append(size)
        self._call_bytes += size
        while len(self._calls) > self._most_calls or self._call_bytes > self._most_call_bytes:
            self._calls.popleft()
            self._call_bytes -= self._sizes.popleft()


class ControlHooks(Hooks):
    """Hooks of an environment that put ``faults`` around each call."""

    def __init__(self, faults: Faults) -> None:
        self.faults = faults

    def wrap_handler(self, method: Method) -> Callable[..., Any]:
        """Return a handler for ``method`` whose calls meet the faults."""
        return self.faults.wrap(method, method.handler)

    async def extend_listener(self, listener: Listener, url: Url, transport: Transport) -> Listener:
        """Return a listener that also accepts clients with a name."""
        return await self.faults.extend_listener(listener, url, transport)

    def begin_serving(self, nursery: trio.Nursery) -> None:
        """Let held calls run in ``nursery``."""
        self.faults.begin_serving(nursery)

    def observe_leases(self) -> Callable[[int, int], None]:
        """Return what records the end of a lease in the timeline."""
        return self.faults.lease_ended


def _effect(entry: Entry, met: dict[Kind, Fault]) -> Effect:
    """Return what a call meets, and hold it if that is a part of it."""
    hold = met["hold"].hold if "hold" in met else None
    if hold is not None and hold.is_full:
        entry.faults.append("too many calls are held")
        return Effect(error=errors.TOO_MANY_REQUESTS())
    entry.faults += [fault.label for fault in met.values()]
    failure = met.get("failure")
    return Effect(
        None if hold is None else hold.add(entry),
        met["delay"].seconds if "delay" in met else 0.0,
        failure.error if failure else None,
        applied=failure is not None and failure.applied,
        unanswered=failure is not None and failure.unanswered,
    )


def _checked(times: int | None) -> int | None:
    return None if times is None else checked_count("times", times, least=1, advice=", or None for all calls")


def _how_often(times: int | None) -> str:
    return {None: ", always", 1: ""}.get(times, f", {times} times")
