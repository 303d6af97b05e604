"""``RUSD_TIMELINE_DIR`` with pytest and with a ``with`` block."""

import re
from pathlib import Path
from unittest import SkipTest

import pytest

from rusd.testing import Etcd
from rusd.testing.saved_pages import PageFolder
from tests.support.client import Client
from tests.support.installed_pytest import run_pytest

TESTS = """
import pytest

@pytest.fixture
def bad_setup(etcd):
    etcd.put("key-setup", "x")
    raise OSError

@pytest.fixture
def bad_teardown(etcd):
    yield
    etcd.put("key-teardown", "x")
    raise OSError

def test_passes(etcd_session):
    etcd_session.delete("key-earlier")

def test_shared(etcd_session, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("RUSD_TIMELINE_DIR")
    etcd_session.put("key-shared", "hunter2")
    assert False

def test_setup(bad_setup): pass

def test_teardown(bad_teardown): pass

def test_both(bad_teardown):
    assert False

@pytest.mark.parametrize("text", [""], ids=["../ " + "x" * 200])
def test_unmet(etcd, etcd_cluster, text):
    etcd.fail("write", "no leader")

@pytest.mark.xfail
def test_expected(etcd):
    assert False

def test_without_a_server():
    assert False

def test_explored(etcd):
    etcd.explore(lambda address: None)
    assert False
"""


@pytest.mark.full
def test_pytest_saves_a_page_for_each_server_of_a_failed_test(tmp_path) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "test_it.py").write_text(TESTS)
    output = run_pytest(project, "-n1", "--etcd-show-values", RUSD_TIMELINE_DIR="a/b").output
    assert "5 failed, 2 passed, 1 xfailed, 3 errors" in output
    paths = sorted((project / "a/b").iterdir())
    assert sorted(map(Path, re.findall("^timeline page: (.*)", output, re.MULTILINE))) == paths
    pages = {path.stem: path.read_text() for path in paths}
    long = "test_unmet-..-".ljust(100, "x")
    assert set(pages) == {"test_shared", "test_setup", "test_teardown", "test_both", long, f"{long}-2"}
    for name in ("shared", "setup", "teardown"):
        assert f"key-{name}" in pages[f"test_{name}"]
    assert "key-earlier" not in pages["test_shared"]
    assert "hunter2" in pages["test_shared"]
    assert (
        '"failure":{"message":"AssertionError: assert False","location":"test_it.py:22"}'
        in pages["test_shared"]
    )


def block(error=None, *, has_fault=False):
    with Etcd() as etcd:
        etcd.put("the-key", "hunter2")
        if has_fault:
            etcd.fail("write", "no leader")
        if error:
            raise error


def test_only_a_failed_block_saves_a_page(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setenv("RUSD_TIMELINE_DIR", str(tmp_path))
    block()
    for error in (SkipTest, pytest.skip.Exception, KeyboardInterrupt, KeyError):
        with pytest.raises(error):
            block(error)
    monkeypatch.setenv("RUSD_TIMELINE_VALUES", "1")
    with pytest.raises(AssertionError):
        block(has_fault=True)
    first, second = tmp_path / "block.html", tmp_path / "block-2.html"
    assert capsys.readouterr().err == f"timeline page: {first}\ntimeline page: {second}\n"
    assert "the-key" in first.read_text()
    assert "hunter2" not in first.read_text()
    assert "hunter2" in second.read_text()
    assert second.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("values", ["0", "1"])
def test_the_message_of_a_failure_is_saved_only_with_values(tmp_path, monkeypatch, values) -> None:
    monkeypatch.setenv("RUSD_TIMELINE_DIR", str(tmp_path))
    monkeypatch.setenv("RUSD_TIMELINE_VALUES", values)
    with pytest.raises(KeyError) as caught:
        block(KeyError("private"))
    page = (tmp_path / "block.html").read_text()
    assert f'{__file__}:{caught.traceback[-1].lineno + 1}"' in page
    assert ("KeyError: 'private'" in page) == (values == "1")


def test_any_name_gives_a_visible_file(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("RUSD_TIMELINE_DIR", str(tmp_path))
    with Etcd() as etcd:
        for name in ("", "..", "测试", ".hidden", "-rf", "../up"):
            PageFolder().save(etcd, name)
    assert {path.stem for path in tmp_path.iterdir()} == {"test", "test-2", "test-3", "hidden", "rf", "up"}


def test_a_call_during_the_save_does_not_make_the_block_pass(tmp_path, monkeypatch) -> None:
    class WithLateCall(Etcd):
        def saved_page(self, *_arguments):
            with Client(self.endpoint) as client, pytest.raises(AssertionError, match="no leader"):
                client.put(b"late", b"1")
            return "the page"

    monkeypatch.setenv("RUSD_TIMELINE_DIR", str(tmp_path))
    with pytest.raises(AssertionError, match="no leader"), WithLateCall() as etcd:
        etcd.fail("write", "no leader")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["the page"]


def test_a_bad_folder_does_not_hide_the_failure(monkeypatch, capsys) -> None:
    monkeypatch.setenv("RUSD_TIMELINE_DIR", __file__)
    with pytest.raises(KeyError):
        block(KeyError)
    assert re.fullmatch("timeline page not saved: .* to a writable folder\n", capsys.readouterr().err)
