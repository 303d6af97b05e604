"""Installs the pinned rusd into a virtual environment.

This program is copied into ``rusd.sh``, so it can use only the standard library.
"""

import contextlib
import fcntl
import hashlib
import importlib.util
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from rusd.vendoring.install_variables import install_variables
from rusd.vendoring.pip_download import DownloadError, PipDownload, is_enabled, pip_settings
from rusd.vendoring.sharing import (
    copy_python,
    find_shareable_python,
    is_portable,
    is_public,
    is_shareable,
    publish,
    umask,
)

_NEEDS_INDEX = (
    "This step needs a package index. For a mirror or a proxy, set PIP_INDEX_URL or HTTPS_PROXY. "
    "If your tests have no network, run `sh rusd.sh --install` in the helper's folder first."
)
_LINK_STDLIB = "import os, sys; os.symlink(os.path.dirname(os.__file__), sys.prefix + '/stdlib')"
_SHOWN_LINES = 15


class InstallError(Exception):
    """The installation failed.  The message says what is missing."""


class Installer:
    """Installs rusd from ``source``, and the libraries in ``requirements``, into ``folder``.

    If Python has no pip, the requirement ``pip`` is downloaded from the user's index or ``default_index``.
    The methods raise :class:`InstallError` on failure.
    """

    def __init__(
        self,
        folder: Path,
        source: str,
        requirements: str,
        lock: int,
        *,
        pip: str = "",
        default_index: str = "",
    ) -> None:
        self._folder = folder
        self._source = source
        self._requirements = requirements
        self._pip = pip
        self._default_index = default_index
        self._lock = lock
        self._advice = ""  # shown if the current step fails
        self._python = str(folder / "bin" / "python")
        # The real path includes the version, so the script sees a broken link after a Python upgrade.
        self._base_python = Path(getattr(sys, "_base_executable", sys.executable)).resolve()
        self._variables = install_variables(os.environ)
        # Bytecode that was written with our umask would be unreadable for other users of the same Python.
        self._variables["PYTHONDONTWRITEBYTECODE"] = "1"

    def install(self, uv: str) -> None:
        """Install for the current user, with the program ``uv`` unless that is empty."""
        self._install(uv, self._base_python)

    def install_for_all(self, uv: str) -> None:
        """Install and check rusd for all users, with another Python if they can't run this one."""
        python = self._base_python
        self._variables["UV_LINK_MODE"] = "copy"  # a link has the owner and the mode of uv's cache
        is_reachable = is_public(self._folder.parent)
        if is_shareable(python) or not is_reachable:
            self._install(uv, python)
        elif is_portable(python):
            self._install(uv, python, copies_python=True)
        elif not self._install_with_shareable_python(uv):
            self._install(uv, python)
            sys.stderr.write(
                f"Warning: other users can't run this install, because {python} is private, or not only "
                f"root can change it. Install the system's Python 3.15 or newer, and delete {self._folder}.\n"
            )
        self._run(self._python, "-c", _LINK_STDLIB)  # tells rusd.sh what else to check
        if is_reachable:  # other users can't write bytecode, and an image's layers may change file times
            flags = ["-qf", "-j2", "--invalidation-mode=checked-hash", "-x", "/(pip|setuptools|_tests)/"]
            with contextlib.suppress(InstallError):  # without bytecode, rusd only starts more slowly
                self._run(self._python, "-m", "compileall", *flags, str(self._folder / "lib"))
        self.check()
        with contextlib.suppress(PermissionError):  # some file systems have no modes
            publish(self._folder)

    def _install_with_shareable_python(self, uv: str) -> bool:
        """Return whether that worked.  For example, a compiled wheel needs one version of Python."""
        with contextlib.suppress(InstallError):
            if python := find_shareable_python():
                self._install(uv, python)
                return True
        return False

    def _install(self, uv: str, python: Path, *, copies_python: bool = False) -> None:
        """Install with ``uv`` if given, falling back to pip, because only pip reads pip.conf."""
        problems = []
        for uses_uv in (True, False) if uv else (False,):
            shutil.rmtree(self._folder, ignore_errors=True)  # the remains of an interrupted install
            self._folder.mkdir(mode=0o700)
            self._advice = "Install uv, or Python with the venv module (python3-venv on Debian and Ubuntu)."
            base = str(copy_python(python, self._folder / "python") if copies_python else python)
            try:
                self._install_with(self._prepare_uv(uv, base) if uses_uv else self._prepare_pip(base))
            except (InstallError, DownloadError) as error:
                problems.append(str(error))
            else:
                return
        raise InstallError("\n".join([*problems, self._advice]))

    def check(self) -> None:
        """Start a server once, which also caches the bytecode of its modules."""
        self._variables.pop("PYTHONDONTWRITEBYTECODE", None)
        with umask(0o022):
            self._run(str(self._folder / "bin" / "rusd"), "run", "--", "/bin/sh", "-c", ":")

    def _prepare_uv(self, uv: str, python: str) -> list[str]:
        """Create the virtual environment with uv, and return the command that installs into it."""
        with contextlib.suppress(InstallError):  # a version manager's shim may work only in the project
            flags = ["--quiet", "--no-project", "--no-config", "--python", python]
            found = self._run(uv, "run", *flags, "/bin/sh", "-c", 'printf %s "$UV"', folder=None)
            uv = found if os.path.isfile(found) else uv
        self._run(uv, "venv", "--no-project", "--allow-existing", "--python", python, str(self._folder))
        return [uv, "pip", "install", "--python", self._python, *self._pass_index_to_uv()]

    def _prepare_pip(self, python: str) -> list[str]:
        """Create the virtual environment without uv, and return the command that installs into it."""
        uv_index = self._variables.get("UV_DEFAULT_INDEX") or self._variables.get("UV_INDEX_URL")
        if uv_index and "index-url" not in pip_settings(self._variables):
            self._variables["PIP_INDEX_URL"] = re.sub(r"^[\w.-]+=", "", uv_index)  # uv allows NAME=URL
        try:
            self._run(python, "-m", "venv", str(self._folder))
            pip = [self._python, "-m", "pip"]
        except InstallError:  # on Debian, ensurepip is in a separate package
            self._run(python, "-m", "venv", "--without-pip", str(self._folder))
            pip = self._pip_without_ensurepip()
        return [*pip, "install", "--no-user", "--no-compile"]

    def _pip_without_ensurepip(self) -> list[str]:
        if importlib.util.find_spec("pip"):
            pip = [sys.executable, "-sm", "pip", "--python", self._python]
            with contextlib.suppress(InstallError):  # an old pip doesn't have that flag
                self._run(*pip, "--version")
                return pip
        if not self._pip:
            raise InstallError("this Python has no pip.")
        self._advice = _NEEDS_INDEX
        download = PipDownload(self._pip, self._default_index, self._variables)
        (wheel := self._folder / download.name).write_bytes(download.content())
        shutil.unpack_archive(wheel, next(self._folder.glob("lib/*/site-packages")), "zip")
        wheel.unlink()
        return [self._python, "-m", "pip"]

    def _pass_index_to_uv(self) -> list[str]:
        """Pass pip's index settings on to uv, unless uv has its own.  Return additional flags for uv."""
        variables = self._variables
        if any(re.fullmatch("UV_(DEFAULT_INDEX|INDEX|INDEX_URL|FIND_LINKS)", name) for name in variables):
            return []
        for name in ("INDEX_URL", "EXTRA_INDEX_URL"):  # not as flags, because they may contain a password
            if value := variables.get(f"PIP_{name}"):
                variables.setdefault(f"UV_{name}", value)
        if not is_enabled(variables.get("PIP_NO_INDEX", "")):
            return []
        return [
            "--no-index",
            *(f"--find-links={each}" for each in variables.get("PIP_FIND_LINKS", "").split()),
        ]

    def _install_with(self, install: list[str]) -> None:
        self._advice, source = _NEEDS_INDEX, self._source
        is_git = source.startswith("git+")
        listed = self._folder / "requirements.txt"
        listed.write_text(self._requirements + ("" if is_git else f"\nrusd @ {source}\n"))
        self._run(*install, "--no-deps", "--require-hashes", "-r", listed.as_uri())
        if is_git:  # a commit has no hash that pip can check, and the requirements include its build tool
            self._advice = "This step needs git access to the repository, without a password prompt."
            self._run(*install, "--no-deps", "--no-build-isolation", source)

    def _run(self, *command: str, folder: str | None = "/") -> str:
        """Return a command's output.  In the root folder, uv doesn't find the project's configuration."""
        done = subprocess.run(  # noqa: S603
            command,
            cwd=folder,
            env=self._variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=[self._lock],  # so that the next install waits for this command, even if we are killed
            check=False,
        )
        if done.returncode:
            name = " ".join([os.path.basename(command[0]), *command[1:3]])
            lines = done.stdout.decode(errors="replace").strip().splitlines()[-_SHOWN_LINES:]
            raise InstallError("\n    ".join([f"`{name}` failed:", *lines]))
        return os.fsdecode(done.stdout)


