"""Chaos, the explorer and a cluster on an old Linux: Debian 12's ``user-mode-linux`` is 6.1 as a process.

The guest sees the files of this machine, but can write only to the test's folder.  It has no network but its
own loopback interface.
"""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from rusd.testing.process import this_rusd

KERNEL = shutil.which("linux.uml")
SECONDS = 1800
CHECKOUT = Path(__file__).parents[3]

pytestmark = [pytest.mark.long, pytest.mark.skipif(KERNEL is None, reason="apt install user-mode-linux")]

INIT = """#!/bin/sh
mount -t proc proc /proc
mount -t hostfs -o {folder} none {folder}
mkdir /dev/shm && mount -t tmpfs tmpfs /dev/shm
export PATH={path} PYTHONPATH={python_path} TMPDIR=/dev/shm HOME=/dev/shm
cd /dev/shm
python -c '{loopback_up}'
uname -r >{folder}/release
({command}) >{folder}/output 2>&1
echo $? >{folder}/status
sync
echo o >/proc/sysrq-trigger
sleep 60
"""
LOOPBACK_UP = (  # SIOCSIFFLAGS, because `ip` may be missing
    'import fcntl, socket, struct; fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH22x", b"lo", 0x49))'
)


def on_old_kernel(folder: Path, command: str) -> tuple[int, str]:
    """Boot the kernel, and return the exit status and the output of a shell command."""
    init = folder / "init"
    init.write_text(
        INIT.format(
            folder=shlex.quote(str(folder)),
            path=shlex.quote(f"{Path(sys.executable).parent}:/usr/bin:/bin"),
            python_path=shlex.quote(f"{this_rusd().environment['PYTHONPATH']}:{CHECKOUT}"),
            loopback_up=LOOPBACK_UP,
            command=command,
        )
    )
    init.chmod(0o755)
    root = ["rootfstype=hostfs", "rootflags=/", "ro", f"init={init}"]
    kernel = [KERNEL, "mem=2G", *root, "con=null", "con0=null,fd:1", f"uml_dir={folder}", "quiet"]
    # Use a new session, because the kernel signals its whole process group when it exits.
    booted = subprocess.run(
        ["timeout", "--kill-after=10", str(SECONDS), *kernel],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        start_new_session=True,
        check=False,
    )
    output = (folder / "output").read_text() if (folder / "output").exists() else ""
    assert (folder / "status").exists(), booted.stdout + booted.stderr + output
    release = tuple(map(int, (folder / "release").read_text().split(".")[:2]))
    if release >= (6, 11):
        pytest.skip(f"this user-mode-linux is too new: {release}")
    return int((folder / "status").read_text()), output


def test_disk_faults_and_power_cuts_work(tmp_path: Path) -> None:
    files = [str(Path(__file__).with_name(name)) for name in ("test_syscalls.py", "test_power.py")]
    status, output = on_old_kernel(tmp_path, shlex.join(["pytest", "-q", "-p", "no:cacheprovider", *files]))
    assert status == 0, output
    assert "skipped" not in output


def test_chaos_passes_with_all_faults(tmp_path: Path) -> None:
    status, output = on_old_kernel(tmp_path, "rusd chaos --seed=1300 --duration=180 --rate=10")
    assert status == 0, output
    happened = re.findall(r"^PASS .* faults=(\S+):", output, re.MULTILINE)[0].split(",")
    assert {"power-loss", "bad-disk", "kill", "partition"} <= set(happened), output
    assert "left out" not in output


RACE = """
import base64, json, urllib.request

def call(address, method, **fields):
    body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()})
    with urllib.request.urlopen(f"{address.url}/v3/kv/{method}", body.encode()) as answer:
        return json.load(answer)

def increment(address):
    old = int(base64.b64decode(call(address, "range", key="n")["kvs"][0]["value"]))
    call(address, "put", key="n", value=str(old + 1))

def test_race(etcd):
    etcd.put("n", "0")
    etcd.explore(increment, increment, faults=[])
    assert int(etcd.get("n")) == 2, "An increment is lost"
"""


def test_the_explorer_finds_a_race(tmp_path: Path) -> None:
    (tmp_path / "test_race.py").write_text(RACE)
    status, output = on_old_kernel(tmp_path, shlex.join(["pytest", str(tmp_path / "test_race.py")]))
    assert status == 1, output
    assert "which it has not read" in output


CLUSTER = """
def test_cluster(etcd_cluster):
    etcd_cluster.put("a", "1")
    etcd_cluster.kill(etcd_cluster.leader)
    etcd_cluster.put("b", "2")
    etcd_cluster.restart()
    assert (etcd_cluster.get("a"), etcd_cluster.get("b")) == (b"1", b"2")
"""


def test_a_cluster_survives_the_loss_of_its_leader(tmp_path: Path) -> None:
    (tmp_path / "test_cluster.py").write_text(CLUSTER)
    status, output = on_old_kernel(tmp_path, shlex.join(["pytest", str(tmp_path / "test_cluster.py")]))
    assert status == 0, output
