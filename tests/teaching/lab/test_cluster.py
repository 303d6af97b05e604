"""The lab's cluster obeys its commands, and its events report what happened."""

import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import Environment
from rusd.raft import Message, MessageType
from rusd.rpc.grpc.keepalive import PingPolicy
from rusd.rpc.net import connect
from rusd.teaching.events.recorder import Recorder
from rusd.teaching.events.requests import describe_entry
from rusd.teaching.lab.client import ClientCall
from rusd.teaching.lab.clock import LabClock
from rusd.teaching.lab.cluster import MAX_NOTES, Lab
from rusd.teaching.lab.network import LabNetwork
from rusd.teaching.learn.history import History
from rusd.testing import MemoryTransport, TrioClock, make_environment, member_environment
from tests.support.task_order import seed_task_order


@pytest.fixture(autouse=True)
def clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clients' network.  It is in memory, because the simulated clock doesn't wait for sockets."""
    seed_task_order(0, monkeypatch)
    network = MemoryTransport()
    monkeypatch.setattr(member_environment, "SocketTransport", lambda: network)


def simulated() -> Environment:
    """Return an environment with Trio's clock, seeded randomness, and the ``clients`` fixture's network."""
    return make_environment(clock=TrioClock(), transport=member_environment.SocketTransport())


class Page:
    """Follows a lab's events, as the page does."""

    def __init__(self, lab: Lab, *, from_start: bool = False) -> None:
        self._listener = lab.feed.listen(from_start=from_start)
        self.events: list[dict[str, Any]] = []
        self.members: dict[int, dict[str, Any]] = {}
        self.logs: dict[int, list[Any]] = {}
        for message in self._listener.past:
            for event in message["events"]:
                self._follow(event)

    async def until(self, condition: Callable[[], Any]) -> None:
        """Follow events until ``condition`` is true."""
        with trio.fail_after(90):
            while not condition():
                for event in (await self._listener.receive.receive())["events"]:
                    self._follow(event)

    def _follow(self, event: dict[str, Any]) -> None:
        self.events.append(event)
        if event["kind"] == "member":
            self.members.setdefault(event["member"], {}).update(event)
        if event["kind"] == "log":
            log = self.logs.setdefault(event["member"], [])
            log[event["from"] - 1 :] = event["entries"]

    def leader(self) -> int | None:
        """Return the leader of the newest term."""
        leaders = [
            each for each in self.members.values() if each.get("role") == "leader" and each["state"] == "up"
        ]
        return max(leaders, key=lambda each: each["term"])["member"] if leaders else None

    def of_kind(self, kind: str, **fields: Any) -> list[dict[str, Any]]:
        """Return the events so far that have these fields."""
        return [
            event
            for event in self.events
            if event["kind"] == kind and all(event.get(name) == value for name, value in fields.items())
        ]


@asynccontextmanager
async def running_lab(size: int = 3) -> AsyncIterator[tuple[Lab, Page]]:
    """Run a lab, and follow its events."""
    lab = Lab(size, simulated())
    async with trio.open_nursery() as nursery:
        await nursery.start(lab.run)
        page = Page(lab)
        await page.until(page.leader)
        yield lab, page
        nursery.cancel_scope.cancel()


