"""Generates ``rusd.sh``, which the helpers in all languages use to install and run the pinned server."""

import functools
import hashlib
import importlib.util
import re
import shlex
import subprocess
import sysconfig
import zipfile
from contextlib import suppress
from pathlib import Path

from rusd.vendoring.files import header
from rusd.vendoring.pins import Pin
from rusd.vendoring.sources import HERE, LOCKED, LOCKED_LIBRARIES, LOCKED_PIP, filled

SCRIPT = "rusd.sh"

_MODULES = ("install_variables", "pip_download", "sharing", "installer")


def server_files(pin: Pin) -> dict[str, bytes]:
    """Return the script, and the wheel if the pin has one."""
    entries = [entry for entry in LOCKED if entry != LOCKED_PIP] if pin.is_git else LOCKED_LIBRARIES
    requirements = "\n".join(entries)
    text = filled(
        SCRIPT,
        # Projects with the same pin share one install.  Spell checkers find words in a shorter hash.
        name=hashlib.sha256(f"{pin.source} {pin.sha256} {requirements}".encode()).hexdigest()[:32],
        source=shlex.quote(pin.source),
        sha256=shlex.quote(pin.sha256),
        pip=shlex.quote(LOCKED_PIP.replace(" \\\n", "\n")),
        default_index=shlex.quote(default_index()),
        installer=_installer(),
        requirements=requirements,
    )
    script = {SCRIPT: f"#!/bin/sh\n{header('#')}{text}".encode()}
    return script | {pin.source: pin.wheel} if pin.wheel else script


def _installer() -> str:
    """Join the installer's modules into one program, in which they need not import each other."""
    text = "\n\n".join((HERE / f"{name}.py").read_text() for name in _MODULES)
    return re.sub(r"(?m)^from rusd\S* import (\([^)]*\)|.*)\n", "", text).rstrip()


@functools.cache
def default_index() -> str:
    """Return the URL of the index that is built into pip and uv, or "" if neither is here.

    The maintainer's own settings don't count, because contributors may have no access to that mirror.
    """
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    folders = bundled, Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled)
    packages: list[Path | zipfile.Path] = [
        zipfile.Path(wheel, "pip/") for folder in folders for wheel in folder.glob("pip-*.whl")
    ]
    if (installed := importlib.util.find_spec("pip")) and installed.origin:
        packages.append(Path(installed.origin).parent)
    for package in packages:
        with suppress(OSError):
            source = (package / "_internal/models/index.py").read_text()
            if found := re.search(r'\bPyPI = PackageIndex\(\s*"(https://[\w.]+/)"', source):
                return f"{found[1]}simple"
    with suppress(OSError, subprocess.CalledProcessError):
        usage = subprocess.check_output(["uv", "pip", "install", "--help"], text=True)  # noqa: S607
        if found := re.search(r"by\s+default:\s+<(https://[\w./]+)>", usage):
            return found[1]
    return ""
