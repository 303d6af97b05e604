"""What ``etcd.calls`` returns after the server has forgotten some of the test's calls."""

from collections.abc import Iterator, Sequence
from typing import Any

from rusd.control.calls import FORGOTTEN, InconclusiveError, SeenCall

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class LatestCalls(Sequence[SeenCall]):
    """The end of a list of calls.  It can be printed, and a search that finds its call works.

    Any use whose result depends on the forgotten calls raises :class:`InconclusiveError`.
    """

    def __init__(self, calls: list[SeenCall]) -> None:
        self._calls = calls

    def __iter__(self) -> Iterator[SeenCall]:
        yield from self._calls
        raise _incomplete()

    def __reversed__(self) -> Iterator[SeenCall]:
        yield from reversed(self._calls)
        raise _incomplete()

    def __getitem__(self, index: Any) -> Any:
        first = (index.start or 0) if isinstance(index, slice) else index
        if not -len(self._calls) <= first < 0:
            raise _incomplete()
        return self._calls[index]

    def __bool__(self) -> bool:
        return True

    def __len__(self) -> int:
        raise _incomplete()

    def __eq__(self, other: object) -> bool:
        raise _incomplete()

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"[…, {repr(self._calls)[1:]}"


def _incomplete() -> InconclusiveError:
    return InconclusiveError(f"the list of calls is incomplete: {FORGOTTEN}")
