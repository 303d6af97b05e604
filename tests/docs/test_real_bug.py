"""The search that the README shows: a bug of go-zero 1.6.0, which also occurs on a real etcd."""

import re
import shlex
from pathlib import Path

import pytest

from benchmarks.bugs.__main__ import explore
from benchmarks.bugs.build import build
from benchmarks.bugs.pairs import load
from tests.support.prepare import CACHE, LIKE_ETCD, ROOT, installing
from tests.support.tools import etcd_binary, program


@pytest.mark.full
@pytest.mark.hang_seconds(600)
def test_one_line_finds_the_bug_of_go_zero(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (pair,) = (each for each in load() if each.name == "go-zero-3774")
    readme = (ROOT / "README.md").read_text()
    assert f"go-zero {pair.bad}" in readme
    ((fault, finding),) = re.findall(r"(✗ .*?\)) +(.*?revision) \d", readme)

    program("go")
    for name, value in LIKE_ETCD.items():
        monkeypatch.setenv(name, value)
    with installing(pair.name):
        service = shlex.join([*build(pair, pair.bad, CACHE), "subscribe"])
    words = ["--service", service, "--faults=compact", "--first", f"--etcd-binary={etcd_binary()}"]
    explore(words, 240, etcd_binary("etcdctl"), tmp_path / "output")

    output = (tmp_path / "output").read_text()
    assert re.search(f"{re.escape(fault)} +{re.escape(finding)}", output), output
    assert "The same happens on a real etcd" in output, output
