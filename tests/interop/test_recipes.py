"""The recipes of docs/testing/recipes.md pass for a correct program, and fail for one with the usual bug."""

import os
import re
import shutil
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import attrs
import pytest

from tests.interop.conftest import ROOT, RUN_SECONDS
from tests.support.installed_pytest import run_pytest
from tests.support.pages import fences
from tests.support.prepare import GO_EXAMPLE, GO_PACKAGE, GO_RECIPES, LIKE_ETCD, go_test
from tests.support.tools import etcd_binary, program

pytestmark = pytest.mark.interop

PYTHON_RECIPES = ROOT / "examples" / "testing" / "python"


@attrs.frozen
class Bug:
    """A patch for the programs, and the failure that it must cause in its recipe."""

    correct: str
    wrong: str
    line: str  # a part of the recipe's line that fails
    error: str  # a part of the message


NO_CALL = "TimeoutError"
STILL_FALSE = "still false after"

PYTHON_BUGS = {
    "failover": Bug("session.ended.wait()", "self.stopped.wait()", "a.deposed.wait", "assert False"),
    "cut_off_leader": Bug(" or time.monotonic() >= self._deadline", "", "a.deposed.wait", "assert False"),
    "expiry": Bug('b"web:8000", session.lease)', 'b"web:8000")', "is None", "b'web:8000' is None"),
    "renewal": Bug("self.ended.wait(self._ttl / 3)", "self.ended.wait()", "LeaseKeepAlive", NO_CALL),
    "clean_stop": Bug(
        'self._client.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=self.lease))',
        "pass",
        "etcd.leases() == []",
        "== []",
    ),
    "deleted_key": Bug(
        'self.client.wait_for_delete(b"services/web", written.header.revision, session.ended)',
        "session.ended.wait()",
        "eventually",
        STILL_FALSE,
    ),
    "broken_watch": Bug(', "start_revision": self._revision + 1', "", "eventually", STILL_FALSE),
    "compaction": Bug(
        "self._revision = 0\n", "self._revision = response.compact_revision - 1\n", "eventually", STILL_FALSE
    ),
    "failed_write": Bug("put(key, job", 'put(f"jobs/{uuid.uuid4()}".encode(), job', "== 1", "assert 2 == 1"),
    "failing_writes": Bug(
        "step()\n        until.wait(PAUSE_SECONDS)",
        "step()\n        until.wait()",
        "unserved=True",
        NO_CALL,
    ),
    "expired_login": Bug(
        "if error.code() != grpc.StatusCode.UNAUTHENTICATED:", "if True:", '"second"', "invalid auth token"
    ),
    "server_down": Bug("spawn(repeat, self.run, self.stopped)", "spawn(self.run)", "wait_for_call", NO_CALL),
    "silent_server": Bug(" or time.monotonic() >= self._deadline", "", "deposed.wait", "assert False"),
    "dead_member": Bug('",".join(endpoints)', "endpoints[0]", "queue.submit", "DEADLINE_EXCEEDED"),
    "replaced_member": Bug("self.stopped.wait(0.1)", "self.stopped.wait()", "members.urls ==", STILL_FALSE),
}

