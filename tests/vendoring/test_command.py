"""``rusd vendor``: which server it pins, and which files it writes."""

import functools
import hashlib
import json
import os
import subprocess
import threading
import zipfile
from configparser import ConfigParser
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from rusd.vendoring import pins
from rusd.vendoring.command import main
from rusd.vendoring.sources import LOCKED, ROOT

COMMIT = "0123456789" * 4
URL = f"git+https://example.invalid/rusd.git@{COMMIT}"


@pytest.fixture(autouse=True)
def module(tmp_path, monkeypatch):
    (folder := tmp_path / "module").mkdir()
    (folder / "go.mod").write_text("module example.invalid/lib\n\ngo 1.22\n")
    monkeypatch.chdir(folder)
    return folder


def vendor(source=URL, folder="kit"):
    return main(["go", folder, f"--from={source}"])


def files_in(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def pinned(folder):
    lines = (folder / "rusd.sh").read_text().splitlines()
    return next(line for line in lines if line.startswith("source=")).removeprefix("source=").strip("'")


def git(folder, *arguments):
    author = ("-c", "user.name=test", "-c", "user.email=test@example.invalid")
    return subprocess.check_output(["git", *author, *arguments], cwd=folder, text=True).strip()


def small_wheel(folder, version="1"):
    with zipfile.ZipFile(path := folder / f"rusd-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr("rusd/__init__.py", f"{version}\n")
    return path


def test_each_file_says_that_it_is_generated(module, capsys):
    assert vendor(folder="internal/rusdtest") == 0
    assert 'import "example.invalid/lib/internal/rusdtest"' in capsys.readouterr().out
    written = files_in(module / "internal" / "rusdtest")
    assert {"rusd.sh", "pin.go", "start.go"} < set(written)
    for name, content in written.items():
        assert name in ("rusd.sh", ".gitattributes") or (
            name.endswith(".go") and not name.endswith("_test.go")
        )
        assert b"DO NOT EDIT" in content[:200] and b"Apache-2.0" in content[:200]
    assert (module / "go.mod").read_text() == "module example.invalid/lib\n\ngo 1.22\n"


@pytest.mark.parametrize(
    ("source", "url"),
    [
        ("git+https://ann:SECRET@example.invalid/rusd.git", "https://example.invalid/rusd.git"),
        ("https://SECRET@example.invalid:8443/rusd", "https://example.invalid:8443/rusd"),
        ("rusd @ git+https://a:SE@SECRET@example.invalid/rusd", "https://example.invalid/rusd"),
        ("git+ssh://git:SECRET@example.invalid/rusd.git", "ssh://git@example.invalid/rusd.git"),
        ("git@example.invalid:team/rusd.git", "ssh://git@example.invalid/team/rusd.git"),
    ],
)
@pytest.mark.parametrize("ending", ["", "?token=SECRET#egg=rusd"])
def test_a_pin_has_no_password_or_token(module, capsys, source, url, ending):
    assert vendor(f"{source}@{COMMIT}{ending}") == 0
    assert pinned(module / "kit") == f"git+{url}@{COMMIT}"
    assert "SECRET" not in f"{files_in(module / 'kit')} {capsys.readouterr()}"


@pytest.mark.parametrize("url", ["https://ann:SECRET@example.invalid/rusd.git", "file:///home/ann/rusd"])
def test_the_default_pin_is_the_installed_commit_unless_the_source_is_local(tmp_path, monkeypatch, url):
    (info := tmp_path / "rusd-1.dist-info").mkdir()
    (info / "direct_url.json").write_text(
        json.dumps({"url": url, "vcs_info": {"vcs": "git", "commit_id": COMMIT}})
    )
    monkeypatch.setattr(pins, "ROOT", tmp_path)
    pin = pins.default_pin()
    if url.startswith("https"):
        assert pin.source == URL
    else:
        assert pin.wheel and "not installed from a remote git repository" in pin.notes[0]


@pytest.mark.parametrize(
    ("remote", "url"),
    [
        ("https://ann:SECRET@example.invalid/rusd.git?token=SECRET", "https://example.invalid/rusd.git"),
        ("https://SECRET@example.invalid:8443/rusd", "https://example.invalid:8443/rusd"),
        ("git@example.invalid:team/rusd.git", "ssh://git@example.invalid/team/rusd.git"),
        ("https://SECRET/x@example.invalid/rusd.git", None),
        ("ann:SECRET@example.invalid:rusd.git", None),
        ("/home/ann/rusd", None),
        ("https://mirrored.invalid/rusd.git", "https://mirrored.invalid/rusd.git"),
        ("alias:rusd.git", "https://example.invalid/rusd.git"),
    ],
)
def test_the_advice_pins_the_commit_of_the_clone(tmp_path, monkeypatch, remote, url):
    clone = tmp_path / "my clone"
    (clone / "rusdtest").mkdir(parents=True)
    (clone / "rusdtest" / "go.mod").touch()
    for step in ("init", "-q"), ("add", "."), ("commit", "-qm", "rusd"), ("remote", "add", "origin", remote):
        git(clone, *step)
    git(clone, "config", "url.https://private.invalid/SECRET/.insteadOf", "https://mirrored.invalid/")
    git(clone, "config", "url.https://example.invalid/.insteadOf", "alias:")
    source = f"git+{url}@{git(clone, 'rev-parse', 'HEAD')}" if url else "git+URL."
    (info := tmp_path / "rusd-1.dist-info").mkdir()
    (info / "direct_url.json").write_text(json.dumps({"url": clone.as_uri(), "dir_info": {}}))
    monkeypatch.setattr(pins.wheel, "pack", lambda: b"wheel")
    monkeypatch.setattr(pins, "ROOT", tmp_path)
    (note,) = pins.default_pin().notes
    assert f"--from {source}" in note and "SECRET" not in note
    assert ("is pushed" in note) == bool(url)

    git(clone, "update-ref", "refs/remotes/origin/main", "HEAD")
    monkeypatch.setattr(pins, "ROOT", clone)
    assert pins.default_pin().notes[0].endswith(f"--from {source}")
    assert not url or pins.pin_for(source).source == source


def test_a_branch_or_tag_is_pinned_as_its_commit(module, tmp_path, capsys):
    git(tmp_path, "init", "--quiet", "--initial-branch=main", "origin")
    origin, commits = tmp_path / "origin", []
    for tag in "v1", "v2":
        git(origin, "commit", "--quiet", "--allow-empty", "-m", tag)
        git(origin, "tag", "--annotate", "-m", tag, tag)
        commits.append(git(origin, "rev-parse", "HEAD"))
    url = f"git+{origin.as_uri()}"
    for source, commit in (f"{url}@v1", commits[0]), (f"{url}@main", commits[1]), (origin, commits[1]):
        assert vendor(source) == 0
        assert pinned(module / "kit") == f"{url}@{commit}"
    assert vendor(f"{url}@v3") == 1
    assert "has no branch or tag 'v3'" in capsys.readouterr().err


def test_a_wheel_at_a_url_is_pinned_by_its_hash(module, tmp_path):
    wheel = small_wheel(tmp_path)
    with HTTPServer(
        ("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=tmp_path)
    ) as server:
        (thread := threading.Thread(target=server.handle_request)).start()
        assert vendor(url := f"http://127.0.0.1:{server.server_port}/{wheel.name}") == 0
        thread.join()
    assert pinned(module / "kit") == url
    assert hashlib.sha256(wheel.read_bytes()).hexdigest() in (module / "kit" / "rusd.sh").read_text()


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("rusd", "not a package name"),
        ("rusd==0.7.0", "not a package name"),
        ("ftp://example.invalid/rusd.git", "use https://"),
        ("https://example.invalid/rusd-1-py3-none-any.whl?token=SECRET", "download the wheel"),
        ("https://ann:SECRET/x@example.invalid/rusd.git", "escape those as %2F"),
        ("file://ann:SECRET@/nowhere/rusd.git", "git can't read"),
    ],
)
def test_an_invalid_source_writes_nothing(module, capsys, source, text):
    assert vendor(source) == 1
    assert text in (message := capsys.readouterr().err) and "SECRET" not in message
    assert os.listdir(module) == ["go.mod"]


def test_an_update_replaces_only_rusds_files(module, tmp_path):
    assert vendor(small_wheel(tmp_path, "1")) == 0
    kit = module / "kit"
    (kit / "retired.go").write_bytes((kit / "pin.go").read_bytes())
    (kit / "mine.go").write_text("package rusdtest\n")
    own_wheel = small_wheel(kit, "3")
    assert vendor(small_wheel(tmp_path, "2")) == vendor(tmp_path / "rusd-2-py3-none-any.whl", "new") == 0
    own = {"mine.go": b"package rusdtest\n", own_wheel.name: own_wheel.read_bytes()}
    assert files_in(kit) == files_in(module / "new") | own


@pytest.mark.parametrize(
    ("name", "content", "text"),
    [
        ("start.go", "package rusdtest\n", "files that rusd did not write: start.go"),
        ("rusd-1-py3-none-any.whl", "mine", "files that rusd did not write: rusd-1"),
        ("rusd.sh", None, "files that rusd did not write: rusd.sh"),
        ("util.go", "package util\n", "already contains the Go package util"),
    ],
)
def test_a_users_file_is_never_overwritten(module, tmp_path, capsys, name, content, text):
    (kit := module / "kit").mkdir()
    (kit / name).symlink_to(module / "go.mod") if content is None else (kit / name).write_text(content)
    before = files_in(kit)
    assert vendor(small_wheel(tmp_path)) == 1
    assert text in capsys.readouterr().err
    assert files_in(kit) == before


def test_a_checkout_with_other_line_endings_keeps_the_script_and_the_wheel(module, tmp_path):
    (module / ".gitattributes").write_text("* text eol=crlf\n")
    wheel = small_wheel(tmp_path)
    assert vendor(wheel) == 0
    for step in (
        ("init", "--quiet"),
        ("add", "."),
        ("commit", "--quiet", "-m", "add"),
        ("clone", "-q", ".", "../clone"),
    ):
        git(module, *step)
    for name in "rusd.sh", wheel.name:
        assert (tmp_path / "clone/kit" / name).read_bytes() == (module / "kit" / name).read_bytes()


def test_only_rusds_files_are_marked_as_generated(module, tmp_path):
    git(module, "init", "--quiet")
    assert vendor(small_wheel(tmp_path)) == 0
    names = os.listdir(module / "kit")
    lines = git(module / "kit", "check-attr", "linguist-generated", "mine.go", *names).splitlines()
    assert [line.split()[-1] for line in lines] == ["unspecified"] + ["true"] * len(names)


def test_an_old_go_line_is_refused(module, capsys):
    (module / "go.mod").write_text("module lib\n\ngo 1.15\n")
    assert vendor() == 1
    assert "go mod edit -go=1.16" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("folder", "package"),
    [
        ("src/test/java/com/example/rusd", "com.example.rusd"),
        ("core/src/testFixtures/java/io/java/test", "io.java.test"),
        ("javatests/org/test/rusd", "org.test.rusd"),
        ("src/integration-test/kotlin/org/test/rusd", "org.test.rusd"),
        ("lib/rusd", None),
        ("src/test/java", None),
        ("src/test/java/my-tests", None),
        ("src/test/java/org/native", None),
    ],
)
def test_the_folder_determines_the_java_package(module, capsys, folder, package):
    assert main(["java", folder, f"--from={URL}"]) == (0 if package else 1)
    if package:
        assert f"\npackage {package};" in (module / folder / "Etcd.java").read_text()
        assert str(module).encode() not in b"".join(files_in(module / folder).values())
    else:
        assert "does not map to a valid Java package" in capsys.readouterr().err


