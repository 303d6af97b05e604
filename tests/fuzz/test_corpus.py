"""Inputs that once found a bug, or that reach many branches, are run every time."""

import pytest

from tests.fuzz.seeds import SEEDS
from tests.fuzz.targets import CORPUS, TARGETS, load_corpus

MAX_BYTES = 200_000


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.full) if name == "requests" else name for name in TARGETS]
)
def test_every_input_of_the_corpus_passes_and_every_seed(name: str) -> None:
    inputs = load_corpus(name)
    assert inputs
    for data in [*inputs, *SEEDS[name]()]:
        try:
            TARGETS[name].run(data)
        except BaseException as error:
            error.add_note(f"input of {name}: {data.hex()}")
            raise


def test_the_corpus_is_small_and_has_a_file_for_each_target() -> None:
    files = list(CORPUS.iterdir())
    assert {path.stem for path in files} == set(TARGETS)
    assert sum(path.stat().st_size for path in files) < MAX_BYTES