GO_BUGS = {
    "Failover": Bug("<-session.Done()", "<-ctx.Done()", "a.Deposed", STILL_FALSE),
    "CutOffLeader": Bug("<-session.Done()", "<-ctx.Done()", "a.Deposed", STILL_FALSE),
    "Expiry": Bug(", clientv3.WithLease(lease.ID))", ")", "the key is gone", "false"),
    "Renewal": Bug(
        "renewals, err := client.KeepAlive(ctx, lease.ID)",
        "_, err = client.KeepAliveOnce(ctx, lease.ID); renewals := ctx.Done()",
        "LeaseKeepAlive",
        "wait-for-call",
    ),
    "CleanStop": Bug("defer revoke(client, lease.ID)", "", "no lease is left", "false"),
    "DeletedKey": Bug(
        'waitForDelete(ctx, client, "services/web", written.Header.Revision)',
        "_ = written; <-ctx.Done()",
        "the key is back",
        STILL_FALSE,
    ),
    "BrokenWatch": Bug(", clientv3.WithRev(cache.revision+1)", "", "up to date", STILL_FALSE),
    "Compaction": Bug(
        "cache.revision = 0", "cache.revision = response.CompactRevision - 1", "up to date", STILL_FALSE
    ),
    "FailedWrite": Bug("Put(ctx, key, job)", "Put(ctx, key+rand.Text(), job)", "one job", "false"),
    "FailingWrites": Bug(
        "if err == nil {\n\t\t\twaitForDelete",
        "if err != nil { <-ctx.Done() } else { waitForDelete",
        "Unserved",
        "wait-for-call",
    ),
    "ExpiredLogin": Bug(
        "config.Username, config.Password = user, password",
        "first, _ := clientv3.New(config); defer first.Close(); "
        "login, _ := first.Authenticate(context.Background(), user, password); config.Token = login.Token",
        '"second"',
        "invalid auth token",
    ),
    "ServerDown": Bug(
        "repeat(ctx, func(ctx context.Context) { service.runWithOneLease(ctx, client) })",
        "service.runWithOneLease(ctx, client)",
        "WaitForCall",
        "wait-for-call",
    ),
    "SilentServer": Bug(
        "candidate.Deposed.Store(true)",
        "election.Resign(ctx); candidate.Deposed.Store(true)",
        "leader.Deposed",
        STILL_FALSE,
    ),
    "DeadMember": Bug("Endpoints: endpoints,", "Endpoints: endpoints[:1],", "Submit", "deadline exceeded"),
    "ReplacedMember": Bug("wait(ctx, 100*time.Millisecond)", "<-ctx.Done()", "up to date", STILL_FALSE),
}


def with_bug(bug: Bug, files: list[Path]) -> dict[str, str]:
    """Return the text of each file by its name, with the patch."""
    texts = {path.name: path.read_text() for path in files}
    assert sum(text.count(bug.correct) for text in texts.values()) == 1, bug
    return {name: text.replace(bug.correct, bug.wrong) for name, text in texts.items()}


def line_that_must_fail(bug: Bug, source: Path, test: str) -> int:
    """Return the number of the last line of a recipe that contains ``bug.line``."""
    text = source.read_text()
    recipe = re.search(rf" {test}\(.*\n(\s.*\n)+", text)
    return text.count("\n", 0, text.rindex(bug.line, *recipe.span())) + 1


def test_the_page_shows_the_recipes_that_run() -> None:
    _imports, *recipes = (PYTHON_RECIPES / "test_recipes.py").read_text().rstrip().split("\n\n\n")
    page = (ROOT / "docs" / "testing" / "recipes.md").read_text()
    assert fences(page) == [("python", f"{recipe}\n") for recipe in recipes]


def test_each_recipe_has_a_bug_in_both_languages() -> None:
    in_python = re.findall(r"^def test_(\w+)", (PYTHON_RECIPES / "test_recipes.py").read_text(), re.MULTILINE)
    in_go = re.findall(r"^func Test(\w+)", (GO_RECIPES / "recipes_test.go").read_text(), re.MULTILINE)
    assert in_python == list(PYTHON_BUGS)
    assert in_go == list(GO_BUGS) == [name.title().replace("_", "") for name in in_python]


