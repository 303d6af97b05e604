"""Faults look up the clients' programs only for the page, because that scans all sockets."""

from unittest.mock import Mock

import pytest

from rusd.testing import Etcd
from tests.testing.clients import Client


@pytest.mark.parametrize("page", ["none", "opened", "to be saved"])
@pytest.mark.parametrize("fault", ["outage", "break_watches", "restart"])
def test_a_fault_scans_the_sockets_only_for_a_page(monkeypatch, tmp_path, fault, page):
    monkeypatch.setattr("rusd.control.programs.connected_programs", scan := Mock(return_value={}))
    monkeypatch.setenv("RUSD_TIMELINE_DIR", str(tmp_path) if page == "to be saved" else "")
    with Etcd() as etcd, Client(etcd.endpoint) as client:
        if page == "opened":
            etcd.saved_page("", False, 0, None)
            scan.reset_mock()
        client.put(b"k", b"v")
        getattr(etcd, fault)()
        assert scan.called == (page != "none")
        etcd.clear_faults()
