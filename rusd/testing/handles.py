"""Handles that tests use to target and end faults, such as per-client addresses, holds and outages."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Self
from urllib.parse import urlsplit

from rusd.control import SeenCall
from rusd.control.arguments import check_seconds
from rusd.control.holds import WAIT_SECONDS, EventHold, Hold, end_hold
from rusd.testing.event_loop import EventLoop

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class Address:
    """A dedicated server address for one client.  :meth:`Member.address_for` returns it, and the explorer
    passes one to each function.  If the address comes from a cluster, ``url``, ``endpoint``, ``host`` and
    ``port`` point to member 0.  ``cluster[1].address_for(name)`` points only to member 1.
    """

    def __init__(self, name: str, urls: Sequence[str], env: Mapping[str, str]) -> None:
        self.name = name
        """The name of the client.  Pass it as ``client`` to select this client's calls."""
        self.urls = list(urls)
        """The URLs that this client uses to reach etcd.  A cluster has one for each member.  A single server
        has one, or three with ``address_for(name, endpoints=3)``, so that it looks like a cluster to the
        client.
        """
        self.endpoints = [urlsplit(url).netloc for url in urls]
        """The same addresses as :attr:`urls`, without ``http://`` or ``https://``."""
        self.url = self.urls[0]
        """The client's URL, for example ``http://127.0.0.1:41234``."""
        self.endpoint = self.endpoints[0]
        """The address without the scheme: ``127.0.0.1:41234``."""
        self.host = urlsplit(self.url).hostname or ""
        """The host part of the address."""
        self.port = urlsplit(self.url).port or 0
        """The port number in the address."""
        self.env = {**env, "ETCDCTL_ENDPOINTS": ",".join(urls)}
        """Environment variables that make ``etcdctl`` connect as this client."""
        user, _, password = self.env.get("ETCDCTL_USER", "").partition(":")
        self.user = user
        """The user name that this client logs in with, or ""."""
        self.password = password
        """The password for :attr:`user`."""

    def __repr__(self) -> str:
        return f"<address for {self.name!r}: {', '.join(self.urls)}>"


def name_of(client: str | Address | None) -> str | None:
    """Return a client's name, given either the name or the client's :class:`Address`."""
    return client.name if isinstance(client, Address) else client


class Held:
    """Calls or watch events that the server is holding back.  :meth:`Member.hold`, :meth:`Member.hold_events`
    and :meth:`Member.lag_events` return this object.  Use it in a ``with`` block, which calls :meth:`release`
    on exit.
    """

    def __init__(self, loop: EventLoop, hold: Hold | EventHold) -> None:
        self._loop = loop
        self._hold = hold

    @property
    def calls(self) -> list[SeenCall]:
        """The calls held so far, oldest first, including those already released.  The list is empty for a
        hold on events.
        """
        return list(self._hold.seen) if isinstance(self._hold, Hold) else []

    def wait(self, timeout: float = WAIT_SECONDS, count: int = 1) -> SeenCall | None:
        """Wait until calls or events are held.  This blocks the thread, so the client must run in another
        one.  In an event loop, use :meth:`wait_async`.

        Args:
            timeout: The maximum time to wait, in seconds.
            count: How many calls or events to wait for.  To wait for more than one call, pass ``times`` when
                you create the hold.

        Returns:
            The last of the ``count`` calls, with ``request`` and ``client`` attributes.  For events, the
            result is None.

        Raises:
            TimeoutError: Too few calls or events arrived within ``timeout``.  The message shows what happened
                instead.
            ValueError: The hold was released before they arrived, ``count`` is less than 1, or ``timeout`` is
                negative or infinite.

        Example:
            from concurrent.futures import ThreadPoolExecutor

            def test_the_write_is_in_flight(etcd, client):
                with ThreadPoolExecutor() as pool, etcd.hold("KV/Put") as held:
                    pool.submit(client.put, "jobs/1", "done")
                    assert held.wait().request.key == b"jobs/1"
                    assert etcd.get("jobs/1") is None
        """
        return self._loop.wait(partial(self._hold.wait, timeout, count), "held.wait_async")

    async def wait_async(self, timeout: float = WAIT_SECONDS, count: int = 1) -> SeenCall | None:
        """The async version of :meth:`wait`, for asyncio or Trio.  A program in the test's event loop keeps
        running during the wait.

        Args:
            timeout: The maximum time to wait, in seconds.
            count: How many calls or events to wait for.

        Example:
            import asyncio

            def test_the_write_is_in_flight(etcd, client):
                async def main():
                    with etcd.hold("KV/Put") as held:
                        writing = asyncio.create_task(asyncio.to_thread(client.put, "jobs/1", "done"))
                        await held.wait_async()
                        assert etcd.get("jobs/1") is None
                    await writing

                asyncio.run(main())
        """
        return await self._loop.run_async(self._hold.wait, timeout, count)

    def release(self, timeout: float = WAIT_SECONDS) -> None:
        """Release all held calls and events, stop holding new ones, and wait until the server has applied the
        calls in order.

        This does not wait for a call to etcd's Lock or Election service that is queued behind another client.
        If the hold has caught nothing, this first waits up to a second for a call or an event.

        Args:
            timeout: How many seconds each call may take.

        Raises:
            TimeoutError: A call takes longer, for example on a paused member.  The message lists the calls
                that are left.  They stay released.
        """
        check_seconds("timeout", timeout)
        with suppress(RuntimeError):  # the server has stopped, so the hold is gone
            self._loop.run(end_hold, self._hold, timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        try:
            self.release()
        except TimeoutError:
            if kind is None:  # otherwise the test's own error matters more
                raise


class _Period:
    """A fault that lasts until ``end`` is awaited, or until its ``with`` block ends."""

    def __init__(self, loop: EventLoop, end: Callable[[], Awaitable[None]]) -> None:
        self._loop = loop
        self._end = end

    def _finish(self) -> None:
        with suppress(RuntimeError):  # the server has stopped, so the fault is over
            self._loop.run(self._end)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_details: object) -> None:
        self._finish()


class Failure(_Period):
    """Errors or dropped responses for the next calls.  :meth:`Member.fail` and :meth:`Member.drop_answer`
    return this object.  With ``times=None``, use it in a ``with`` block, which ends it on exit.
    """

    def end(self) -> None:
        """End the failure.  The test still fails if too few calls have arrived, and a dropped response is
        never sent.  A second call does nothing.
        """
        self._finish()


class Delay(_Period):
    """A delay of calls.  :meth:`Member.delay` returns this object.  Use it in a ``with`` block, which ends it
    on exit.
    """

    def end(self) -> None:
        """End the delay, and wait until the server has applied the calls that were still delayed.  A second
        call does nothing.
        """
        self._finish()


class Outage(_Period):
    """A period during which the server is unavailable.  :meth:`Member.outage` returns this object.  Use it in
    a ``with`` block, which ends it on exit.
    """

    def end(self) -> None:
        """End the outage.  When this returns, clients can connect again, and their blocked calls have
        resumed.  After a "down" outage, the server has restarted.  A second call does nothing.
        """
        self._finish()
