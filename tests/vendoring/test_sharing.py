"""Root installs into a shared cache, and another user runs that install."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from rusd.vendoring.sharing import copy_python, find_shareable_python, publish, umask
from tests.support.prepare import SYSTEM_PYTHON
from tests.vendoring.test_script import Machine

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")]

USER, THIRD_USER = 65534, 65533


class Image(Machine):
    """A machine whose folders all users can enter, except for root's home."""

    def __init__(self, folder, python):
        super().__init__(folder)
        self.folder, self.cache, self.python = folder, folder / "opt" / "my cache", python
        self.home.chmod(0o700)
        self.use_python(python)

    def install(self, **options):
        done = self.run("--install", RUSD_CACHE_DIR=str(self.cache), **options)
        assert done.returncode == 0, done.stderr
        self.installed = Path(done.stdout).parent.parent
        return done.stderr

    def refusal(self):
        """Return why the user can't run the install, or None."""
        done = self.run("now", user=USER, RUSD_CACHE_DIR=str(self.cache), RUSD_NO_DOWNLOAD="1")
        assert done.stdout == ("" if done.returncode else "pinned now\n")
        return done.stderr or None


@pytest.fixture(scope="module")
def system_python():
    """A Python that all users can run, and only root can change.  If there is none, this makes a copy."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{os.defpath}:{sys.base_prefix}/bin")
        found = find_shareable_python()
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        if found is None:
            found = copy_python(SYSTEM_PYTHON, Path(folder, "python"))
            publish(Path(folder))
        yield found


@pytest.fixture
def image(system_python):
    with umask(0o022), tempfile.TemporaryDirectory(dir="/tmp") as folder:  # pytest's folders are private
        Path(folder).chmod(0o755)
        yield Image(Path(folder), system_python)


@pytest.mark.parametrize("mask", [0o077, 0o000])
def test_the_install_is_shared_but_not_its_log(image, mask):
    image.install(umask=mask)
    assert image.refusal() is None
    assert Path(f"{image.installed}.lock").stat().st_mode & 0o077 == 0
    assert "UV_LINK_MODE=copy" in (image.home / "seen").read_text()
    assert list(image.installed.glob("lib/__pycache__/module.*.pyc"))


def test_a_private_cache_keeps_its_earlier_installs_private(image):
    (image.cache / "servers").mkdir(0o700, parents=True)
    (earlier := image.cache / "servers" / "earlier").mkdir(0o700)
    image.install()
    assert image.refusal() is None
    assert earlier.stat().st_mode & 0o077 == 0


def test_an_install_that_a_third_user_could_change_is_refused(image):
    image.use_copy_of_python(python := image.folder / "python")
    (stdlib_module := next(python.glob("lib/*")) / "extra.py").touch()
    for name in "links", "disk", "disk/opt":
        (image.folder / name).mkdir()
    (image.folder / "opt").symlink_to("links/opt")
    (image.folder / "links/opt").symlink_to(image.folder / "disk/opt")
    image.install()
    above = [image.folder / "links", image.folder / "disk", image.cache, image.installed.parent]
    for path in (
        *above,
        image.installed,
        image.installed / "lib/module.py",
        python / "bin/python3",
        stdlib_module,
    ):
        mode = path.stat().st_mode
        for owner, bits in (0, 0o020), (0, 0o002), (THIRD_USER, 0):
            os.chown(path, owner, -1)
            path.chmod(mode | bits)
            assert f"/{path.name}\n" in image.refusal()
        os.chown(path, 0, -1)

    image.folder.chmod(0o1777)
    assert image.refusal() is None
    (image.installed / "lib").chmod(0o1777)  # a new module is a change too
    assert "/lib\n" in image.refusal()
    os.lchown(image.folder / "opt", THIRD_USER, -1)
    (image.installed / "lib").chmod(0o755)
    assert image.refusal()


def test_a_private_python_gives_way_to_a_public_one(image):
    image.use_copy_of_python(image.home / "pyenv")
    assert "Warning: other users can't run this install" in image.install()
    assert "my home/pyenv" in image.refusal()
    shutil.rmtree(image.installed)
    (image.programs / "python3.15").symlink_to(image.python)
    assert "Warning" not in image.install()
    assert image.refusal() is None


def test_a_private_python_from_uv_is_copied(image):
    image.use_copy_of_python(image.home / "cpython-3.15.0-linux")
    assert "Warning" not in image.install()
    assert image.refusal() is None
