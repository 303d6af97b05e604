"""The user's command: its output, whether it was tested, and which of its writes were repeated."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
import trio

from chaos.checkers.judge import judge
from chaos.checkers.repeats import UnansweredWrite, find_unanswered_writes, kit_lines
from chaos.history import OK, STALL, UNKNOWN, Effect, Fault, Output, Record, Recorder, Traffic
from chaos.programs.application import TERMINATED, Transcript, play_application
from rusd.testing import Etcd
from tests.chaos.histories import application_run, put_call

KILL = Fault("kill", 3.0, 4.0, "kill -9 n0", 1)


async def test_stdout_and_stderr_lines_are_forwarded() -> None:
    lines: list[tuple[str, bool]] = []
    command = r"echo $WORD; printf 'no \377 end' >&2; exit 3"
    problem = await play_application(command, {"WORD": "hello"}, 120, lambda *line: lines.append(line))
    assert problem == "exited with status 3"
    assert sorted(lines) == [("hello", False), ("no � end", True)]


async def test_a_command_is_stopped_when_the_time_runs_out() -> None:
    # Without exec, the shell may be forking when the signal arrives.  Its child is then killed 5 s later.
    assert await play_application("exec sleep 600", {}, 0, lambda *_: None) == TERMINATED


async def test_a_program_gets_time_to_exit_although_its_shell_exits_at_once(tmp_path: Path) -> None:
    program = f"trap 'sleep 0.2; echo >{tmp_path}/ended; exit' TERM; (echo up; exec sleep 600) & wait"
    with trio.fail_after(60), trio.CancelScope() as scope:
        await play_application(f"sh -c {shlex.quote(program)}; true", {}, 600, lambda *_: scope.cancel())
    assert (tmp_path / "ended").exists()


def test_the_first_and_last_lines_are_recorded_without_colours() -> None:
    recorder = Recorder(lambda: 0.0)
    transcript = Transcript(recorder, max_lines=2, width=5)
    for line in ("\x1b[31mred\x1b[0m", "10 %\r99 %\r", "3", "4", "a long line"):
        transcript.add(line)
    transcript.close()
    texts = [one.text for one in recorder.history.of(Output)]
    assert texts == ["red", "99 %", "… 1 more line in output.log …", "4", "a lo…"]


@pytest.mark.parametrize(
    ("records", "reason"),
    [
        ([KILL], "made no call"),
        ([KILL, Traffic(0, 1.0, 9.0, 0, 9)], "made no call, although it opened 1 connection;"),
        ([put_call(1, 2.0), put_call(2, 5.0)], "no fault hit the command"),
        ([put_call(1, 2.0), KILL], "no fault hit the command"),
        ([put_call(1, 3.5), attrs.evolve(KILL, name=STALL, number=0)], "no fault hit the command"),
        ([put_call(1, 3.5), attrs.evolve(KILL, effect=Effect.IMPOSSIBLE)], "no fault hit the command"),
        ([put_call(1, 2.0), put_call(2, 5.0), KILL], ""),
        ([put_call(1, 2.0), Traffic(0, 3.5, 3.5, 0, 0, refused=True), KILL], ""),
        ([Traffic(0, 1.0, 9.0, 500, 900, "TLS"), KILL], ""),
    ],
)
def test_a_command_passes_only_if_a_fault_hit_its_calls(records: list[Record], reason: str) -> None:
    verdict = judge(application_run(*records))
    assert verdict.word == ("NOT TESTED" if reason else "PASS")
    assert verdict.passed == (not reason)
    assert reason in verdict.line()


def test_the_result_has_the_true_duration_and_counts_the_application_only() -> None:
    line = judge(application_run(put_call(1, 3.5), KILL)).line()
    assert " duration=8s faults=kill: 1 call (1 ok, 0 failed, 0 unknown)," in line
    line = judge(application_run(Traffic(0, 1.0, 9.0, 500, 900, "TLS"), KILL)).line()
    assert "1 connection (TLS) with 500 bytes sent and 900 received" in line


@pytest.mark.parametrize(("changes", "revisions"), [(2, (2, 3)), (1, (2,))])
def test_a_repeated_write_is_found_with_the_revisions_that_it_made(
    changes: int, revisions: tuple[int, ...]
) -> None:
    calls = put_call(1, 0.5, UNKNOWN), put_call(2, 0.7, OK, revision=revisions[-1])
    (write,) = find_unanswered_writes(application_run(*calls, changes=changes))
    assert (write.calls, write.revisions) == (calls, revisions)
    assert ("twice, at revisions 2 and 3" in str(write)) == (changes == 2)


def test_an_unanswered_write_is_found_only_if_it_was_executed_or_repeated() -> None:
    lost, other = put_call(1, 0.5, UNKNOWN), attrs.evolve(put_call(2, 3.0), digest="other")
    (write,) = find_unanswered_writes(application_run(lost, other, changes=1))
    assert (write.calls, write.revisions) == ((lost,), (2,))
    assert find_unanswered_writes(application_run(lost, other)) == []
    assert (
        find_unanswered_writes(application_run(put_call(1, 5.0, UNKNOWN), changes=1)) == []
    )  # an earlier change
    assert (
        find_unanswered_writes(application_run(put_call(1, 0.5, revision=2), put_call(2, 1.5), changes=2))
        == []
    )


@pytest.mark.parametrize(
    ("ranges", "selection"),
    [
        ((("jobs/a", ""),), ', key="jobs/a", skip=2'),
        ((("jobs/4f1c9a02", ""), ("other", "")), ', prefix="jobs/", skip=3'),
        ((("\xff", ""),), ", skip=4"),
        ((), ""),
    ],
)
def test_the_kits_line_selects_the_write_that_was_applied_but_not_answered(
    ranges: tuple[tuple[str, str], ...], selection: str
) -> None:
    def call(at: float, key: str, end: str = "", outcome: str = OK, method: str = "KV/Txn") -> Record:
        return attrs.evolve(put_call(int(at), at, outcome), method=method, ranges=((key, end),))

    matching = call(1, "jobs/a"), call(2, "jobs/", "jobs0"), call(3, "jobs/b"), call(4, "other")
    others = call(5, "jobs/a", method="KV/Put"), call(6, "jobs/a", outcome=UNKNOWN), call(8, "jobs/a")
    lost = attrs.evolve(put_call(7, 7.0, UNKNOWN), method="KV/Txn", ranges=ranges)
    write = UnansweredWrite((lost,), (2,))
    lines = kit_lines([write], application_run(*matching, *others, lost))[write]
    assert lines["Python"] == f'etcd.fail("KV/Txn", "request timed out", applied=True{selection})'


def test_a_write_that_only_its_retry_applied_gets_no_line_for_the_kit() -> None:
    history = application_run(put_call(1, 0.5, UNKNOWN), put_call(2, 0.7, revision=2), changes=1)
    assert kit_lines(find_unanswered_writes(history), history) == {}


@pytest.mark.full
def test_the_kits_line_makes_a_blind_retry_apply_its_write_twice() -> None:
    calls = [attrs.evolve(put_call(at, at), ranges=(("jobs", ""),)) for at in range(1, 4)]
    write = UnansweredWrite((attrs.evolve(calls.pop(), outcome=UNKNOWN),), (4,))
    command = [sys.executable, str(Path(__file__).parents[1] / "blind_retry.py"), "20"]
    with Etcd() as etcd:
        exec(kit_lines([write], application_run(*calls))[write]["Python"], {"etcd": etcd})
        variables = {**os.environ, "ETCDCTL_ENDPOINTS": etcd.url}
        ran = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=100, check=False)
    assert "20 jobs were announced 21 times" in ran.stderr
