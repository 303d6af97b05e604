"""Files that only their owner can read."""

import os
import stat
import subprocess
import sys

import pytest

from rusd.base.private_files import write_private


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_a_new_file_is_private(tmp_path):
    write_private(tmp_path / "report", b"secret")
    assert (mode_of(tmp_path / "report"), (tmp_path / "report").read_bytes()) == (0o600, b"secret")


@pytest.mark.parametrize("name", ["report", "link"])
def test_a_reader_of_the_old_file_does_not_see_the_new_content(name, tmp_path):
    (report := tmp_path / "report").write_bytes(b"old and longer")
    report.chmod(0o644)
    (tmp_path / "link").symlink_to(report)
    with report.open("rb") as reader:
        write_private(tmp_path / name, b"secret")
        assert reader.read() == b"old and longer"
    assert (mode_of(report), (tmp_path / "link").read_bytes()) == (0o600, b"secret")


def test_a_file_that_cannot_be_replaced_gets_the_mode(tmp_path, monkeypatch):
    def refuse(_path):
        raise PermissionError

    (report := tmp_path / "report").touch(0o644)
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", refuse)
        write_private(report, b"secret")
    assert (mode_of(report), report.read_bytes()) == (0o600, b"secret")


def test_a_fifo_is_left_as_it_is(tmp_path):
    os.mkfifo(fifo := tmp_path / "fifo")
    fifo.chmod(0o644)
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        write_private(fifo, b"secret")
        assert (reader.read(), mode_of(fifo)) == (b"secret", 0o644)


def test_a_redirected_standard_output_is_left_as_it_is(tmp_path):
    code = "from rusd.base.private_files import write_private; write_private('/dev/stdout', b'text')"
    with (output := tmp_path / "output").open("wb") as file:
        output.chmod(0o644)
        subprocess.run([sys.executable, "-c", code], stdout=file, check=True, timeout=60)
    assert (output.read_bytes(), mode_of(output)) == (b"text", 0o644)