def test_files_that_git_ignores_get_a_warning(module, tmp_path, capsys):
    git(module, "init", "--quiet")
    (module / ".gitignore").write_text("*.whl\n")
    assert vendor(small_wheel(tmp_path)) == 0
    assert "git ignores rusd-1-py3-none-any.whl" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("system", "machine"),
    [("linux", "x86_64"), ("linux", "aarch64"), ("darwin", "arm64"), ("darwin", "x86_64")],
)
def test_the_lock_file_has_each_requirement_once_and_a_cap_holds_back_only_its_platform(system, machine):
    def applies(requirement):
        platform = {"sys_platform": system, "platform_machine": machine}
        return not requirement.marker or requirement.marker.evaluate(platform)

    assert all("--hash=sha256:" in entry and "://" not in entry for entry in LOCKED)
    pins = list(filter(applies, (Requirement(entry.partition("\\")[0]) for entry in LOCKED)))
    locked = {pin.name: str(pin.specifier).removeprefix("==") for pin in pins}
    assert len(locked) == len(pins)
    setup = ConfigParser()
    setup.read(ROOT / "setup.cfg")
    for wanted in map(Requirement, setup["options"]["install_requires"].strip().splitlines()):
        is_allowed = locked[canonicalize_name(wanted.name)] in wanted.specifier
        assert is_allowed == applies(wanted), f"run scripts/lock for {wanted}"
