"""A reader of the manual who has just cloned rusd, is not root, and has only the system's Python."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs

from scripts.compiled import SOURCES
from tests.support import hangs
from tests.support.prepare import ROOT, SYSTEM_PYTHON, wheels
from tests.support.tools import missing

NOBODY = 65534


@attrs.frozen
class NewUser:
    """A home folder that contains only the clone, and the variables of a shell in it."""

    home: Path
    clone: Path
    variables: dict[str, str]

    @property
    def account(self) -> dict[str, Any]:
        """The arguments with which ``subprocess`` runs a program as this user."""
        return {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}


@contextmanager
def new_user() -> Iterator[NewUser]:
    """Provide the user, whose pip needs no network.

    The test's timeout is paused, because installing is slow.  So each command needs its own.
    """
    # Not tmp_path, because only its owner can enter it.
    with hangs.paused(), tempfile.TemporaryDirectory(prefix="rusd-user-", dir="/tmp") as name:
        folder = Path(name)
        variables = {
            "HOME": str(folder / "home"),
            "PATH": f"{SYSTEM_PYTHON.parent}:/usr/bin:/bin",
            "SHELL": "/bin/bash",
            "LANG": "C.UTF-8",
            "TMPDIR": name,
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(shutil.copytree(wheels(), folder / "wheels")),
            "PIP_COMPILE": "0",  # most modules are never imported
        }
        user = NewUser(folder / "home", folder / "home" / "src" / "rusd", variables)
        user.clone.mkdir(parents=True)
        for source in (*SOURCES, "scripts"):
            if (ROOT / source).is_dir():
                shutil.copytree(
                    ROOT / source, user.clone / source, ignore=shutil.ignore_patterns("__pycache__")
                )
            else:
                shutil.copy(ROOT / source, user.clone)
        if user.account:
            for path in (folder, *folder.rglob("*")):
                os.chown(path, NOBODY, NOBODY)
        probe = ["python3", "-Ic", "import rusd"]
        if (
            subprocess.run(probe, env=variables, capture_output=True, check=False, timeout=100).returncode
            == 0
        ):
            missing("the system's Python already has rusd")
        yield user
