"""Handles libraries that monkey-patch the standard library, which also affects an in-process server.

This module imports none of those libraries, and no server code.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

_GREEN_THREADS = (
    # The library, its patching module, its function that reports what is patched, and its name for threads.
    ("eventlet", "eventlet.patcher", "is_monkey_patched", "thread"),
    ("gevent", "gevent.monkey", "is_module_patched", "threading"),
)


def green_threads_problem() -> str:
    """Return an error message if eventlet or gevent prevents a server from starting here, otherwise "".

    Trio needs epoll or kqueue, which a patched ``select`` doesn't provide.  It also needs a real thread,
    because it would block all other green threads.  Other patches, such as those to ``socket`` and ``time``,
    are harmless.
    """
    for library, module, function, threads in _GREEN_THREADS:
        is_patched = getattr(sys.modules.get(module), function, None)
        if is_patched and (is_patched("select") or is_patched(threads)):
            return (
                f"rusd's server can't run in this process, because {library} has monkey-patched threads or "
                "select. Run the server in its own process with `rusd run -- pytest`, and read its address "
                "from the RUSD_ENDPOINT environment variable."
            )
    return ""


@contextmanager
def real_files() -> Iterator[None]:
    """Pause pyfakefs, if it is active, so that modules can be imported safely.

    Some modules can't be found in its fake file system.  pyfakefs also unloads the modules that a test
    imported.  If such a module is still referenced, it keeps using the fake ``os``, which fails in the next
    test.
    """
    module = sys.modules.get("pyfakefs.fake_filesystem_unittest")
    patcher = module and module.Patcher.PATCHER
    if not patcher or not getattr(patcher, "is_patching", True):  # older releases don't have this attribute
        yield
        return
    patcher.pause()
    try:
        yield
    finally:
        patcher.resume()
