"""Times a whole envtest suite: starting etcd and the API server, an operator's tests, and the shutdown."""

import os
import shlex
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from benchmarks.bench import ONLY, Bench, Part, milliseconds
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Subject

SUITE = Path(__file__).parents[1] / "examples" / "kubernetes" / "plain"


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """envtest starts the server itself, with syncs turned off.  Compiling the tests is not measured."""
    if not Path(os.environ.get("KUBEBUILDER_ASSETS", ""), "kube-apiserver").is_file():
        raise BenchmarkError("set KUBEBUILDER_ASSETS to the folder of kube-apiserver, or use --skip envtest")
    tests, etcd = bench.folder.resolve() / "envtest-suite", bench.folder.resolve() / "envtest-etcd"
    if not tests.exists():
        _run(["go", "test", "-c", "-o", str(tests)], {})
    etcd.write_text(f'#!/bin/sh\nexec {shlex.join(subject.command)} "$@"\n')
    etcd.chmod(0o755)
    began = time.monotonic()
    _run([str(tests)], {**subject.environment, "TEST_ASSET_ETCD": str(etcd), "TMPDIR": str(etcd.parent)})
    yield milliseconds("An envtest suite", "time of the whole suite", ONLY, (time.monotonic() - began) * 1e3)


def _run(command: list[str], variables: Mapping[str, str]) -> None:
    environment = {**os.environ, **variables}
    done = subprocess.run(command, cwd=SUITE, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchmarkError(f"{shlex.join(command)} failed:\n{done.stdout}{done.stderr}")


PARTS = (Part("envtest", "the tests of a Kubernetes operator, with a real API server", measure),)
