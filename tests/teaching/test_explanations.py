"""In random runs of the lessons and the lab, each explanation agrees with the state of its server."""

import random
import re
from collections import Counter, defaultdict
from contextlib import suppress
from typing import NamedTuple

import pytest
import trio

from rusd.raft import NOBODY, Message, MessageType, Node, Role
from rusd.teaching.events.recorder import Recorder
from rusd.teaching.events.wording import content
from rusd.teaching.lab.cluster import Lab
from rusd.teaching.learn.cluster import StepError
from rusd.teaching.learn.player import Player
from rusd.teaching.learn.terminal import Painter
from rusd.testing import MemoryTransport, TrioClock, make_environment, member_environment
from tests.support.task_order import seed_task_order

pytestmark = pytest.mark.full

REFUSALS = {"already in term", "already voted", "follows", "more up-to-date", "differs", "is missing"}
ROLE_RULES = {
    "leader": {"vote-once"},
    "candidate": {"random-timeout", "next-election", "transfer"},
    "pre-candidate": {"pre-vote"},
    "follower": {"higher-term", "step-down", "hung-disk", "removed-leader", None},
}


class Decision(NamedTuple):
    """A server's state when it created a message, and the latest message that it had received."""

    message: Message
    request: Message | None
    term: int
    vote: int
    leader: int
    last: tuple[int, int]
    log: dict[int, str]


