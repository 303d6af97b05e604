"""Make a Python process look like the command that started it, for ``pidof``, ``pgrep`` and ``ps``."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence

_ARGUMENTS_FIELD = 48  # of /proc/PID/stat: the address of the arguments.  The next field is their end.
_FIELD_AFTER_NAME = 3


def show_as(command: Sequence[str]) -> None:
    """Show ``command`` as the command line of this process, and its first word as the name.

    ``command`` must be shorter than the real command line.  Without a writable ``/proc``, this does nothing.

    The library setproctitle doesn't fit, because it joins all arguments into one.  Scripts tell members apart
    by their arguments in ``/proc/PID/cmdline``.
    """
    words = [os.fsencode(word) for word in command]
    with contextlib.suppress(OSError), open("/proc/self/comm", "wb", buffering=0) as name:
        name.write(os.path.basename(words[0]))
    with contextlib.suppress(OSError, ValueError):
        with open("/proc/self/stat", "rb") as stat:
            fields = stat.read().rpartition(b")")[2].split()
        start, end = map(int, fields[_ARGUMENTS_FIELD - _FIELD_AFTER_NAME :][:2])
        line = b"\0".join(words)
        if len(line) < end - start:
            with open("/proc/self/mem", "r+b", buffering=0) as memory:
                os.pwrite(memory.fileno(), line.ljust(end - start, b"\0"), start)
