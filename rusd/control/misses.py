"""Finds the faults that have hit nothing, so that a mistyped prefix can't make a test pass."""

from collections.abc import Callable

from rusd.base.values import frozen
from rusd.control.hints import Hints

_INTENDED = "If that is intended, call clear_faults()"


@frozen
class _Expectation:
    problem: str
    has_hit: Callable[[], object]
    is_proven: Callable[[], bool]


class Misses:
    """The faults of one server or cluster that must still hit something, although they may have ended.

    Faults that begin while ``hints`` are muted are exempt, because the test has not asked for them.  A member
    also tells its ``cluster`` which addresses are in use.
    """

    def __init__(self, hints: Hints, cluster: Misses | None = None) -> None:
        self._hints = hints
        self._cluster = cluster
        self._last_uses: dict[str | None, int] = {}  # the test's number, by client, and None for any client
        self._open: list[_Expectation] = []

    @property
    def is_checking(self) -> bool:
        """Whether a fault that begins now must hit something."""
        return not self._hints.is_muted

    def expect(
        self, has_hit: Callable[[], object], problem: str, is_proven: Callable[[], bool] = lambda: True
    ) -> None:
        """Report ``problem`` while it ``is_proven``, unless ``has_hit`` becomes true, which must be final."""
        if self.is_checking:
            new = _Expectation(problem, has_hit, is_proven)
            self._open = [each for each in (*self._open, new) if not each.has_hit()]

    def add(self, problem: str) -> None:
        """Record that a fault which takes effect at once has hit nothing."""
        self.expect(lambda: False, problem)

    def note_use(self, client: str) -> None:
        """Record a connection or a call at the address of ``client``."""
        self._last_uses[client] = self._last_uses[None] = self._hints.test_number
        if self._cluster is not None:
            self._cluster.note_use(client)

    @property
    def clients(self) -> set[str]:
        """The clients whose addresses this test has used."""
        test = self._hints.test_number
        return {
            client for client, last in self._last_uses.copy().items() if client is not None and last >= test
        }

    def expect_use(self, client: str | None, problem: str) -> None:
        """Report ``problem`` unless this test uses the address of ``client`` (None: any) at some time."""
        test = self._hints.test_number
        if all(each.problem != problem for each in self._open):  # a test may ask in a loop
            self.expect(lambda: self._last_uses.get(client, -1) >= test, problem)

    def expect_no_mix_up(self, client: str, problem: str) -> None:
        """Report ``problem`` if this test uses the server's own address, but never that of ``client``.

        An unused address alone proves nothing if it refuses connections, because the server can't see those.
        A client that fails over to another member has shown that it has the right addresses.
        """
        test, anywhere = self._hints.test_number, (self._cluster or self)._last_uses
        self.expect(
            lambda: anywhere.get(client, -1) >= test, problem, lambda: self._last_uses.get("", -1) >= test
        )

    def describe(self) -> list[str]:
        """Return a message for each fault that has hit nothing.  Safe to call from any thread."""
        problems = dict.fromkeys(
            each.problem for each in self._open if each.is_proven() and not each.has_hit()
        )
        return [f"{problem}. {_INTENDED}" for problem in problems]

    def clear(self) -> None:
        """Accept that the faults so far have hit nothing."""
        self._open = []
