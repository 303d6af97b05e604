"""Finding the programs that the black-box tests run beside rusd.

A missing program skips the test on a developer's machine and fails it where ``RUSD_REQUIRE_INTEROP=1`` is
set (``.ci/run`` does), so that a check can't silently stop being one.

The quick tests need only Python.  So this module is also a plugin of pytest, which fails a test that asks
for a program and has neither the mark ``full`` nor ``long``.
"""

from __future__ import annotations

import functools
import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

from chaos.etcd import NoEtcdError, find_etcd
from tests.support import hangs

PATIENT_LOGIN = {"ETCDCTL_DIAL_TIMEOUT": "60s"}
"""Variables for an etcdctl with a user, which otherwise has only 2 s to connect and to log in."""

_running: list[pytest.Item] = []


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    _running.append(item)
    try:
        return (yield)
    finally:
        _running.pop()


def only_in_full_tests(what: str) -> None:
    """Fail the running test, which needs ``what``, if it is one of the quick tests."""
    if _running and not any(map(_running[-1].get_closest_marker, ("full", "long"))):
        pytest.fail(f"this test needs {what}, but the quick tests need only Python: add @pytest.mark.full")


def missing(what: str) -> NoReturn:
    """Skip the running test because ``what`` isn't there, or fail it where everything must be."""
    if os.environ.get("RUSD_REQUIRE_INTEROP") == "1":
        pytest.fail(f"{what}; RUSD_REQUIRE_INTEROP=1 says that nothing may be missing")
    pytest.skip(what)


def program(name: str) -> str:
    """The path of a program on PATH; see :func:`missing` for what happens without it."""
    only_in_full_tests(name)
    return shutil.which(name) or missing(f"{name} is missing")


def etcd_binary(name: str = "etcd") -> Path:
    """A program of the reference etcd: ``etcd``, ``etcdctl`` or ``etcdutl``, see :mod:`chaos.etcd`.

    Unless :mod:`tests.support.prepare` has run, the first test that asks may wait minutes for their build.
    """
    only_in_full_tests(f"a real {name}")
    found = _find_etcd_once(name)
    return found if isinstance(found, Path) else missing(str(found))


@functools.cache
def _find_etcd_once(name: str) -> Path | NoEtcdError:
    """Failures are remembered too, because a build that can't work may take long to say so."""
    try:
        with hangs.paused():
            return find_etcd(name)
    except NoEtcdError as error:
        return error
