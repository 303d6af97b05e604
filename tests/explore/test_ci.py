"""The features for CI: JUnit XML, and a baseline of known bugs."""

import re
from xml.etree import ElementTree

import pytest

from rusd.explore import run_test
from rusd.explore.findings.baseline import Baseline, entry_of, read_baseline
from rusd.explore.findings.junit import write_junit
from rusd.explore.findings.report import write_report
from rusd.explore.findings.result import Result
from rusd.explore.findings.summary import describe_result
from rusd.explore.frontends import command
from rusd.explore.frontends.command import main
from rusd.explore.rules.failure import Failure
from rusd.explore.schedules.coverage import Coverage, Undecided, Unrepeated
from tests.explore.programs import EtcdError, blind_increment, counter, get, put, retrying_increment
from tests.explore.simulated import explore

FAULTS = ("lost", "applied", "expire")


def counting(actor, **options):
    return counter(actor, **{"faults": FAULTS, "depth": 1, "first": False} | options)


def verdicts(path):
    tags = ("failure", "error", "skipped")
    return {
        case.get("name"): next((each.tag for each in case if each.tag in tags), "passed")
        for case in ElementTree.parse(path).iter("testcase")
    }


@pytest.mark.full
def test_junit_has_the_same_test_cases_regardless_of_the_findings(tmp_path):
    path = tmp_path / "junit.xml"
    write_junit(path, explore(counting(retrying_increment)))
    assert verdicts(path) == {
        "the search": "passed",
        "no fault": "passed",
        "lost": "passed",
        "applied": "failure",
        "expire": "skipped",
    }
    names = list(verdicts(path))
    write_junit(path, explore(counting(blind_increment)))
    assert (list(verdicts(path)), verdicts(path)["no fault"]) == (names, "failure")
    write_junit(path, Result(), "no actor made a call", FAULTS)
    assert verdicts(path) == dict.fromkeys(names, "skipped") | {"the search": "error"}


def test_junit_is_valid_with_any_characters(tmp_path):
    odd = "\x1b[31m\0\udcff\uffff<&"

    def test(etcd):
        etcd.explore(lambda address: put(address, "k", 1), depth=0)
        raise AssertionError(odd)

    write_junit(tmp_path / "junit.xml", explore(test, command=lambda token: odd), odd)
    assert verdicts(tmp_path / "junit.xml")["no fault"] == "failure"


def baseline_for(test, path):
    result = explore(test, baseline=Baseline(str(path), accepts_all=True))
    result.baseline.write(str(path), [(entry, finding.title) for finding, entry in result.accepted.items()])
    return read_baseline(str(path))


@pytest.mark.full
def test_a_baseline_accepts_one_cause_and_not_another(tmp_path):
    def increment(address):
        while True:
            try:
                return blind_increment(address)
            except EtcdError:
                continue

    baseline = baseline_for(counting(increment, faults="none"), tmp_path / "known")
    assert list(baseline.entries) == ["check: Two increments gave N [lost-update]"]
    result = explore(counting(increment, faults="lost", first=True), baseline=baseline)
    assert (result.failures, len(result.accepted)) == ([], 1)
    assert re.search(r"Accepted by \S+known:4: Two(?s:.*)No new bug, 1 accepted: ", describe_result(result))
    write_report(tmp_path / "page.html", result)
    assert "ACCEPTED" in (tmp_path / "page.html").read_text()
    assert (tmp_path / "page.html").stat().st_mode & 0o777 == 0o600
    result = explore(counting(increment, first=True), baseline=baseline)
    assert [finding.faults for finding in result.failures] == [["applied"]]
    assert "Not found this time" in describe_result(explore(counting(retrying_increment), baseline=baseline))


def test_an_accepted_check_does_not_hide_another_message_with_the_same_cause(tmp_path):
    def writing(*keys):
        def test(etcd):
            etcd.explore(lambda address: [put(address, key, 1) for key in keys], faults="lost", first=False)
            for key in keys:
                assert etcd.get(key), f"{key} is missing"

        return test

    result = explore(writing("x", "y"), baseline=baseline_for(writing("x"), tmp_path / "known"))
    assert [finding.headline for finding in result.failures] == ["y is missing"]


def test_an_entry_has_nothing_that_differs_between_searches():
    def entries(number, name):
        return (
            entry_of(Failure("no-recovery", "", location=f"a keeps v1/127.0.0.1:4{number}123"), ()),
            entry_of(
                Failure("check", f"/tmp/rusd-{name}/n has {number}", location=f"t.py:{number}"), ["order"]
            ),
        )

    assert entries(1, "abcd_efg") == entries(2, "hijk3lmn")


