"""The fixtures in a process that eventlet, gevent, pyfakefs or freezegun has patched."""

import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from rusd.testing import Etcd
from tests.support.installed_pytest import run_pytest

# This affects the server as the real libraries do: Trio is unusable, and so are imports during a test.
PATCHED = """
import sys, types, pytest

class Patcher:
    is_patching = True
    def pause(self): self.is_patching = False
    def resume(self): self.is_patching = True
    def find_spec(self, name, *_): assert not (self.is_patching and name.startswith(("rusd", "trio")))

@pytest.fixture
def gevent(monkeypatch):
    monkeypatch.setitem(sys.modules, "gevent.monkey", types.SimpleNamespace(is_module_patched=bool))
    monkeypatch.setitem(sys.modules, "trio", None)

@pytest.fixture
def fs(monkeypatch):
    Patcher.PATCHER = Patcher()
    monkeypatch.setitem(sys.modules, "pyfakefs.fake_filesystem_unittest", sys.modules[__name__])
    monkeypatch.setattr(sys, "meta_path", [Patcher.PATCHER, *sys.meta_path])
    yield Patcher.PATCHER
    assert Patcher.PATCHER.is_patching

def test_etcd(gevent, etcd): pass
def test_cluster(gevent, etcd_cluster): pass
def test_fake_files(fs, etcd): assert fs.is_patching
"""


@pytest.mark.full
def test_the_fixtures_report_green_threads_and_bypass_fake_files(tmp_path: Path) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "test_it.py").write_text(PATCHED)
    output = run_pytest(project, "-rN").output
    assert "1 passed, 2 errors" in output
    assert len(re.findall("^E .* because gevent has .* `rusd run -- pytest`", output, re.MULTILINE)) == 2


@pytest.mark.parametrize(
    ("module", "function", "patched"),
    [
        ("eventlet.patcher", "is_monkey_patched", "thread"),
        ("eventlet.patcher", "is_monkey_patched", "select"),
        ("gevent.monkey", "is_module_patched", "threading"),
    ],
)
def test_a_server_refuses_green_threads(
    monkeypatch: pytest.MonkeyPatch, module: str, function: str, patched: str
) -> None:
    monkeypatch.setitem(sys.modules, module, SimpleNamespace(**{function: patched.__eq__}))
    with pytest.raises(RuntimeError, match=f"{module.partition('.')[0]} has .* `rusd run"), Etcd():
        pass


def test_a_patched_socket_module_is_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched="socket".__eq__))
    with Etcd() as etcd:
        assert etcd.get("a") is None


READ_ALL_NAMES = """
import sys
import rusd.explore.frontends.plugin, rusd.testing.pytest_plugin

assert {"Etcd", "serve", "run_test"} <= {*dir(rusd.testing), *dir(rusd), *dir(rusd.explore)}
exec(sys.argv[1])
sys.modules["freezegun"] = sys
before = dict(sys.modules)
for name, module in before.items():
    if name.startswith("rusd"):
        for attribute in dir(module):
            getattr(module, attribute)
print(*sys.modules.keys() - before.keys())
"""


@pytest.mark.parametrize("use", ["", "rusd.testing.Cluster", "with rusd.testing.Etcd(): pass"])
def test_freezegun_imports_nothing_by_reading_all_names(use: str) -> None:
    command = [sys.executable, "-c", READ_ALL_NAMES, use]
    assert subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True, timeout=100) == "\n"


def test_the_kits_names_resolve_if_their_modules_were_imported_first() -> None:
    code = "import rusd.control.calls, rusd.environment.memory\nfrom rusd.testing import *"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[2], check=True, timeout=100)
