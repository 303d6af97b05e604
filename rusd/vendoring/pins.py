"""Decides which server a project gets: a git commit, or a wheel with its hash.

A pin is never just the package name ``rusd``, because we don't own that name on any package index.  It never
contains a password or token, because the user commits it to version control.
"""

import hashlib
import io
import json
import os
import re
import shlex
import subprocess
import urllib.request
import zipfile
from contextlib import suppress
from http.client import HTTPException
from importlib.metadata import distributions
from pathlib import Path
from urllib.parse import unquote, urlsplit, urlunsplit

import attrs

from rusd.vendoring import wheel
from rusd.vendoring.sources import ROOT

_COMMIT = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_SCP_ADDRESS = re.compile(r"(?:git\+)?([\w.-]+@[\w.-]+):/?(.+)")  # such as git@example.com:team/rusd.git
_WHEEL_NAME = re.compile(r"rusd-[\w.+!-]+\.whl")
_OF_REPOSITORY = re.compile(r"GIT_(DIR|COMMON_DIR|WORK_TREE|INDEX_FILE|OBJECT_DIRECTORY)")
_SECONDS = 120
_LOCAL_PIN_NOTE = (
    "The pin is a path on this machine. For other contributors, pass a URL or a wheel to --from."
)


@attrs.frozen
class Pin:
    """The exact rusd version that a project installs.  ``notes`` are printed for the user."""

    source: str  # a git URL with a commit, the URL of a wheel, or the name of the wheel in `wheel`
    sha256: str = ""  # of the wheel
    wheel: bytes = b""  # the wheel's contents, if it is copied into the project
    notes: tuple[str, ...] = ()

    @property
    def is_git(self) -> bool:
        """Whether the server is built from a git commit."""
        return self.source.startswith("git+")


def default_pin() -> Pin:
    """Pin the commit that this rusd was installed from, or failing that, pack this rusd as a wheel."""
    clone, revision = ROOT, "HEAD"
    for installed in distributions(name="rusd", path=[str(ROOT)]):
        origin = json.loads(installed.read_text("direct_url.json") or "{}")
        if origin.get("vcs_info", {}).get("vcs") == "git" and urlsplit(origin["url"]).scheme != "file":
            return _git_pin(origin["url"], origin["vcs_info"]["commit_id"], origin.get("subdirectory", ""))
        if origin.get("url", "").startswith("file:"):
            clone = Path(unquote(urlsplit(origin["url"]).path))
            revision = origin.get("vcs_info", {}).get("commit_id", revision)
    content = wheel.pack()
    note = (
        f"That wheel is in the folder ({len(content) / 1e6:.1f} MB), because this rusd was not installed "
        f"from a remote git repository.\n{_how_to_pin(clone, revision)}"
    )
    return Pin(wheel.WHEEL_NAME, hashlib.sha256(content).hexdigest(), content, (note,))


def _how_to_pin(clone: Path, revision: str) -> str:
    """Return advice with the ``--from`` for a clone of rusd.  This doesn't use the network."""
    is_clone = (clone / ".git").exists() and (clone / "rusdtest" / "go.mod").exists()
    commit = _git_output(clone, "rev-parse", "--verify", revision) if is_clone else ""
    remotes = _git_output(clone, "remote").split() if commit else []
    urls = {name: url for name in remotes if (url := _public_url(_remote_url(clone, name)))}
    if not urls:
        return "To pin a commit instead, add --from git+URL."
    pushed = [
        name
        for name in urls
        if _git_output(clone, "for-each-ref", f"--contains={commit}", f"refs/remotes/{name}")
    ]
    remote = min(pushed or urls, key=lambda name: name != "origin")
    source = shlex.quote(f"git+{urls[remote]}@{commit}")
    lines = [f"To pin your clone's commit instead, run the command again with:\n\n    --from {source}"]
    if not pushed:
        lines.append(f"Make sure that this commit is pushed, because no known branch of {remote} has it.")
    if _git_output(clone, "status", "--porcelain", "--untracked-files=no"):
        lines.append("That leaves out the clone's uncommitted changes.")
    return "\n\n".join(lines)


def _remote_url(clone: Path, name: str) -> str:
    """Return a remote's URL.  Expand only an alias, because ``insteadOf`` may name a private mirror."""
    written = _git_output(clone, "config", "--get-all", f"remote.{name}.url").partition("\n")[0]
    is_complete = "://" in written or _SCP_ADDRESS.fullmatch(written)
    return written if is_complete else _git_output(clone, "remote", "get-url", name)


def _git_output(clone: Path, *arguments: str) -> str:
    """Return the output of a git command, or "" if it fails."""
    # In a git hook, these variables refer to the user's project.
    variables = {name: value for name, value in os.environ.items() if not _OF_REPOSITORY.fullmatch(name)}
    command = ["git", "--no-optional-locks", "-C", str(clone), *arguments]
    try:
        return os.fsdecode(subprocess.check_output(command, env=variables, stderr=subprocess.DEVNULL)).strip()  # noqa: S603
    except OSError, subprocess.CalledProcessError:
        return ""


def _public_url(remote: str) -> str:
    """Return a remote's URL without credentials, or "" if it is local, or might still contain some."""
    if address := re.fullmatch(r"((?:[\w.-]+@)?[\w.-]+):(?!//|:)/?([^@]+)", remote):
        remote = f"ssh://{address[1]}/{address[2]}"
    is_plain = re.fullmatch(r"(https?|ssh)://([^/?#]*@)?([\w.-]+|\[[\w:]+\])(:\d+)?/[^@\s]*", remote)
    with suppress(ValueError):
        return _without_secrets(remote) if is_plain else ""
    return ""


