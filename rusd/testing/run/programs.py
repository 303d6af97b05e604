"""The programs ``etcd`` and ``etcdutl`` that a command finds first on its path."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import rusd

MODULES = {"etcd": "rusd.cli", "etcdutl": "rusd.rusdutl.command"}


def write_programs(folder: Path) -> Path:
    """Write the programs under ``folder``, and return the folder for ``PATH``.

    They run this rusd even if the command changes ``PYTHONPATH`` or activates another Python.  Each has two
    files, because the line after ``#!`` can't name a Python whose path is long or has spaces.
    """
    programs, sources = folder / "bin", folder / "python"
    inherited = sys.path if sys.flags.safe_path else sys.path[1:]  # the first is the user's current folder
    paths = [*map(os.path.abspath, inherited)]
    if (own := str(Path(rusd.__file__).parent.parent)) not in paths:
        paths.insert(0, own)
    programs.mkdir()
    sources.mkdir()
    for name, module in MODULES.items():
        source = f"import sys\nsys.path[:] = {paths!a}\nfrom {module} import main\nsys.exit(main())\n"
        (sources / name).write_text(source)
        start = shlex.join([sys.executable, "-I", str(sources / name)])
        (programs / name).write_bytes(os.fsencode(f'#!/bin/sh\nexec {start} "$@"\n'))
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755)  # a command may start etcd as another user
    return programs
