"""Data directories that older releases wrote still open.

``cluster-version-3.6.zip`` was written by the last rusd that answered as etcd 3.6.  That server was killed
twice, so there are snapshots, and entries after them in the log.

``format-1.zip`` was written by rusd 0.1.0, with ``older_data/write_format_1.py``.
"""

import json
import posixpath
import zipfile
from pathlib import Path
from typing import Any

from etcdpb.rpc_pb2 import (
    AuthenticateRequest,
    HashKVRequest,
    LeaseLeasesRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
)
from rusd.config import parse_urls
from rusd.environment import Disk, RealDisk
from tests.server.older_data.write_format_1 import ARCHIVE, LOGIN, QUESTIONS, content
from tests.support.cluster import running_cluster
from tests.support.inprocess import running

ARCHIVES = Path(__file__).parent / "older_data"
MEMBER = 0x9C07489C7561A207


async def test_data_from_a_3_6_server_is_served_and_its_cluster_upgrades_to_3_7(tmp_path: Path) -> None:
    with zipfile.ZipFile(ARCHIVES / "cluster-version-3.6.zip") as archive:
        archive.extractall(tmp_path)
    async with running(disk=RealDisk(), data_dir=str(tmp_path), name="old") as etcd:
        assert etcd.server.member_id == MEMBER
        assert (await etcd.get(b"\0", b"\0")).count == 31
        assert await etcd.value(b"after") == b"crash"
        history = await etcd.call("Maintenance/HashKV", HashKVRequest(revision=37))
        assert (history.hash, history.compact_revision) == (430918579, 10)
        (lease,) = (await etcd.call("Lease/LeaseLeases", LeaseLeasesRequest())).leases
        held = await etcd.call("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=lease.ID, keys=True))
        assert (held.grantedTTL, list(held.keys)) == (3600, [b"leased"])
        status = await etcd.call("Maintenance/Status", StatusRequest())
        assert (status.version, status.storageVersion) == ("3.7.5", "3.7.0")


def unpack(archive: zipfile.ZipFile, member: str, disk: Disk) -> None:
    for name in archive.namelist():
        if name.startswith(f"{member}/"):
            path = "/data" + name.removeprefix(member)
            disk.make_directory(posixpath.dirname(path))
            file = disk.open(path, create=True)
            file.write_at(0, archive.read(name))
            file.close()


async def test_a_cluster_from_0_1_0_opens_with_its_history_leases_and_users(autojump_clock: Any) -> None:
    async with running_cluster() as cluster:
        with zipfile.ZipFile(ARCHIVE) as archive:
            written = json.loads(archive.read("written.json"))
            for name, url in written["peer_urls"].items():
                unpack(archive, name, cluster.add_machine(name).disk)
                await cluster.launch(name, listen_peer_urls=parse_urls(url))
        for machine in cluster.machines.values():
            await machine.wait_serving()
        for machine in cluster.machines.values():
            assert len(machine.sink.events("recovered/added member from store")) == 3  # so from a snapshot
            root = [("token", (await machine.call("Auth/Authenticate", LOGIN)).token.encode())]
            responses = [content(await machine.call(*question, metadata=root)) for question in QUESTIONS]
            assert responses == written["answers"]
            compacted = await machine.refused("KV/Range", RangeRequest(key=b"k", revision=4), metadata=root)
            assert "compacted" in compacted[1]
            for lease, name in ((1, "early"), (2, "late")):
                request = LeaseTimeToLiveRequest(ID=lease, keys=True)
                held = await machine.call("Lease/LeaseTimeToLive", request, metadata=root)
                assert (held.grantedTTL, list(held.keys)) == (3600, [f"{name}/leased".encode()])
                login = await machine.call("Auth/Authenticate", AuthenticateRequest(name=name, password=name))
                user, key = [("token", login.token.encode())], name.encode()
                assert (await machine.call("KV/Range", RangeRequest(key=key), metadata=user)).count == 1
                assert (await machine.refused("KV/Put", PutRequest(key=key), metadata=user))[
                    0
                ] == "PERMISSION_DENIED"
        await machine.call("KV/Put", PutRequest(key=b"new"), metadata=root)
        await cluster.agree()
