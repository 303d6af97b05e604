"""The Go program that experiences the faults.  ``tests/interop/go/twin/main.go`` explains its steps."""

import os
import subprocess
from contextlib import contextmanager

from tests.support.prepare import GO_CLIENT, go_program
from tests.support.processes import started


@contextmanager
def running_program(urls, user=None, password=None):
    """Start the program with these endpoints, and yield its :class:`Program`."""
    variables = os.environ | {"CLIENT_USER": user or "", "CLIENT_PASSWORD": password or ""}
    command, pipe = [go_program(GO_CLIENT / "twin"), *urls], subprocess.PIPE
    with started(command, stdin=pipe, stdout=pipe, text=True, env=variables) as process:
        yield Program(process, urls)


class Program:
    """The running program.  ``transcript`` maps a scene's labels to what the program observed."""

    def __init__(self, process, urls):
        self.urls = urls
        self._process = process
        self.transcript = {}

    def ask(self, step):
        """Return the result of a step.  The program itself limits the wait."""
        print(step, file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, f"the program exited at {step!r}"
        return line.strip()

    def prepare(self, *steps):
        """Run steps that must succeed."""
        for step in steps:
            result = self.ask(step)
            assert result in ("ok", "created", "started"), f"{step}: {result}"

    def see(self, label, step):
        """Run a step, and add its result to the transcript."""
        self.note(label, self.ask(step))

    def note(self, label, result):
        assert label not in self.transcript
        self.transcript[label] = result
