"""What ``quiet_endings`` does inside a process.  ``tests/test_commands.py`` tests how processes end."""

import os
import signal
import sys

import pytest

from rusd.base.endings import quiet_endings
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
def _restore_handlers(monkeypatch):
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    monkeypatch.setattr(sys, "unraisablehook", sys.unraisablehook)
    before = signal.getsignal(signal.SIGINT)
    yield
    signal.signal(signal.SIGINT, before)


def failing_finalizer(error):
    class Finalizer:
        def __del__(self):
            raise error

    return Finalizer()


@pytest.mark.parametrize(
    ("outside", "inside"), [(signal.SIG_DFL, signal.default_int_handler), (signal.SIG_IGN, signal.SIG_IGN)]
)
def test_ctrl_c_is_an_exception_only_in_the_block_and_stays_ignored_if_it_was(outside, inside):
    signal.signal(signal.SIGINT, outside)
    with quiet_endings():
        assert signal.getsignal(signal.SIGINT) is inside
    assert signal.getsignal(signal.SIGINT) is outside


@pytest.mark.parametrize("error", [SystemExit(3), ValueError(), ExceptionGroup("", [ValueError()])])
def test_other_errors_propagate_and_keep_their_traceback(error):
    hook = sys.excepthook
    with pytest.raises(type(error)) as caught, quiet_endings():
        raise error
    assert (caught.value, sys.excepthook) == (error, hook)


def test_a_wrapped_interrupt_is_unwrapped():
    with pytest.raises(KeyboardInterrupt), quiet_endings():
        raise BaseExceptionGroup("", [ValueError(), KeyboardInterrupt()])


def test_an_interrupt_in_a_finalizer_is_sent_again_and_other_errors_there_are_printed(capsys):
    came = []
    signal.signal(signal.SIGINT, lambda *_: came.append(True))
    with quiet_endings():
        failing_finalizer(ValueError("a bug"))
        failing_finalizer(KeyboardInterrupt)
        eventually(lambda: bool(came), "the signal comes")
    printed = capsys.readouterr().err
    assert "ValueError: a bug" in printed
    assert "KeyboardInterrupt" not in printed


def test_the_rest_of_the_output_is_dropped_at_a_closed_pipe(monkeypatch):
    reader, writer = os.pipe()
    os.close(reader)
    saved = os.dup(1)
    # Closing the file would raise if unwritten output were left.
    with open(writer, "w") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        os.dup2(writer, 1)
        try:
            with pytest.raises(SystemExit, match="141"), quiet_endings():
                print("lost", flush=True)
        finally:
            os.dup2(saved, 1)
            os.close(saved)