class Checker:
    """Watches the nodes, and checks a recorder's events.  ``seen`` counts the explanations by kind."""

    def __init__(self, seen: Counter[str], monkeypatch: pytest.MonkeyPatch) -> None:
        self.seen = seen
        self.problems: list[str] = []
        self.nodes: dict[int, Node] = {}  # by the number in events
        self.decisions: dict[int, Decision] = {}  # by the message's id()
        self.received: dict[int, Message] = {}
        self.higher_terms: set[tuple[int, int]] = set()  # each server, with each term that it has heard of
        self.transfers: set[tuple[int, int]] = set()  # each successor, with the term that it was to begin
        self.refusers: dict[tuple[int, int], set[int]] = defaultdict(set)  # by candidate and term
        self.labels: dict[tuple[int, int], str] = {}  # each entry, by term and index
        self.sending: Message | None = None

        def before(owner, method, hook):
            original = getattr(owner, method)
            monkeypatch.setattr(owner, method, lambda *args: (hook(*args), original(*args))[1])

        def create(recorder, now, emit, describe, *, name, number=int, original=Recorder.__init__):
            self.name, self.number, self.label = name, number, recorder.label

            def checked(event):
                self.check_event(event)
                emit(event)

            original(recorder, now, checked, describe, name=name, number=number)

        monkeypatch.setattr(Recorder, "__init__", create)
        before(Recorder, "started", self.note_start)
        before(Recorder, "sent", lambda _, message, *_due: setattr(self, "sending", message))
        before(Node, "step", self.note_received)
        before(Node, "send", self.note_decision)

    def note_start(self, _recorder: Recorder, node: Node) -> None:
        self.nodes[self.number(node.id)] = node
        self.transfers.discard((node.id, node.term + 1))  # it crashed before that term was on its disk

    def note_received(self, node: Node, message: Message) -> None:
        self.received[node.id] = message
        self.higher_terms.add((node.id, message.term))
        if message.type is MessageType.TIMEOUT_NOW and message.term >= node.term and node.may_campaign():
            self.transfers.add((node.id, message.term + 1))
        if message.type is MessageType.VOTE_RESPONSE and message.reject:
            self.refusers[node.id, message.term].add(message.from_)

    def note_decision(self, node: Node, message: Message) -> None:
        entries = node.log.slice(node.log.base_index + 1, node.last_index)
        log = {each.index: self.label(each) for each in entries}
        self.labels |= {(each.term, each.index): log[each.index] for each in entries}
        last = node.log.last_term, node.last_index
        request = self.received.get(node.id)
        self.decisions[id(message)] = Decision(
            message, request, node.term, node.vote, node.leader_id, last, log
        )

    def require(self, kind: str, holds: object) -> None:
        self.seen[kind] += 1
        self.problems += [] if holds else [kind]

    def check_event(self, event) -> None:
        if event["kind"] == "member" and event["member"] in self.nodes:
            self.check_change(event, self.nodes[event["member"]])
        elif event["kind"] == "send" and "fields" in event and id(self.sending) in self.decisions:
            self.check_message(event["text"], event["rule"], self.decisions[id(self.sending)])
            self.sending = None

    def check_message(self, text: str, rule: str, then: Decision) -> None:
        message = then.message
        if message.reject:
            self.require(f"refusal: {rule}", rule == self.check_refusal(text, then))
        elif found := re.search(r"(accepted up to|last entry) (\d+:.+)", text):
            self.require(found[1], then.log.get(message.index) == found[2])
        if message.type is MessageType.REQUEST_VOTE:
            was_told = (message.from_, message.term) in self.transfers
            self.require(f"request: {rule}", (rule == "transfer") == was_told)

    def check_refusal(self, text: str, then: Decision) -> str:
        """Check the text of a refusal, and return the rule that it states."""
        request, reason = then.request, text.partition(": ")[2]
        is_pre_vote = request.type is MessageType.REQUEST_PRE_VOTE
        is_too_late = request.term < then.term or (is_pre_vote and request.term == then.term)
        if found := re.fullmatch(r"already in term (\d+)", reason):
            self.require("already in term", is_too_late and then.term == int(found[1]))
            return "old-term" if request.term < then.term else "pre-vote"
        if found := re.fullmatch(r"(already voted|follows) (?:for )?(\w+)", reason):
            rival = then.leader if found[1] == "follows" else then.vote
            is_named = found[2] == ("itself" if rival == request.to else self.name(rival))
            self.require(found[1], not is_too_late and rival not in (NOBODY, request.from_) and is_named)
            return "vote-once"
        if reason == "has a more up-to-date log":
            self.require("more up-to-date", not is_too_late and then.last > (request.log_term, request.index))
            return "up-to-date-log"
        found = re.fullmatch(r"has (.+), not (.+)|(.+) is missing", reason)
        wanted = self.labels.get((request.log_term, request.index))
        is_right = then.log.get(request.index) == found[1] != wanted
        is_named = (found[2] or found[3]) in (wanted, f"entry {request.index}")
        self.require("differs" if found[1] else "is missing", not is_too_late and is_right and is_named)
        return "consistency-check"

    def check_change(self, event, node: Node) -> None:
        rule, voters = event.get("rule"), node.configuration.voters
        if event.get("gives_up"):
            could_agree = voters - self.refusers[node.id, node.term]
            self.require("gives up", 2 * len(could_agree) <= len(voters))
        if event.get("role") in ROLE_RULES and "state" not in event:
            self.require(f"becoming {event['role']}", rule in ROLE_RULES[event["role"]])
        was_told = (node.id, node.term) in self.transfers
        holds = {
            "vote-once": node.role is Role.LEADER and node.vote == node.id,
            "random-timeout": not was_told,
            "next-election": not was_told,
            "transfer": was_told,
            "higher-term": (node.id, node.term) in self.higher_terms,
            "step-down": node.id in voters or node.configuration_index > node.commit_index,
            "hung-disk": node.log.persisted_index < node.last_index,
            "removed-leader": node.id not in voters,
            "commit-own-term": node.log.term(node.commit_index) == node.term,
        }
        if rule in holds:
            self.require(f"change: {rule}", holds[rule])


