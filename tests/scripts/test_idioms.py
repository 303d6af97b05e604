"""The check for unidiomatic phrases."""

import pytest

from scripts.idioms import main, problems


def test_a_phrase_is_reported_with_its_line_and_a_better_wording(tmp_path, capsys):
    (page := tmp_path / "page.md").write_text("Fine.\nIt waits for ever.\n")
    assert main([str(page)]) == 1
    assert capsys.readouterr().out == f'{page}:2: instead of "for ever", write: forever\n'


@pytest.mark.parametrize(
    "text", ["for every key", "There is no bug.", "amended", '"for ever"  # frozen text']
)
def test_ordinary_english_passes(text):
    assert list(problems(text)) == []
