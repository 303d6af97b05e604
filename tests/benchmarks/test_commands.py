"""The command lines of the benchmarks, the order of the measurements, and the folder for data."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import benchmarks.__main__ as command
from benchmarks import compare, kit, machine, summary
from benchmarks.bench import SHAPES, Bench, Measurement, Part, Shape, rate, run
from benchmarks.command import alternation_counts, working_folder
from benchmarks.control_plane import find_programs
from benchmarks.generator import Generator
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Subject, rusd
from benchmarks.suite import PARTS
from tests.support.tools import missing, program


def test_all_parts_are_measured_by_default() -> None:
    options = command.arguments([])
    assert options.only == PARTS
    assert options.clients == SHAPES
    assert options.servers == ("etcd", "rusd")
    assert alternation_counts(options) == (5, 3)


def test_a_summary_has_its_own_defaults_which_options_override() -> None:
    options = command.arguments(["--alternations=7", "--summary"])
    assert set(options.only) < set(PARTS)
    assert options.clients == (Shape(1, 1), Shape(64, 1))
    assert options.alternations == 7


def test_parts_and_clients_can_be_chosen() -> None:
    options = command.arguments(["--only", "put,growth", "--skip", "put", "--clients", "1x1,4x64"])
    assert [part.name for part in options.only] == ["put", "growth"]
    assert [part.name for part in options.skip] == ["put"]
    assert options.clients == (Shape(1, 1), Shape(4, 64))
    assert str(options.clients[1]) == "4x64"


def test_a_group_selects_all_its_parts() -> None:
    options = command.arguments(["--only", "gateway,put"])
    names = [part.name for part in options.only]
    assert names == ["gateway-watch", "gateway-put", "gateway-get", "gateway-list", "put"]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["--quick"], (1, 1)),
        (["--quick", "--alternations=3"], (3, 3)),
        (["--alternations=2"], (2, 2)),
        (["--alternations=9"], (9, 3)),
        (["--alternations=2", "--heavy-alternations=4"], (2, 4)),
    ],
)
def test_heavy_parts_have_fewer_alternations(words: list[str], expected: tuple[int, int]) -> None:
    assert alternation_counts(command.arguments(words)) == expected


@pytest.mark.parametrize(
    "words",
    [
        ["--only", "nosuch"],
        ["--clients", "16"],
        ["--clients", "0x1"],
        ["--alternations", "0"],
        ["--servers", "zookeeper"],
        ["--summary", "--pure"],
        ["surplus"],
    ],
)
def test_a_wrong_command_line_is_refused(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        command.arguments(words)
    assert ended.value.code == 2
    assert words[-1] in capsys.readouterr().err


def test_a_comparison_takes_two_commits() -> None:
    options = compare.arguments(["v1", ".", "--only", "get"])
    assert (options.before, options.after, options.only[0].name) == ("v1", ".", "get")


def test_a_comparison_uses_a_folder_as_it_is(tmp_path: Path) -> None:
    subject = compare.checked_out(str(command.ROOT), tmp_path)
    assert subject.environment["PYTHONPATH"] == str(command.ROOT)


def test_an_open_page_is_measured_only_by_parts_that_open_it(tmp_path: Path) -> None:
    def part(name: str, opens_page: bool) -> Part:
        return Part(name, "", lambda *_: [rate("Calls", name, "calls", 1.0)], opens_page=opens_page)

    root = str(command.ROOT)
    subjects = compare.named([root, f"{root}+page", root], tmp_path)
    bench = Bench(Generator(tmp_path / "load"), tmp_path)
    *_, series = run(bench, [part("kit", True), part("put", False)], subjects, 1, 1, print, print)
    assert {one.row: list(one.values) for one in series} == {
        "kit": [root, f"{root}+page", f"{root} again"],
        "put": [root, f"{root} again"],
    }


@pytest.mark.full
def test_the_error_for_an_unknown_commit_names_it(tmp_path: Path) -> None:
    program("git")
    with pytest.raises(BenchmarkError, match="no-such-commit"):
        compare.checked_out("no-such-commit", tmp_path)


def test_servers_alternate_and_a_failure_does_not_stop_the_others(tmp_path: Path) -> None:
    announced: list[str] = []
    failures: list[str] = []

    def measure(_bench: Bench, subject: Subject) -> Iterator[Reading]:
        yield rate("Calls", "row", "calls", 1.0)
        if announced[-1] == "light b 1/2":
            raise BenchmarkError("no more")

    def announce(measurement: Measurement) -> None:
        announced.append(
            f"{measurement.part.name} {measurement.subject.label} {measurement.number}/{measurement.of}"
        )

    def failed(measurement: Measurement, error: BenchmarkError) -> None:
        failures.append(f"{measurement.subject.label} {measurement.number}: {error}")

    parts = [Part("light", "", measure), Part("heavy", "", measure, heavy=True)]
    bench = Bench(Generator(tmp_path / "load"), tmp_path)
    so_far = list(run(bench, parts, [Subject("a", ()), Subject("b", ())], 2, 1, announce, failed))

    assert announced == [
        "light a 1/2",
        "light b 1/2",
        "light b 2/2",
        "light a 2/2",
        "heavy a 1/1",
        "heavy b 1/1",
    ]
    assert failures == ["b 1: no more"]
    assert so_far[0][0].values == {"a": [1.0, 1.0], "b": [None, 1.0]}


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")
def test_a_folder_in_memory_is_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with working_folder(tmp_path) as folder:
        (folder / "data").write_text("x")
    assert list(tmp_path.iterdir()) == []

    monkeypatch.setattr(machine, "file_system", lambda _folder: "tmpfs")
    with pytest.raises(BenchmarkError, match="--directory"), working_folder(tmp_path):
        pytest.fail("the folder was accepted")


def test_a_folder_without_rusd_is_refused(tmp_path: Path) -> None:
    with pytest.raises(BenchmarkError, match="no rusd"):
        rusd(tmp_path)


@pytest.mark.long
def test_a_quick_run_measures_rusd(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    program("go")
    written = tmp_path / "readings.json"
    words = [
        "--quick",
        "--pure",
        "--servers=rusd",
        "--only=put,memory",
        "--clients=4x64",
        f"--json={written}",
    ]
    assert command.main([*words, f"--directory={tmp_path}"]) == 0
    readings = {
        (one["row"], one["measure"]): one["values"] for one in json.loads(written.read_text())["readings"]
    }
    for row in ("PUT 4x64", "PUT 4x64, deadline and token"):
        assert readings[row, "calls"]["rusd"][0] > 0
    assert readings["idle", ""]["rusd"][0] > 1
    assert "| PUT 4x64 |" in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == ["readings.json"]


@pytest.mark.long
def test_a_quick_run_measures_the_kit_with_its_page_open(tmp_path: Path) -> None:
    program("go")
    program("chromium")
    written = tmp_path / "readings.json"
    words = [".", ".+page", "--quick", "--only=kit", f"--json={written}", f"--directory={tmp_path}"]
    assert compare.main(words) == 0
    rows = {one["row"] for one in json.loads(written.read_text())["readings"] if one["values"][".+page"][0]}
    assert rows == {*kit.ONE_CLIENT.values(), kit.IDLE}


@pytest.mark.long
def test_a_quick_run_measures_a_control_plane(tmp_path: Path) -> None:
    program("go")
    try:
        find_programs()
    except BenchmarkError as error:
        missing(str(error))
    written = tmp_path / "readings.json"
    words = ["--quick", "--pure", "--servers=rusd", "--only=kubernetes"]
    assert command.main([*words, f"--json={written}", f"--directory={tmp_path}"]) == 0
    readings = json.loads(written.read_text())["readings"]
    assert len(readings) == 7
    rows = summary.TABLES["Under a control plane"]
    assert {(one["row"], one["measure"]) for one in readings} <= set(rows.values())
    assert min(one["values"]["rusd"][0] for one in readings) > 0
    assert [path.name for path in tmp_path.iterdir()] == ["readings.json"]


@pytest.mark.long
def test_a_quick_run_measures_a_cluster(tmp_path: Path) -> None:
    program("go")
    written = tmp_path / "readings.json"
    parts = "cluster,lone-writer,slow-links,failover,catch-up-idle,catch-up"
    words = ["--quick", "--pure", "--servers=rusd", f"--only={parts}", "--clients=4x64"]
    assert command.main([*words, f"--json={written}", f"--directory={tmp_path}"]) == 0
    readings = {
        (one["row"], one["measure"]): one["values"]["rusd"][0]
        for one in json.loads(written.read_text())["readings"]
    }
    for row in ("PUT 4x64", "GET 64x1 through the leader", "GET 64x1 through a follower"):
        assert readings[f"cluster: {row}", "calls"] > 0
        assert readings[f"cluster: {row}, deadline and token", "calls"] > 0
    assert readings["cluster: PUT 1x1 through a follower, beside two busy loops", "calls"] > 0
    assert readings["1 Mbit/s, 100 ms, 400,000 bytes", "time of a put"] > 3200
    assert readings["1 Mbit/s, 100 ms, 400,000 bytes", "elections"] == 0
    assert readings["time to the first write through another member, longest", ""] > 0
    assert readings["time until it has caught up, without load", ""] > 0
    assert readings["time until it has caught up, while clients write", ""] > 0
    assert readings["PUT 64x1, while the member catches up", ""] > 0
    assert [path.name for path in tmp_path.iterdir()] == ["readings.json"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("part", "row"),
    [
        ("start", "CPU time from exec to a healthy server"),
        ("kit", "3 members"),
        ("one-key", "writes of 256 bytes to one key"),
        ("emptied", "after deleting them, compacting and defrag"),
        ("slow-disk", "GET beside PUT"),
        ("gateway-watch", "JSON: watches opened and closed"),
        ("gateway-put", "JSON: PUT"),
        ("gateway-get", "JSON: GET"),
        ("gateway-list", "JSON: LIST"),
        ("old-pages", "at an old revision"),
        ("batching", "a burst of 200 puts"),
        ("backup", "time of a backup, while clients write"),
        ("follower-returns", "time until it has caught up, while clients write"),
        ("restarts", "a restore and the first start"),
        ("growth", "after rewriting a fifth, a compaction and a large deletion"),
    ],
)
def test_a_quick_run_of_a_part_has_its_row(part: str, row: str, tmp_path: Path) -> None:
    program("go")
    written = tmp_path / "readings.json"
    words = ["--quick", "--pure", "--servers=rusd", f"--only={part}"]
    assert command.main([*words, f"--json={written}", f"--directory={tmp_path}"]) == 0
    readings = json.loads(written.read_text())["readings"]
    assert min(one["values"]["rusd"][0] for one in readings if row in one["row"]) > 0
