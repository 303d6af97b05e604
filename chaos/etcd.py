"""The reference etcd that tests, benchmarks and chaos tests compare rusd against.

In a checkout, ``etcd``, ``etcdctl`` and ``etcdutl`` are built from the Go module in ``tests/oracle``, which
determines their version.  The first build takes a few minutes.  The programs are then kept in the user's
cache folder.  An installed rusd does not have this module, so it uses the programs on ``PATH``.  In both
cases, the ``ETCD_BIN`` environment variable takes precedence.

``python -m chaos.etcd`` prints the folder that contains the three programs.
"""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

MODULE = Path(__file__).resolve().parent.parent / "tests" / "oracle"
BUILD_SECONDS = 3600.0


class NoEtcdError(Exception):
    """The reference etcd is not available.  The message says how to get it."""


def find_etcd(program: str = "etcd") -> Path:
    """Return the path of ``etcd``, ``etcdctl`` or ``etcdutl``.  Build all three if they are missing.

    ``ETCD_BIN`` can be the path of ``etcd``, with the other programs in the same folder, or
    the path of that folder.

    Raises :class:`NoEtcdError`.
    """
    if configured := os.environ.get("ETCD_BIN"):
        path = Path(configured).absolute()
        if path.is_dir():
            path /= program
        elif program != "etcd":
            path = path.with_name(program)
        if not (path.is_file() and os.access(path, os.X_OK)):
            raise NoEtcdError(f"ETCD_BIN is {configured!r}, but {path} is not an executable file")
        return path
    if (MODULE / "go.mod").is_file():
        return build(MODULE, _cache_folder()) / program
    if on_path := shutil.which(program):
        return Path(on_path).absolute()
    raise NoEtcdError(f"no {program} on PATH: install etcd, or set ETCD_BIN to its binary")


def build(module: Path, cache: Path) -> Path:
    """Build the programs in ``module``, unless they are in ``cache``.  Return their folder.

    If several processes call this at the same time, one builds and the others wait.

    Raises :class:`NoEtcdError` if Go is missing or reports an error.
    """
    pins = (module / "go.mod").read_bytes() + (module / "go.sum").read_bytes()
    release = re.search(rb"go.etcd.io/etcd/server/v3 v(\S+)", pins)
    assert release is not None, f"{module / 'go.mod'} does not specify an etcd version"
    name = f"etcd-{release[1].decode()}"
    built = cache / f"{name}-{sysconfig.get_platform()}-{hashlib.sha256(pins).hexdigest()[:12]}"
    if built.is_dir():
        return built
    go = shutil.which("go")
    if go is None:
        raise NoEtcdError(
            f"building {name} needs Go: install Go 1.27 or later, or set ETCD_BIN to an etcd binary"
        )
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{built.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not built.is_dir():
            print(f"building {name}, which takes a few minutes but is needed only once", file=sys.stderr)
            with tempfile.TemporaryDirectory(dir=cache) as folder:
                _go_build(go, module, Path(folder, "programs"))
                # The folder appears with all programs in it, or not at all.
                Path(folder, "programs").rename(built)
    return built


def _go_build(go: str, module: Path, folder: Path) -> None:
    """Build the module's tools into a new folder."""
    folder.mkdir()
    arguments = "-trimpath", "-ldflags=-s -w", "-o", str(folder), "tool"
    # etcd's release is built with Go 1.26, whose JSON parser words its errors differently.
    done = run_go_build(go, *arguments, cwd=module, timeout=BUILD_SECONDS, GOEXPERIMENT="nojsonv2")
    if done.returncode != 0:
        raise NoEtcdError(f"{module} can't be built:\n{done.stderr}")
    # Go names a program after its package.
    (folder / "server").rename(folder / "etcd")


def run_go_build(
    go: str, *arguments: str, cwd: Path, timeout: float, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run ``go build`` for a program without C code.  ``timeout`` is in seconds."""
    return subprocess.run(
        [go, "build", "-buildvcs=false", *arguments],
        cwd=cwd,
        env={**os.environ, "CGO_ENABLED": "0", **variables},
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )


def _cache_folder() -> Path:
    """Return rusd's cache folder, following the XDG specification."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "rusd"


if __name__ == "__main__":
    try:
        print(find_etcd().parent)
    except NoEtcdError as error:
        sys.exit(str(error))