@pytest.mark.parametrize(
    ("content", "accepted", "others"),
    [
        ("check: n is wrong  # ticket 12", "check: n is wrong", ["check: n is"]),
        ("hang: a\t#12 # soon\r\n", "hang: a", []),
        ("# see #12\ncheck: n [lost] # ticket", "check: n [lost]", ["check: n"]),
        ("# n  # ticket\ncheck: n  # ticket", "check: n", []),
        ("hang: a watches x#y", "hang: a watches x#y", ["hang: a watches x"]),
        ("check: # of jobs", "check: # of jobs", ["check:"]),
        ("check: job #N is lost", "check: job #N is lost", ["check: job #N"]),
        ("# job 7 #1 is lost\ncheck: job N #N is lost  # 12", "check: job N #N is lost", ["check: job N"]),
    ],
)
def test_a_comment_after_an_entry_is_not_part_of_it(tmp_path, content, accepted, others):
    (path := tmp_path / "known").write_text(content)
    baseline = read_baseline(str(path))
    assert [entry for entry in (accepted, *others) if baseline.accepts(entry)] == [accepted]
    assert baseline.unused(accepted.__eq__) == []
    assert len(baseline.unused(lambda _: False)) == 1
    assert baseline.write(str(path), [(accepted, "known")]) == 0
    assert path.read_text().splitlines() == content.splitlines()


def test_writing_a_baseline_keeps_its_lines(tmp_path):
    path = tmp_path / "known"
    path.write_text("# ticket 12\r\nno-backoff:  a")
    assert read_baseline(str(path)).write(str(path), [("no-backoff: a", "old"), ("hang: b", "new")]) == 1
    assert path.read_text() == "# ticket 12\nno-backoff:  a\n\n# new\nhang: b\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_a_baseline_is_the_same_however_it_was_saved_or_joined(tmp_path, encoding, newline):
    path = tmp_path / "known"
    path.write_bytes(newline.join(["# Zoë\u2028wrote this", "hang: é", "\ufeffhang: b", ""]).encode(encoding))
    baseline = read_baseline(str(path))
    assert baseline.entries == {"hang: é": 2, "hang: b": 3}
    assert baseline.text == "# Zoë\u2028wrote this\nhang: é\nhang: b"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"# fine\n\nno-recovry: a", "known:3: there is no rule 'no-recovry'. Did you mean no-recovery?"),
        (b"hang: a\n<<<<<<< HEAD", "known:2: expected a # comment, or a bug"),
        (b"hang:", "known:1: expected"),
        (b"\n\xff", "known:2: cannot decode this line"),
        (b"\r\r\xff", "known:3: cannot decode this line"),
        ("\n\n#".encode("utf-16")[:-1], "known:3: cannot decode this line"),
        (None, "--write-baseline"),
    ],
)
def test_an_invalid_baseline_is_rejected_with_its_line_number(tmp_path, capsys, content, message):
    if content is not None:
        (tmp_path / "known").write_bytes(content)
    with pytest.raises(SystemExit, match="2"):
        main(["--actor", "true", "--baseline", str(tmp_path / "known")])
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("verbose", [False, True])
def test_a_replay_that_passes_shows_its_calls_if_verbose(verbose):
    def test(etcd):
        etcd.explore(lambda address: get(address, "k"), verbose=verbose)

    assert ("a  get k" in describe_result(explore(test, replay="default"))) == verbose


@pytest.mark.parametrize("kind", [Undecided, Unrepeated])
@pytest.mark.parametrize(("undecided", "has_bug", "status"), [(20, False, 0), (21, False, 2), (30, True, 1)])
def test_a_search_has_no_verdict_if_most_runs_have_none(
    kind, undecided, has_bug, status, tmp_path, monkeypatch, capsys
):
    result = explore(counter(blind_increment, faults=[])) if has_bug else Result()
    result.coverage = Coverage(1, runs=40, undecided=[kind("default", "a timed out")] * undecided)
    monkeypatch.setattr(command, "_prepare_programs", lambda *_: (result, lambda: None))
    monkeypatch.setattr(command, "interrupt_once", lambda: None)
    junit, page = tmp_path / "junit.xml", tmp_path / "page.html"
    assert main(["--actor", "true", f"--junit={junit}", f"--report={page}"]) == status
    out, err = capsys.readouterr()
    says_so = [
        out.splitlines()[-1].startswith("No verdict: "),
        "There is no verdict: 21 of 40 runs were inconclusive." in err,
        verdicts(junit)["the search"] == "error",
        "NO VERDICT" in page.read_text(),
    ]
    assert says_so == [status == 2] * 4


@pytest.mark.full
def test_the_replay_command_of_a_script_keeps_the_report_of_the_search(tmp_path, monkeypatch):
    monkeypatch.setenv("RUSD_REPLAY", "default")
    run_test(counter(blind_increment), report=tmp_path / "page.html", remember=False)
    assert [path.name for path in tmp_path.glob("*.html")] == ["page-replay.html"]
