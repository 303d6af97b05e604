"""What a search of services shows while it runs, and what its table claims."""

import io
import json
import shlex
import sys
from contextlib import closing, suppress
from functools import cache
from types import SimpleNamespace

import pytest

from rusd.environment.system import sleep
from rusd.explore import ExploreError
from rusd.explore.findings.baseline import Baseline
from rusd.explore.findings.copies import Copies
from rusd.explore.findings.exploration import Exploration
from rusd.explore.findings.memory import Memory
from rusd.explore.findings.summary import describe_result
from rusd.explore.frontends import command, jobs
from rusd.explore.frontends.progress import Progress
from rusd.explore.frontends.script import player
from rusd.explore.programs.remarks import redirected_to
from rusd.explore.schedules.coverage import Stop
from rusd.explore.waits import LAZY_SAMPLE_SECONDS
from tests.explore.programs import ERRORS, EtcdError, follower, get, post, put, wait_forever
from tests.explore.simulated import (
    SimulatedHost,
    connect,
    pause,
    result_of,
    verdicts,
)


class Search:
    """A search whose control runs and confirmations end only when it has nothing else to do."""

    def __init__(self, *services, baseline=None, before=lambda mode: None, in_background=False, **options):
        self.runs, self.started, self.screen = [], [], io.StringIO()
        progress = Progress(self.screen, writes_lines=True, prints_traces=True)
        exploration = Exploration(
            Memory(None, ""), "replay {}".format, progress, baseline=baseline, host=SimulatedHost()
        )
        self.result = exploration.result

        def test(etcd):
            etcd.explore(services=services, first=False, **{"depth": 1} | options)

        def play(plan, mode):
            before(mode)
            self.runs.append("control" if mode.observes else mode.confirms or plan.token.rpartition("=")[2])
            return player(exploration, test, {}, None)(plan, mode)

        def start(plan, mode):
            self.started.append(mode)
            waits = [not (mode.observes or mode.confirms)]
            return SimpleNamespace(
                wait=lambda seconds: waits.append(seconds == LAZY_SAMPLE_SECONDS) or any(waits),
                outcome=cache(lambda: play(plan, mode)),
                cancel=lambda: None,
            )

        workers = SimpleNamespace(
            start=start, has_room=lambda *_, **__: True, measure=lambda _: None, is_overloaded=True
        )
        with suppress(KeyboardInterrupt):
            exploration.finish(play(*exploration.beginning), play, workers if in_background else None)


def test_faults_wait_neither_for_the_control_run_nor_for_a_confirmation():
    search = Search(follower("sleep"), faults="lost,break-watch", in_background=True)
    assert verdicts(search.result) == [("no-recovery", False)]
    assert search.runs.index("break-watch") < search.runs.index("control")
    assert search.runs.index("lost") < search.runs.index("no-recovery")
    messages = [
        "first run: a watches k",
        "suspected after",
        "so far: ✓",
        "found after",
        "Repeat it",
        "so far: ✗",
    ]
    assert sorted(messages, key=search.screen.getvalue().index) == messages


def test_a_run_that_passed_before_the_steady_state_was_known_is_repeated():
    def serve(address):
        with suppress(EtcdError):
            while True:
                get(address, "k")
                pause(0.6)
        wait_forever(address)

    search = Search(serve, faults="lost", runs=2, in_background=True)
    assert search.runs[:3] == ["default", "lost", "control"]
    assert verdicts(search.result) == [("no-recovery", False)]


@pytest.mark.parametrize("is_control", [False, True])
def test_a_run_that_cannot_start_alongside_another_is_retried_alone(is_control):
    errors = [ExploreError("the port is taken")]

    def refuse(mode):
        if errors and (mode.observes if is_control else mode.reference):
            raise errors.pop()

    search = Search(follower("read"), faults="break-watch", before=refuse, in_background=True)
    assert (errors, [row.sign for row in search.result.rows()]) == ([], ["✓"])


@pytest.mark.parametrize(("failures", "stays_alone"), [(1, False), (2, True)])
def test_on_an_overloaded_machine_one_clash_does_not_stop_the_workers(failures, stays_alone):
    errors, remarks = [ExploreError("the client timed out")] * failures, []

    def refuse(mode):
        if errors and mode.observes:
            raise errors.pop()

    with redirected_to(remarks.append):
        search = Search(follower("sleep"), faults="break-watch", before=refuse, in_background=True)
    assert verdicts(search.result) == [("no-recovery", False)]
    assert any(mode.confirms for mode in search.started) != stays_alone
    assert any("one run at a time" in each for each in remarks) == stays_alone


@pytest.mark.full
@pytest.mark.parametrize("has_conflict", [False, True])
def test_a_service_that_retries_its_login_has_not_clashed_with_a_copy(has_conflict):
    modes, remarks = [], []

    def log_in(address):
        login = json.dumps({"name": address.user, "password": address.password})
        while True:
            with suppress(KeyError, *ERRORS), closing(connect(address.host, address.port, 0.5)) as connection:
                connection.request("POST", "/v3/auth/authenticate", login)
                return json.load(connection.getresponse())["token"]
            pause(5)

    def serve(address):
        token = log_in(address)
        if has_conflict and len(modes) > 1 and not remarks:
            pause(1000)  # it waits for the other copy's lock
        if modes[-1].reference:  # as if the response came too late on a busy machine
            pause(5)
            token = log_in(address)
        post(address, "kv/range", token, key="aw==")
        wait_forever(address)

    with redirected_to(remarks.append):
        search = Search(serve, faults="lost", auth=True, runs=3, before=modes.append, in_background=True)
    assert (search.result.failures, search.result.coverage.inconclusive) == ([], 0)
    assert any("one run at a time" in each for each in remarks) == has_conflict


