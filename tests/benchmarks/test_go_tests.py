"""The part ``go_tests``: what its figures include, and a quick run of it."""

import json
import sys
from pathlib import Path

import pytest

import benchmarks.__main__ as command
from benchmarks import go_tests, summary
from benchmarks.readings import collect
from benchmarks.servers import BenchmarkError
from tests.support.tools import etcd_binary, program

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")

WORKS_AFTER_ITS_PARENT = """
import os, time
reading, writing = os.pipe()
if os.fork() == 0:
    os.close(writing)
    os.read(reading, 1)
    while time.process_time() < 0.2:
        pass
"""


def test_the_summary_has_times_per_test_that_include_the_first_test():
    run = go_tests.Run(seconds=[0.5, 0.01, 0.01, 0.08], cpu_seconds=0.8)
    series = collect(("pure", 1, reading) for reading in run.readings("1 member, tuned etcd"))
    assert {one.row: one.median("pure") for one in summary.select(series)} == pytest.approx(
        {
            "1 member, tuned etcd: short tests in a row": 150,
            "1 member, tuned etcd: their CPU time": 200,
            "1 member, tuned etcd: the first test": 500,
        }
    )


@needs_linux
def test_the_cpu_time_includes_a_child_that_outlives_the_program():
    assert go_tests.run_to_the_end([sys.executable, "-c", WORKS_AFTER_ITS_PARENT], {}) >= 0.19


@needs_linux
def test_the_error_for_a_failed_program_has_its_output():
    with pytest.raises(BenchmarkError, match="failed:\nno leader"):
        go_tests.run_to_the_end(["sh", "-c", "echo $REASON; exit 1"], {"REASON": "no leader"})


@pytest.mark.long
def test_a_quick_run_measures_rusdtest_and_both_forms_of_embedded_etcd(tmp_path: Path):
    program("go")
    etcd_binary()
    written = tmp_path / "readings.json"
    words = ["--quick", "--pure", "--only=go_tests", f"--json={written}", f"--directory={tmp_path}"]
    assert command.main(words) == 0
    readings = {
        (one["row"], one["measure"]): one["values"] for one in json.loads(written.read_text())["readings"]
    }
    for source in summary.TABLES["A new server for each Go test"].values():
        assert min(readings[source]["etcd"] + readings[source]["rusd"]) > 0
    assert [path.name for path in tmp_path.iterdir()] == ["readings.json"]
