"""What ``rusd help`` suggests for a word that is not a command."""

import pytest

from rusd.config.usage import unknown_topic


@pytest.mark.parametrize(
    ("word", "hint"),
    [
        ("explor", " Did you mean `rusd help explore`?"),
        ("snapshot", " Did you mean `rusdutl help snapshot`?"),
        ("rusdutl", " Did you mean `rusdutl --help`?"),
        ("qqq", ""),
    ],
)
def test_an_unknown_topic_suggests_the_right_help_command(word: str, hint: str) -> None:
    assert unknown_topic(word).endswith(f'"{word}" is not a command.{hint}\n')
