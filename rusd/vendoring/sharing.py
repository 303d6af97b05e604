"""Lets all users run an install that root has made.  ``rusd.sh`` checks the result for each of them.

This module is copied into ``rusd.sh``, so it can use only the standard library.
"""

import contextlib
import os
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

_PRINT_PYTHON = """
import ssl, sys, venv
if sys.version_info >= (3, 15) and sys.implementation.name == "cpython":
    print(sys._base_executable, end="")
"""


@contextlib.contextmanager
def umask(mask: int) -> Iterator[None]:
    """Use ``mask`` for the files that are created in the block."""
    previous = os.umask(mask)
    try:
        yield
    finally:
        os.umask(previous)


def is_public(path: Path) -> bool:
    """Return whether all users can enter this folder, or run this program."""
    return all(each.stat().st_mode & stat.S_IXOTH for each in (path.resolve(), *path.resolve().parents))


def is_shareable(python: Path) -> bool:
    """Return whether all users can run the real path ``python``, and only root can replace it."""
    return is_public(python) and all(
        each.st_uid == 0 and (each.st_mode & stat.S_ISVTX or not each.st_mode & 0o022)
        for each in map(os.stat, (python, *python.parents))
    )


def is_portable(python: Path) -> bool:
    """Return whether uv has downloaded this Python.  Unlike pyenv's builds, it works in any folder."""
    return python.parent.parent.name.startswith("cpython-3.")


def copy_python(python: Path, folder: Path) -> Path:
    """Copy a portable Python to ``folder``, and return the new path of its program."""
    unneeded = shutil.ignore_patterns("site-packages", "share", "pip.conf")
    shutil.copytree(python.parent.parent, folder, symlinks=True, ignore=unneeded)
    return folder / "bin" / python.name


def find_shareable_python() -> Path | None:
    """Return a Python from ``PATH`` that all users can run, preferably of the current version."""
    for minor in (f".{sys.version_info.minor}", ""):
        for folder in os.get_exec_path():
            with contextlib.suppress(OSError, subprocess.CalledProcessError):
                command = [os.path.join(folder, f"python3{minor}"), "-IBc", _PRINT_PYTHON]
                found = subprocess.check_output(command, stderr=subprocess.DEVNULL)  # noqa: S603
                if found and is_shareable(python := Path(os.fsdecode(found)).resolve()):
                    return python
    return None


def publish(folder: Path) -> None:
    """Let all users read ``folder``, and only its owner write.  For example, uv leaves a writable lock."""
    for path in (*folder.rglob("*"), folder):
        if not path.is_symlink():
            path.chmod(0o755 if path.stat().st_mode & stat.S_IXUSR else 0o644)
