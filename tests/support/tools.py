"""Find the external programs that the black-box tests need.

If a program is missing, the test is skipped.  With ``RUSD_REQUIRE_INTEROP=1``, which ``.ci/run`` sets, it
fails instead, so that CI can't lose a test unnoticed.

The quick tests need only Python.  To enforce that, this module is also a pytest plugin, which fails a test
that asks for a program but has neither the mark ``full`` nor ``long``.
"""

import functools
import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

from chaos.etcd import NoEtcdError, find_etcd
from tests.support import hangs

PATIENT_LOGIN = {"ETCDCTL_DIAL_TIMEOUT": "60s"}
"""Environment variables for ``etcdctl --user``, which otherwise has only 2 s to connect and log in."""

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
    """Skip the running test with the reason ``what``, or fail it if ``RUSD_REQUIRE_INTEROP=1``."""
    if os.environ.get("RUSD_REQUIRE_INTEROP") == "1":
        pytest.fail(f"{what}; RUSD_REQUIRE_INTEROP=1 forbids skipping the test")
    pytest.skip(what)


def program(name: str) -> str:
    """Return the path of a program on PATH.  If there is none, call :func:`missing`."""
    only_in_full_tests(name)
    return shutil.which(name) or missing(f"{name} is missing")


def etcd_binary(name: str = "etcd") -> Path:
    """Return the path of the reference ``etcd``, ``etcdctl`` or ``etcdutl``.  See :mod:`chaos.etcd`.

    Unless :mod:`tests.support.prepare` has run, the first caller may wait minutes for the build.
    """
    only_in_full_tests(f"a real {name}")
    found = _find_etcd_once(name)
    return found if isinstance(found, Path) else missing(str(found))


@functools.cache
def _find_etcd_once(name: str) -> Path | NoEtcdError:
    """Failures are cached too, because a build may take a long time to fail."""
    try:
        with hangs.paused():
            return find_etcd(name)
    except NoEtcdError as error:
        return error
