"""Create or update the checkout's virtual environment ``.venv``, with rusd installed from its source.

usage: environment.py [EXTRA ...]      EXTRA is an extra of setup.cfg, such as dev

The installation is editable, so the server always runs the source in the checkout.  It is updated when the
requirements or the Python version change, and when the checkout is moved.  If you created a ``.venv``
yourself, rusd is installed into it, provided that its Python works.
"""

import signal

if __name__ == "__main__" and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # so that Ctrl-C during the imports prints no traceback

import fcntl
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parent.parent
ENVIRONMENT = CHECKOUT / ".venv"
PYTHON = ENVIRONMENT / "bin" / "python"
RECORD = ENVIRONMENT / "rusd-installed.json"
"""The record of the installation.  It is written last, so it is missing after an interruption."""

INTERRUPTIONS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)

VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"


def main(extras: list[str]) -> None:
    """Install rusd and ``extras``, unless they are up to date."""
    if is_current(extras):
        return
    checkout = os.open(CHECKOUT, os.O_RDONLY)
    fcntl.flock(checkout, fcntl.LOCK_EX)  # the members of a cluster may be started together
    if not is_current(extras):
        install(extras)


def is_current(extras: list[str]) -> bool:
    """Return whether the last installation still matches the checkout, and includes ``extras``."""
    installed = read_record()
    if not installed or not PYTHON.exists():
        return False
    if os.environ.get("PYTHON") and f"python{VERSION}" not in installed["python"]:
        return False
    return installed == describe([*installed["extras"], *extras])


def install(extras: list[str]) -> None:
    """Install rusd and ``extras``.  Create a new environment if there is no working one."""
    extras = [*read_record().get("extras", []), *extras]
    RECORD.unlink(missing_ok=True)
    is_new = not is_usable()
    print(
        f"Installing rusd into {ENVIRONMENT} (only the first time, and when requirements change)",
        file=sys.stderr,
    )
    try:
        if is_new:
            create()
        elif not runs("import pip"):  # for example an environment made by uv
            require("ensurepip")
            run(PYTHON, "-m", "ensurepip")
        target = f"{CHECKOUT}[{','.join(extras)}]" if extras else str(CHECKOUT)
        # The newest version of a library may have no wheel, as on Intel Macs, and need Rust to build.
        options = ("--quiet", "--disable-pip-version-check", "--prefer-binary")
        run(PYTHON, "-m", "pip", "install", *options, "--editable", target)
        add_bytecode()
        RECORD.write_text(json.dumps(describe(extras)))
    except BaseException as error:
        if is_new:
            shutil.rmtree(ENVIRONMENT, ignore_errors=True)
        if isinstance(error, subprocess.CalledProcessError):
            sys.exit(
                "rusd could not be installed: see the message above. Run the same command again to retry."
            )
        raise


def add_bytecode() -> None:
    """Compile the source to bytecode, as pip does for installations that are not editable.

    With ``PYTHONDONTWRITEBYTECODE``, which many CI machines set, each start would take twice as long.
    """
    with suppress(subprocess.CalledProcessError):  # for example, a file is being edited
        run(PYTHON, "-m", "compileall", "-qq", CHECKOUT / "rusd", CHECKOUT / "etcdpb")


def is_usable() -> bool:
    """Return whether the environment has a working Python of a suitable version, and was not moved."""
    wanted = f"== ({VERSION.replace('.', ', ')})" if os.environ.get("PYTHON") else ">= (3, 15)"
    return runs(f"import sys; sys.exit(not sys.version_info[:2] {wanted})") and not was_moved()


def runs(code: str) -> bool:
    """Return whether the environment has a Python that runs ``code`` without an error."""
    try:
        return subprocess.run([PYTHON, "-c", code], stderr=subprocess.DEVNULL, check=False).returncode == 0
    except OSError:
        return False


def was_moved() -> bool:
    """Return whether the environment was created at a different path.

    Its commands contain the path of their Python, so moving it breaks them.
    """
    try:
        command = (ENVIRONMENT / "bin" / "pip").read_text()
    except OSError, UnicodeDecodeError:
        return False  # without pip, there are no commands that it installed
    folder = re.search(r"""/[^"'\n]*/bin(?=/python)""", command)
    # The same folder can have two paths, because of symbolic links.
    return not folder or os.path.realpath(folder[0]) != os.path.realpath(PYTHON.parent)


def create() -> None:
    """Create an empty environment, replacing any existing one."""
    require("venv", "ensurepip")
    run(sys.executable, "-m", "venv", "--clear", ENVIRONMENT)


def require(*modules: str) -> None:
    """Exit if this Python is missing one of ``modules``, which Debian puts in a separate package."""
    if any(find_spec(module) is None for module in modules):
        sys.exit(
            f"{sys.executable} can't create virtual environments: its venv module is missing or incomplete.\n"
            f"On Debian and Ubuntu, install it with: sudo apt install python{VERSION}-venv"
        )


def run(*command: str | Path) -> None:
    """Run a command.  Its output goes to standard error, because standard output belongs to the server.

    An interrupted command is killed along with all its child processes, because they would write to the
    environment while it is being removed or recreated.  That is why the command runs in its own session.
    """
    # An interruption has to wait until the id of the new process is known.
    signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTIONS)
    with subprocess.Popen(command, stdout=sys.stderr, start_new_session=True) as process:
        try:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, INTERRUPTIONS)
            # Wait() would miss a signal that arrived just before it.
            while (status := process.poll()) is None:
                time.sleep(0.02)
        except BaseException:
            with suppress(ProcessLookupError):  # it just exited
                os.killpg(process.pid, signal.SIGKILL)
            raise
    if status:
        raise subprocess.CalledProcessError(status, command)


def read_record() -> dict[str, list[str]]:
    """Return the saved :func:`describe` of the last installation, or an empty dict if there was none."""
    try:
        record: dict[str, list[str]] = json.loads(RECORD.read_text())
    except OSError, ValueError:
        return {}
    return record


def describe(extras: list[str]) -> dict[str, list[str]]:
    """Return everything that determines whether an installation must be updated."""
    files = [(CHECKOUT / name).read_bytes() for name in ("setup.cfg", "setup.py", "pyproject.toml")]
    return {
        "extras": sorted(set(extras)),
        "python": [os.path.realpath(PYTHON), *(path.name for path in ENVIRONMENT.glob("lib/python*"))],
        "source": [str(CHECKOUT), hashlib.sha256(b"".join(files)).hexdigest()],
    }


if __name__ == "__main__":
    for number in INTERRUPTIONS:
        if signal.getsignal(number) is signal.SIG_DFL:  # nohup ignores SIGHUP
            signal.signal(number, signal.default_int_handler)  # clean up as after Ctrl-C
    try:
        main(sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(130)
    except PermissionError as error:
        sys.exit(
            f"rusd could not be installed: {error.filename} belongs to another user. Run the command as that "
            "user, or in a copy of the checkout that you own."
        )
    except OSError as error:  # for example, the disk is full
        sys.exit(f"rusd could not be installed: {error}")
