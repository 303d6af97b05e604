"""Members of rusd and of etcd cannot form one cluster."""

from tests.support.members import member_processes
from tests.support.processes import READY_LINE
from tests.support.scripts import has_logged
from tests.support.waiting import eventually


def test_a_member_rejects_a_peer_that_runs_etcd_and_says_so(tmp_path):
    with member_processes(tmp_path, "ab") as members:
        members.launch(a="rusd")
        eventually(lambda: has_logged(members["a"], "serving peer traffic"), "rusd listens")
        members.launch(b="etcd")
        eventually(lambda: has_logged(members["a"], "rejected a peer"), "rusd rejects etcd")
        assert not any(has_logged(server, READY_LINE) for server in members.servers.values())
