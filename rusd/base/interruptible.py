"""Wait for a call that may block forever, without missing a signal.

Python runs a signal's handler between two instructions, or when the signal interrupts a system call.  If the
signal arrives just before the system call, the handler has to wait until that call returns.  Trio prevents
this with a wakeup descriptor.  This module is for code that runs before Trio starts.
"""

import threading
from collections.abc import Callable

_CHECK_SECONDS = 0.1


def call_interruptibly[Result](function: Callable[[], Result]) -> Result:
    """Call ``function`` in a thread, and return its result or raise its error.

    Signal handlers can run during the wait.  If one of them raises an exception, the call continues in its
    thread.
    """
    results: list[Result] = []
    errors: list[BaseException] = []

    def call() -> None:
        try:
            results.append(function())
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=call, daemon=True)  # a daemon, because a handler may end the process
    thread.start()
    while thread.is_alive():
        thread.join(_CHECK_SECONDS)  # without a timeout, this wait could miss a signal too
    if errors:
        raise errors[0]
    return results[0]