def test_correct_programs_in_python_pass_without_a_hint(tmp_path: Path) -> None:
    """The manual says to run ``pytest`` in their folder, which is inside the checkout."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    folder = shutil.copytree(PYTHON_RECIPES, tmp_path / PYTHON_RECIPES.relative_to(ROOT))
    # Unlike `python -m pytest`, the command `pytest` doesn't put the current folder on the path.
    result = run_pytest(folder, "-q", "-W", "error", PYTHONSAFEPATH="1")
    assert re.fullmatch(rf"\.+ +\[100%\]\n{len(PYTHON_BUGS)} passed in .*\n", result.output), result.output


def test_the_recipes_in_python_pass_on_a_real_etcd(tmp_path: Path) -> None:
    folder = shutil.copytree(PYTHON_RECIPES, tmp_path / "recipes")
    result = run_pytest(folder, "-rs", "-W", "error", RUSD_ETCD_BINARY=str(etcd_binary()))
    assert f"etcd binary: {etcd_binary()}" in result.output
    assert "= 12 passed, 3 skipped in " in result.output, result.output


def test_each_bug_in_python_fails_its_recipe(tmp_path: Path) -> None:
    project = tmp_path / "project"
    for name, bug in PYTHON_BUGS.items():
        # Each variant becomes a package, so that one process can import several of them.
        (project / name).mkdir(parents=True)
        (project / name / "__init__.py").touch()
        for file, text in with_bug(bug, list(PYTHON_RECIPES.glob("*.py"))).items():
            (project / name / file).write_text(re.sub(r"(?m)^from (client|programs) ", r"from .\1 ", text))
    tests = [f"{name}/test_recipes.py::test_{name}" for name in PYTHON_BUGS]
    # Most of these tests wait for a deadline, so they run side by side.
    result = run_pytest(project, "-n", "3", "--tb=short", "--junit-xml=report.xml", *tests)
    report = ElementTree.parse(project / "report.xml")
    assert report.find(".//error") is None, result.output
    for name, bug in PYTHON_BUGS.items():
        failure = report.findtext(f".//testcase[@name='test_{name}']/failure", f"{name} has passed")
        line = line_that_must_fail(bug, PYTHON_RECIPES / "test_recipes.py", f"test_{name}")
        assert f"test_recipes.py:{line}: in test_{name}\n" in failure
        assert bug.error in failure


def run_go(command: list[str], folder: Path, installed: dict[str, str]) -> str:
    """Return what the tests print, without the etcd client's log."""
    done = subprocess.run(
        command,
        cwd=folder,
        env=os.environ | installed | LIKE_ETCD,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=RUN_SECONDS,
        check=False,
    )
    return re.sub(r'(?m)^\{"level".*\n', "", done.stdout)


def test_correct_programs_in_go_pass_without_a_hint(installed: dict[str, str]) -> None:
    output = run_go(go_test(GO_RECIPES, "-v"), GO_RECIPES, installed)
    expected = rf"(=== RUN .*\n--- PASS: .*\n){{{len(GO_BUGS)}}}PASS\nok .*\n"
    assert re.fullmatch(expected, output), output


def test_each_bug_in_go_fails_its_recipe(installed: dict[str, str], tmp_path: Path) -> None:
    go_test(GO_RECIPES)  # for the libraries
    module = tmp_path / "module"
    imports, tests = [], []
    # Each variant becomes a package that exports its tests, so that Go links only one program for all.
    for name, bug in GO_BUGS.items():
        (module / name).mkdir(parents=True)
        for file, text in with_bug(bug, list(GO_RECIPES.glob("*.go"))).items():
            (module / name / file.replace("_test", "")).write_text(text)
        imports.append(f'import {name} "example.com/greetings/{name}"')
        tests.append(f"func Test{name}(t *testing.T) {{ t.Parallel(); {name}.Test{name}(t) }}")
    (module / "bugs_test.go").write_text("\n".join(["package bugs", 'import "testing"', *imports, *tests]))
    requirements = (GO_EXAMPLE / "go.mod").read_text()
    (module / "go.mod").write_text(requirements.replace("../../../rusdtest", f'"{GO_PACKAGE}"'))
    shutil.copy(GO_EXAMPLE / "go.sum", module)

    output = run_go([program("go"), "test", "-count=1", "-vet=off", "-parallel=7"], module, installed)
    for name, bug in GO_BUGS.items():
        line = line_that_must_fail(bug, GO_RECIPES / "recipes_test.go", f"Test{name}")
        assert re.search(rf"--- FAIL: Test{name} .*\n +recipes.go:{line}: .*{bug.error}", output), output
