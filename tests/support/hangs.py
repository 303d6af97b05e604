"""A pytest plugin that aborts a hanging test, and prints where its threads and Trio tasks are waiting.

It exits the whole process, because an exception can't interrupt a deadlock.  With ``-n``, pytest reports the
test as failed and continues in a new process.  pytest's own ``faulthandler_timeout`` is not enough: it can't
exempt the ``long`` tests, and for a Trio test it shows only the event loop.
"""

import faulthandler
import gc
import os
import signal
import traceback
from contextlib import contextmanager

import pytest
import trio

_STDERR = pytest.StashKey[int]()
_configs: list[pytest.Config] = []


def pytest_addoption(parser):
    text = "seconds after which a test without the mark `long` is aborted; 0 disables the limit"
    parser.addini("hang_seconds", text, default="120")


def pytest_configure(config):
    config.addinivalue_line("markers", "hang_seconds(seconds): this test gets at least this much time")
    config.stash[_STDERR] = stderr = os.dup(2)  # during a test, pytest captures the original
    config.add_cleanup(lambda: os.close(stderr))
    _configs.append(config)
    config.add_cleanup(_configs.pop)


@contextmanager
def paused():
    """Pause the running test's timeout, for a download or a build that has its own timeout."""
    seconds = signal.getitimer(signal.ITIMER_REAL)[0]
    _disarm()
    try:
        yield
    finally:
        if seconds:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            _arm_fallback(_configs[-1])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    seconds, stderr = float(item.config.getini("hang_seconds")), item.config.stash[_STDERR]
    if not seconds or item.get_closest_marker("long"):
        return (yield)
    if mark := item.get_closest_marker("hang_seconds"):
        seconds = max(seconds, *mark.args)

    def report(*_):
        try:
            advice = f"If it is only slow, give it more than {seconds:g} s with -o hang_seconds=600."
            os.write(stderr, f"\n{item.nodeid} hangs.  {advice}\n".encode())
            faulthandler.dump_traceback(stderr)
            os.write(stderr, _describe_tasks().encode())
        finally:
            os._exit(1)

    signal.signal(signal.SIGALRM, report)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    _arm_fallback(item.config)
    try:
        return (yield)
    finally:
        _disarm()


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(node):
    _arm_fallback(node.config)  # pytest cancelled it, but the teardown may still hang


def pytest_enter_pdb():
    _disarm()


def _arm_fallback(config):
    """Exit 30 s after the signal is due, because its handler can't run while the main thread is in C."""
    if seconds := signal.getitimer(signal.ITIMER_REAL)[0]:
        faulthandler.dump_traceback_later(seconds + 30, file=config.stash[_STDERR], exit=True)


def _disarm():
    signal.setitimer(signal.ITIMER_REAL, 0)
    faulthandler.cancel_dump_traceback_later()


def _describe_tasks():
    """Return the stacks of the Trio tasks of all threads."""
    text = ""
    gc.unfreeze()
    for task in gc.get_objects():
        if type(task) is trio.lowlevel.Task and (frames := list(task.iter_await_frames())):
            text += f"Task {task.name}:\n" + "".join(traceback.StackSummary.extract(frames).format())
    return text
