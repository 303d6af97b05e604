"""Captures the standard streams of a learner's code during grading."""

import io
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

Listener = Callable[[str], object]
"""A callback that receives output from the learner's code."""


class _Bytes(io.BufferedIOBase):
    name = "<stdout>"
    listener: Listener | None = None

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        (self.listener or sys.stderr.write)(str(data, "utf-8", "replace"))
        return len(data)

    def close(self) -> None:
        """Do nothing, because later runs use the same stream."""


class _Text(io.TextIOWrapper):
    def detach(self) -> Any:
        """Return the buffer without detaching it, because later runs use the same stream."""
        return self.buffer


# All runs share one stream, because a library may keep a reference to the first stream that it sees.
_BYTES = _Bytes()
_TEXT = _Text(_BYTES, "utf-8", "backslashreplace", newline="\n", write_through=True)


@contextmanager
def captured(listener: Listener) -> Iterator[None]:
    """Redirect everything that is printed or logged to ``listener``, and provide an empty standard input.

    ``logging`` handlers added inside the block are removed on exit, because the next run adds them again.
    """
    streams, handlers = (sys.stdin, sys.stdout, sys.stderr), _handlers()
    sys.stdin, sys.stdout, sys.stderr = io.TextIOWrapper(io.BytesIO(), "utf-8"), _TEXT, _TEXT
    _BYTES.listener = listener
    try:
        yield
    finally:
        for logger, handler in _handlers() - handlers:
            logger.removeHandler(handler)
            handler.close()
        sys.stdin, sys.stdout, sys.stderr = streams
        _BYTES.listener = None


def flush() -> None:
    """Flush standard output and error, in case the learner's code replaced them with buffered streams."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.IOBase) and not stream.closed:
            stream.flush()


def _handlers() -> set[tuple[logging.Logger, logging.Handler]]:
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return {(each, one) for each in loggers if isinstance(each, logging.Logger) for one in each.handlers}
