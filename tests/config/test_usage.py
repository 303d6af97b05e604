"""The advice of ``rusd help`` for a word that is no command."""

from __future__ import annotations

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
def test_an_unknown_topic_gets_the_command_that_has_this_help(word: str, hint: str) -> None:
    assert unknown_topic(word).endswith(f'"{word}" is not a command.{hint}\n')
