"""Rotating log files when they are full."""

import gzip
import os
import re
import resource
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rusd.config import Config
from rusd.environment import LogOutputs
from rusd.environment.log_rotation import LogRotation

LINE = "x" * 100_000
LINES_PER_FILE = 10  # with a size of 1 MB


def write(path: Path, lines: int, rotation: LogRotation) -> None:
    with LogOutputs([str(path)], rotation) as outputs:
        write_lines(outputs, range(lines))
    wait_for_old_files()


def write_lines(outputs: LogOutputs, numbers: range) -> None:
    for number in numbers:
        outputs.write(f"{number}{LINE}")


def wait_for_old_files() -> None:
    """Wait until old files are compressed and deleted."""
    for thread in threading.enumerate():
        if thread.name == "log rotation":
            thread.join()


@contextmanager
def no_more_files() -> Iterator[None]:
    """Prevent the process from opening more files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def numbers(text: str) -> list[int]:
    return [int(line.removesuffix(LINE)) for line in text.splitlines()]


def test_a_full_file_is_renamed_and_no_line_is_lost(tmp_path: Path) -> None:
    write(tmp_path / "etcd.log", 25, LogRotation(maxsize=1))
    *old, current = sorted(tmp_path.iterdir())
    assert current.name == "etcd.log"
    assert all(re.fullmatch(r"etcd-\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}\.log", path.name) for path in old)
    assert [numbers(path.read_text()) for path in (*old, current)] == [
        list(range(10)),
        list(range(10, 20)),
        list(range(20, 25)),
    ]


def test_only_the_newest_old_files_are_kept(tmp_path: Path) -> None:
    other = tmp_path / "etcd-notes.log"
    other.write_text("of somebody else")
    write(tmp_path / "etcd.log", 35, LogRotation(maxsize=1, maxbackups=1, compress=True))
    (old,) = tmp_path.glob("etcd-2*")
    assert old.name.endswith(".log.gz")
    assert numbers(gzip.decompress(old.read_bytes()).decode()) == list(range(20, 30))
    assert other.exists()


def test_files_are_deleted_by_their_age(tmp_path: Path) -> None:
    ancient = tmp_path / "etcd-2020-01-01T00-00-00.000.log"
    ancient.write_text("old")
    write(tmp_path / "etcd.log", LINES_PER_FILE + 1, LogRotation(maxsize=1, maxage=30))
    assert not ancient.exists()
    assert len(list(tmp_path.iterdir())) == 2


def test_a_file_from_an_earlier_run_is_appended_to(tmp_path: Path) -> None:
    for _ in range(2):
        write(tmp_path / "etcd.log", 3, LogRotation(maxsize=1))
    assert numbers((tmp_path / "etcd.log").read_text()) == [0, 1, 2, 0, 1, 2]


def test_no_line_is_lost_while_no_new_file_can_be_opened(tmp_path: Path) -> None:
    with LogOutputs([str(tmp_path / "etcd.log")], LogRotation(maxsize=1)) as outputs:
        write_lines(outputs, range(10))
        with no_more_files():
            write_lines(outputs, range(10, 15))
        write_lines(outputs, range(15, 20))
    old, current = sorted(tmp_path.iterdir())
    assert numbers(old.read_text()) == list(range(15))
    assert numbers(current.read_text()) == list(range(15, 20))


def test_logging_continues_after_the_file_is_deleted(tmp_path: Path) -> None:
    path = tmp_path / "etcd.log"
    with LogOutputs([str(path)], LogRotation(maxsize=1)) as outputs:
        write_lines(outputs, range(10))
        path.unlink()
        write_lines(outputs, range(10, 12))
    assert numbers(path.read_text()) == [10, 11]


def test_a_line_is_written_even_if_no_thread_can_be_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    write(tmp_path / "etcd.log", LINES_PER_FILE + 1, LogRotation(maxsize=1, compress=True))
    assert numbers((tmp_path / "etcd.log").read_text()) == [10]


def test_closing_the_log_does_not_wait_for_old_files(tmp_path: Path) -> None:
    """An embedded server closes its log in the event loop."""
    endless = tmp_path / "etcd-2020-01-01T00-00-00.000.log"
    os.mkfifo(endless)  # compressing it waits for a writer
    outputs = LogOutputs([str(tmp_path / "etcd.log")], LogRotation(maxsize=1, compress=True))
    write_lines(outputs, range(LINES_PER_FILE + 1))
    closing = threading.Thread(target=outputs.close)
    closing.start()
    try:
        closing.join(10)
        assert not closing.is_alive()
    finally:
        endless.open("wb").close()
        closing.join()
        wait_for_old_files()


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("{maxsize: 1}", "improperly formatted log rotation config: "),
        ("[1]", "it must be a JSON object"),
        ('{"maxsize": "1"}', "maxsize must be a whole number"),
        ('{"MaxSize": 1.0, "maxsize": 1}', "MaxSize must be a whole number"),
        ('{"maxage": 9223372036854775808}', "maxage must be a whole number"),
        ('{"other": NaN}', "improperly formatted"),
        ('{"compress": 1}', "compress must be true or false"),
    ],
)
def test_invalid_options_are_refused(text: str, problem: str) -> None:
    with pytest.raises(ValueError, match=re.escape(problem)):
        rotation_of(text)


@pytest.mark.parametrize(
    ("text", "rotation"),
    [
        ('{"MaxSize": 1, "MAXBACKUPS": 2, "localTime": true}', LogRotation(1, 0, 2, localtime=True)),
        ('{"maxsize": 5, "maxage": null, "compress": null, "other": [{}]}', LogRotation(maxsize=5)),
        ('{"maxsize": 1, "MaxSize": 2, "maxsize": 3, "maxsize": null}', LogRotation(maxsize=3)),
        ('{"maxsize": -1, "maxage": -1, "maxbackups": -1}', LogRotation()),
        ("null", LogRotation()),
    ],
)
def test_the_options_are_read_as_go_reads_json(text: str, rotation: LogRotation) -> None:
    assert rotation_of(text) == rotation


def rotation_of(text: str) -> LogRotation | None:
    return Config(enable_log_rotation=True, log_rotation_config_json=text).log_rotation


def test_the_folder_is_created_only_with_rotation(tmp_path: Path) -> None:
    path = tmp_path / "new" / "logs" / "etcd.log"
    with pytest.raises(FileNotFoundError):
        LogOutputs([str(path)])
    write(path, 1, LogRotation())
    assert path.read_text() == f"0{LINE}\n"


def test_a_folder_that_was_deleted_is_created_at_the_next_rotation(tmp_path: Path) -> None:
    path = tmp_path / "logs" / "etcd.log"
    path.parent.mkdir()
    with LogOutputs([str(path)], LogRotation(maxsize=1)) as outputs:
        path.unlink()
        path.parent.rmdir()
        write_lines(outputs, range(LINES_PER_FILE + 1))
    assert path.read_text() == f"{LINES_PER_FILE}{LINE}\n"
