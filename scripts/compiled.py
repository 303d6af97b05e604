"""Build the compiled wheel, or find the one that was built from the current source.

usage: compiled.py          print the folder that contains the compiled build, or nothing if there is none
       compiled.py build    make the build, and put its wheel into dist/

Run it with the Python of ``.venv``, because a compiled wheel works only with the Python that built it.
"""

import signal

if __name__ == "__main__" and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # so that Ctrl-C during the imports prints no traceback

import hashlib
import os
import shutil
import sys
import sysconfig
from pathlib import Path

# Lazy, because scripts/serve runs this script before each start.
lazy import compileall
lazy import subprocess
lazy import tempfile
lazy import zipfile

CHECKOUT = Path(__file__).resolve().parent.parent
SOURCES = (
    "rusd",
    "chaos",
    "etcdpb",
    "rusdtest",
    "LICENSE",
    "README.md",
    "pyproject.toml",
    "setup.cfg",
    "setup.py",
)
BUILDS = CHECKOUT / ".venv" / "rusd-compiled"
"""Contains the unpacked build, in a folder whose name is the hash of its source."""


def main(arguments: list[str]) -> None:
    """Run the command."""
    if arguments == ["build"]:
        build()
    elif arguments:
        sys.exit(__doc__)
    elif folder := current_build():
        print(folder)


def current_build() -> Path | None:
    """Return the folder of the build that matches the current source, if there is one."""
    return folder if BUILDS.is_dir() and (folder := BUILDS / digest(CHECKOUT)).is_dir() else None


def digest(checkout: Path) -> str:
    """Return a hash of a build's source files, its Python, and its optimization level."""
    target = (sysconfig.get_config_var("EXT_SUFFIX"), os.environ.get("RUSD_OPTIMIZE"))
    found = hashlib.sha256(repr(target).encode())
    for name in source_files(checkout):
        with open(os.path.join(checkout, name), "rb") as file:
            content = file.read()
        found.update(f"{name}\0{len(content)}\0".encode())
        found.update(content)
    return found.hexdigest()[:16]


def source_files(checkout: Path) -> list[str]:
    """Return the relative paths of the files that a build is made from.

    They are strings, because ``pathlib`` would add 25 ms to every run of ``scripts/serve``.
    """
    names = [name for name in SOURCES if (checkout / name).is_file()]
    for top in SOURCES:
        for folder, _, files in os.walk(checkout / top):
            inside = os.path.relpath(folder, checkout)
            names += [f"{inside}/{file}" for file in files if not file.endswith(".pyc")]
    return sorted(name for name in names if os.path.isfile(os.path.join(checkout, name)))


def build() -> None:
    """Compile a copy of the source, so that changes during the build can't get into it."""
    check_compiler()
    with tempfile.TemporaryDirectory(prefix="rusd-build-") as temporary:
        copy, wheels = copy_source(Path(temporary)), Path(temporary) / "wheels"
        print("Compiling rusd. This takes a few minutes.", file=sys.stderr, flush=True)
        command = [
            sys.executable,
            "-m",
            "pip",
            "wheel",
            "--quiet",
            "--disable-pip-version-check",
            "--no-deps",
        ]
        done = subprocess.run(
            [*command, f"--wheel-dir={wheels}", copy], env={**os.environ, "RUSD_COMPILE": "1"}, check=False
        )
        if done.returncode:
            sys.exit("rusd could not be compiled: see the message above. scripts/serve also runs without it.")
        (wheel,) = wheels.iterdir()
        with zipfile.ZipFile(wheel) as files:
            files.extractall(Path(temporary) / "unpacked")
        # As pip would.  Otherwise, with PYTHONDONTWRITEBYTECODE or as another user, every start would compile
        # the bytecode again.
        compileall.compile_dir(Path(temporary) / "unpacked", quiet=1)
        shutil.rmtree(BUILDS, ignore_errors=True)  # only the newest build is useful
        BUILDS.mkdir(parents=True)
        shutil.move(Path(temporary) / "unpacked", BUILDS / digest(copy))
        (CHECKOUT / "dist").mkdir(exist_ok=True)
        shutil.copy(wheel, CHECKOUT / "dist")
        print(f"Built dist/{wheel.name}. scripts/serve uses it until the source changes.", file=sys.stderr)


def copy_source(folder: Path) -> Path:
    """Copy the files that a wheel is made from into a new folder in ``folder``, and return its path."""
    copy = folder / "source"
    copy.mkdir()
    for name in SOURCES:
        place = CHECKOUT / name
        if place.is_dir():
            shutil.copytree(place, copy / name, ignore=shutil.ignore_patterns("__pycache__"))
        else:
            shutil.copy(place, copy)
    return copy


def c_compiler() -> str:
    """Return the name of the C compiler."""
    return (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]


def check_compiler() -> None:
    """Exit if there is no C compiler, or if Python's header files are missing."""
    compiler = c_compiler()
    # Not INCLUDEPY, because it names the folder for which Python was built, even if Python has been moved.
    headers = Path(sysconfig.get_path("include")) / "Python.h"
    if shutil.which(compiler) and headers.exists():
        return
    missing = f"the file {headers}" if shutil.which(compiler) else f"the C compiler {compiler}"
    sys.exit(
        f"Compiling rusd needs {missing}, which is missing. On Debian and Ubuntu, install it with:\n"
        "    sudo apt install gcc python3.15-dev\n"
        "scripts/serve can run rusd without compiling it."
    )


if __name__ == "__main__":
    try:
        if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
            signal.signal(signal.SIGINT, signal.default_int_handler)  # a build has to remove its files
        main(sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(130)
