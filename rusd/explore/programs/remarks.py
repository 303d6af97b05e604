"""Remarks about the programs of a search, which are no findings but which the user has to know.

Each remark is made once, because a search repeats its programs hundreds of times.  A worker of ``--jobs``
inherits the remarks of the first run.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator

from rusd.base.printable import printable


class _Listener:
    def __init__(self, tell: Callable[[str], object]) -> None:
        self.tell = tell
        self.heard: set[str] = set()


def _print(text: str) -> None:
    with contextlib.suppress(OSError):
        erase_progress = "\r\x1b[K" if sys.stderr.isatty() else ""
        sys.stderr.write(f"{erase_progress}{text}\n")


_listeners = [_Listener(_print)]


def remark(text: str) -> None:
    """Tell the user ``text``, unless that has been done.  It goes to standard error by default."""
    listener = _listeners[-1]
    if text not in listener.heard:
        listener.heard.add(text)
        listener.tell(printable(text))


@contextlib.contextmanager
def told_to(tell: Callable[[str], object]) -> Iterator[None]:
    """Give the remarks to ``tell`` during the ``with`` block."""
    _listeners.append(listener := _Listener(tell))
    try:
        yield
    finally:
        _listeners.remove(listener)
