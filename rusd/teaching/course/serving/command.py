"""The ``rusd course serve`` command."""

import shlex
import sys
from functools import partial

from rusd.base.groups import leaves
from rusd.teaching.course.foreign.adapter import Foreign
from rusd.teaching.course.foreign.languages import arguments_for, opened
from rusd.teaching.course.loading import CodeError
from rusd.teaching.course.serving.cluster import CourseLab, NotServingError
from rusd.teaching.lab.command import run_lab


def main(path: str, port: int, command: str | None = None, client_port: int = 0) -> int:
    """Serve the Raft in ``path``, or run ``command`` in that folder, and return the exit status.

    The web page is served on ``port``.  The members' ports start at ``client_port``; pass 0 to pick free
    ports.
    """
    status = 1
    try:
        with opened(path, command) as program:
            if isinstance(program, Foreign):
                program.shows_state, program.record = True, None
            sys.stdout.write(f"Starting three members that run {program.path}.\n")
            sys.stdout.flush()
            status = run_lab(partial(CourseLab, program, _complain, client_port=client_port), port)
    except* CodeError as errors:
        error = leaves(errors)[0]
        assert isinstance(error, CodeError)
        _complain("\n  ".join([f"Error: {error}", *error.stack_trace]))
        status = 2 if isinstance(error.__cause__, OSError) else 1
    except* NotServingError as errors:
        _complain(f"Error: {leaves(errors)[0]}")
        _complain("Your Raft must pass the first four stages. To see what fails, run:")
        _complain(f"  rusd course check {shlex.join(arguments_for(path, command))}")
    except* KeyboardInterrupt:  # during a build
        status = 130
    return status


def _complain(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()
