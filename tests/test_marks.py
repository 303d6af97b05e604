"""A test that needs more than Python must say so with a mark."""

from __future__ import annotations

import shutil

import pytest

from tests.support.prepare import python_with
from tests.support.tools import etcd_binary, program


@pytest.mark.parametrize("ask", [etcd_binary, lambda: program("go"), lambda: python_with(["etcd3gw"])])
def test_a_quick_test_that_asks_for_a_program_is_told_the_mark(ask) -> None:
    with pytest.raises(pytest.fail.Exception, match=r"add @pytest\.mark\.full"):
        ask()


@pytest.mark.full
def test_a_full_test_gets_the_program() -> None:
    assert program("sh") == shutil.which("sh")
