"""``rusd course serve``: real clients on a learner's Raft, while its leader is killed."""

import random
import re
import signal
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from chaos.checkers.judge import judge
from chaos.clients.client import Address, opened
from chaos.clients.session import Session, pacing
from chaos.clients.watching import Watcher
from chaos.history import OK, End, Fault, Recorder
from chaos.model import WHOLE, Range
from chaos.workloads import WORKLOADS, Workload
from etcdpb import auth_pb2, rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import real_environment
from rusd.rpc.net import connect
from rusd.teaching.course.command import main as course
from rusd.teaching.course.foreign.languages import LANGUAGES
from rusd.teaching.course.loading import Program
from rusd.teaching.course.mistakes import source
from rusd.teaching.course.serving import main
from rusd.teaching.course.serving.cluster import CourseLab, NotServingError
from rusd.teaching.lab.key_space import list_keys
from rusd.testing.ports import free_port
from tests.support.calls import connected
from tests.support.tools import etcd_binary
from tests.support.tools import program as installed
from tests.teaching.course import variants
from tests.teaching.lab.test_cluster import Page
from tests.teaching.lab.test_command import Running

SOLUTION = source()
FOUR_STAGES = variants.source(["plain"])
FRAGILE = f"""{SOLUTION}

class Raft(Raft):
    def on_command(self, command):
        super().on_command(command)
        assert "poison" not in repr(command)
"""
IDLE = """
class Raft:
    def __init__(self, me, peers, host): ...
    def on_tick(self): ...
    def on_message(self, sender, message): ...
    def on_command(self, command): ...
"""


@asynccontextmanager
async def serving(text: str, complaints: list[str] | None = None) -> AsyncIterator[tuple[CourseLab, Page]]:
    """Serve a Raft, and follow the events."""
    complain = pytest.fail if complaints is None else complaints.append
    lab = CourseLab(Program("raft.py", text), complain, real_environment())
    async with trio.open_nursery() as nursery:
        await nursery.start(lab.run)
        page = Page(lab)
        await page.until(lambda: page.leader() and all(member.server for member in lab.members))
        yield lab, page
        nursery.cancel_scope.cancel()


async def replace_leader(lab: CourseLab, page: Page) -> None:
    """Kill the leader, and restart it once there is a new leader."""
    await page.until(page.leader)
    old = page.leader()
    assert old is not None
    await lab.kill(old)
    await page.until(lambda: page.leader() not in (None, old))
    lab.restart(old)
    await page.until(lambda: lab.members[old - 1].server)


@pytest.mark.parametrize(
    ("text", "kills"),
    [
        pytest.param(SOLUTION, 1, id="solution", marks=pytest.mark.full),
        pytest.param(FOUR_STAGES, 1, id="four stages", marks=pytest.mark.full),
        pytest.param(SOLUTION, 25, id="solution, often", marks=pytest.mark.long),
        pytest.param(FOUR_STAGES, 25, id="four stages, often", marks=pytest.mark.long),
    ],
)
async def test_the_workloads_of_chaos_get_right_answers_while_leaders_are_killed(
    text: str, kills: int
) -> None:
    environment, recorder = real_environment(), Recorder(trio.current_time)
    workloads = [each for each in WORKLOADS.values() if not each.needs_users]
    players = [workload for workload in workloads for _ in range(workload.clients)]

    async def play(workload: Workload, process: int) -> None:
        rng = random.Random(process)
        async with opened(addresses, process, environment) as client:
            await workload.play(Session(process, workload.name, client, recorder, pacing(rng, 0.2)), rng)

    async def wait_for_responses(count: int) -> None:
        def responses() -> int:
            return sum(operation.outcome == OK for operation in recorder.history.operations)

        wanted = responses() + count
        await page.until(lambda: responses() >= wanted)

    async def watch(number: int, task_status: trio.TaskStatus[Watcher]) -> None:
        async with opened([addresses[number]], 0, environment) as client:
            watcher = Watcher(f"all@n{number}", recorder, client, member=number)
            task_status.started(watcher)
            await watcher.run()

    async with serving(text) as (lab, page), trio.open_nursery() as nursery:
        addresses = [Address(member.host, member.port) for member in lab.members]
        watchers = [await nursery.start(watch, number) for number in range(len(addresses))]
        async with trio.open_nursery() as clients:
            for process, workload in enumerate(players, 1):
                clients.start_soon(play, workload, process)
            await wait_for_responses(100)
            for _ in range(kills):
                begun = recorder.now()
                await replace_leader(lab, page)
                recorder.add(Fault("kill", begun, recorder.now()))  # each new leader extends all leases
                await wait_for_responses(100)
            clients.cancel_scope.cancel()
        async with opened(addresses, 0, environment) as client:
            last = await Session(0, "final read", client, recorder, lambda: 0.0).do(Range(WHOLE, WHOLE))
        assert last is not None
        await page.until(lambda: all(watcher.next > last.revision for watcher in watchers))
        recorder.add(End(recorder.now(), last.revision, tuple(watcher.name for watcher in watchers)))
        nursery.cancel_scope.cancel()
    verdict = judge(recorder.history)
    print(verdict.line())
    assert verdict.violations == ()
    assert not page.of_kind("note", level="wrong")
    assert lab.answers_reads == (text is SOLUTION)


