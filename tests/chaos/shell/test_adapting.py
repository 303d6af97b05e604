"""The command that the guide adds to ``cluster.sh``: wiping a member's disk."""

import re
import shlex
import shutil

import pytest

from chaos.__main__ import PASSED, main
from etcdpb import rpc_pb2
from tests.chaos.shell.harness import ROOT, RUSD, Shell, write_program
from tests.support.client import Client
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

GUIDE = (ROOT / "docs/reference/chaos/cluster-script.md").read_text().partition("## Add a command")[2]


def adapted(script: str) -> str:
    """Follow the guide's instructions."""
    [function] = re.findall(r"```shell\n(.*?)```", GUIDE, re.DOTALL)
    [line] = re.findall(r"In `main`, add the line `(.*?)`", GUIDE)
    [(old, new)] = re.findall(r"In `check_arguments`, change `(.*?)` to `(.*?)`", GUIDE)
    for pattern, replacement in (
        (r"^()(?=main\(\))", function),
        (r"^(main\(\).*?case \$1 in\n)", f"{line}\n"),
        (rf"^(check_arguments\(\).*?){re.escape(old)}", new),
    ):
        before, kept, after = re.split(pattern, script, flags=re.DOTALL | re.MULTILINE)
        script = before + kept + replacement + after
    return script


@pytest.mark.parametrize("server", ["rusd", "etcd"])
def test_a_wiped_member_is_replaced_and_gets_the_data_back(shell: Shell, server: str) -> None:
    shutil.rmtree(shell.scripts)
    assert main(["--generate-scripts", str(shell.scripts)]) == PASSED
    script = shell.scripts / "cluster.sh"
    script.write_text(adapted(script.read_text()))
    shell.install("curl", "perl")
    (shell.home / "bin/etcdctl").symlink_to(etcd_binary().with_name("etcdctl"))
    shell.use_server(RUSD if server == "rusd" else f'exec {shlex.quote(str(etcd_binary()))} "$@"')

    shell.run("cluster.sh", "start")
    with Client(f"127.0.0.1:{shell.port}") as client:
        put = client.call("KV/Put", rpc_pb2.PutRequest(key=b"key", value=b"value")).message
    old_file = shell.folder / "n0/data/member/old"
    old_file.touch()

    # If etcdctl fails, the member keeps its data, and can start again.
    write_program(shell.home / "broken/etcdctl", "exit 1")
    path = f"{shell.home}/broken:{shell.variables['PATH']}"
    assert "keeps its data" in shell.run("cluster.sh", "wipe", "n0", status=2, PATH=path)
    assert old_file.exists()
    shell.run("cluster.sh", "restart", "n0")

    shell.run("cluster.sh", "wipe", "n0")
    assert not old_file.exists()
    eventually(lambda: "not serving" not in shell.run("cluster.sh", "start"), "the new member serves")
    with Client(f"127.0.0.1:{shell.port}") as client:
        read = client.call("KV/Range", rpc_pb2.RangeRequest(key=b"key")).message
        members = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest()).message.members
    assert [pair.value for pair in read.kvs] == [b"value"]
    assert read.header.member_id != put.header.member_id
    assert len(members) == 3

    # Without the replacement, the member is refused with the message that the guide quotes.
    [message] = re.findall(r"exit with `(.*?)`", GUIDE)
    shell.run("cluster.sh", "kill", "n1")
    shutil.rmtree(shell.folder / "n1/data")
    assert message in shell.run("cluster.sh", "restart", "n1", status=2)
    shell.run("cluster.sh", "wipe", "n1")
    assert shell.up() == ["n0", "n1", "n2"]
