"""The lines from :mod:`rusd.control.snippets` run in all four languages, and have the same effect."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from rusd.control.declarations import Target
from rusd.control.snippets import LANGUAGES, Invocation
from rusd.testing import Cluster
from rusd.vendoring import java, node
from tests.interop.test_vendored_java import RUSD, console_jar, run
from tests.support import prepare
from tests.support.tools import program

pytestmark = pytest.mark.interop

KEYS = [bytes(range(256)), b"\xffa0", '"\\u0041 ${x} {} */ é😀'.encode(), "\ufeff\u2028\n".encode()]


def do(command: str, **arguments: object) -> Invocation:
    return Invocation(command, arguments, Target.CLUSTER)


STATEMENTS = [
    "A comment.",
    do("restart"),
    do("kill", member=0),
    do("restart", member=0),
    do("leader"),
    do("address_for", name="wörker"),
    do("checkpoint", exclude=KEYS),
    do("restore", preset="kubernetes"),
    *(do("put", key=key, value="text") for key in (*KEYS, b"\xfe1", b"gone")),
    do("delete", prefix=b"\xfe"),
    do("delete", key=b"gone"),
    do("leases", lease=2**63 - 1),
    do("fail", method="KV/Txn", error="request timed out", applied=True, times=None, prefix=KEYS[1], skip=1),
    do("delay", method="read", seconds=1.5, times=1, key=KEYS[2], client="wörker"),
    do("hold", method="KV/Put", key=KEYS[0]),
    do("release", timeout=20.0),
    do("hold_events"),
    do("release"),
    do("outage", kind="cut off"),
    0.001,
    do("end_outage"),
    do("break_watches"),
    do("break_renewals", error="server stopped"),
    do("compact"),
    do("clear_faults"),
]

GO = """package main
import ("fmt"; "testing"; "time"; "example.invalid/lines/rusdtest")
func TestLines(t *testing.T) {
etcd := rusdtest.StartCluster(t, 1)
LINES
for key := range etcd.Items("") { fmt.Printf("KEY %x\\n", key) }
fmt.Println(etcd.Timeline())
}"""
NODE = """import { launchCluster } from './index.cjs';
const etcd = await launchCluster(1);
LINES
for (const key of Object.keys(await etcd.items('', { encoding: 'hex' }))) console.log('KEY', key);
console.log(await etcd.timeline());
await etcd.close();"""
JAVA = """import java.time.Duration; import rusd.*;
class Lines { public static void main(String[] arguments) throws Exception {
EtcdCluster etcd = EtcdCluster.of(1).start();
LINES
for (var key : etcd.items(new byte[0]).keySet()) {
    System.out.print("KEY ");
    while (key.hasRemaining()) System.out.printf("%02x", key.get());
    System.out.println();
}
System.out.write(etcd.timeline().getBytes("UTF-8"));
etcd.stop();
}}"""


def run_python(lines: str) -> str:
    with Cluster(1) as etcd:
        exec(lines, {"etcd": etcd, "time": time})
        return "".join(f"KEY {key.hex()}\n" for key in etcd.items()) + str(etcd.timeline)


def run_other(language: str, lines: str, folder: Path) -> str:
    if language == "Go":
        (folder / "rusdtest").mkdir()
        files = {f"rusdtest/{path.name}": path.read_text() for path in prepare.GO_PACKAGE.glob("*.go")}
        files |= {"go.mod": "module example.invalid/lines\ngo 1.22", "a_test.go": GO.replace("LINES", lines)}
        commands = [["go", "test", "-vet=off"]]
    elif language == "Node":
        files = node.helper_files(Path("rusd"), []) | {"lines.mjs": NODE.replace("LINES", lines)}
        commands = [["node", "lines.mjs"]]
    else:
        files = java.helper_files(folder / "src/test/java/rusd", [])
        files["Lines.java"] = JAVA.replace("LINES", lines)
        path = ["-cp", f"classes:{console_jar(folder)}"]
        commands = [["javac", "-encoding", "UTF-8", "-d", "classes", *path, *files], ["java", *path, "Lines"]]
    for name, code in files.items():
        (folder / name).write_text(code, encoding="utf-8")
    return "".join(
        run([program(name), *rest], folder, must_pass=True, RUSD_BIN=RUSD) for name, *rest in commands
    )


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_lines_run_with_any_bytes_in_keys(language: str, tmp_path: Path) -> None:
    lines = "\n".join(LANGUAGES[language].write(STATEMENTS))
    output = run_python(lines) if language == "Python" else run_other(language, lines, tmp_path)
    assert {bytes.fromhex(line[4:]) for line in output.splitlines() if line.startswith("KEY ")} == {*KEYS}
    assert r"KV/Txn of b'\xffa0'* (skipping 1), always: fail" in output
    assert '"request timed out", applied' in output
    assert "by wörker: delay by 1.5 s" in output