@pytest.mark.full
async def test_the_page_shows_the_learners_log_and_messages() -> None:
    async with serving(SOLUTION) as (lab, page):
        await lab.put("a", "1")
        await page.until(lambda: page.of_kind("call", outcome="ok"))
        (ended,) = page.of_kind("call", outcome="ok")
        index, leader = ended["index"], page.members[page.leader() or 0]
        assert page.logs[leader["member"]][index - 1] == [leader["term"], "a=1"]
        await page.until(lambda: min(match for _, match in leader["progress"].values()) >= index)
        (append, *_) = (
            each for each in page.of_kind("send", type="append") if "a=1" in each["fields"]["entries"]
        )
        assert int(append["fields"]["prevLogIndex"]) < index
        follower = leader["member"] % 3 + 1
        lab.timeout(follower)
        await page.until(lambda: page.of_kind("send", name="RequestVote", **{"from": follower}))


async def test_the_status_has_the_same_term_and_index_as_the_page() -> None:
    async with serving(SOLUTION) as (lab, _):
        lab.speed(0)
        await wait_all_tasks_blocked()
        member, environment = lab.members[0], real_environment()
        log = make_logger(environment.log_sink, environment.clock)
        async with connect(environment, member.host, member.port, log) as client:
            response = await client.unary("/etcdserverpb.Maintenance/Status", b"", timeout=60)
        status, shown = rpc_pb2.StatusResponse.FromString(response), Page(lab)
        await shown.until(lambda: shown.members)
        assert (status.raftTerm, status.raftIndex) == (shown.members[1]["term"], shown.members[1]["commit"])


