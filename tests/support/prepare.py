"""Download and build what the tests with the mark ``full`` need.  The results are cached between runs.

``scripts/test --all`` does this before the tests, with ``python -m tests.support.prepare``.  In other runs,
the first test that needs something waits for it, and that time does not count towards its timeout.
"""

import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import time
import venv
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from configparser import ConfigParser
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.support import hangs
from tests.support.tools import etcd_binary, missing, only_in_full_tests, program

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("TOX_WORK_DIR", ROOT / ".tox")) / "interop"
BUILD_SECONDS = 900.0
SYSTEM_PYTHON = Path(sys.base_prefix, "bin", "python3").resolve()

GO_CLIENT = ROOT / "tests" / "interop" / "go"
GO_WORKER = ROOT / "examples" / "explore" / "go"
GO_EXAMPLE = ROOT / "examples" / "testing" / "go"
GO_RECIPES = GO_EXAMPLE / "recipes"
GO_PACKAGE = ROOT / "rusdtest"
LIKE_ETCD = {
    "CGO_ENABLED": "0",
    "GOEXPERIMENT": "nojsonv2",
    "GOFLAGS": f"{os.environ.get('GOFLAGS', '')} -trimpath -buildvcs=false",
}
"""With these variables, Go reuses the libraries that it has compiled for the reference etcd."""

NODE_PACKAGES = ROOT / "examples" / "testing" / "node"
"""An example whose packages the tests of Node's client use, too."""

TEST_RUNNERS = ("jest@30.5.2", "typescript@7.1.2", "vitest@5.1.2")
JAVA_EXAMPLE = ROOT / "examples" / "testing" / "java"


def _requirements_of_rusd() -> list[str]:
    setup = ConfigParser()
    setup.read(ROOT / "setup.cfg")
    return setup["options"]["install_requires"].strip().splitlines()


RUSD = _requirements_of_rusd()
# etcd3's generated modules predate protobuf 4 and need the pure Python runtime of 3.20.  Its lock needs an
# equally old tenacity.
ETCD3 = ["etcd3==0.12.0", "protobuf==3.20.3", "tenacity==6.3.1", "grpcio>=1.60"]
AETCD = ["aetcd==1.0.0", "protobuf>=6.30,<8", "grpcio>=1.60"]
ETCD3GW = ["etcd3gw==2.7.0", "oslotest", "testtools", "pytest"]
UV = ["uv>=0.9"]
RUSD_AND_ETCD3 = [*ETCD3, *RUSD, "hypothesis", "pytest>=8.4", "pytest-trio"]
RUSD_AND_ETCD3GW = ["etcd3gw", *RUSD, "pytest"]
RUSD_AND_CLIENTS = ["aetcd==1.0.0", "etcd3==0.12.0", "grpcio>=1.60", *RUSD, "pytest>=8", "pytest-asyncio"]


@contextmanager
def installing(name: str) -> Iterator[None]:
    """Let one caller at a time install ``name``, because pytest can run tests in several processes."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with hangs.paused(), (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def python_with(requirements: Sequence[str]) -> Path:
    """Return the interpreter of a virtual environment that has these packages, and not rusd."""
    only_in_full_tests("packages from PyPI")
    text = f"{sys.version} {' '.join(requirements)}"
    folder = CACHE / f"python-{hashlib.sha256(text.encode()).hexdigest()[:12]}"
    python, done = folder / "bin" / "python", folder / "installed"
    with installing(folder.name):
        if not done.exists():
            venv.create(folder, clear=True, symlinks=True)
            # Most modules of these packages are never imported, so compiling them would only take time.
            install = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--no-compile"]
            _run([*install, *requirements], ROOT)
            done.touch()
    return python


def wheels() -> Path:
    """Return a folder with the packages that a reader of the manual downloads, for the system's Python."""
    python = SYSTEM_PYTHON
    requirements = [*RUSD_AND_ETCD3GW, "pip", "setuptools", "wheel"]
    folder = CACHE / f"wheels-{hashlib.sha256(f'{python} {requirements}'.encode()).hexdigest()[:12]}"
    with installing(folder.name):
        if not (done := folder / "installed").exists():
            if subprocess.run([python, "-c", "import ensurepip, tomllib"], check=False).returncode:
                missing(f"{python} is too old, or python3-venv is missing")
            _run(
                [sys.executable, "-m", "pip", "--python", python, "wheel", "-w", folder, *requirements], ROOT
            )
            done.touch()
    return folder


@functools.cache
def go_program(module: Path, package: str = ".") -> str:
    """Build a program of the Go module in the folder ``module``, and return its path."""
    path = CACHE / "-".join(module.relative_to(ROOT).parts)
    with installing("go"):
        _run([program("go"), "build", "-o", path, package], module)
    return str(path)


def go_test(package: Path, *flags: str) -> list[str]:
    """Build the tests of a Go package.  Return the command that runs them, which needs :data:`LIKE_ETCD`."""
    command = [program("go"), "test", "-count=1", *flags, "."]
    with installing("go"):
        _run([*command, "-exec=true"], package)
    return command


