"""Errors and delays on demand, for one server or a cluster."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from difflib import get_close_matches
from functools import partial
from typing import Any, NoReturn, cast
from urllib.parse import urlsplit

import attrs
import trio

from rusd.config import Config
from rusd.control import Control, Faults, SeenCall, Timeline
from rusd.control.arguments import Text
from rusd.control.holds import WAIT_SECONDS
from rusd.control.outages import Power
from rusd.environment import RealClock
from rusd.testing.call_list import LatestCalls
from rusd.testing.etcd_binary import refuse
from rusd.testing.event_loop import EventLoop
from rusd.testing.handles import Address, Delay, Failure, Held, Outage, name_of
from rusd.testing.patched_python import real_files
from rusd.testing.threads import EndingThreads
lazy from rusd.control.api import ControlPort
lazy from rusd.control.backend import LocalState
lazy from rusd.control.routes import Routes
lazy from rusd.control.watches import Watch
lazy from rusd.testing.control_port import private_port, start_control
lazy from rusd.testing.proxy.grpc_proxy import ProxyControl

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class UnmetFaultError(AssertionError):
    """A test planned a fault that hit nothing, or too few calls."""


class Faulty:
    """Something that a test can inject faults into: a :class:`~rusd.testing.Member`, or a whole cluster.

    These arguments select calls, and raise :class:`ValueError` if they are invalid:

    ``method``  a name like ``KV/Put`` or ``Watch/Watch``, or a pattern like ``KV/*``.  "write" selects the
                calls that can change a key, and "read" those that only read keys.
    ``key``     a key that occurs anywhere in the request, including in a range or in a nested Txn
    ``prefix``  the same for any key that begins with it
    ``client``  a name that was given to :meth:`address_for`
    ``skip``    the number of matching calls to skip first
    """

    def __init__(
        self,
        loop: EventLoop,
        shared_faults: Faults | None = None,
        member: str = "",
        is_isolated: Callable[[], bool] = lambda: False,
    ) -> None:
        self._loop = loop
        self._faults = Faults(
            RealClock(), shared=shared_faults, name=member, is_isolated=is_isolated, threads=EndingThreads()
        )
        self._has_addresses = False
        self._starting_api = trio.Lock()
        self._timeline_url = ""

    @property
    def calls(self) -> list[SeenCall]:
        """The calls that clients have made, in order, for example ``["KV/Put", "KV/Range"]``.  The latest
        10,000 calls are kept, or fewer if their requests exceed 64 MiB in total.  To keep more, set an
        environment variable before the server starts: ``RUSD_MAX_CALLS=100000`` raises both limits tenfold.
        If calls of the current test are gone, you can still print the list, and find a call in it.  Any other
        use raises :class:`~rusd.testing.InconclusiveError`.

        Each call is a ``str`` with two attributes.  ``request`` is etcd's protobuf message.  ``client`` is
        the name from :meth:`address_for`, or "" for the server's own address.

        A stream counts as one call for each message that its client sends.  Calls that have failed are listed
        too, as are those that wait at a paused member.  If the server couldn't read a request, for example
        because it was too large, then ``request`` is empty.  A cluster lists the calls to all its members.
        """
        calls = self._faults.calls
        return cast("list[SeenCall]", LatestCalls(calls)) if self._faults.may_have_forgotten() else calls

    @property
    def timeline(self) -> Timeline:
        """The record of what has happened: client calls, watch events, leases that have ended, and the test's
        own actions.  ``print(etcd.timeline)`` shows one line for each.  The members of a cluster share one
        :class:`~rusd.testing.Timeline`.
        """
        return self._faults.timeline

    @property
    def timeline_url(self) -> str:
        """The URL of the live timeline page, which shows calls, keys, watches and leases in a browser
        (docs/testing/timeline.md).  The members of a cluster share one page.

        The first use opens a port on 127.0.0.1, which closes with the server.  The page keeps working while
        the test waits at a ``breakpoint()``.  The URL contains a token that gives full control of the server.
        """
        with real_files():  # because this imports modules
            return self._loop.run(self._serve_api)

    @property
    def env(self) -> dict[str, str]:
        """Environment variables that point ``etcdctl`` at the server."""
        raise NotImplementedError

    @property
    def power(self) -> Power | None:
        """The callbacks that kill and restart the server for a "down" outage."""
        return None

    def address_for(self, name: str, *, port: int = 0, endpoints: int = 1) -> Address:
        """Give one client its own address, so that faults can target only that client.

        All calls to this address are attributed to the client ``name``.  A name keeps its address, even when
        the server restarts.  A cluster gives the client a port on each member.

        Args:
            name: A name of 1 to 100 printable characters.  A server supports up to 1000 names.
            port: A fixed port, for a program whose address you can't change.  0 chooses a free one.  Not
                supported on a cluster.
            endpoints: The number of ports, at most 9.  With 3, the client sees one server as three members.
                Not supported on a cluster.

        Returns:
            The :class:`~rusd.testing.Address`.  You can pass it, or its name, as ``client`` to other methods.

        Raises:
            ValueError: An argument is out of range, the port is in use, the name already has a different port
                or number of endpoints, or a cluster was given ``port`` or ``endpoints``.

        Example:
            import etcd3gw

            def test_the_server_tells_clients_apart(etcd, client):
                address = etcd.address_for("worker")
                worker = etcd3gw.client(address.host, address.port, api_path="/v3/")
                client.put("jobs/1", "new")
                worker.get("jobs/1")
                assert etcd.calls_matching(client="worker") == ["KV/Range"]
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
        """Return the past :attr:`calls` that match the arguments.  :meth:`fail`, :meth:`delay`,
        :meth:`drop_answer` and :meth:`hold` select future calls with the same arguments.

        Args:
            method: A gRPC method such as "KV/Put" or "Watch/Watch", or a pattern such as ``"KV/*"``.  Calls
                over HTTP and JSON have the same names.  "write" selects the calls that can change a key, and
                "read" selects those that only read keys.  A transaction is a write if any of its branches can
                change a key.  Revoking a lease, locking and campaigning are writes too.  Watches,
                compactions, and lease grants and renewals are neither reads nor writes.
            key: Select only calls that name this key anywhere in their request, including in a range or in a
                nested transaction.
            prefix: The same for any key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to skip first.

        Returns:
            The calls, oldest first.  Each is a :class:`~rusd.testing.SeenCall`: the name of its method, with
            the attributes ``request`` and ``client``.

        Raises:
            ValueError: The method or the client is unknown, or ``key`` or ``prefix`` is given for a method
                without keys.
            rusd.testing.InconclusiveError: The server has forgotten calls of this test that may match.  Or
                no call matches during a "refused" or "down" outage for ``client``, whose attempts the server
                can't see.  Without ``client``, only an outage for all clients has this effect.

        Example:
            def test_the_job_is_written_once(etcd, client):
                client.put("jobs/1", "done")
                client.put("other", "x")
                (call,) = etcd.calls_matching("write", prefix="jobs/")
                assert call == "KV/Put"
                assert call.request.value == b"done"
        """
        return self._faults.calls_matching(method, **_selected(key, prefix, client, skip))

    def watches(
        self, *, key: Text | None = None, prefix: Text | None = None, client: str | Address | None = None
    ) -> list[Watch]:
        """Return the open watches, for example to check that a program doesn't leak them.

        Args:
            key: Select only watches that include this key.
            prefix: Select only watches that include a key with this prefix.  Pass ``key`` or ``prefix``, not
                both.
            client: Select only this client's watches.  Pass an address from :meth:`address_for`, or its name.

        Returns:
            A :class:`~rusd.testing.Watch` for each, oldest first.  A cluster lists those of all its members.

        Raises:
            ValueError: The client is unknown, or both ``key`` and ``prefix`` are given.

        Example:
            def test_there_is_one_watch(etcd, client):
                events, cancel = client.watch("config")
                etcd.wait_for_call("Watch/Watch")
                assert [watch.key for watch in etcd.watches()] == [b"config"]
                cancel()
        """
        name = name_of(client)
        return self._loop.call(lambda: self._faults.open_watches(key=key, prefix=prefix, client=name))

    def wait_for_call(
        self,
        method: str = "*",
        *,
        count: int = 1,
        timeout: float = WAIT_SECONDS,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
        unserved: bool = False,
    ) -> SeenCall:
        """Wait until a client's matching call has succeeded.  Use this instead of sleeping.

        A call has succeeded once its client has a response without an error, its watch exists, or it has its
        place in the queue of a lock or an election.  A transaction whose comparison fails has succeeded, but
        a renewal of an expired lease has not.  So after a fault, this waits for the program's retry.

        Earlier calls in the same test count too, as long as they are still in :attr:`calls`.  So a first wait
        after a fault also counts the calls before it.  To wait for a second write, pass ``count=2``, or call
        :meth:`clear_calls` after the first.

        If a fault has begun or ended since the same wait last returned, only the calls since then count, and
        the watches that are still open.  So wait for a watch, break it, and wait again to check that the
        program reopens it.  A wait with a higher ``count`` or other filters is not the same wait.

        With ``unserved=True``, every call counts when it arrives.  Use that to wait for a call that fails, is
        held, or hangs at a paused member.  A client library's own retries count too, so ``count=3`` can be
        reached within one attempt of your program.  If no fault is in their way, the calls get up to a second
        to complete.

        To check that a program doesn't make a call, use ``pytest.raises(TimeoutError)``.

        This blocks the thread.  In an event loop, use :meth:`wait_for_call_async`.

        Args:
            method: The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as
                ``"KV/*"``.  See :meth:`calls_matching` for details.
            count: How many such calls to wait for.
            timeout: The maximum time to wait, in seconds.
            key: Select only calls that name this key, or a range that includes it.
            prefix: Select only calls that name a key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to skip first.
            unserved: If true, every call counts when it arrives, even if it fails or gets no response.

        Returns:
            The last of the ``count`` calls, with ``request`` and ``client`` attributes.

        Raises:
            TimeoutError: Too few calls arrived within ``timeout``.  The message shows what happened instead.
            rusd.testing.InconclusiveError: Too few calls succeeded, and other matching calls have failed,
                have no response yet, or may be forgotten.  The message lists them.
            ValueError: An argument is invalid, such as an unknown method or client.

        Example:
            def test_a_watcher_sees_the_next_write(etcd, client):
                events, cancel = client.watch("config")
                etcd.wait_for_call("Watch/Watch", key="config")
                etcd.put("config", "new")
                assert next(events)["kv"]["value"] == b"new"
                cancel()
        """
        which: dict[str, Any] = _selected(key, prefix, client, skip) | {"unserved": unserved}
        waiting = partial(self._faults.wait_for_call, method, count=count, timeout=timeout, **which)
        return self._loop.wait(waiting, "etcd.wait_for_call_async")

    async def wait_for_call_async(
        self,
        method: str = "*",
        *,
        count: int = 1,
        timeout: float = WAIT_SECONDS,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
        unserved: bool = False,
    ) -> SeenCall:
        """The async version of :meth:`wait_for_call`, for asyncio or Trio.  A program in the test's event
        loop keeps running during the wait.

        Args:
            method: The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as
                ``"KV/*"``.  See :meth:`calls_matching` for details.
            count: How many such calls to wait for.
            timeout: The maximum time to wait, in seconds.
            key: Select only calls that name this key, or a range that includes it.
            prefix: Select only calls that name a key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to skip first.
            unserved: If true, every call counts when it arrives, even if it fails or gets no response.

        Example:
            import asyncio

            def test_the_program_writes(etcd, client):
                async def main():
                    writing = asyncio.create_task(asyncio.to_thread(client.put, "jobs/1", "done"))
                    call = await etcd.wait_for_call_async("write", prefix="jobs/")
                    assert call.request.value == b"done"
                    await writing

                asyncio.run(main())
        """
        which: dict[str, Any] = _selected(key, prefix, client, skip) | {"unserved": unserved}
        waiting = partial(self._faults.wait_for_call, method, count=count, timeout=timeout, **which)
        return await self._loop.run_async(waiting)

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
    ) -> Failure:
        """Make the next matching calls fail with one of etcd's errors.

        If several planned errors match a call, it gets the one that was planned first.  A stream such as
        "Watch/Watch" ends with the error when its client sends the next message.  To end a stream
        immediately, use :meth:`break_watches` or :meth:`break_renewals`.

        If fewer than ``times`` calls arrive, the test fails when it finishes (see :meth:`check_faults`).

        This simulates a lost link ("request timed out"), an election ("leader changed") or an overload ("too
        many requests").  etcd returns "no leader" only to a client that requires a leader.  On etcd, other
        clients' calls time out instead.

        Args:
            method: The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as
                ``"KV/*"``.  See :meth:`calls_matching` for details.
            error: An etcd error message, such as "request timed out", "no leader" or "too many requests".
                The prefix "etcdserver: " can be left out.
            times: The number of calls to fail.  None fails all of them, until the failure is ended.  In that
                case, at least one call must arrive.
            applied: If true, the server applies each call before it fails.  Real clients see this when a
                write commits after its timeout.  The only streaming method that supports this is
                "KV/RangeStream".
            key: Select only calls that name this key, or a range that includes it.
            prefix: Select only calls that name a key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to let through first.

        Returns:
            A :class:`~rusd.testing.Failure`.  To end it, use a ``with`` block or :meth:`Failure.end`.

        Raises:
            ValueError: An argument is invalid, such as an unknown method, error or client.  The message says
                what is expected.

        Example:
            import pytest
            from etcd3gw.exceptions import Etcd3Exception

            def test_a_write_times_out_but_is_applied(etcd, client):
                etcd.fail("write", "request timed out", applied=True)
                with pytest.raises(Etcd3Exception):
                    client.put("jobs/1", "done")
                assert etcd.get("jobs/1") == b"done"
        """
        which = _selected(key, prefix, client, skip)
        failure = self._loop.call(
            lambda: self._faults.fail(method, error, times=times, applied=applied, **which)
        )
        return Failure(self._loop, partial(self._faults.end_failure, failure))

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
    ) -> Delay:
        """Delay the matching calls before the server applies them.

        A call is applied even if its client gives up during the delay.  The test fails if no call is delayed
        (see :meth:`check_faults`).  The end of the delay releases its calls, so check a deadline before that.

        This simulates a slow network.

        Args:
            method: The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as
                ``"KV/*"``.  See :meth:`calls_matching` for details.
            seconds: How long to delay each call.
            times: The number of calls to delay.  None delays all of them, until the delay is ended.
            key: Select only calls that name this key, or a range that includes it.
            prefix: Select only calls that name a key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to let through first.

        Returns:
            A :class:`~rusd.testing.Delay`.  Use it in a ``with`` block, or call :meth:`Delay.end`.  Otherwise
            the delay lasts until the end of the test.

        Raises:
            ValueError: An argument is invalid, such as an unknown method or client.  The message says what is
                expected.

        Example:
            import time

            def test_a_slow_read(etcd, client):
                began = time.monotonic()
                with etcd.delay("read", 0.2):
                    client.get("jobs/1")
                    assert time.monotonic() - began >= 0.2
        """
        which = _selected(key, prefix, client, skip)
        delay = self._loop.call(lambda: self._faults.delay(method, seconds, times=times, **which))
        return Delay(self._loop, partial(self._faults.end_delay, delay))

    def drop_answer(
        self,
        method: str,
        *,
        times: int | None = 1,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        skip: int = 0,
    ) -> Failure:
        """Apply the next matching calls, but don't answer them.  Their clients wait until they give up.

        The only streaming method that supports this is "KV/RangeStream".  If fewer than ``times`` calls
        arrive, the test fails when it finishes (see :meth:`check_faults`).

        This simulates a connection that stalls after the request has arrived.  A real one would lose the
        other responses too.

        Args:
            method: The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as
                ``"KV/*"``.  See :meth:`calls_matching` for details.
            times: The number of responses to drop.  None drops all of them, until the failure is ended.  In
                that case, at least one call must arrive.
            key: Select only calls that name this key, or a range that includes it.
            prefix: Select only calls that name a key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to let through first.

        Returns:
            A :class:`~rusd.testing.Failure`.  To end it, use a ``with`` block or :meth:`Failure.end`.

        Raises:
            ValueError: ``method`` selects only streams, or another argument is invalid.

        Example:
            import etcd3gw
            import pytest
            from etcd3gw.exceptions import ConnectionTimeoutError

            def test_a_write_is_never_answered(etcd):
                client = etcd3gw.client(etcd.host, etcd.port, api_path="/v3/", timeout=1)
                etcd.drop_answer("KV/Put")
                with pytest.raises(ConnectionTimeoutError):
                    client.put("jobs/1", "done")
                assert etcd.get("jobs/1") == b"done"
        """
        which = _selected(key, prefix, client, skip)
        failure = self._loop.call(lambda: self._faults.drop_answer(method, times=times, **which))
        return Failure(self._loop, partial(self._faults.end_failure, failure))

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
        """Hold back the next matching calls before the server applies them, until the test releases them.

        Use this to test a race: hold one call, and let something else happen in the meantime.  The method
        returns immediately.  A held call blocks its client, so run that client in another thread.

        The test fails if no call is held (see :meth:`check_faults`).  Further calls fail with
        "too many requests" once 10,000 calls or 64 MiB are held.

        This simulates a request that is stuck on its way to the leader, and arrives later.

        Args:
            method: The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as
                ``"KV/*"``.  See :meth:`calls_matching` for details.
            times: The number of calls to hold.  None holds all of them.
            key: Select only calls that name this key, or a range that includes it.
            prefix: Select only calls that name a key with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only calls from this client.  Pass an address from :meth:`address_for`, or its
                name.
            skip: The number of matching calls to let through first.

        Returns:
            A :class:`~rusd.testing.Held` to use in a ``with`` block.  :meth:`Held.wait` waits until a call
            has arrived.  At the end of the block, the server applies the held calls, even if their clients
            have given up.  If one of them takes more than 10 s, the block raises :class:`TimeoutError`.  A
            held stream message is lost if the stream ends first, unless it renews a lease.

        Raises:
            ValueError: An argument is invalid, such as an unknown method or client.  The message says what is
                expected.

        Example:
            from concurrent.futures import ThreadPoolExecutor

            def test_a_late_create_does_not_overwrite(etcd, client):
                with ThreadPoolExecutor() as pool, etcd.hold("write", key="owner") as held:
                    slow = pool.submit(client.create, "owner", "slow")
                    held.wait()  # the write has arrived
                    etcd.put("owner", "fast")
                assert not slow.result()
                assert etcd.get("owner") == b"fast"
        """
        which = _selected(key, prefix, client, skip)
        return Held(self._loop, self._loop.call(lambda: self._faults.hold(method, times=times, **which)))

    def hold_events(
        self, *, key: Text | None = None, prefix: Text | None = None, client: str | Address | None = None
    ) -> Held:
        """Hold back watch events for the selected keys, while the writes themselves succeed.

        Later events on the same watch wait behind them, and so do progress notifications.  Events for other
        keys in the same response wait too.  Without arguments, all events are held.  The test fails if
        nothing is held (see :meth:`check_faults`).

        This simulates a connection that stalls, except that its other calls are still answered.

        Args:
            key: Select only events for this key.
            prefix: Select only events for keys with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only this client's watches.  Pass an address from :meth:`address_for`, or its name.

        Returns:
            A :class:`~rusd.testing.Held` to use in a ``with`` block.  At the end of the block, the events are
            sent.

        Raises:
            ValueError: The client is unknown, or both ``key`` and ``prefix`` are given.

        Example:
            def test_a_watcher_sees_a_write_late(etcd, client):
                events, cancel = client.watch("config", start_revision=1)
                with etcd.hold_events(key="config") as held:
                    etcd.put("config", "new")
                    held.wait()  # the event exists, but the watcher does not have it
                assert next(events)["kv"]["value"] == b"new"
                cancel()
        """
        name = name_of(client)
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
        """Delay each watch event for the selected keys.

        Each watch stays in order.  Progress notifications wait only behind events.  The test fails if no
        event is delayed (see :meth:`check_faults`).

        This simulates a slow connection, except that its other calls are answered immediately.

        Args:
            seconds: How long to delay each event.
            key: Select only events for this key.
            prefix: Select only events for keys with this prefix.  Pass ``key`` or ``prefix``, not both.
            client: Select only this client's watches.  Pass an address from :meth:`address_for`, or its name.

        Returns:
            A :class:`~rusd.testing.Held` to use in a ``with`` block.  At the end of the block, the lag ends,
            and the waiting events are sent.

        Raises:
            ValueError: ``seconds`` is negative or infinite, the client is unknown, or both ``key`` and
                ``prefix`` are given.

        Example:
            import time

            def test_a_slow_watch(etcd, client):
                events, cancel = client.watch("config", start_revision=1)
                with etcd.lag_events(0.2, key="config"):
                    began = time.monotonic()
                    etcd.put("config", "new")
                    next(events)
                    assert time.monotonic() - began >= 0.2
                cancel()
        """
        name = name_of(client)
        hold = self._loop.call(lambda: self._faults.lag_events(seconds, key=key, prefix=prefix, client=name))
        return Held(self._loop, hold)

    def outage(self, kind: str = "refused", *, client: str | Address | None = None) -> Outage:
        """Make the server unavailable from now until the end of a ``with`` block.  There are five kinds of
        outage:

        * "refused": Connections are closed, and new ones are refused.  This simulates a network or a proxy
          that fails while etcd runs.
        * "down": The server dies as with ``kill -9``, and starts again at the end.  As in etcd, each lease is
          then reset to its full TTL, and clients must log in again.
        * "cut off": The server acts like a member that is partitioned from the others, which keep running.
          It answers serializable reads with the data from the beginning of the outage.  If that revision has
          been compacted, they time out after 7 s, as all other reads and writes do.
        * "no leader": The same as "cut off", except that a call that would time out fails immediately with
          this error.
        * "silent": Connections stay open, but nothing is answered.  The waiting calls are applied when the
          outage ends.  This simulates a network that stops forwarding, or SIGSTOP.  etcd applies only some of
          the writes whose clients have given up.

        While all servers are "down", no lease expires, not even with :meth:`advance`.  Methods that need the
        server, such as :meth:`put` and :meth:`restart`, raise :class:`RuntimeError`.  During the other kinds,
        leases keep ageing, and the test's own methods work.

        With "cut off" and "no leader", a client that requires a leader gets "no leader" immediately.  Other
        watches stay open without events.  A ``Lock`` or ``Campaign`` that already waits gets no response
        until the end, and ``/health`` and ``/readyz`` answer 503.

        An outage can fall between two calls, so end it only after your program has seen an error.

        An outage covers all client URLs of a member.  On a cluster, it affects all members.

        Args:
            kind: One of the five kinds.
            client: Limit the outage to this client.  Pass an address from :meth:`address_for`, or its name.
                None means all clients.  "down" always affects all clients.

        Returns:
            An :class:`~rusd.testing.Outage`.  Use it in a ``with`` block, or call :meth:`Outage.end`.

        Raises:
            ValueError: The kind or the client is unknown, or ``client`` is passed with "down".

        Example:
            import pytest
            from etcd3gw.exceptions import Etcd3Exception

            def test_the_server_comes_back(etcd, client):
                with etcd.outage("refused"), pytest.raises(Etcd3Exception):
                    client.get("jobs/1")
                assert client.get("jobs/1") == []
        """
        outage = self._loop.run(
            self._faults.cause_outage, kind, name_of(client), self.power, self._local_state
        )
        return Outage(self._loop, partial(self._faults.end_outage, outage))

    async def _local_state(self) -> LocalState:
        raise NotImplementedError

    def break_renewals(self, error: str = "no leader", *, client: str | Address | None = None) -> int:
        """End the open streams that renew leases, that is, the "Lease/LeaseKeepAlive" calls.

        The leases stay until they expire, so a client that opens a new stream keeps them.

        The test fails if there is no such stream (see :meth:`check_faults`).  If the client opens a stream
        for each renewal, use ``fail("Lease/LeaseKeepAlive", "no leader")`` instead.

        This simulates a member that has had no leader for a few seconds.  etcd then ends only the streams of
        clients that require a leader, and their watches too.

        Args:
            error: The etcd error message that the streams fail with.
            client: End only this client's streams.  Pass an address from :meth:`address_for`, or its name.

        Returns:
            The number of streams that were ended.

        Raises:
            ValueError: The error or the client is unknown.

        Example:
            import queue

            import grpc  # from the grpcio package
            import pytest

            def test_a_renewal_breaks(etcd):
                requests = queue.SimpleQueue()
                with grpc.insecure_channel(etcd.endpoint) as channel:
                    renew = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
                    responses = renew(iter(requests.get, None))
                    requests.put(b"")
                    next(responses)  # the stream is open
                    assert etcd.break_renewals() == 1
                    with pytest.raises(grpc.RpcError, match="no leader"):
                        next(responses)
                    requests.put(None)
        """
        return self._loop.call(partial(self._faults.break_renewals, error, name_of(client)))

    def clear_faults(self) -> None:
        """Drop all planned errors, delays and dropped responses, release all holds, and end all outages.

        This also says that it was intended if a fault has hit nothing, even if that fault has ended.  So to
        end one fault, prefer its ``with`` block, which keeps :meth:`check_faults` working.

        This waits until the released calls are applied.  A call that is already being delayed still waits out
        its delay, and a dropped response is never sent.

        On a cluster, this also clears every member's faults, including planned crashes and sleeps.  On a
        member, it leaves the faults that were planned on the cluster.

        This does not undo ``kill``, ``pause``, ``cut``, :meth:`lose_leader` or :meth:`fill_quota`.  The
        fixtures call it after each test.

        Example:
            def test_a_read_needs_no_write(etcd, client):
                etcd.fail("write", "too many requests", times=None)
                assert client.get("jobs/1") == []
                etcd.clear_faults()  # the fault was meant to hit nothing
        """
        must_wait = bool(self._faults.holds or self._faults.outages)
        self._loop.call(self._faults.clear)
        if must_wait:
            self._loop.run(self._faults.wait_released)

    def clear_calls(self) -> None:
        """Empty :attr:`calls` and :attr:`timeline`.  On a cluster, this also clears every member's calls.  A
        cluster member clears only its own calls, because the timeline belongs to the cluster.

        A call that waits at a paused member is removed too.  It is listed again when that member resumes.

        Example:
            def test_only_the_second_step_counts(etcd, client):
                client.put("jobs/1", "new")
                etcd.clear_calls()
                client.get("jobs/1")
                assert etcd.calls == ["KV/Range"]
        """
        self._loop.call(self._faults.forget_calls)

    def check_faults(self) -> None:
        """Check that each fault has hit something, so that a mistyped prefix can't make a test pass.

        The fixtures do this at the end of each test, and so does the end of the server's ``with`` block.

        * :meth:`fail` and :meth:`drop_answer` need as many calls as planned, or one with ``times=None``.
        * :meth:`delay` and :meth:`hold` need a call.
        * :meth:`hold_events` and :meth:`lag_events` need an event.
        * :meth:`break_watches`, :meth:`break_renewals` and :meth:`expire_logins` need a watch, a stream and
          a token.
        * :meth:`outage` needs a connection or a call at its address, at any time in the test.  But the server
          can't see a connection that it refuses.  So a "refused" outage fails the test only if its
          ``client`` never uses its address, while a program uses the server's own.
        * A member must reach its crash point, unless it only sleeps there.

        If a fault is meant to hit nothing, call :meth:`clear_faults` after it.  Faults from the explorer or
        the timeline page are not checked.  A cluster also checks its members' faults.

        Raises:
            AssertionError: A fault hit nothing, or too few calls.  The message says what to change.

        Example:
            import pytest

            def test_a_fault_that_is_never_triggered(etcd):
                etcd.fail("write", "no leader")
                with pytest.raises(AssertionError):
                    etcd.check_faults()
                etcd.clear_faults()
        """
        if unmet := self._faults.unmet():
            raise UnmetFaultError("; ".join(unmet))

    def ignore_hint(self, name: str) -> None:
        """Suppress a hint for this test.

        A hint says that a step did not test what you meant, so that a program with a bug could pass too.
        pytest shows one line for each kind in its summary.  A hint never fails a test.  These are the names:

        * "missed-nothing": :meth:`break_watches` cancelled watches with a compaction error, although no event
          was held for them.  Or :meth:`compact` was called while a watch was open, and no client got a
          compaction error.  Change keys during :meth:`hold_events` first.
        * "renewed-lease": :meth:`advance` expired a lease that its client had renewed, with no outage or
          fault in the way.  Use :meth:`expire_leases` instead.  The server can't see that a client has
          stopped renewing, unless it closes its stream.  If it opens a stream for each renewal, the hint
          appears only if other leases end too.
        * "etcd-bug": A call could trigger a bug of etcd that rusd does not have.  The hint says what etcd
          would do, and names the bug as docs/reference/compatibility.md does.

        Two more names turn off a check that would fail the test:

        * "no-watch": :meth:`break_watches` may find no watch.
        * "forgotten-calls": :attr:`calls`, :meth:`calls_matching`, :meth:`wait_for_call` and ``in`` on the
          :attr:`timeline` consider only the calls that the server still has.

        To suppress a hint for more than one test, list it under ``etcd_ignore_hints`` in ``pytest.ini``.  The
        summary only includes hints from the fixtures' servers.  For a server of your own, call
        :meth:`take_hints`.

        Args:
            name: One of these names.

        Raises:
            ValueError: There is no such hint.

        Example:
            def test_the_program_has_no_watch(etcd):
                etcd.ignore_hint("no-watch")
                assert etcd.break_watches() == 0
        """
        self._loop.call(partial(self._faults.hints.ignore, name))

    def take_hints(self) -> dict[str, str]:
        """Return the hints collected so far, and clear them along with the names passed to
        :meth:`ignore_hint`.  The fixtures do this after each test.

        Returns:
            The text of each hint, keyed by name.

        Example:
            def test_a_compaction_hits_a_watch_that_is_up_to_date(etcd, client):
                events, cancel = client.watch("config")
                etcd.wait_for_call("Watch/Watch")
                etcd.compact()
                assert "missed-nothing" in etcd.take_hints()
                cancel()
        """
        return self._loop.call(self._faults.hints.take)

    def make_routes(self, **options: Any) -> Routes:
        """Return the control API's routes.  ``options`` are passed to their constructor.

        Implementations import the API lazily, because few tests need it.
        """
        raise NotImplementedError

    def _end_delays(self) -> None:
        """Apply the calls that are still delayed."""
        self._loop.run(self._faults.end_delays)

    def _describe_waiting(self) -> list[str]:
        """Say which clients are waiting for a paused member, for the report of a failed test."""
        try:
            return self._loop.call(self._faults.describe_waiting)
        except RuntimeError:  # the test has stopped the server
            return []

    def _refuse(self, what: str) -> NoReturn:
        """Report that a real etcd can't do ``what``.  The pytest plugin skips the test instead."""
        refuse(what)

    async def _serve_api(self, port: ControlPort | None = None, **options: Any) -> str:
        """Start the control API unless it is running, and return the timeline page's URL."""
        async with self._starting_api:
            if not self._timeline_url:
                port = port or private_port()
                await self._close_addresses_at_end()
                await start_control(self._loop.nursery, port, self.make_routes(**options))
                self._timeline_url = port.timeline_url
        return self._timeline_url

    async def _open_address(self, name: str, port: int = 0, endpoints: int = 1) -> list[str]:
        await self._close_addresses_at_end()
        return await self._faults.address_for(name, port=port, endpoints=endpoints)

    async def _close_addresses_at_end(self) -> None:
        """Make sure that the ports of all named addresses are freed when the event loop ends."""
        if not self._has_addresses:
            self._has_addresses = True
            await self._loop.nursery.start(self._keep_addresses, name="named addresses")

    async def _keep_addresses(self, task_status: trio.TaskStatus[None]) -> None:
        try:
            task_status.started()
            await trio.sleep_forever()
        finally:
            self._faults.close_addresses()


FIXED_SETTINGS = ("frozen_time", "tls", "auth")
"""The constructor arguments that can't be changed after a server is created."""


def check_names(settings: Iterable[str]) -> None:
    """Raise :class:`TypeError`, with suggestions, if a setting is not a :class:`rusd.Config` field."""
    known = [field.name for field in attrs.fields(Config)]
    for name in settings:
        if name not in known:
            similar = get_close_matches(name, [*known, *FIXED_SETTINGS], n=3, cutoff=0.3)
            hint = f"; similar ones are: {', '.join(similar)}" if similar else ""
            raise TypeError(f"etcd has no setting {name!r}{hint}")


class FaultyServer(Faulty):
    """A single server with fault injection, which exposes its address in the forms that clients need.

    ``settings`` are fields of :class:`rusd.Config`.  Raises :class:`TypeError` if there is no such field.
    """

    def __init__(
        self,
        loop: EventLoop,
        settings: Mapping[str, Any],
        shared_faults: Faults | None = None,
        is_isolated: Callable[[], bool] = lambda: False,
    ) -> None:
        has_peers = shared_faults is not None and "," in settings.get("initial_cluster", "")
        super().__init__(loop, shared_faults, settings["name"] if has_peers else "", is_isolated)
        check_names(settings)
        self._settings = dict(settings)

    @property
    def url(self) -> str:
        """The client URL, for example ``http://127.0.0.1:41234``."""
        raise NotImplementedError

    @property
    def control(self) -> Control | ProxyControl:
        """The object that runs test commands on the server."""
        raise NotImplementedError

    @property
    def endpoint(self) -> str:
        """The client URL without its scheme, for example ``127.0.0.1:41234``."""
        return urlsplit(self.url).netloc

    @property
    def host(self) -> str:
        """The host that clients connect to, for example ``127.0.0.1``."""
        return urlsplit(self.url).hostname or ""

    @property
    def port(self) -> int:
        """The port that clients connect to."""
        return urlsplit(self.url).port or 0

    @property
    def env(self) -> dict[str, str]:
        """Environment variables that point ``etcdctl`` at the server."""
        return {"ETCDCTL_ENDPOINTS": self.url}

    # -- what a test can do to the server

    def advance(self, seconds: float) -> None:
        """Advance the lease clock by ``seconds``.  When this returns, the expired leases are gone.

        With ``frozen_time=True``, this is the only way that leases age.  If there is no leader, this waits
        for one, and raises :class:`ValueError` if that takes too long.
        """
        self._run(self.control.advance, seconds)

    def break_watches(
        self,
        error: str = "no leader",
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
        watch: int | None = None,
    ) -> int:
        """End each stream that has a matching watch.  Without arguments, all watches are selected.

        Other watches on these streams end too, and many clients have only one stream.  Events that are held
        for a watch end with it.  This hits only open watches, so first wait for your program's watch with
        :meth:`wait_for_call`.  The test fails if there is none (see :meth:`check_faults`).

        A real compaction cancels only a watch that has missed changes.  To test that your program reads its
        keys again, change two keys during :meth:`hold_events`, and then call this method with the compaction
        error below.  One change is not enough, because the newest change survives the compaction.  If the
        program has no watch or has missed nothing, the test gets a hint (see :meth:`ignore_hint`).

        This simulates a member that has had no leader for a few seconds.  etcd then ends only the streams of
        clients that require a leader, and their renewals too.  The compaction simulates a client that was
        disconnected while keys changed.

        Args:
            error: The etcd error message that the streams fail with.  "required revision has been compacted"
                is special: it leaves the streams open, compacts the history, and cancels the selected watches
                as if they had missed changes.
            key: Select only watches that include this key.
            prefix: Select only watches that include a key with this prefix.  Pass ``key`` or ``prefix``, not
                both.
            client: Select only this client's watches.  Pass an address from :meth:`address_for`, or its name.
            watch: Select only the watch with this ``id``, from :meth:`watches`.

        Returns:
            The number of streams that were ended, or of watches that were cancelled.

        Raises:
            ValueError: The error or the client is unknown, both ``key`` and ``prefix`` are given, or there is
                no leader for the compaction.

        Example:
            def test_a_watch_breaks(etcd, client):
                events, cancel = client.watch("config")
                etcd.wait_for_call("Watch/Watch")
                assert etcd.break_watches(key="config") == 1
                cancel()
        """
        return self._run(self.control.break_watches, error, key, prefix, name_of(client), watch)

    def expire_logins(self, *, client: str | Address | None = None) -> int:
        """Expire the auth tokens that clients received when they logged in.

        Calls and new watches with these tokens fail with "invalid auth token".  Open watches continue, and a
        new login works.  In a cluster, the other members still accept the tokens, unless you call
        :meth:`Cluster.expire_logins` instead.

        The test fails if there is no such token (see :meth:`check_faults`).

        This simulates a token that has gone unused for longer than ``--auth-token-ttl``.

        Args:
            client: Expire only this client's tokens.  Pass an address from :meth:`address_for`, or its name.
                None means all clients.

        Returns:
            The number of tokens that were expired.

        Raises:
            ValueError: The client is unknown, or the tokens are JSON Web Tokens, which a server can't revoke.

        Example:
            import pytest
            from etcd3gw.exceptions import Etcd3Exception

            @pytest.mark.etcd(auth=True)
            def test_a_login_expires(etcd, client):
                login = {"name": etcd.user, "password": etcd.password}
                response = client.post(client.get_url("/auth/authenticate"), json=login)
                client.session.headers["Authorization"] = response["token"]
                assert etcd.expire_logins() == 1
                with pytest.raises(Etcd3Exception):
                    client.get("jobs/1")
        """
        return self._run(self.control.expire_logins, name_of(client))

    def lose_leader(self, seconds: float = 3.0) -> None:
        """Make the server step down as leader, and delay the next election.  This returns immediately.

        Writes and linearizable reads block during that time, and time out after 7 s by default.  Serializable
        reads are answered.  Clients that require a leader get the error "no leader".  After the election,
        each lease is reset to its full TTL.

        A later call replaces an earlier one, so ``lose_leader(0)`` ends the wait.

        In a cluster, the leader steps down even if this member is a follower.  The other members can elect a
        leader in the meantime, unless you call :meth:`Cluster.lose_leader` instead.

        This simulates the loss of the majority.  As in etcd, a write that waits for a leader is dropped if
        its client gives up.

        Args:
            seconds: How long the server waits before it starts an election.

        Raises:
            ValueError: ``seconds`` is negative or infinite.

        Example:
            def test_a_write_waits_for_a_leader(etcd, client):
                etcd.lose_leader(0.5)
                assert not etcd.is_leader
                client.put("jobs/1", "done")
                assert etcd.is_leader
        """
        self._loop.call(lambda: self.control.lose_leader(seconds))

    def _run[T](self, command: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Run a method of :attr:`control`, and return its result."""
        return self._loop.run(command, *arguments)


def _selected(
    key: Text | None, prefix: Text | None, client: str | Address | None, skip: int
) -> dict[str, Any]:
    return {"key": key, "prefix": prefix, "client": name_of(client), "skip": skip}