def _checked_source(source: str, sha256: str, here: Path) -> str:
    """Return the source in pip's syntax, including the hash for a wheel.

    Raises :class:`InstallError` if git or the local wheel is missing, or the wheel is damaged.
    """
    if source.startswith("git+"):
        if not shutil.which("git"):
            raise InstallError("the project pins a git commit, but git is not on PATH.")
        return source
    if "://" not in source:
        wheel = here.resolve() / source
        if not wheel.is_file() or hashlib.sha256(wheel.read_bytes()).hexdigest() != sha256:
            raise InstallError(
                f"{source} is missing or damaged. Restore it from git, or run `rusd vendor` again."
            )
        source = wheel.as_uri()
    return f"{source} --hash=sha256:{sha256}"


def _acquire(lock: int) -> bool:
    """Lock a file, and return whether this had to wait for another process."""
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return True
    return False


def _create_cache(servers: Path, *, is_shared: bool) -> None:
    """Create the folder for all installs.  The existing folders above it keep their modes."""
    with umask(0o022) if is_shared else contextlib.nullcontext():
        servers.mkdir(mode=0o700, parents=True, exist_ok=True)
    if servers.stat().st_uid != os.geteuid():
        raise InstallError(
            f"{servers} belongs to another user. Set RUSD_CACHE_DIR to a folder that you own, "
            "or run `sh rusd.sh --install` as root, with a RUSD_CACHE_DIR that root owns."
        )
    if is_shared and not servers.is_symlink():
        with contextlib.suppress(PermissionError):
            servers.chmod(0o755)  # each install and each log in it has a private mode of its own


