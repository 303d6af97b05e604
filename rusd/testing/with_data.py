"""Keys and leases for the test itself, on a server or a cluster."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from rusd.control.arguments import Text
from rusd.control.data import Backend, Checkpoint, Data
from rusd.testing.faulty import Faulty

__tracebackhide__ = True  # pytest shows the line of the test instead


class WithData(Faulty):
    """A server or a cluster whose keys a test can read, write and reset.

    These methods meet no faults, need no login, and are not in :attr:`calls`.  Keys and values are ``str`` or
    ``bytes``.  They raise :class:`ValueError` if the server refuses, for example without a leader.
    """

    @property
    def data(self) -> Data:
        """Async versions of :meth:`put`, :meth:`get`, :meth:`items`, :meth:`checkpoint` and :meth:`restore`.

        They are for rusd's own code, which runs in the server's event loop.  A test runs in another thread,
        so it calls the ordinary methods.
        """
        return Data(self._find_backend, self._faults)

    async def _find_backend(self) -> Backend:
        raise NotImplementedError

    def put(self, key: Text, value: Text, *, lease: int = 0) -> int:
        """Write a key, and return the revision.  To attach the key to a lease that a client has created, pass
        its id as ``lease``.
        """
        return self._loop.run(self.data.put, key, value, lease)

    def get(self, key: Text) -> bytes | None:
        """Return the value of a key, or None if it doesn't exist."""
        return self._loop.run(self.data.get, key)

    def items(self, prefix: Text = "") -> dict[bytes, bytes]:
        """Return the keys with ``prefix`` and their values, sorted by key."""
        return self._loop.run(self.data.items, prefix)

    def checkpoint(self, exclude: Iterable[Text] = (), *, preset: str | None = None) -> Checkpoint:
        """Return a copy of all keys and leases, for :meth:`restore`.  ``exclude`` is a list of prefixes.
        ``restore`` does not touch the keys with these prefixes, or their leases.  ``preset="kubernetes"``
        excludes what a running API server of Kubernetes needs.
        """
        return self._loop.run(self.data.checkpoint, exclude, preset)

    def restore(
        self,
        checkpoint: Checkpoint,
        *,
        exclude: Iterable[Text] = (),
        preset: str | None = None,
        until_quiet: float = 0.0,
        timeout: float = 10.0,
    ) -> int:
        """Reset the keys and leases to their state at ``checkpoint``.  Return how many of them had changed.
        If your program is still writing, ``until_quiet=0.3`` repeats the reset until nothing has changed for
        0.3 seconds (docs/testing.md#a-reset-between-tests).

        All keys change in one new revision, so watchers and caches follow.  Leases get their full TTL, and
        :meth:`fill_quota` ends.  ``exclude`` and ``preset`` add to those of the checkpoint.  Calls that
        :meth:`delay` keeps waiting are carried out before, so they are undone too.

        With ``until_quiet``, raises :class:`TimeoutError` if clients still write after ``timeout`` seconds.
        """
        restore = partial(
            self.data.restore, exclude=exclude, preset=preset, until_quiet=until_quiet, timeout=timeout
        )
        return self._loop.run(restore, checkpoint)