@functools.cache
def node_folder() -> Path:
    """Return a folder with the packages for Node, from which scripts can be run."""
    folder, lock_file = CACHE / "node", "package-lock.json"
    npm = program("npm")
    with installing("node"):
        installed = folder / "node_modules" / "etcd3"
        wanted = (NODE_PACKAGES / lock_file).read_text()
        if not installed.exists() or (folder / lock_file).read_text() != wanted:
            folder.mkdir(exist_ok=True)
            for name in ("package.json", lock_file):
                shutil.copy(NODE_PACKAGES / name, folder / name)
            _run([npm, "ci", "--no-audit", "--no-fund", "--ignore-scripts"], folder)
        for script in ROOT.glob("tests/interop/node/*.cjs"):
            # Renamed into place, because a test in another process may be reading the script.
            Path(shutil.copy(script, folder / "new")).replace(folder / script.name)
    return folder


@functools.cache
def node_test_runners() -> Path:
    """Return a ``node_modules`` folder that contains :data:`TEST_RUNNERS`."""
    folder, npm = CACHE / "-".join(TEST_RUNNERS), program("npm")
    with installing("test-runners"):
        if not (done := folder / "installed").exists():
            folder.mkdir(exist_ok=True)
            _run(
                [npm, "install", "--prefix=.", "--no-audit", "--no-fund", "--ignore-scripts", *TEST_RUNNERS],
                folder,
            )
            done.touch()
    return folder / "node_modules"


@functools.cache
def maven() -> list[str]:
    """Download Maven's dependencies, and return the command that tests a copy of :data:`JAVA_EXAMPLE`."""
    command = [program("mvn"), "--batch-mode", "--quiet", "test"]
    folder, pom = CACHE / "java", (JAVA_EXAMPLE / "pom.xml").read_text()
    with installing("java"):
        if not (done := folder / "installed").exists() or done.read_text() != pom:
            (tests := folder / "src" / "test" / "java").mkdir(parents=True, exist_ok=True)
            (folder / "pom.xml").write_text(pom)
            # Maven downloads its plugin for JUnit only if there is a test.
            (tests / "OneTest.java").write_text(
                "class OneTest { @org.junit.jupiter.api.Test void test() {} }"
            )
            _run(command, folder)
            done.write_text(pom)
    return command


def _run(command: Sequence[str | Path], folder: Path) -> None:
    done = subprocess.run(
        command,
        cwd=folder,
        env=os.environ | LIKE_ETCD,
        capture_output=True,
        text=True,
        timeout=BUILD_SECONDS,
        check=False,
    )
    if done.returncode:
        pytest.fail(f"{' '.join(map(str, command))} failed in {folder}:\n{done.stdout}{done.stderr}")


GO_STEPS: dict[str, Callable[[], object]] = {
    "etcd, etcdctl and etcdutl": etcd_binary,
    "the Go client": partial(go_program, GO_CLIENT),
    "the program of tests/twins": partial(go_program, GO_CLIENT / "twin"),
    "the explorer's Go examples": partial(go_program, GO_WORKER),
    "the example Go test": partial(go_test, GO_EXAMPLE),
    "the Go recipes": partial(go_test, GO_RECIPES),
    "the tests of rusdtest": partial(go_test, GO_PACKAGE, "-vet=all"),
}
"""These run one after another, because each reuses the libraries that the earlier ones compiled."""

OTHER_STEPS: dict[str, Callable[[], object]] = {
    "the Node client": node_folder,
    "the Node test runners": node_test_runners,
    "the Java libraries": maven,
    "a new user's downloads": wheels,
    "uv": partial(python_with, UV),
    "aetcd": partial(python_with, AETCD),
    "python-etcd3 with rusd": partial(python_with, RUSD_AND_ETCD3),
    "etcd3gw with rusd": partial(python_with, RUSD_AND_ETCD3GW),
    "the clients of docs/testing.md with rusd": partial(python_with, RUSD_AND_CLIENTS),
}


def _take(name: str, step: Callable[[], object]) -> None:
    start = time.monotonic()
    try:
        step()
    except pytest.skip.Exception as reason:
        outcome = f"{reason}, so its tests will be skipped"
    except pytest.fail.Exception as failure:
        sys.exit(str(failure))
    else:
        outcome = f"{time.monotonic() - start:.0f} s"
    print(f"preparing {name}: {outcome}\n", end="", flush=True)  # one write, so that lines don't mix


def main() -> None:
    """Run the steps concurrently, and print a progress line for each."""
    with ThreadPoolExecutor(len(OTHER_STEPS)) as pool:
        others = [pool.submit(_take, name, step) for name, step in OTHER_STEPS.items()]
        for name, step in GO_STEPS.items():
            _take(name, step)
        for other in others:
            other.result()


if __name__ == "__main__":
    main()