def _open_private(path: str, flags: int) -> int:
    """Open the lock file, which holds the output of a failed install, and so perhaps a password."""
    file = os.open(path, flags | os.O_NOFOLLOW, 0o600)
    if os.fstat(file).st_uid != os.geteuid():
        raise InstallError(f"{path} belongs to another user. Delete it, or set RUSD_CACHE_DIR.")
    with contextlib.suppress(PermissionError):  # some file systems have no modes
        os.fchmod(file, 0o600)
    return file


def _install_once(folder: Path, make_installer: Callable[[int], Installer]) -> None:
    """Install rusd, unless another process did so while this one was waiting for the lock."""
    is_shared = os.geteuid() == 0 and bool(os.environ.get("RUSD_CACHE_DIR"))
    _create_cache(folder.parent, is_shared=is_shared)
    os.umask(0o077)
    marker, content = folder / "installed", os.fsencode(folder) + b"\n"
    with open(f"{folder}.lock", "a+", encoding="utf-8", opener=_open_private) as lock:
        has_waited = _acquire(lock.fileno())
        is_marked = (
            marker.exists() and folder.stat().st_uid == os.geteuid() and marker.read_bytes() == content
        )
        if is_marked and all(os.access(folder / "bin" / name, os.X_OK) for name in ("python", "rusd")):
            return
        lock.seek(0)
        if has_waited and (problem := lock.read()):  # so that the waiting processes don't each retry
            raise InstallError(problem)
        lock.truncate(0)
        sys.stderr.write(f"Installing rusd into {folder} (only the first time)\n")
        marker.unlink(missing_ok=True)
        installer = make_installer(lock.fileno())
        uv = "uv" if shutil.which("uv") else ""
        try:
            if is_shared:
                installer.install_for_all(uv)
            else:
                installer.install(uv)
                installer.check()
            with umask(0o022):
                marker.write_bytes(content)
        except InstallError as error:
            lock.write(str(error))
            lock.flush()
            raise
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # git may have started a daemon, which has inherited the lock


def main() -> None:
    """Install rusd, or exit with an error message."""
    script, folder, source, sha256, libraries, pip, default_index = sys.argv[1:]
    try:
        source = _checked_source(source, sha256, Path(script).parent)
        make = partial(Installer, Path(folder), source, libraries, pip=pip, default_index=default_index)
        _install_once(Path(folder), make)
    except InstallError as error:
        sys.exit(f"rusd can't be installed: {error}")
    except OSError as error:
        sys.exit(f"rusd can't be installed: {error}. To use another folder, set RUSD_CACHE_DIR.")
    except KeyboardInterrupt:
        sys.exit("Installation of rusd was interrupted. The next run will start it again.")


if __name__ == "__main__":
    main()
