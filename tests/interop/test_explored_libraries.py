"""The explorer finds known bugs in python-etcd3, etcd3gw and tooz, which also occur on a real etcd."""

from pathlib import Path

import pytest

from tests.interop.conftest import ROOT, run
from tests.support.prepare import RUSD, python_with
from tests.support.tools import etcd_binary

pytestmark = [pytest.mark.interop, pytest.mark.long]

LIBRARIES = ["etcd3==0.12.0", "protobuf==3.20.3", "tenacity<7", "etcd3gw==2.8.0", "tooz==9.2.0"]


def test_four_bugs_are_found_with_the_default_settings() -> None:
    etcd = etcd_binary()
    python = python_with([*LIBRARIES, *RUSD])
    program = Path(__file__).parent / "python" / "explore_libraries.py"
    assert run([str(python), str(program), str(etcd)], extra={"PYTHONPATH": str(ROOT)}) == [
        "etcd3gw_lock check on etcd too",
        "etcd3_lock hang on etcd too",
        "tooz_groups check on etcd too",
        "tooz_heartbeat assertion expire on etcd too",
    ]
