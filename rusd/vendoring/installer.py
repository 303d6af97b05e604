"""Installs the pinned rusd into a virtual environment.

This program is copied into ``rusd.sh``, so it can use only the standard library.
"""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

_FOR_PROJECT = re.compile(
    r"PYTHON|PIP_|UV_|RUSD_|ETCD_|VIRTUAL_ENV|GIT_(DIR|WORK_TREE|INDEX_FILE|OBJECT_DIR)"
)
_FOR_DOWNLOADS = re.compile(
    r"(PIP|UV)_.*(INDEX|FIND_LINKS|CERT|TLS|PROXY|HOST|TIMEOUT|RETRIES|KEYRING|OFFLINE|CACHE|CONFIG_FILE)"
)
_SHOWN_LINES = 15


class InstallError(Exception):
    """The installation failed.  The message says what is missing."""


class Installer:
    """Installs rusd from ``source``, and the libraries in ``requirements``, into ``folder``."""

    def __init__(self, folder: Path, source: str, requirements: str, lock: int) -> None:
        self._folder = folder
        self._source = source
        self._requirements = requirements
        self._lock = lock
        self._advice = ""  # shown if the current step fails
        self._python = str(folder / "bin" / "python")
        self._variables = {
            name: value
            for name, value in os.environ.items()
            if _FOR_DOWNLOADS.match(name) or not _FOR_PROJECT.match(name)
        } | {"GIT_TERMINAL_PROMPT": "0", "PIP_REQUIRE_HASHES": "0", "PIP_DISABLE_PIP_VERSION_CHECK": "1"}

    def install(self, uv: str) -> None:
        """Install with ``uv`` if given, falling back to pip.  Raises :class:`InstallError` on failure."""
        # The real path includes the version, so the script sees a broken link after a Python upgrade.
        python = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
        uv_problem = ""
        if uv:
            try:
                self._install_with(
                    [uv, "venv", "--no-project", "--python", python],
                    [uv, "pip", "install", "--python", self._python, *self._pass_index_to_uv()],
                )
            except InstallError as error:  # pip may still work, because only pip reads pip.conf
                uv_problem = f"{error}\n"
            else:
                return
        try:
            self._install_with(
                [python, "-m", "venv"], [self._python, "-m", "pip", "install", "--no-user", "--no-compile"]
            )
        except InstallError as error:
            raise InstallError(f"{uv_problem}{error}\n{self._advice}") from None

    def check(self) -> None:
        """Start a server once, which also caches the bytecode of its modules."""
        self._run(str(self._folder / "bin" / "rusd"), "run", "--", "/bin/sh", "-c", ":")

    def _pass_index_to_uv(self) -> list[str]:
        """Pass pip's index settings on to uv, unless uv has its own.  Return additional flags for uv."""
        variables = self._variables
        if any(re.fullmatch("UV_(DEFAULT_INDEX|INDEX|INDEX_URL|FIND_LINKS)", name) for name in variables):
            return []
        for name in ("INDEX_URL", "EXTRA_INDEX_URL"):  # not as flags, because they may contain a password
            if value := variables.get(f"PIP_{name}"):
                variables.setdefault(f"UV_{name}", value)
        if variables.get("PIP_NO_INDEX", "").lower() not in ("1", "true", "yes", "on"):
            return []
        return [
            "--no-index",
            *(f"--find-links={each}" for each in variables.get("PIP_FIND_LINKS", "").split()),
        ]

    def _install_with(self, create: list[str], install: list[str]) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)  # the remains of an interrupted install
        self._advice = "Install uv, or Python with the venv module (python3-venv on Debian and Ubuntu)."
        self._run(*create, str(self._folder))
        self._advice = (
            "This step needs a package index. For a mirror or a proxy, set PIP_INDEX_URL or HTTPS_PROXY. "
            "If your tests have no network, run `sh rusd.sh --install` in the helper's folder first."
        )
        is_git = self._source.startswith("git+")
        listed = self._folder / "requirements.txt"
        listed.write_text(self._requirements + ("" if is_git else f"\nrusd @ {self._source}\n"))
        self._run(*install, "--no-deps", "--require-hashes", "-r", listed.as_uri())
        if is_git:  # a commit has no hash that pip can check, and the requirements include its build tool
            self._advice = "This step needs git access to the repository, without a password prompt."
            self._run(*install, "--no-deps", "--no-build-isolation", self._source)

    def _run(self, *command: str) -> None:
        done = subprocess.run(  # noqa: S603
            command,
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


def _checked_source(source: str, sha256: str, here: Path) -> str:
    """Return the source in pip's syntax, including the hash for a wheel.

    Raises :class:`InstallError` if git or the local wheel is missing, or the wheel is damaged.
    """
    if source.startswith("git+"):
        if not shutil.which("git"):
            raise InstallError("the project pins a git commit, but git is not on PATH.")
        return source
    if "://" not in source:
        wheel = here / source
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


def _install_once(folder: Path, source: str, uv: str, requirements: str) -> None:
    """Install rusd, unless another process did so while this one was waiting for the lock."""
    folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if folder.parent.stat().st_uid != os.geteuid():
        raise InstallError(
            f"{folder.parent} belongs to another user. Set RUSD_CACHE_DIR to a folder that you own."
        )
    os.umask(0o077)
    marker, content = folder / "installed", os.fsencode(folder) + b"\n"
    with open(f"{folder}.lock", "a+", encoding="utf-8") as lock:
        has_waited = _acquire(lock.fileno())
        is_marked = marker.exists() and marker.read_bytes() == content
        if is_marked and all(os.access(folder / "bin" / name, os.X_OK) for name in ("python", "rusd")):
            return
        lock.seek(0)
        if has_waited and (problem := lock.read()):  # so that the waiting processes don't each retry
            raise InstallError(problem)
        lock.truncate(0)
        sys.stderr.write(f"Installing rusd into {folder} (only the first time)\n")
        marker.unlink(missing_ok=True)
        installer = Installer(folder, source, requirements, lock.fileno())
        try:
            installer.install(uv)
            installer.check()
            marker.write_bytes(content)
        except InstallError as error:
            lock.write(str(error))
            lock.flush()
            raise
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # git may have started a daemon, which has inherited the lock


def main() -> None:
    """Install rusd, or exit with an error message."""
    folder, source, sha256, here, uv, requirements = sys.argv[1:]  # `here` is the folder of the script
    try:
        _install_once(Path(folder), _checked_source(source, sha256, Path(here)), uv, requirements)
    except InstallError as error:
        sys.exit(f"rusd can't be installed: {error}")
    except OSError as error:
        sys.exit(f"rusd can't be installed: {error}. To use another folder, set RUSD_CACHE_DIR.")
    except KeyboardInterrupt:
        sys.exit("Installation of rusd was interrupted. The next run will start it again.")


if __name__ == "__main__":
    main()
