"""The examples in Go and Rust.  ``test_vendored_node.py`` and ``test_vendored_java.py`` run others."""

from pathlib import Path

import pytest

from tests.interop.conftest import ROOT, run
from tests.interop.test_recipes import run_go
from tests.support.prepare import (
    BUILD_SECONDS,
    CACHE,
    GO_EXAMPLE,
    GO_RECIPES,
    LIKE_ETCD,
    go_test,
    python_with,
)
from tests.support.tools import etcd_binary, program

pytestmark = pytest.mark.interop

EXAMPLES = ROOT / "examples" / "testing"


def test_go(installed: dict[str, str]) -> None:
    run(go_test(GO_EXAMPLE), folder=GO_EXAMPLE, extra=installed | LIKE_ETCD)


@pytest.mark.parametrize(
    ("package", "passed", "skipped"), [(GO_EXAMPLE, 2, 2), (GO_RECIPES, 12, 3)], ids=["greetings", "recipes"]
)
def test_a_real_etcd_runs_the_go_examples(
    package: Path, passed: int, skipped: int, installed: dict[str, str]
) -> None:
    output = run_go(go_test(package, "-v"), package, installed | {"RUSD_ETCD_BINARY": str(etcd_binary())})
    counts = [output.count(text) for text in ("--- PASS", "--- SKIP", "needs rusd", "FAIL")]
    assert counts == [passed, skipped, skipped, 0], output


@pytest.mark.long
def test_rust(installed: dict[str, str], tmp_path: Path) -> None:
    protoc = tmp_path / "protoc"  # which the build of etcd-client runs
    protoc.write_text(f'#!/bin/sh\nexec {python_with(["grpcio-tools==1.86.1"])} -m grpc_tools.protoc "$@"\n')
    protoc.chmod(0o755)
    extra = installed | {"CARGO_TARGET_DIR": str(CACHE / "rust"), "PROTOC": str(protoc)}
    run([program("cargo"), "test", "--locked"], folder=EXAMPLES / "rust", extra=extra, seconds=BUILD_SECONDS)