def pin_for(source: str) -> Pin:
    """Return the pin for a ``--from`` value.  Raises :class:`ValueError` if the source can't be used."""
    source = re.sub(r"^rusd\s*@\s*(?=\S+://)", "", source.strip())  # as in a requirements file
    if address := _SCP_ADDRESS.fullmatch(source):
        source = f"ssh://{address[1]}/{address[2]}"
    if "://" not in source:
        return _local_pin(Path(source).expanduser())
    parts = urlsplit(source.removeprefix("git+"))
    if parts.scheme not in ("https", "http", "ssh", "file"):
        raise ValueError(f"--from can't use a URL with {parts.scheme}://; use https:// or ssh://")
    if not re.fullmatch(
        r"(.*@)?(\[.*\]|[^:]*)(:\d+)?", parts.netloc
    ):  # the message must not repeat a password
        raise ValueError(
            "the URL has an invalid port, or a password with / or #; escape those as %2F and %23"
        )
    if parts.path.endswith(".whl"):
        return _local_pin(Path(unquote(parts.path))) if parts.scheme == "file" else _remote_wheel_pin(source)
    path, _, revision = parts.path.partition("@")
    url = urlunsplit(parts._replace(path=path, fragment=""))
    subdirectory = re.search(r"subdirectory=([^&]*)", parts.fragment)
    return _git_pin(url, _commit_of(url, revision or "HEAD"), subdirectory[1] if subdirectory else "")


def _local_pin(path: Path) -> Pin:
    if path.is_file() and path.suffix == ".whl":
        content = path.read_bytes()
        return Pin(path.name, _hash_of_wheel(path.name, content), content, _notes_on_wheel(path.name))
    if not ((path / ".git").exists() or (path / "HEAD").is_file()):
        raise ValueError("--from needs a git URL, a git repository or a rusd wheel, not a package name")
    url = path.resolve().as_uri()
    return _git_pin(url, _commit_of(url, "HEAD"))


def _git_pin(url: str, commit: str, subdirectory: str = "") -> Pin:
    public = _without_secrets(url)
    notes = [_LOCAL_PIN_NOTE] if public.startswith("file:") else []
    if public != url or public.startswith("ssh:"):
        notes.append("The pin has no credentials, so contributors and CI need their own git access.")
    fragment = f"#subdirectory={subdirectory}" if subdirectory else ""
    return Pin(f"git+{public}@{commit}{fragment}", notes=tuple(notes))


def _without_secrets(url: str) -> str:
    """Strip a URL's credentials and query.  The user name may be a token, so it is kept only for SSH."""
    parts = urlsplit(url)
    user = f"{parts.username}@" if parts.username and parts.scheme == "ssh" else ""
    return f"{parts.scheme}://{user}{parts.netloc.rpartition('@')[2]}{parts.path}"


def _commit_of(url: str, revision: str) -> str:
    """Resolve a repository's branch or tag to its current commit."""
    if _COMMIT.fullmatch(revision):
        return revision
    public = _without_secrets(url)
    names = [revision, f"refs/tags/{revision}^{{}}", f"refs/tags/{revision}", f"refs/heads/{revision}"]
    try:
        done = subprocess.run(  # noqa: S603
            ["git", "ls-remote", "--", url, *names],  # noqa: S607
            capture_output=True,
            text=True,
            timeout=_SECONDS,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        raise ValueError(f"git is missing, or could not reach {public}; add @COMMIT to the URL") from None
    if done.returncode:
        reason = re.sub(r"\w+://[^\s'\"]+", public, done.stderr.strip().partition("\n")[0])
        raise ValueError(f"git can't read {public}: {reason}")
    commits = {name: commit for commit, name in map(str.split, done.stdout.splitlines())}
    for name in names:
        if name in commits:
            return commits[name]
    raise ValueError(f"{public} has no branch or tag {revision!r}; for a commit, use the full 40-digit hash")


def _remote_wheel_pin(source: str) -> Pin:
    url = source.partition("#")[0]
    if _without_secrets(url) != url:
        raise ValueError(
            "a wheel's URL can't contain credentials or a query, because they would be committed; "
            "download the wheel, and pass its path to --from"
        )
    try:
        with urllib.request.urlopen(url, timeout=_SECONDS) as response:  # noqa: S310 - the scheme is checked
            content = response.read()
    except (OSError, HTTPException) as error:
        raise ValueError(f"can't download {url}: {error}") from None
    name = unquote(os.path.basename(url))
    return Pin(url, _hash_of_wheel(name, content), notes=_notes_on_wheel(name))


def _hash_of_wheel(name: str, content: bytes) -> str:
    if not (_WHEEL_NAME.fullmatch(name) and zipfile.is_zipfile(io.BytesIO(content))):
        raise ValueError(f"{name} is not a rusd wheel, such as {wheel.WHEEL_NAME}")
    return hashlib.sha256(content).hexdigest()


def _notes_on_wheel(name: str) -> tuple[str, ...]:
    note = "This wheel is compiled, so it works only on the same platform and Python version."
    return () if name.endswith("-any.whl") else (note,)