async def test_a_write_can_be_followed_through_all_logs(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        assert await lab.put("a", "1") == {"answer": "revision 2"}
        await page.until(lambda: all(log[-1][1] == "a=1" for log in page.logs.values()))
        await page.until(lambda: all(each["applied"] == len(page.logs[1]) for each in page.members.values()))
        (begun,) = page.of_kind("call", method="KV/Put")
        (ended,) = page.of_kind("call", id=begun["id"], outcome="ok")
        assert begun["text"] == "put a=1"
        assert page.logs[1][ended["index"] - 1][1] == "a=1"


async def test_each_of_two_equal_writes_gets_its_own_entry(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        await lab.put("a", "0")
        follower = page.leader() % 3 + 1
        lab.speed(0)
        for _ in range(3):
            await lab.put("a", "1", member=follower)
        await page.until(lambda: page.of_kind("send", text="for the leader: a=1"))
        lab.drop_message(page.of_kind("send", text="for the leader: a=1")[0]["id"])
        lab.speed(1)
        await page.until(lambda: page.of_kind("call", outcome="unknown"))
        last = len(page.logs[follower])
        indexes = [
            {event["index"] for event in page.of_kind("call", id=call["id"]) if "index" in event}
            for call in page.of_kind("call", text="put a=1")
        ]
        assert indexes == [set(), {last - 1}, {last}]


async def test_the_calls_of_a_killed_member_end(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        lab.speed(0)
        await lab.put("a", "1")
        await lab.kill(page.leader())
        await page.until(lambda: page.of_kind("call", outcome="unknown"))


async def test_a_page_that_connects_later_gets_nothing_from_a_replaced_cluster(autojump_clock) -> None:
    async with running_lab(1) as (lab, _):
        await lab.put("a", "1")
        lab.speed(0.1)
        lab.speed(0)
        await lab.rule()
        assert not Page(lab, from_start=True).of_kind("call")
        assert (lab.state()["speed"], lab.state()["running_speed"]) == (0, 0.1)


async def test_a_shortened_value_says_so(autojump_clock) -> None:
    async with running_lab(1) as (lab, _):
        await lab.put("a", "x" * 1000)
        await lab.put("b", "x" * 1001)
        assert [key["value"][999:] for key in lab.keys()["keys"]] == ["x", "x…"]


@pytest.mark.parametrize("count", [MAX_NOTES - 1, MAX_NOTES + 1])
async def test_the_lab_says_when_it_stops_reporting_violations(autojump_clock, monkeypatch, count) -> None:
    async with running_lab(1) as (lab, page):
        monkeypatch.setattr(History, "news", lambda *_: (f"problem {number}" for number in range(count)))
        await lab.put("a", "1")
        await page.until(lambda: page.of_kind("call", outcome="ok") and page.of_kind("note", level="wrong"))
        assert len(page.of_kind("note", level="wrong")) == min(count, MAX_NOTES)
        notices = page.of_kind("note", text="Only the first 50 violations in the logs are reported.")
        assert len(notices) == (count > MAX_NOTES)


async def test_members_do_not_busy_poll(autojump_clock) -> None:
    """Only the member's clock limits how long it polls, and the lab can stop that clock."""
    async with running_lab(1) as (lab, _):
        assert lab.members[0].server.components.inputs.environment.shares_process


async def test_another_member_leads_after_the_leader_was_cut_off(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        old = page.leader()
        assert old is not None
        lab.cut(old)
        await page.until(lambda: page.leader() not in (None, old))
        await lab.put("b", "2")
        lab.heal()
        await page.until(lambda: len({str(log) for log in page.logs.values()}) == 1)
        assert page.logs[old][-1][1] == "b=2"


async def test_a_write_to_a_follower_that_is_cut_off_times_out(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        follower = next(number for number in page.members if number != page.leader())
        lab.cut(follower)
        assert await lab.put("a", "1", member=follower) == {"pending": True}
        await page.until(lambda: page.of_kind("call", outcome="unknown"))
        assert not any(entry[1] == "a=1" for log in page.logs.values() for entry in log)


async def test_nothing_moves_while_time_is_stopped(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        lab.speed(0)
        assert await lab.put("a", "1") == {"pending": True}
        assert not page.of_kind("call", outcome="ok")
        before = lab.clock.milliseconds
        await lab.step()
        assert before < lab.clock.milliseconds <= before + 100  # the time between two heartbeats
        await lab.move_leader(next(number for number in page.members if number != page.leader()))
        lab.speed(1)
        await page.until(lambda: page.of_kind("call", outcome="ok"))


async def test_a_dropped_append_is_missing_until_the_leader_sends_it_again(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        await lab.put("a", "1")
        leader = page.members[page.leader() or 0]
        await page.until(lambda: all(log[-1][1] == "a=1" for log in page.logs.values()))
        last = len(page.logs[1])
        await page.until(lambda: all(each == [last + 1, last] for each in leader["progress"].values()))
        lab.speed(0)
        await lab.put("b", "2")
        await page.until(lambda: page.of_kind("send", entries=[last + 1, last + 1]))
        append = page.of_kind("send", entries=[last + 1, last + 1])[0]
        assert append["fields"]["prevLogIndex"] == last
        assert append["fields"]["entries"] == f"[{leader['term']}:b=2]"
        assert leader["progress"][str(append["to"])] == [last + 2, last]
        lab.drop_message(append["id"])
        with pytest.raises(ValueError, match="is not in flight"):
            lab.drop_message(append["id"])
        lab.speed(1)
        await page.until(lambda: page.logs[append["to"]][-1][1] == "b=2")
        assert [event["id"] for event in page.of_kind("drop")] == [append["id"]]
        assert page.of_kind("send", type="append answer", refused=True, **{"from": append["to"]})


async def test_a_member_that_is_forced_to_time_out_starts_an_election(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        old = page.leader()
        assert old is not None
        term, follower = page.members[old]["term"], old % 3 + 1
        with pytest.raises(ValueError, match="a leader has no election timeout"):
            lab.timeout(old)
        lab.timeout(follower)
        await page.until(lambda: page.of_kind("send", type="vote request", to=old, term=term + 1))
        await lab.kill(follower)
        with pytest.raises(ValueError, match=f"member{follower} is not running"):
            lab.timeout(follower)
        with pytest.raises(ValueError, match=f"member{follower} is not serving clients"):
            await lab.get("a", member=follower)


async def test_a_page_that_connects_later_gets_the_earlier_events(autojump_clock) -> None:
    async with running_lab() as (lab, first):
        await lab.put("a", "1")
        later = Page(lab, from_start=True)
        assert later.of_kind("call", text="put a=1")
        assert later.of_kind("send", type="vote request")
        await lab.put("b", "2")
        for page in (first, later):
            await page.until(lambda page=page: all(log[-1][1] == "b=2" for log in page.logs.values()))
        assert later.logs == first.logs


async def test_a_killed_member_recovers_its_log(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        await lab.put("a", "1")
        victim = page.leader()
        assert victim is not None
        await lab.kill(victim)
        await page.until(lambda: page.leader() not in (None, victim))
        with pytest.raises(ValueError, match=f"member{victim} is not running"):
            await lab.kill(victim)
        await lab.put("b", "2")
        lab.restart(victim)
        await page.until(lambda: "b=2" in [entry[1] for entry in page.logs[victim]])
        assert [entry[1] for entry in page.logs[victim]].count("a=1") == 1


async def test_a_deposed_leader_returns_stale_data_only_without_the_rule(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        await lab.rule("ReadsUnconfirmed")
        await page.until(lambda: page.of_kind("note"))
        await _read_from_a_deposed_leader(lab, page)
        await page.until(lambda: page.of_kind("note", level="wrong"))
        page.events.clear()
        await lab.rule(None)
        await page.until(lambda: page.of_kind("note", level="aside"))
        await _read_from_a_deposed_leader(lab, page)
        lab.heal()
        await page.until(lambda: len({each["leader"] for each in page.members.values()}) == 1)
        assert not page.of_kind("note", level="wrong")


async def _read_from_a_deposed_leader(lab: Lab, page: Page) -> None:
    """Pause a leader until there is another one with newer data.  Then ask the old one."""
    await page.until(page.leader)
    old = page.leader()
    assert old is not None
    await lab.put("a", "1")
    lab.cut(old)
    lab.pause(old)
    others = [each for each in page.members.values() if each["member"] != old]
    await page.until(lambda: any(each["role"] == "leader" for each in others))
    new = next(each["member"] for each in others if each["role"] == "leader")
    await lab.put("a", "2", member=new)
    lab.resume(old)
    with suppress(ValueError):
        await lab.get("a", member=old)


async def test_watches_are_listed_with_their_event_counts(autojump_clock) -> None:
    async with running_lab(1) as (lab, _):
        member, environment = lab.members[0], simulated()
        log = make_logger(environment.log_sink, environment.clock)
        request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a", range_end=b"b"))
        async with (
            connect(environment, member.host, member.port, log) as client,
            client.stream("/etcdserverpb.Watch/Watch") as stream,
        ):
            await stream.send(request.SerializeToString())
            await stream.receive()
            await lab.put("ab", "1")
            await lab.put("b", "1")
            await stream.receive()
            (watch,) = lab.keys()["watches"]
            assert (watch["range"], watch["events"], watch["member"]) == ("a*", 1, 1)
            cancel = rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=0))
            await stream.send(cancel.SerializeToString())
            await stream.receive()
            assert lab.keys()["watches"] == []
        assert [(key["key"], key["value"]) for key in lab.keys("a")["keys"]] == [("ab", "1")]


async def test_impossible_commands_are_rejected(autojump_clock) -> None:
    async with running_lab() as (lab, _):
        for command, problem in (
            (lambda: lab.pause(4), r"no member 4: the members are 1 to 3"),
            (lambda: lab.resume(1), r"member1 is not paused"),
            (lambda: lab.restart(1), r"member1 is already running"),
            (lambda: lab.drop(2.0), r"between 0 and 1"),
            (lambda: lab.speed(-1.0), r"between 0 .* and 1"),
            (lambda: lab.load(5000.0), r"between 0 and 1000"),
        ):
            with pytest.raises(ValueError, match=problem):
                command()
        with pytest.raises(ValueError, match="key is not provided"):
            await lab.put("", "1")


async def test_no_member_is_started_twice_while_a_new_cluster_starts(autojump_clock) -> None:
    async with running_lab() as (lab, page), trio.open_nursery() as nursery:
        nursery.start_soon(lab.rule)
        while lab.members[0].is_running:
            await trio.lowlevel.checkpoint()
        with pytest.raises(ValueError, match="a new cluster is starting, including member1"):
            lab.restart(1)
        await page.until(lambda: page.of_kind("note"))
        assert not page.of_kind("note", level="wrong")


async def test_no_message_from_the_old_cluster_reaches_a_new_one(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        lab.speed(0)
        await lab.put("old", "1")
        await page.until(lambda: any(log[-1][1] == "old=1" for log in page.logs.values()))
        last = page.of_kind("send")[-1]["id"]
        await lab.rule()
        await page.until(lambda: page.of_kind("note"))
        assert page.of_kind("drop", id=last)
        assert all(member.is_running for member in lab.members)


async def test_a_snapshot_is_lost_when_its_sender_is_killed(autojump_clock) -> None:
    events: list[dict[str, Any]] = []
    environment = simulated()
    recorder = Recorder(lambda: 0.0, events.append, describe_entry)
    network = LabNetwork(LabClock(environment.clock), recorder, environment.random)
    with trio.CancelScope() as killed:
        killed.cancel()
        await network.wait_for_snapshot(Message(type=MessageType.INSTALL_SNAPSHOT, from_=1, to=2, term=1))
    assert [event["kind"] for event in events] == ["send", "drop"]


@pytest.mark.full
async def test_a_member_that_is_far_behind_gets_a_snapshot(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        victim = next(number for number in page.members if number != page.leader())
        await lab.kill(victim)
        lab.load(1000.0)
        await page.until(lambda: max(each.get("commit", 0) for each in page.members.values()) > 2500)
        lab.load(0.0)
        lab.restart(victim)
        await page.until(lambda: page.of_kind("send", type="snapshot", to=victim))
        await page.until(lambda: page.members[victim]["applied"] > 2500)


async def test_a_member_that_was_killed_while_paused_can_be_reached_after_its_restart(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        victim = next(number for number in page.members if number != page.leader())
        lab.pause(victim)
        await lab.kill(victim)
        lab.restart(victim)
        await lab.put("a", "1")
        await page.until(lambda: any(entry[1] == "a=1" for entry in page.logs[victim]))


async def test_a_second_page_gets_no_event_that_its_first_state_contains(autojump_clock) -> None:
    async with running_lab(1) as (lab, first):
        lab.drop(0.5)
        second = Page(lab)
        lab.drop(0)
        await first.until(lambda: first.of_kind("fault", ended=True))
        await second.until(lambda: second.of_kind("fault", ended=True))
        assert second.of_kind("fault") == first.of_kind("fault")


async def test_a_client_may_ping_often_because_the_labs_time_is_slow(autojump_clock) -> None:
    async with running_lab(1) as (lab, _):
        config = lab.members[0].server.components.inputs.config
        policy = PingPolicy(config.grpc_keepalive_min_time)
        assert not any(policy.is_one_too_many(ping / 1000, open_streams=1, sent=0) for ping in range(10))


RAW_ID = re.compile(r"[0-9a-f]{12}")


async def test_without_each_rule_a_write_succeeds_or_a_notice_says_why_not(autojump_clock) -> None:
    unserved = {}
    async with running_lab() as (lab, _):
        for choice in lab.state()["rules"]:
            began = trio.current_time()
            await lab.rule(choice["breaks"])
            assert trio.current_time() - began < 5  # until then, the page can't start another cluster
            page = Page(lab, from_start=True)
            try:
                assert await lab.put("a", "1") == {"answer": "revision 2"}, choice
            except ValueError as error:
                await page.until(lambda page=page: page.of_kind("note", level="wrong"))
                notice = page.of_kind("note", level="wrong")[-1]
                assert notice["rule"] == choice["rule"]
                unserved[choice["rule"]] = re.sub(r"member\d", "M", f"{error} / {notice['text']}")
            assert not [note for note in page.of_kind("note") if RAW_ID.search(note["text"])]
    no_entry = (
        "M leads term 2 without an entry from that term, and a member serves clients only after it has"
        " applied one"
    )
    assert unserved == {
        "blank-entry": f"no member is serving clients: {no_entry} / {no_entry}",
        "delete-conflicts": "no member is serving clients: M and M stopped / M stopped: M has lost"
        " entries: it had confirmed entry 4 to the leader M, but does not have it any more",
    }


async def remove(lab: Lab, leader: int, number: int) -> None:
    """Remove a member as ``etcdctl member remove`` does."""
    request = rpc_pb2.MemberRemoveRequest(ID=lab.members[number - 1].raft_id)
    await trio.sleep(6)  # a member is refused as unhealthy for its first five seconds
    call = ClientCall(simulated(), lab.members[leader - 1], "Cluster/MemberRemove", request)
    await call.run(lambda *_: None)
    await call.wait()


async def test_a_removal_is_not_a_violation(autojump_clock) -> None:
    async with running_lab() as (lab, page):
        leader = page.leader()
        removed = leader % 3 + 1
        await remove(lab, leader, removed)
        await page.until(lambda: page.of_kind("note"))
        assert [(note["level"], note["member"]) for note in page.of_kind("note")] == [("aside", removed)]
        with pytest.raises(ValueError, match=f"member{removed} did not become leader") as refusal:
            await lab.move_leader(removed)
        assert not RAW_ID.search(str(refusal.value))


async def test_the_title_of_a_single_member_is_singular(autojump_clock) -> None:
    async with running_lab(1) as (lab, _):
        assert lab.header["title"] == "A cluster of 1 member"


async def test_a_killed_member_is_shown_with_the_log_that_it_restarts_with(autojump_clock) -> None:
    async with running_lab(1) as (lab, page):
        for value, is_synced in (("1", False), ("2", True)):
            lab.speed(0)
            await lab.put("a", value)
            lab.pause(1)
            lab.speed(float(is_synced))
            await trio.sleep(1)
            await lab.kill(1)
            await page.until(lambda: page.members[1]["state"] == "down")
            shown = list(page.logs[1])
            lab.speed(1)
            lab.restart(1)
            await page.until(lambda: lab.members[0].server and page.members[1]["state"] == "up")
            assert (shown[-1][1] == f"a={value}") == is_synced
            assert any(entry[1] == f"a={value}" for entry in page.logs[1]) == is_synced
