"""``rusd chaos --generate-scripts``."""

import os
from pathlib import Path

import pytest

from chaos.__main__ import PASSED, main

SHELL = Path(__file__).parents[2] / "chaos" / "shell"


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def test_all_scripts_are_written_and_executable(tmp_path: Path) -> None:
    folder = tmp_path / "new" / "my scripts"
    assert main(["--generate-scripts", str(folder)]) == PASSED
    assert contents(folder) == contents(SHELL)
    assert all(os.access(path, os.X_OK) for path in folder.iterdir())


def test_an_adapted_script_is_kept(tmp_path: Path, capsys) -> None:
    (tmp_path / "cluster.sh").write_text("mine")
    for about_the_other in ("wrote", "is up to date"):
        assert main([f"--generate-scripts={tmp_path}"]) == PASSED
        assert contents(tmp_path) == contents(SHELL) | {"cluster.sh": b"mine"}
        said = capsys.readouterr().out
        assert f"kept {tmp_path / 'cluster.sh'}" in said
        assert about_the_other in said


@pytest.mark.parametrize(
    ("arguments", "said"),
    [(["file"], "needs a writable folder"), ([""], "is empty"), (["new", "--members=5"], "no other flags")],
)
def test_a_bad_command_line_writes_nothing(arguments, said, tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    Path("file").touch()
    with pytest.raises(SystemExit, match="2"):
        main(["--generate-scripts", *arguments])
    assert said in capsys.readouterr().err
    assert contents(tmp_path) == {"file": b""}