def test_after_a_signal_an_unconfirmed_failure_is_printed_with_its_replay_command():
    def interrupt(mode):
        if mode.confirms:
            raise KeyboardInterrupt

    text = describe_result(Search(follower("sleep"), faults="break-watch", before=interrupt).result)
    assert "a does not watch k again\nCheck it:  replay a.idle.1=break-watch\n" in text
    assert "? its watch breaks" in text and "No verdict, with 1 unconfirmed failure" in text


def test_an_unconfirmed_failure_that_does_not_recur_is_withdrawn():
    modes = []

    def serve(address):
        follower("read" if modes[-1].confirms else "sleep")(address)

    search = Search(serve, faults="break-watch", runs=2, before=modes.append)
    assert (search.result.findings, search.result.pending_confirmations) == ([], [])
    assert "withdrawn after" in search.screen.getvalue()


@pytest.mark.parametrize(
    ("runs", "sign", "text"),
    [
        (4, "?", '1 kind of call left, such as "put k"; that needs more --runs'),
        (5, "✓", "injected at 2 points"),
    ],
)
def test_a_fault_passes_only_after_it_is_tried_on_every_kind_of_call(runs, sign, text):
    def serve(address):
        get(address, "jobs/1")
        get(address, "jobs/2")
        put(address, "k", 1)
        wait_forever(address)

    (row,) = result_of(services=[serve], faults="lost", runs=runs).rows()
    assert row.sign == sign and text in row.text


def test_a_search_that_ends_before_it_gets_to_a_late_activity_says_so():
    def serve(address):
        get(address, "k")
        pause(30)
        follower("read")(address)

    result = result_of(services=[serve], faults="lost,break-watch", time=90)
    assert "the search ended before" in list(result.rows())[-1].text
    assert "but not all" in str(result.coverage)


@pytest.mark.parametrize("known", ["", "b", "ab"])
def test_a_bug_in_two_copies_is_one_finding_and_either_baseline_line_accepts_it(known):
    baseline = Baseline("known", entries={f"no-recovery: {name} watches k": 1 for name in known})
    result = Search(*[follower("sleep")] * 2, faults="break-watch", runs=3, baseline=baseline).result
    assert (len(result.failures), len(result.accepted)) == ((0, 1) if known else (1, 0))
    assert (result.coverage.failed, len(list(result.rows()))) == (2, 1)
    assert "Not found" not in describe_result(result)


@pytest.mark.parametrize(
    ("one", "other", "keys", "expected"),
    [
        ("./node", "./node", "a b", True),
        ("./node --name=n1", "./node --name=n2", "n1 n2", True),
        ("node main.js worker-x", "node main.js worker-y", "k k", True),
        ("./node", "./node", "x y", False),
        ("./node -p", "./node -s", "k k", False),
        ("./node publish", "./node subscribe", "k k", False),
        ("python -m stage1", "python -m stage2", "k k", False),
        ("python v1.py", "python v2.py", "k k", False),
    ],
)
def test_copies_differ_only_in_their_names(one, other, keys, expected):
    copies, (first, second) = Copies({"a": one, "b": other}), keys.split()
    assert (copies.shared(f"a keeps up/{first}") == copies.shared(f"b keeps up/{second}")) == expected


def test_a_search_that_runs_out_of_time_before_the_first_fault_says_so(monkeypatch, capsys):
    def run_exploration(exploration, *_):
        result = exploration.result
        result.steady_states, result.offered_faults = {"a": "watches k"}, {"lost"}
        result.coverage.runs, result.coverage.stopped_by = 1, Stop.TIME

    monkeypatch.setattr(command, "run_exploration", run_exploration)
    monkeypatch.setattr(command, "interrupt_once", lambda: None)
    assert command.main(["--service", "true", "--no-remember"]) == 2
    out, errors = capsys.readouterr()
    assert "No fault could be judged" in out and "a longer --duration" in errors


@pytest.mark.parametrize(("cpu_seconds", "has_room"), [(0.2, True), (3.0, False)])
def test_only_cheap_runs_overlap_on_a_busy_machine(cpu_seconds, has_room, monkeypatch):
    monkeypatch.setattr(jobs, "ready_threads", lambda: 10_000)
    workers = jobs.Jobs(None, None)
    workers.measure(SimpleNamespace(seconds=4.0, cpu_seconds=cpu_seconds))
    assert workers.has_room(1, is_urgent=True) == has_room


@pytest.mark.full
@pytest.mark.skipif(not sleep.HAS_EXACT_EVIDENCE, reason="needs /proc")
def test_the_cost_of_a_run_includes_a_service_under_a_shell():
    code = """
import os, signal, time, urllib.request
while time.process_time() < 1: pass
urllib.request.urlopen("http://" + os.environ["RUSD_ENDPOINT"] + "/v3/kv/put", b'{"key": "aw=="}')
signal.pause()
"""
    service = shlex.join([sys.executable, "-c", code]) + "; true"
    exploration = Exploration(Memory(None, ""), str, Progress(None))
    play = player(exploration, lambda etcd: etcd.explore(services=[service]), {}, None)
    assert play(*exploration.beginning).cpu_seconds >= 1
