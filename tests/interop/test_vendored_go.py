"""A maintainer runs ``rusd vendor go``, and a contributor without rusd runs ``go test ./...``."""

import io
import os
import shutil
import subprocess
import sys
import zipfile
from functools import partial

import pytest

from rusd.vendoring import wheel
from scripts import compiled
from tests.support import hangs, prepare
from tests.support.tools import program
from tests.vendoring.test_command import URL, git

pytestmark = pytest.mark.interop

TEST = """package p{number}

import (
	"testing"

	"example.invalid/lib/internal/rusdtest"
)

func TestPut(t *testing.T) {{
	t.Setenv("HOME", t.TempDir())
	if rusdtest.Start(t).Put("k", "v") != 2 {{
		t.Fatal("the server is not new")
	}}
}}
"""
WITH_TEST_MAIN = """package p0

import (
	"testing"

	"example.invalid/lib/internal/rusdtest"
)

var server, err = rusdtest.Launch()

func TestMain(m *testing.M) {
	if err != nil {
		println(err.Error())
		return
	}
	m.Run()
}

func TestRestart(t *testing.T) {
	for i := 0; i < 10; i++ {
		server.Restart()
	}
}
"""
BASICS = ("basename", "cat", "dirname", "realpath", "sed", "uname")
NO_NETWORK = dict.fromkeys(("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"), "invalid://")


def run(*command, folder, **variables):
    with hangs.paused():
        done = subprocess.run(
            command,
            cwd=folder,
            env=os.environ
            | prepare.LIKE_ETCD
            | {"RUSD_BIN": "", "PYTHONPATH": "", "GOEXPERIMENT": ""}
            | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=prepare.BUILD_SECONDS,
            check=False,
        )
    assert done.returncode == 0, done.stdout
    return done.stdout


def uv():
    return prepare.python_with(prepare.UV).with_name("uv")


def library(folder, *flags, **variables):
    """Return a module with eight packages, whose tests use a vendored rusdtest."""
    folder.mkdir()
    (folder / "go.mod").write_text("module example.invalid/lib\n\ngo 1.21\n")
    (folder / "uv.toml").write_text("no-index = true\n")  # the project's configuration doesn't count
    for number in range(8):
        (package := folder / f"p{number}").mkdir()
        (package / "p.go").write_text(f"package p{number}\n")
        (package / "p_test.go").write_text(TEST.format(number=number))
    variables.setdefault("PYTHONPATH", str(prepare.ROOT))
    run(sys.executable, "-m", "rusd", "vendor", "go", "internal/rusdtest", *flags, folder=folder, **variables)
    return folder


def contributor(folder, **programs):
    """Return the variables of a machine that has these programs, and no rusd or other Python."""
    (path := folder / "bin").mkdir()
    for name, target in ({each: shutil.which(each) for each in BASICS} | programs).items():
        (path / name).symlink_to(target)
    return {"PATH": str(path), "RUSD_CACHE_DIR": str(folder / "my cache")}


def check_tests(module, variables):
    command = program("go"), "test", "-count=1", "-v", "-p=8", "./..."
    first = run(*command, folder=module, **variables)
    assert (first.count("--- PASS"), first.count("Installing rusd")) == (8, 1), first
    second = run(*command[:-1], "./p0", folder=module, **variables, **NO_NETWORK)
    assert (second.count("--- PASS"), second.count("Installing rusd")) == (1, 0), second


def test_a_contributor_with_only_python_gets_the_wheel_of_an_installed_rusd(tmp_path):
    source, installed = compiled.copy_source(tmp_path), tmp_path / "installed"
    run(
        uv(),
        "pip",
        "install",
        "--no-deps",
        f"--target={installed}",
        ".",
        folder=source,
        UV_PYTHON=sys.executable,
    )
    module = library(tmp_path / "lib", PYTHONPATH=str(installed))

    packed = module / "internal" / "rusdtest" / wheel.WHEEL_NAME
    with zipfile.ZipFile(packed) as files, zipfile.ZipFile(io.BytesIO(wheel.pack())) as of_checkout:
        assert files.namelist() == of_checkout.namelist(), "a data file is missing in setup.cfg"
        entry_points = next(name for name in files.namelist() if name.endswith("entry_points.txt"))
        assert files.read(entry_points) == (installed / entry_points).read_bytes()
    check_tests(module, contributor(tmp_path, python3=os.path.realpath(sys.executable)))


