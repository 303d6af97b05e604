"""The live timeline page of the Python kit's servers."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from rusd.testing import Cluster, Etcd
from rusd.testing.real_etcd import RealEtcd
from tests.support.tools import etcd_binary
from tests.testing.pages import api_of, poll, states


@pytest.mark.parametrize("is_real", [False, pytest.param(True, marks=pytest.mark.full)])
def test_the_page_controls_the_server_and_ends_with_it(is_real, capfd) -> None:
    with RealEtcd(str(etcd_binary())) if is_real else Etcd() as etcd, ThreadPoolExecutor() as pool:
        etcd.put("before", "1")
        (url,) = set(pool.map(lambda _: etcd.timeline_url, range(4)))
        assert url.startswith("http://127.0.0.1:")
        assert len(poll(url)["entries"]) == 1
        api = api_of(url)
        assert api("/restart", {}) == (200, {})
        api("/outage", {"kind": "down"})
        assert states(url) == ["stopped"]
        api("/clear-faults", {})
        assert states(url) == ["running"]
    with pytest.raises(RuntimeError, match="stopped"):
        _ = etcd.timeline_url
    assert "before" in etcd.saved_page("", False, 0)
    assert capfd.readouterr() == ("", "")


@pytest.mark.full
def test_the_page_follows_the_members_of_a_cluster() -> None:
    with Cluster(3) as cluster:
        cluster.move_leader(0)
        url = cluster[1].timeline_url
        assert url == cluster.timeline_url
        cluster.add_member()
        cluster.cut(1)
        cluster.kill(1)
        assert states(url) == ["leader", "stopped", "running", "running"]
        assert poll(url)["summary"]["members"][1]["isCutOff"]
        cluster.remove_member(1)
        assert not any(member["isCutOff"] for member in poll(url)["summary"]["members"])
        cluster.pause(3)
        assert states(url) == ["leader", "running", "paused"]
        cluster.crash_at(2, "snapshotBeforeSend", skip=1)
        assert poll(url)["summary"]["faults"] == ["crash at snapshotBeforeSend on member2"]
        cluster.clear_faults()
        assert poll(url)["summary"]["faults"] == []