def play_lesson(checker: Checker, dice: random.Random) -> list[str]:
    """Run random commands, and return them."""
    names = dice.choice(["a b c", "a b c d", "a b c d e"])
    recorder = Recorder(
        lambda: 0.0, lambda _: None, lambda entry: (content(entry), "write"), name="-abcde".__getitem__
    )
    player = Player(Node, Painter(colours=False), recorder)
    player.step(f"servers {names}{dice.choice(['', ' with PreVote'])}")
    cluster = player.cluster
    if dice.random() < 0.5:  # two candidates, so that b may learn of the winner before it has voted
        for line in ("timeout a", "timeout c", "drop from a to b"):
            player.step(line)
    for step in range(150):
        name, other = dice.sample(list(cluster.servers), 2)
        leader = dice.choice([each.name for each in cluster.leaders()] or [name])
        message = f"message {dice.randint(1, len(cluster.in_flight) or 1)}"
        lines = [f"deliver {message}"] * 8 + ["deliver 1", "deliver", f"timeout {name}"] * 3
        lines += [f"drop {message}", f"duplicate {message}", "lose", "wait", f"heartbeat {leader}"]
        lines += [f"write v{step} to {leader}", f"restart {name}", f"sync {name}"] * 2
        lines += [f"crash {name}", f"slow {name}", f"slow {leader}", f"compact {leader}", "reconnect"]
        lines += [f"disconnect {leader}", f"disconnect {name} from {other}"]
        lines += [
            f"add {name} at {leader}",
            f"remove {name} at {leader}",
            f"transfer from {leader} to {name}",
        ]
        with suppress(StepError):
            for report in player.step(dice.choice(lines)):
                if "because it is not a voter" in report.text:
                    node = cluster.running(report.subject)
                    checker.require("not a voter", node.id not in node.configuration.voters)
        for envelope in cluster.in_flight:
            if envelope.message.reject:
                checker.check_refusal(envelope.text, checker.decisions[id(envelope.message)])
    return player.lines


@pytest.mark.hang_seconds(600)
def test_no_explanation_of_a_lesson_contradicts_its_server() -> None:
    seen: Counter[str] = Counter()
    for seed in range(1000):
        with pytest.MonkeyPatch.context() as monkeypatch:
            checker = Checker(seen, monkeypatch)
            lines = play_lesson(checker, random.Random(seed))
        assert not checker.problems, "; ".join(lines)
    changes = {f"change: {rule}" for rule in ("transfer", "step-down", "hung-disk", "removed-leader")}
    assert seen.keys() >= REFUSALS | changes | {"refusal: pre-vote", "not a voter", "gives up"}


@pytest.mark.parametrize("seed", range(4))
async def test_no_explanation_of_the_lab_contradicts_its_member(seed, autojump_clock, monkeypatch) -> None:
    seed_task_order(seed, monkeypatch)
    network, dice = MemoryTransport(), random.Random(seed)
    monkeypatch.setattr(member_environment, "SocketTransport", lambda: network)
    checker = Checker(Counter(), monkeypatch)
    lab = Lab(3 + seed % 2, make_environment(clock=TrioClock(), transport=network))

    async def attempt(command, *arguments):
        with suppress(ValueError):
            await command(*arguments)

    async with trio.open_nursery() as nursery:
        await nursery.start(lab.run)
        lab.feed.listen()
        for step in range(120):
            member = dice.randint(1, 3)
            with suppress(ValueError):
                match dice.choice(["pause", "cut", "move", "put", *["resume", "timeout", "heal"] * 2]):
                    case "heal":
                        lab.heal()
                    case "move":
                        nursery.start_soon(attempt, lab.move_leader, member)
                    case "put":
                        nursery.start_soon(attempt, lab.put, "k", str(step))
                    case command:
                        getattr(lab, command)(member)
            await trio.sleep(dice.choice([0, 0.005, 0.02, 0.1, 1, 2]))
        nursery.cancel_scope.cancel()
    assert not checker.problems
    assert checker.seen.keys() >= {"change: random-timeout", "change: step-down", "already in term"}