def test_a_contributor_with_only_uv_gets_a_commit(tmp_path):
    source = compiled.copy_source(tmp_path)
    for step in ("init", "--quiet"), ("add", "."), ("commit", "--quiet", "-m", "rusd"):
        git(source, *step)
    module = library(tmp_path / "lib", f"--from={source}")
    variables = contributor(tmp_path, uv=uv(), git=program("git"))
    # In place of the Python that uv would download.
    check_tests(module, variables | {"UV_PYTHON": os.path.realpath(sys.executable)})


def test_a_short_timeout_begins_after_the_start_of_rusd(tmp_path):
    module = library(tmp_path / "lib", f"--from={URL}")
    run(program("go"), "test", "-c", "-vet=off", "./p0", folder=module)
    (rusd := tmp_path / "rusd").write_text('#!/bin/sh\n: >"$0.started"\nexit 1\n')
    rusd.chmod(0o755)
    for flags in "0s", "10m0s", "30s -test.short=true", "30s -test.list=.", "30s":
        run("./p0.test", "-test.run=None", *f"-test.timeout={flags}".split(), folder=module, RUSD_BIN=rusd)
        assert rusd.with_suffix(".started").exists() == (flags == "30s")


def test_other_tests_run_if_the_early_start_hangs(tmp_path):
    module = library(tmp_path / "lib", f"--from={URL}")
    source = module / "internal/rusdtest/program.go"
    source.write_text(source.read_text().replace("maxEarlyWait = 50", "maxEarlyWait = 0"))
    (rusd := tmp_path / "rusd").write_text("#!/bin/sh\nread line\n")
    rusd.chmod(0o755)
    run(program("go"), "test", "-vet=off", "-timeout=30s", "-run=None", "./p0", folder=module, RUSD_BIN=rusd)


@pytest.mark.parametrize("ending", ["m.Run(); server.Close()", "m.Run()"])
def test_a_cached_result_from_rusd_does_not_count_for_a_real_etcd(ending, tmp_path):
    module = library(tmp_path / "lib", f"--from={URL}")
    (module / "p0/p_test.go").write_text(WITH_TEST_MAIN.replace("m.Run()", ending))
    command = program("go"), "test", "-vet=off", "-v", "./p0"
    variables = {"RUSD_BIN": os.path.join(os.path.dirname(sys.executable), "rusd"), "GOFLAGS": ""}
    _, again, switched = (
        run(*command, folder=module, RUSD_ETCD_BINARY=binary, **variables) for binary in ("", "", "/missing")
    )
    assert "(cached)" in again
    assert "/missing" in switched


@pytest.mark.parametrize(
    "source",
    [TEST.format(number=0), WITH_TEST_MAIN, WITH_TEST_MAIN.replace("m.Run()", "m.Run(); server.Close()")],
    ids=["Start", "Launch", "Launch and Close"],
)
def test_a_cached_result_does_not_count_for_another_rule_of_waits(source, tmp_path):
    module = library(tmp_path / "lib", f"--from={URL}")
    (module / "p0/p_test.go").write_text(source)
    variables = {"RUSD_BIN": os.path.join(os.path.dirname(sys.executable), "rusd"), "GOFLAGS": ""}
    go_test = partial(run, program("go"), "test", "-vet=off", "-v", "./p0", folder=module, **variables)
    _, again, switched = (go_test(RUSD_MAX_CALLS=value) for value in ("", "", "20000"))
    assert "(cached)" in again
    assert "(cached)" not in switched


def test_the_installer_looks_for_python_in_the_tests_folder(tmp_path):
    module = library(tmp_path / "lib", f"--from={URL}")
    (shim := tmp_path / "shim").write_text(f"#!/bin/sh\npwd -P >>'{tmp_path}/folders'\nexit 1\n")
    shim.chmod(0o755)
    command = program("go"), "test", "-count=1", "-vet=off", "-timeout=1m", "-run=None", "./p0"
    run(*command, folder=module, **contributor(tmp_path, python3=shim))
    assert str(module / "p0") in (tmp_path / "folders").read_text().splitlines()


def test_a_module_that_imports_the_library_stays_tidy(tmp_path):
    go, module = program("go"), library(tmp_path / "lib")
    (importer := tmp_path / "importer").mkdir()
    (importer / "main.go").write_text('package main\n\nimport _ "example.invalid/lib/p0"\n\nfunc main() {}\n')
    (importer / "go.mod").write_text("module importer\n\ngo 1.21\n\nreplace example.invalid/lib => ../lib\n")
    before = (module / "go.mod").read_text()
    for folder in module, importer:
        for step in ("mod", "tidy"), ("mod", "vendor"), ("vet", "./..."):
            run(go, *step, folder=folder, GOPROXY="off")
    assert (module / "go.mod").read_text() == before
