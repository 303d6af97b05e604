"""Kubernetes: the tests of its storage layer, which is the part of an API server that uses etcd.

These tests belong to the Go module ``k8s.io/apiserver``, and start an etcd inside their own process.  So they
run here in a copy of the module, in which ``kubernetes/server.go`` starts the server under test instead.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.conftest import ROOT, run
from tests.support.prepare import CACHE
from tests.support.processes import kind_under_test
from tests.support.tools import etcd_binary, program

pytestmark = [pytest.mark.interop, pytest.mark.long]

MODULE = "k8s.io/apiserver@v0.37.4"
FILES = Path(__file__).parent / "kubernetes"
BUILD_SECONDS = 1800.0
RUN_SECONDS = 900.0


@pytest.fixture(scope="session")
def apiserver() -> Path:
    """The copy of the module."""
    CACHE.mkdir(parents=True, exist_ok=True)
    download = subprocess.check_output(
        [program("go"), "mod", "download", "-json", MODULE], cwd=CACHE, timeout=900
    )
    copy = CACHE / "apiserver"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(json.loads(download)["Dir"], copy, copy_function=shutil.copyfile)
    shutil.copy(FILES / "server.go", copy / "pkg/storage/etcd3/testserver/test_server.go")
    (copy / "pkg/storage/crash").mkdir()
    shutil.copy(FILES / "crash_test.go", copy / "pkg/storage/crash")
    return copy


@pytest.mark.parametrize("package", ["etcd3", "storagebackend/factory"])
def test_the_storage_layer_passes_its_own_tests(apiserver: Path, package: str) -> None:
    run_tests(apiserver, f"./pkg/storage/{package}")


def test_no_update_is_lost_in_crashes(apiserver: Path) -> None:
    run_tests(apiserver, "./pkg/storage/crash")


def run_tests(apiserver: Path, package: str) -> None:
    """Run the tests of a Go package; they must pass."""
    binary = str(apiserver / f"{Path(package).name}.test")
    run([program("go"), "test", "-c", "-o", binary, package], folder=apiserver, seconds=BUILD_SECONDS)
    kind = kind_under_test()
    if kind == "rusd":
        command = f"{sys.executable} -m rusd"
    else:
        command = str(etcd_binary()) if kind == "etcd" else kind
    extra = {"ETCD_UNDER_TEST": command, "PYTHONPATH": str(ROOT)}
    run([binary, "-test.parallel=2"], folder=apiserver / package, extra=extra, seconds=RUN_SECONDS)
