"""Sending signals to other processes."""

import signal
import subprocess
import sys

import pytest

from rusd.environment.system.processes import signal_main_thread

BUSY_MAIN_THREAD = """
import signal, sys, threading
threading.Thread(target=threading.Event().wait, daemon=True).start()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print(flush=True)
sys.stdin.read()
print(signal.SIGUSR1 in signal.sigpending())
"""


def test_a_signal_waits_for_the_main_thread_even_if_another_thread_could_handle_it():
    command = [sys.executable, "-c", BUSY_MAIN_THREAD]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        process.stdout.readline()
        if not signal_main_thread(process.pid, signal.SIGUSR1):
            process.communicate()
            pytest.skip("needs tgkill")
        assert process.communicate()[0] == "True\n"
