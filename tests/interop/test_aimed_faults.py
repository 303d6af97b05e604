"""Aimed faults through the proxy in front of a real etcd, as a client of the JSON gateway sees them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.interop.conftest import ROOT
from tests.support.installed_pytest import run_pytest
from tests.support.prepare import RUSD_AND_ETCD3GW, python_with
from tests.support.tools import etcd_binary

pytestmark = pytest.mark.interop


def test_etcd3gw_meets_a_fault_by_key_a_held_call_and_held_events(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "testing" / "proxy.md").read_text()
    (example,) = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "test_example.py").write_text(example)
    python = python_with(RUSD_AND_ETCD3GW)
    for flags in ([f"--etcd-binary={etcd_binary()}"], []):
        result = run_pytest(tmp_path, *flags, python=str(python))
        assert "3 passed" in result.output, result.output
