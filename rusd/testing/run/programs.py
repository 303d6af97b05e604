"""Generates the ``etcd`` and ``etcdutl`` scripts that ``rusd run`` puts first on a command's ``PATH``."""

import json
import os
import shlex
import sys
from contextlib import suppress
from pathlib import Path

import rusd
from rusd.isolation import FOR_PROJECT

MODULES = {"etcd": "rusd.cli", "etcdutl": "rusd.rusdutl.command"}

ETCD_VARIABLES = ("TEST_ASSET_ETCD", "KWOK_ETCD_BINARY")
"""The variables that envtest and kwok use to find etcd.  They ignore ``PATH``."""

_STARTS = "starts"
_WRITES = "writes"
_RECORDER = """\
def recorder():
    from rusd.testing.run.recording import Recorder
    return Recorder({!a}, {})
"""
_NOTE_START = (
    "case ${{1-}} in -h | -help | --help | -version | --version) ;; *) echo 2>/dev/null >>{} ;; esac"
)


def write_programs(folder: Path, recorded_writes: int = 0) -> Path:
    """Write the ``etcd`` and ``etcdutl`` scripts under ``folder``, and return the folder to add to ``PATH``.

    They run this rusd even if the command changes ``PYTHONPATH`` or activates another Python.  Each consists
    of two files, because a ``#!`` line can't name a Python whose path is long or has spaces.

    ``recorded_writes`` is the number of recent writes that each ``etcd`` saves for :func:`last_writes`.
    """
    programs, sources = folder / "bin", folder / "python"
    paths = [os.path.abspath(path) for path in sys.path if path]
    if (own := str(Path(rusd.__file__).parent.parent)) not in paths:
        paths.insert(0, own)
    programs.mkdir()
    sources.mkdir()
    ours = [f"export {name}={shlex.quote(os.environ[name])}" for name in FOR_PROJECT if name in os.environ]
    for name, module in MODULES.items():
        source = f"import sys\nsys.path[:] = {paths!a}\nfrom {module} import main\n"
        hooks = ""
        if recorded_writes and name == "etcd":
            source += _RECORDER.format(str(folder / _WRITES), recorded_writes)
            hooks = "make_hooks=recorder"
        (sources / name).write_text(f"{source}sys.exit(main({hooks}))\n")
        start = shlex.join([sys.executable, "-I", str(sources / name)])
        note = _NOTE_START.format(shlex.quote(str(folder / _STARTS))) if name == "etcd" else ""
        lines = ["#!/bin/sh", f"unset {' '.join(FOR_PROJECT)}", *ours, note, f'exec {start} "$@"\n']
        (programs / name).write_bytes(os.fsencode("\n".join(lines)))
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755)  # a command may start etcd as another user
    for name in (_STARTS, _WRITES):
        (folder / name).touch()
        (folder / name).chmod(0o622)
    return programs


def link_programs(folder: Path, etcd: str) -> Path:
    """Like :func:`write_programs`, but link to the real ``etcd``, and to an ``etcdutl`` beside it."""
    programs = folder / "bin"
    programs.mkdir()
    for path in (folder, programs):
        path.chmod(0o755)
    (programs / "etcd").symlink_to(etcd)
    if (etcdutl := Path(etcd).with_name("etcdutl")).exists():
        (programs / "etcdutl").symlink_to(etcdutl)
    return programs


def has_started_etcd(programs: Path) -> bool:
    """Return whether the ``etcd`` in ``programs`` was run, other than with ``--version`` or ``--help``."""
    try:
        return (programs.parent / _STARTS).stat().st_size > 0
    except OSError:  # the command has emptied the temporary folder
        return False


def last_writes(programs: Path) -> list[tuple[str, list[str]]]:
    """Return the working folder and last writes of each ``etcd`` from ``programs`` that has exited."""
    servers = []
    with suppress(OSError, ValueError):  # the folder was emptied, or the disk is full
        for line in (programs.parent / _WRITES).read_bytes().splitlines():
            folder, writes = json.loads(line)
            servers.append((folder, writes))
    return servers
