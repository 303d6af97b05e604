"""In random runs, each explanation agrees with the state that its server had when it decided.

The lab describes its members with the same recorder as the lessons.
"""

from __future__ import annotations

import random
import re
from collections import Counter, defaultdict
from contextlib import suppress
from typing import NamedTuple

import pytest

from rusd.raft import Message, MessageType, Node, Role
from rusd.teaching.events.recorder import Recorder
from rusd.teaching.events.wording import content, label
from rusd.teaching.learn.cluster import StepError
from rusd.teaching.learn.player import Player
from rusd.teaching.learn.terminal import Painter

NAMES = "-abcdefg"


class Decision(NamedTuple):
    """A server's state when it created a message, and the request that it was handling."""

    request: Message | None
    term: int
    vote: str
    leader: str
    last: tuple[int, int]
    log: dict[int, str]


class Run:
    """Plays random commands, and checks each explanation.  ``seen`` counts them by kind."""

    def __init__(self, seen: Counter[str]) -> None:
        self.seen = seen
        self.nodes: dict[int, Node] = {}
        self.decisions: dict[int, tuple[Message, Decision]] = {}  # by the message's id()
        self.handling: dict[int, Message | None] = {}  # by server, its latest message, or None after a tick
        self.refusers: dict[tuple[int, int], set[int]] = defaultdict(set)  # by candidate and term
        self.created: dict[tuple[int, int], str] = {}  # each entry that was ever sent, by term and index
        self.sending: Message | None = None
        run = self

        class WatchedNode(Node):
            def step(self, message):
                run.handling[self.id] = message
                if message.type is MessageType.VOTE_RESPONSE and message.reject:
                    run.refusers[self.id, message.term].add(message.from_)
                super().step(message)

            def tick(self):
                run.handling[self.id] = None
                super().tick()

            def send(self, message):
                run.note(self, message)
                super().send(message)

        class WatchedRecorder(Recorder):
            def started(self, node):
                run.nodes[node.id] = node
                super().started(node)

            def sent(self, message, due=None):
                run.sending = message
                number = super().sent(message, due)
                run.sending = None
                return number

        recorder = WatchedRecorder(
            lambda: 0.0, self.check_event, lambda entry: (content(entry), "write"), name=NAMES.__getitem__
        )
        self.player = Player(WatchedNode, Painter(colours=False), recorder)

    def note(self, node: Node, message: Message) -> None:
        entries = node.log.slice(node.log.base_index + 1, node.last_index)
        self.created |= {(each.term, each.index): label(each) for each in entries}
        self.decisions[id(message)] = (
            message,
            Decision(
                self.handling.get(node.id),
                node.term,
                NAMES[node.vote],
                NAMES[node.leader_id],
                (node.log.last_term, node.last_index),
                {each.index: label(each) for each in entries},
            ),
        )

    def require(self, kind: str, holds: object) -> None:
        self.seen[kind] += 1
        assert holds, f"{kind!r} is false after: {'; '.join(self.player.lines)}"

    def play(self, dice: random.Random) -> None:
        self.player.step(f"servers {dice.choice(['a b c', 'a b c d e'])}{dice.choice(['', ' with PreVote'])}")
        cluster = self.player.cluster
        if dice.random() < 0.5:  # two candidates, so that b may learn of the winner before it has voted
            for line in ("timeout a", "timeout c", "drop from a to b"):
                self.player.step(line)
        for step in range(150):
            name, other = dice.sample(list(cluster.servers), 2)
            leader = dice.choice([each.name for each in cluster.leaders()] or [name])
            message = f"message {dice.randint(1, len(cluster.in_flight) or 1)}"
            lines = [f"deliver {message}"] * 8 + ["deliver 1", "deliver", f"timeout {name}"] * 3
            lines += [f"drop {message}", f"duplicate {message}", "lose", "wait", f"heartbeat {leader}"]
            lines += [f"write v{step} to {leader}", f"restart {name}", f"sync {name}"] * 2
            lines += [f"crash {name}", f"slow {name}", f"slow {leader}", f"compact {leader}", "reconnect"]
            lines += [f"disconnect {leader}", f"disconnect {name} from {other}"]
            lines += [f"{change} {name} at {leader}" for change in ("add", "remove")]
            lines += [f"transfer from {leader} to {name}"]
            with suppress(StepError):
                for report in self.player.step(dice.choice(lines)):
                    self.check_remark(report.subject, report.text)
            for envelope in cluster.in_flight:
                if envelope.message.reject:
                    self.check_refusal(envelope.text, self.decisions[id(envelope.message)][1])

    def check_event(self, event) -> None:
        if event.get("gives_up"):
            self.check_remark(NAMES[event["member"]], "gives up")
        if event["kind"] == "member" and "rule" in event:
            self.check_change(event, self.nodes[event["member"]])
        elif event["kind"] == "send" and id(self.sending) in self.decisions:
            self.check_message(event["text"], event["rule"], *self.decisions[id(self.sending)])

    def check_message(self, text: str, rule: str, message: Message, then: Decision) -> None:
        if message.reject:
            self.require(f"a refusal's rule {rule}", rule == self.check_refusal(text, then))
        elif found := re.fullmatch(r"accepted up to (\d+:.+)", text):
            self.require("accepted up to", then.log.get(message.index) == found[1])
        elif found := re.search(r"last entry (.+)", text):
            self.require("last entry", then.log.get(message.index) == found[1])
        if message.type is MessageType.REQUEST_VOTE:
            was_told = then.request is not None and then.request.type is MessageType.TIMEOUT_NOW
            self.require(f"a request's rule {rule}", (rule == "transfer") == was_told)

    def check_refusal(self, text: str, then: Decision) -> str:
        """Check the text of a refusal, and return the rule that it states."""
        request, reason = then.request, text.partition(": ")[2]
        is_pre_vote = request.type is MessageType.REQUEST_PRE_VOTE
        is_too_late = request.term < then.term or (is_pre_vote and request.term == then.term)
        if found := re.fullmatch(r"already in term (\d+)", reason):
            self.require("already in term", is_too_late and then.term == int(found[1]))
            return "old-term" if request.term < then.term else "pre-vote"
        if found := re.fullmatch(r"already voted for (\w+)", reason):
            chosen = NAMES[request.to] if found[1] == "itself" else found[1]
            self.require("already voted", not is_too_late and then.vote == chosen != NAMES[request.from_])
            return "vote-once"
        if found := re.fullmatch(r"follows (\w+)", reason):
            self.require("follows", not is_too_late and then.leader == found[1] != NAMES[request.from_])
            return "vote-once"
        if reason == "has a more up-to-date log":
            self.require("more up-to-date", not is_too_late and then.last > (request.log_term, request.index))
            return "up-to-date-log"
        found = re.fullmatch(r"has (.+), not (.+)|(.+) is missing", reason)
        wanted = self.created.get((request.log_term, request.index))
        is_right = then.log.get(request.index) == found[1] != wanted
        is_named = (found[2] or found[3]) in (wanted, f"entry {request.index}")
        self.require("differs" if found[1] else "is missing", not is_too_late and is_right and is_named)
        return "consistency-check"

    def check_change(self, event, node: Node) -> None:
        rule, message = event["rule"], self.handling.get(node.id)
        voters = node.configuration.voters
        was_told = message is not None and message.type is MessageType.TIMEOUT_NOW
        holds = {
            "vote-once": node.role is Role.LEADER and node.vote == node.id,
            "random-timeout": not was_told,
            "next-election": not was_told,
            "transfer": was_told,
            "pre-vote": message is None,
            "higher-term": message is not None and message.term == node.term,
            "step-down": message is None and voters != {node.id},
            "hung-disk": rule == "hung-disk" and self.player.cluster.servers[NAMES[node.id]].writing,
            "removed-leader": node.id not in voters,
            "commit-own-term": node.log.term(node.commit_index) == node.term,
        }
        self.require(f"a change's rule {rule}", holds.get(rule, True))

    def check_remark(self, name: str, text: str) -> None:
        node = self.nodes[NAMES.index(name)] if len(name) == 1 else None
        if "not a voter" in text and node is not None:
            self.require("not a voter", node.id not in node.configuration.voters)
        elif text == "gives up":
            voters = node.configuration.voters
            self.require("gives up", 2 * len(self.refusers[node.id, node.term] & voters) >= len(voters))


@pytest.mark.full
def test_no_explanation_contradicts_its_server() -> None:
    seen: Counter[str] = Counter()
    for seed in range(1000):
        Run(seen).play(random.Random(seed))
    refusals = {"already in term", "already voted", "follows", "more up-to-date", "differs", "is missing"}
    changes = {f"a change's rule {rule}" for rule in ("transfer", "step-down", "hung-disk", "removed-leader")}
    assert seen.keys() >= refusals | changes | {"a refusal's rule pre-vote", "not a voter", "gives up"}
