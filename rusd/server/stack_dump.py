"""Dumps the stacks of all threads and tasks and exits, on SIGQUIT and, on Linux, Go's other fatal signals.

Users rely on this to debug a hung server, so it must work without the event loop:

1. The signals are delivered to a dedicated thread, because the main thread may be stuck in the kernel.
2. Their handler is C's ``alarm``, because a Python handler would need the main thread and the GIL.
3. The thread wakes up, takes the GIL, prints the stacks, and exits the process.
4. Compiled code may never release the GIL.  In that case SIGALRM fires after N seconds, where N is the signal
   number (3 for SIGQUIT).  :mod:`faulthandler` then prints the threads' stacks, and the process dies.  This
   is a last resort, because reading the stack of a running thread can crash.
"""

import ctypes
import faulthandler
import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Iterator

import trio

from rusd.environment import system

EXIT_CODE = 2
"""The exit code after a stack dump, as in Go."""

_FAULTS = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
_OTHERS = tuple(each for each in signal.Signals if each.name in ("SIGQUIT", "SIGTRAP", "SIGSYS", "SIGSTKFLT"))


def dump_stacks_at_signals(root: trio.lowlevel.Task) -> None:
    """Install the signal handlers that dump the stacks.  Call this before starting other threads."""
    signal.alarm(0)  # an alarm survives exec, and would look like one of the signals.  etcd ignores it too
    numbers = _signals_to_handle()
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    libc = ctypes.CDLL(None)
    for number in numbers:
        libc.signal(number, libc.alarm)
    if os.getpid() == 1:  # Linux would drop the signal that faulthandler passes on
        libc.signal(signal.SIGALRM, libc._exit)
    faulthandler.register(signal.SIGALRM, 2, chain=True)
    threading.Thread(target=_wait_and_dump, args=(root, numbers), name="stack dump", daemon=True).start()


def _signals_to_handle() -> set[signal.Signals]:
    # If the signal of a real fault is blocked, Linux kills the process.  macOS would instead repeat the
    # faulting instruction forever.
    if not system.IS_LINUX:
        return {signal.SIGQUIT}
    # A real fault bypasses faulthandler if its signal is blocked, so don't block it under PYTHONFAULTHANDLER.
    return {*_OTHERS} if faulthandler.is_enabled() else {*_OTHERS, *_FAULTS}


def _wait_and_dump(root: trio.lowlevel.Task, numbers: set[signal.Signals]) -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - numbers)
    while not signal.getitimer(signal.ITIMER_REAL)[0]:  # until alarm() has been called
        signal.pause()
    try:
        sys.setswitchinterval(1.0)  # keep the GIL, so that the stacks don't change
        faulthandler.dump_traceback(2)
        tasks = Counter(_describe(root))  # a connection can have thousands of identical calls
        text = "".join(f"\n{count} x {task}" if count > 1 else f"\n{task}" for task, count in tasks.items())
        os.write(2, text.encode(errors="backslashreplace"))
    finally:
        os._exit(EXIT_CODE)


def _describe(task: trio.lowlevel.Task) -> Iterator[str]:
    """Yield the stack of ``task`` and of each task under it, in the format of :mod:`faulthandler`."""
    lines = [
        f'  File "{frame.f_code.co_filename}", line {line} in {frame.f_code.co_name}\n'
        for frame, line in task.iter_await_frames()
    ]
    yield f"Task {task.name} (most recent call first):\n" + "".join(reversed(lines))
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from _describe(child)
