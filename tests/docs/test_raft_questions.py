"""Run the scripts in docs/raft-questions.md.  test_links.py checks that the linked methods exist."""

import re
from pathlib import Path

import pytest

from rusd.teaching.learn.command import main

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "raft-questions.md").read_text()

_BLOCK = re.compile(r"^```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)
_SCRIPT = re.compile(r"cat > (\S+) <<'EOF'\n(.*?)^EOF\nrusd learn \1\n", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"^rusd learn (.+)\n", re.MULTILINE)

SCRIPTS: dict[str, str] = dict(_SCRIPT.findall(PAGE))
COMMANDS: list[str] = _COMMAND.findall(PAGE)
DAMAGE = {
    "pre-vote --without": ["steps down"],
    "election --without": ["both lead term"],
    "forgotten-vote --without": ["both lead term"],
    "log-repair --without": ["has different entries before it", "was committed as entry"],
    "up-to-date --without": ["the new leader, does not have", "was committed as entry"],
    "figure-8 --without": ["the new leader, does not have", "was committed as entry"],
}
"""What each lesson must print without its rule, to bear out the answer that cites it."""


@pytest.fixture(autouse=True)
def scripts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name, text in SCRIPTS.items():
        Path(name).write_text(text)


def test_each_answer_links_to_the_code_and_has_only_commands_that_are_tested() -> None:
    _, *answers = PAGE.split("\n### ")
    assert len(answers) == 23
    assert len(set(COMMANDS)) == len(COMMANDS)
    for answer in answers:
        assert re.search(r"\[`[\w.]+`\]\(\.\./rusd/raft/\w+\.py\)", answer), answer
        blocks = _BLOCK.findall(answer)
        assert blocks or answer.startswith(("How does Raft differ", "How does a cluster first form")), answer
        for block in blocks:
            assert _SCRIPT.fullmatch(block) or not _COMMAND.sub("", block), block


@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_meets_its_expectations(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    status = main(command.split())
    output = capsys.readouterr().out
    assert status == 0, output
    assert "✓" in output
    assert "✗" not in output
    if "--without" in command:
        for damage in DAMAGE[command]:
            assert damage in " ".join(output.split())
    else:
        assert "Raft is broken" not in output


@pytest.mark.parametrize(
    ("script", "rule"),
    [
        ("split-brain.txt", "observe_higher_term"),
        ("figure-7.txt", "is_up_to_date"),
        ("committed.txt", "is_up_to_date"),
        ("uncommitted.txt", "append_blank_entry"),
        ("late.txt", "take_entries"),
        ("lower.txt", "append_blank_entry"),
        ("restart.txt", "append_blank_entry"),
    ],
)
def test_a_script_fails_without_the_rule_that_it_shows(
    script: str, rule: str, capsys: pytest.CaptureFixture[str]
) -> None:
    main([script, "--without", rule])
    assert "✗ not true" in capsys.readouterr().out


@pytest.mark.parametrize("server", list("abcdef"))
def test_only_a_c_and_d_can_win_in_figure_7(server: str) -> None:
    state, _, _ = SCRIPTS["figure-7.txt"].partition("    timeout")
    outcome = "leads" if server in "acd" else "does not lead"
    Path("who.txt").write_text(f"{state}    timeout {server}\n    deliver 2\n    expect {server} {outcome}\n")
    assert main(["who.txt"]) == 0


def test_a_higher_term_clears_the_vote_of_a_server_that_refuses(capsys: pytest.CaptureFixture[str]) -> None:
    main(["terms.txt"])
    terms_and_votes = re.findall(r"^ +b +follower +(\d+) +(\S+)", capsys.readouterr().out, re.MULTILINE)
    assert terms_and_votes == [("1", "a"), ("2", "-")]
