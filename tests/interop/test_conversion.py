"""Running rusd on data directories written by a real etcd or by etcdutl."""

import json
import shlex
from functools import partial
from pathlib import Path

import pytest
import trio

from rusd.environment import RealDisk
from rusd.etcd_files.locks import locked
from rusd.member.storage import FormatError
from rusd.member.storage.datadir import CONVERSION_MARK
from tests.etcd_files.directories import files_of, put_files
from tests.interop.test_snapshots import ctl, dump_state, fill, run
from tests.server.bootstrap.test_conversion import start
from tests.support.cluster import running_cluster
from tests.support.processes import Server, StartError

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_rusd_replaces_a_stopped_etcd_and_logs_how_to_roll_back(tmp_path: Path, *, has_wal_dir: bool) -> None:
    wal_dir = str(tmp_path / "logs") if has_wal_dir else ""
    with Server("etcd", tmp_path, [f"--wal-dir={wal_dir}"], sync=False) as etcd:
        lease = fill(etcd)
        before = dump_state(etcd, lease)
        with pytest.raises(FormatError, match="stop that process first"):
            start(RealDisk(), etcd.data_dir, wal_dir)
        (log,) = tmp_path.rglob("*.wal")
        with pytest.raises(BlockingIOError), locked(RealDisk(), [str(log)]):
            pass
        assert sorted(path.name for path in (etcd.data_dir / "member").iterdir()) in (
            ["snap"],
            ["snap", "wal"],
        )
        etcd.terminate()
    with Server("rusd", tmp_path, [f"--wal-dir={wal_dir}"], sync=False) as rusd:
        assert dump_state(rusd, lease) == before
        ctl(rusd, "put", "later", "value")
    (line,) = (line for line in rusd.log_path.read_text().splitlines() if "back-to-etcd" in line)
    _, *flags = shlex.split(json.loads(line)["back-to-etcd-without-later-writes"])
    with Server("etcd", tmp_path, flags, sync=False) as etcd:
        assert dump_state(etcd, lease) == before


def test_etcd_does_not_start_afresh_during_a_conversion(tmp_path: Path) -> None:
    put_files(RealDisk(fsync=False), tmp_path / "data", {f"member/wal/{CONVERSION_MARK}": b""})
    put_files(RealDisk(fsync=False), tmp_path / "data/member/before-rusd", files_of("stopped"))
    with pytest.raises(StartError), Server("etcd", tmp_path, sync=False):
        pass
    assert start(RealDisk(fsync=False), tmp_path / "data").machine.store.current_revision == 5


async def test_members_that_were_restored_one_by_one_form_a_cluster(tmp_path: Path, autojump_clock) -> None:
    file = tmp_path / "db"
    file.write_bytes(files_of("stopped")["member/snap/db"])
    async with running_cluster() as cluster:
        machines = [cluster.add_machine(name) for name in "abc"]
        members = cluster.initial_cluster(*"abc")
        for machine in machines:
            data = tmp_path / machine.name
            flags = f"--initial-cluster={members}", f"--initial-advertise-peer-urls={machine.peer_url}"
            own = f"--name={machine.name}", f"--data-dir={data}"
            run("etcdutl", "snapshot", "restore", file, "--skip-hash-check", *own, *flags)
            paths = (path for path in data.rglob("*") if path.is_file())
            files = {str(path.relative_to(data)): path.read_bytes()[:100_000] for path in paths}
            put_files(machine.disk, "/data", files)
        async with trio.open_nursery() as nursery:
            for machine in machines:
                nursery.start_soon(partial(cluster.start, machine.name, initial_cluster=members))
        assert await machines[0].put(b"new") == 6
        await cluster.agree()
        assert [await machine.value(b"k") for machine in machines] == [b"v"] * 3
