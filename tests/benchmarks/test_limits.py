"""The machine's limits, which the servers are compared with."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.limits import find_nghttpd, synced_round_trips_per_second

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")


@pytest.fixture
def without_nghttpd(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    find_nghttpd.cache_clear()
    yield
    find_nghttpd.cache_clear()


def test_measuring_the_limit_of_a_lone_put_leaves_no_file(tmp_path: Path) -> None:
    assert synced_round_trips_per_second(tmp_path, 20) > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.usefixtures("without_nghttpd")
def test_one_line_says_how_to_get_nghttpd(capsys: pytest.CaptureFixture[str]) -> None:
    assert [find_nghttpd(), find_nghttpd()] == [None, None]
    (line,) = capsys.readouterr().err.splitlines()
    assert "apt install nghttp2-server" in line
