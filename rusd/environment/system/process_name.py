"""Make a Python process look like the command that started it, for ``pidof``, ``pgrep`` and ``ps``."""

import contextlib
import os
import sys
from collections.abc import Sequence
lazy import ctypes

_ARGUMENTS_FIELD = 48  # the /proc/PID/stat field with the start address of argv; the next one has its end
_FIELD_AFTER_NAME = 3
_PR_SET_MM, _PR_SET_MM_MAP = 35, 14


def show_as(command: Sequence[str], *, exactly: bool = False) -> None:
    """Show ``command`` as this process's command line, and its first word as the process name.

    ``command`` must be shorter than the real command line.  Without a writable ``/proc``, this does nothing.
    By default, the unused space shows up as empty arguments.  If ``exactly`` is true, the command line is
    shortened instead, so that a script can rerun it.  If the kernel doesn't allow that, only the name
    changes.

    The setproctitle library is unsuitable, because it joins all arguments into one, and scripts identify
    members by their arguments in ``/proc/PID/cmdline``.
    """
    words = [os.fsencode(word) for word in command]
    with contextlib.suppress(OSError), open("/proc/self/comm", "wb", buffering=0) as name:
        name.write(os.path.basename(words[0]))
    with contextlib.suppress(OSError, ValueError):
        with open("/proc/self/stat", "rb") as stat:
            fields = [b""] * _FIELD_AFTER_NAME + stat.read().rpartition(b")")[2].split()
        start, end = map(int, fields[_ARGUMENTS_FIELD:][:2])
        line = b"\0".join(words)
        if len(line) < end - start:
            with open("/proc/self/mem", "r+b", buffering=0) as memory:
                if not exactly or _end_arguments_at(start + len(line) + 1, fields):
                    os.pwrite(memory.fileno(), line.ljust(end - start, b"\0"), start)


def _end_arguments_at(end: int, stat: Sequence[bytes]) -> bool:
    """Tell Linux the end address of the command line.  Return whether the call succeeded.

    An unprivileged process can only set its whole ``struct prctl_mm_map``, so the other addresses are copied
    from ``stat``, which holds the fields of ``/proc/PID/stat`` indexed by field number.
    """
    libc, word = ctypes.CDLL(None), ctypes.c_ulong
    prctl, sbrk = libc.prctl, libc.sbrk
    prctl.argtypes, sbrk.argtypes, sbrk.restype = [ctypes.c_int, word, word, word, word], [word], word
    # Code, data and heap; the stack's start; arguments and environment.
    addresses = [int(stat[number]) for number in (26, 27, 45, 46, 47, 47, 28, 48, 49, 50, 51)]
    keep_auxv_and_executable = int.from_bytes(bytes(4) + b"\xff" * 4, sys.byteorder)
    layout = (ctypes.c_uint64 * 13)(*addresses, 0, keep_auxv_and_executable)
    heap_end, arguments_end = 5, 8
    layout[arguments_end] = end
    layout[heap_end] = sbrk(0)  # last, because an allocation can move it
    return not prctl(_PR_SET_MM, _PR_SET_MM_MAP, ctypes.addressof(layout), ctypes.sizeof(layout), 0)
