"""rusd together with python-etcd3 and the oldest protobuf that it supports."""

from pathlib import Path

import pytest

from tests.interop.conftest import ROOT
from tests.support.installed_pytest import run_pytest
from tests.support.prepare import RUSD_AND_ETCD3, python_with

pytestmark = pytest.mark.interop

USE_PROTOBUF = (
    "tests/etcdpb/test_api.py",
    "tests/etcdpb/test_decoding.py",
    "tests/etcdpb/test_reflection.py",
    "tests/api/gateway/test_json_gateway.py",
    "tests/store/mvcc/test_nesting.py",
)
"""The tests of the code that uses protobuf for more than reading and writing fields."""

APPLICATION = """
import pkgutil
import urllib.request

import etcd3
import google.protobuf
import grpc
import pytest

import rusd
from tests.support.requests import nested_txn


def test_every_module_can_be_imported():
    assert google.protobuf.__version__ == "3.20.3"
    for module in pkgutil.walk_packages(rusd.__path__, "rusd."):
        if "purerpc" not in module.name:
            __import__(module.name)


def test_a_fault(etcd):
    etcd.fail("KV/Put", "request timed out", applied=True)
    with etcd3.client(etcd.host, etcd.port) as client:
        with pytest.raises(etcd3.exceptions.ConnectionFailedError):
            client.put("a", "1")
        assert client.get("a")[0] == b"1"
    assert etcd.calls[0].request.key == b"a"
    with urllib.request.urlopen(f"{etcd.url}/v3/kv/range", b'{"key": "YQ=="}') as answer:
        assert b'"value":"MQ=="' in answer.read()


def test_a_transaction_as_deep_as_in_etcd(etcd):
    with grpc.insecure_channel(etcd.endpoint) as channel:
        assert channel.unary_unary("/etcdserverpb.KV/Txn")(nested_txn(127))
"""


@pytest.fixture
def python() -> str:
    """A Python with the requirements of rusd and of python-etcd3.  pip refuses if they contradict."""
    return str(python_with(RUSD_AND_ETCD3))


def test_an_application_with_python_etcd3_is_tested_in_the_same_process(python: str, tmp_path: Path) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "test_application.py").write_text(APPLICATION)
    result = run_pytest(project, python=python)
    assert result.status == pytest.ExitCode.OK, result.output


def test_the_tests_that_depend_on_protobuf_pass(python: str, tmp_path: Path) -> None:
    tests = [str(ROOT / path) for path in USE_PROTOBUF]
    result = run_pytest(tmp_path, "-m", "not long", *tests, python=python)
    assert result.status == pytest.ExitCode.OK, result.output