async def test_both_entries_of_a_lowered_permission_go_through_the_learners_raft() -> None:
    async with serving(SOLUTION) as (lab, _):
        async with connected(lab.members[0].server, real_environment()) as calls:
            await calls.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="r"))
            for end, kind in ((b"b", "READ"), (b"c", "READWRITE"), (b"c", "READ")):
                permission = {"permType": kind, "key": b"a", "range_end": end}
                grant = rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=permission)
                await calls.call("Auth/RoleGrantPermission", grant)
        for member in lab.members:
            async with connected(member.server, real_environment()) as calls:
                role = await calls.call("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="r"))
            assert [each.permType for each in role.perm] == [auth_pb2.Permission.READ] * 2


@pytest.mark.full
async def test_a_raft_with_its_own_messages_and_hidden_attributes_serves() -> None:
    async with serving(variants.source(["pre-vote", "hidden-state"])) as (lab, page):
        await lab.put("a", "1")
        await page.until(lambda: all("a=1" in str(log) for log in page.logs.values()))
        assert Page(lab, from_start=True).of_kind("send", name="PreVote")


@pytest.mark.full
async def test_a_member_that_is_far_behind_gets_the_learners_snapshot() -> None:
    async with serving(SOLUTION) as (lab, page):
        victim = (page.leader() or 0) % 3 + 1
        await lab.kill(victim)
        await lab.put("a", "1")
        lab.load(500.0)
        await page.until(lambda: max(each.get("commit", 0) for each in page.members.values()) > 1200)
        lab.load(0.0)
        lab.restart(victim)
        await page.until(lambda: page.of_kind("send", type="snapshot") and lab.members[victim - 1].server)
        server = lab.members[victim - 1].server
        assert server is not None
        assert [key["value"] for key in list_keys(server, "a")] == ["1"]


@pytest.mark.full
async def test_an_exception_stops_one_member_and_is_shown_with_its_line() -> None:
    complaints: list[str] = []
    line = len(FRAGILE.splitlines())
    async with serving(FRAGILE, complaints) as (lab, page):
        old = page.leader()
        with suppress(ValueError):
            await lab.put("poison", "1")
        await page.until(lambda: page.of_kind("note", level="wrong") and page.leader() not in (None, old))
    (note,) = page.of_kind("note", level="wrong")
    (complaint,) = complaints
    for text in (f"member{note['member']} {note['text']}", complaint):
        assert re.search(rf"^member{old} stopped: .*raft\.py\D+{line}\b", text)


async def test_a_raft_that_does_nothing_does_not_serve() -> None:
    lab = CourseLab(Program("raft.py", IDLE), pytest.fail, real_environment(), start_seconds=0.5)
    with pytest.RaisesGroup(pytest.RaisesExc(NotServingError, match="raft.py did not elect a leader")):
        await lab.run()


def test_the_members_use_consecutive_ports_from_the_client_port(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "raft.py").write_text(SOLUTION, encoding="utf-8")
    first = free_port()
    with ExitStack() as stack:
        with suppress(OSError):  # another program already uses it, which works just as well
            stack.enter_context(socket.create_server(("127.0.0.1", first + 1)))
        assert course(["serve", str(tmp_path), "--client-port", str(first)]) == 1
    assert f"member2 can't listen on port {first + 1}: Address already in use" in capsys.readouterr().err


def test_the_command_exits_if_the_raft_cannot_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "raft.py"
    assert main(str(file), 0) == 2
    assert str(file) in capsys.readouterr().err
    file.write_text("import missing_module")
    assert main(str(file), 0) == 1
    assert f"{file}:1: ModuleNotFoundError" in capsys.readouterr().err
    file.write_text(IDLE.replace("host): ...", "host): host.send(7, 'hello')"))
    assert main(str(file), 0) == 1
    errors = capsys.readouterr().err
    assert "host.send was called with to=7" in errors
    assert f"rusd course check {file}" in errors


@pytest.mark.full
@pytest.mark.parametrize("language", ["python", "go", pytest.param("rust", marks=pytest.mark.long)])
def test_etcdctl_works_while_the_leader_is_killed(language: str, tmp_path: Path) -> None:
    program, file, text = etcd_binary("etcdctl"), tmp_path / "raft.py", SOLUTION
    if other := LANGUAGES.get(language):
        installed(other.build[0])
        file, text = tmp_path / other.file, other.solution()
    file.write_text(text, encoding="utf-8")
    lab = Running("course", "serve", str(file))

    def command(*arguments: str) -> list[str]:
        return [str(program), f"--endpoints={','.join(lab.endpoints)}", "--command-timeout=60s", *arguments]

    def etcdctl(*arguments: str, script: str = "") -> list[str]:
        done = subprocess.run(command(*arguments), input=script, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.split()

    def rejection(*arguments: str) -> str:
        done = subprocess.run(command(*arguments), capture_output=True, text=True, check=False)
        assert done.returncode != 0
        return done.stderr

    def start_watch():
        arguments = command("watch", "--prefix", "", "--rev=2")
        return subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def events_of(watch):
        try:
            return [watch.stdout.readline().strip() for _ in range(8)]
        finally:
            watch.kill()

    watch = start_watch()
    with lab.process, watch:
        try:
            member = etcdctl("member", "list")[0].rstrip(",")
            for change in (f"remove {member}", f"promote {member}", "add d --peer-urls=http://127.0.0.1:1"):
                assert "can't change its members" in rejection("member", *change.split())
            assert "can't transfer leadership" in rejection("move-leader", member)
            lease = etcdctl("lease", "grant", "600")[1]
            assert etcdctl("put", "a", "1", f"--lease={lease}") == ["OK"]
            assert lab.api("/kill", {"member": lab.api("/keys")[1]["member"]}) == (200, {})
            assert etcdctl("get", "a") == ["a", "1"]
            assert etcdctl("txn", script='value("a") = "1"\n\nput b 2\n\n\n') == ["SUCCESS", "OK"]
            assert "keepalived" in etcdctl("lease", "keep-alive", "--once", lease)
            etcdctl("lease", "revoke", lease)
            events = events_of(watch)
            if not events[-1]:  # etcdctl requires a leader, so a slow election ends its watch, as on etcd
                assert "etcdserver: no leader" in watch.stderr.read()
                with start_watch() as again:
                    events = events_of(again)
            assert events == ["PUT", "a", "1", "PUT", "b", "2", "DELETE", "a"]
        finally:
            watch.kill()
            lab.process.send_signal(signal.SIGINT)
    assert lab.process.returncode == 0
