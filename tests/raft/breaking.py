"""A pytest plugin that breaks one rule of Raft, for the tests of ``tests/raft``.

``python -m pytest -p tests.raft.breaking --broken VotesTwice tests/raft/test_elections.py``
makes every node an instance of that class, to show which tests notice.  The
classes are those of :mod:`rusd.teaching.learn.mutants`.
"""

import pytest

import rusd.raft
from rusd.teaching.learn import mutants


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--broken", required=True, help="a class that breaks a rule of Raft")


def pytest_configure(config: pytest.Config) -> None:
    name = config.getoption("--broken")
    rusd.raft.Node = find(name)  # type: ignore[misc]


def find(name: str) -> type[rusd.raft.Node]:
    """The mutant of that name."""
    found = getattr(mutants, name, None)
    if isinstance(found, type) and issubclass(found, rusd.raft.Node):
        return found
    raise pytest.UsageError(f"no mutant is called {name}")
