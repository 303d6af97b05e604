"""Print where all threads and tasks are, and end the process, at the signals for which a Go program does.

This is how users look into a server that hangs, so it must work without the event loop:

1. The signals go to a thread of their own, because the main thread may hang in the kernel.
2. Their handler is C's ``alarm``, because a handler in Python would need the main thread and the GIL.
3. The thread wakes up, takes the GIL, prints the threads and the tasks, and exits.
4. Compiled code may never release the GIL.  Then SIGALRM comes after as many seconds as the number of the
   signal says, which is 3 for SIGQUIT.  :mod:`faulthandler` prints the threads, and the process dies.  This
   is only the last resort, because reading the stack of a running thread can crash.
"""

from __future__ import annotations

import ctypes
import faulthandler
import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Iterator

import trio

EXIT_CODE = 2
"""That of a Go program."""

_FAULTS = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
_OTHERS = tuple(each for each in signal.Signals if each.name in ("SIGQUIT", "SIGTRAP", "SIGSYS", "SIGSTKFLT"))


def dump_stacks_at_signals(root: trio.lowlevel.Task) -> None:
    """Handle the signals from now on.  Call this before other threads are started."""
    signal.alarm(0)  # an alarm survives exec, and would look like one of the signals.  etcd ignores it too
    # A real fault ends the process at once if its signal is blocked.  PYTHONFAULTHANDLER asks for its stack.
    numbers = {*_OTHERS} if faulthandler.is_enabled() else {*_OTHERS, *_FAULTS}
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    libc = ctypes.CDLL(None)
    for number in numbers:
        libc.signal(number, libc.alarm)
    if os.getpid() == 1:  # Linux would drop the signal that faulthandler passes on
        libc.signal(signal.SIGALRM, libc._exit)
    faulthandler.register(signal.SIGALRM, 2, chain=True)
    threading.Thread(target=_wait_and_dump, args=(root, numbers), name="stack dump", daemon=True).start()


def _wait_and_dump(root: trio.lowlevel.Task, numbers: set[signal.Signals]) -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - numbers)
    while not signal.getitimer(signal.ITIMER_REAL)[0]:  # until alarm() has been called
        signal.pause()
    try:
        sys.setswitchinterval(1.0)  # keep the GIL, so that the stacks don't change
        faulthandler.dump_traceback(2)
        tasks = Counter(_describe(root))  # a connection can have thousands of equal calls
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
