"""Python clients: etcd3 and aetcd from PyPI, each in its own environment, and purerpc's stubs."""

import sys
from pathlib import Path

import pytest

from rusd.testing.certificates import Authority
from tests.interop.conftest import ROOT, log_in, run
from tests.support.prepare import AETCD, RUSD_AND_ETCD3, python_with
from tests.support.processes import Server, kind_under_test

pytestmark = pytest.mark.interop

DRIVERS = Path(__file__).parent / "python"
CHECKS = ["put and get", "replace and delete", "txn", "watch", "lease", "lock", "compaction and maintenance"]


def test_etcd3_works(server: Server) -> None:
    host, port = server.host_and_port
    pure = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    command = [str(python_with(RUSD_AND_ETCD3)), str(DRIVERS / "drive_etcd3.py"), host, str(port)]
    assert run(command, extra=pure) == CHECKS


def test_etcd3_works_as_a_user_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    issued = authority.issue("server")
    flags = (f"--cert-file={issued.cert}", f"--key-file={issued.key}")
    pure = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    with Server(kind_under_test(), tmp_path, flags, secure=True) as server:
        host, port = server.host_and_port
        extra = pure | log_in(server, tmp_path, f"--cacert={authority.cert}")
        command = [
            str(python_with(RUSD_AND_ETCD3)),
            str(DRIVERS / "drive_etcd3.py"),
            host,
            str(port),
            str(authority.cert),
        ]
        assert run(command, extra=extra) == CHECKS


def test_aetcd_works(server: Server, login: dict[str, str]) -> None:
    host, port = server.host_and_port
    command = [str(python_with(AETCD)), str(DRIVERS / "drive_aetcd.py"), host, str(port)]
    assert run(command, extra=login) == CHECKS


@pytest.mark.parametrize("order", ["etcdpb.rpc_pb2, aetcd", "aetcd, etcdpb.rpc_pb2"])
def test_etcdpb_and_a_client_package_coexist_in_one_process(order: str) -> None:
    script = (
        f"import {order}\n"
        "ours, theirs = etcdpb.rpc_pb2.PutRequest(key=b'k'), aetcd.rpc.PutRequest(key=b'k')\n"
        "assert type(ours) is not type(theirs)\n"
        "assert ours.SerializeToString() == theirs.SerializeToString() != b''\n"
        "print('ok both')\n"
    )
    assert run([str(python_with(AETCD)), "-c", script], extra={"PYTHONPATH": str(ROOT)}) == ["both"]


def test_the_stock_purerpc_client_works(server: Server) -> None:
    pytest.importorskip("purerpc")
    host, port = server.host_and_port
    command = [sys.executable, str(DRIVERS / "drive_purerpc.py"), host, str(port)]
    assert run(command, extra={"PYTHONPATH": str(ROOT)}) == ["put and get", "errors", "watch"]
