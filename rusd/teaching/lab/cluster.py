"""The lab's cluster, and the commands that control it."""

import re
from contextlib import ExitStack, suppress
from functools import partial
from itertools import permutations
from typing import Any

import trio
from google.protobuf.message import Message
from trio.testing import wait_all_tasks_blocked

from etcdpb import rpc_pb2
from rusd.base.groups import leaves
from rusd.base.words import counted, listed
from rusd.environment import Environment
from rusd.environment.memory_network import MemoryTransport
from rusd.member.replica import ReplicaError
from rusd.raft import Entry, InvariantViolation, MessageType, Node, Role
from rusd.raft import Message as RaftMessage
from rusd.server.lifecycle import RemovedError
from rusd.store.mvcc import CompactedError
from rusd.store.state import RequestKind
from rusd.teaching.events.feed import Feed
from rusd.teaching.events.past import Past
from rusd.teaching.events.recorder import Event, Recorder
from rusd.teaching.events.requests import describe_entry
from rusd.teaching.events.rules import RULES, described_rules
from rusd.teaching.lab.calls import Calls
from rusd.teaching.lab.client import ClientCall
from rusd.teaching.lab.clock import LabClock
from rusd.teaching.lab.hooks import LabHooks
from rusd.teaching.lab.key_space import count_keys, list_keys
from rusd.teaching.lab.load import Load
from rusd.teaching.lab.member import Member
from rusd.teaching.lab.network import LabNetwork
from rusd.teaching.lab.watches import Watches
from rusd.teaching.learn.history import History
from rusd.teaching.learn.lesson import all_mutants, broken_rule
from rusd.testing.machine import Machines

BATCH_SECONDS = 0.05
KEPT_REVISIONS = 2000
"""The number of revisions to keep when compacting."""
KEEPALIVE_SECONDS = 1.0
"""How often a batch is sent even if it is empty."""
MAX_NOTES = 50
"""The number of recent notes sent to a newly connected page."""

RESPONSE_WAIT_SECONDS = 1.0
"""How long the page waits for a response from the cluster, in real time."""

STEP_SECONDS = 0.001
MAX_STEPS = 2000
"""Single-stepping gives up after this many increments (2 s of lab time) if no message is sent or arrives."""


class Lab:
    """A cluster of ``size`` members in one event loop.

    ``environment`` is the real environment.  The lab's adjustable clock is derived from its clock.  The
    methods from :meth:`speed` to :meth:`rule` are the web page's commands.  They raise :class:`ValueError`
    with a user-facing message if the command is not possible.

    The members listen for clients on ``client_port`` and the ports after it, or on free ports if it is 0.
    Raises :class:`~rusd.teaching.lab.member.PortError` if one of these ports can't be used.
    """

    def __init__(self, size: int, environment: Environment, client_port: int = 0) -> None:
        self._environment = environment
        self.clock = LabClock(environment.clock)
        self.feed = Feed(self._present, past=Past(lambda: self._present()["events"]))
        network = MemoryTransport()  # for calls and snapshots
        self.members: list[Member] = []
        with ExitStack() as on_error:
            for number in range(1, size + 1):
                port = client_port + number - 1 if client_port else 0
                self.members.append(Member(number, size, self.clock, network, environment.random, port=port))
                on_error.callback(self.members[-1].close)
            on_error.pop_all()
        self._machines = Machines(network, self.members)
        self._by_raft_id = {member.raft_id: member for member in self.members}
        self._recorder = Recorder(
            lambda: self.clock.milliseconds,
            self._recorded,
            self._describe_entry,
            number=self._number,
            name=self._name,
        )
        self._calls = Calls(lambda: self.clock.milliseconds, self.feed.add, self._warn_about_call)
        for member in self.members:
            self._recorder.stopped(member.raft_id)
        self._watches = Watches()
        self._network = LabNetwork(self.clock, self._recorder, environment.random)
        self._load = Load(self.clock, environment.random, self._leader, self._calls)
        self._faults: dict[str, Event] = {}
        self._last_fault = 0
        self._notes: list[Event] = []
        self._history = History(self._name, self._recorder.label)
        self._checked: dict[int, tuple[int, Role, int]] = {}  # term, role and commit index at the last check
        self._problems: set[str] = set()
        self._node_class: type[Node] | None = None  # if it is not the usual one
        self._refusals: dict[str, str] = {}  # see LabHooks
        self._restarting = False
        self._cluster_number = 1
        self._changed = trio.Event()  # wakes _wait_until_served()
        self._nursery: trio.Nursery | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the cluster until cancelled.  Calls ``task_status.started()`` once it serves clients."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self._network.run, name="lab network")
                nursery.start_soon(self._load.run, name="lab load")
                nursery.start_soon(self._compact, name="lab compaction")
                nursery.start_soon(self._send_batches, name="events for pages")
                for member in self.members:
                    self._start(member)
                await self._wait_until_served()
                task_status.started()
        finally:
            for member in self.members:
                member.close()

    @property
    def header(self) -> dict[str, Any]:
        """The recording's metadata: everything except the events."""
        return {
            "format": 1,
            "source": "lab",
            "title": f"A cluster of {counted(len(self.members), 'member')}",
            "unit": "ms",
            "cluster": self._cluster_number,
            "members": [
                {"id": member.number, "name": member.name, "client_url": member.url}
                for member in self.members
            ],
            "rules": described_rules(),
        }

    # -- commands: time ------------------------------------------------------------------------

    def speed(self, factor: float) -> None:
        """Set the speed of lab time: a ``factor`` of 1 is real time, and 0 stops the clock."""
        self.clock.set_speed(factor)
        self._send_batch(always=True)

    async def step(self) -> None:
        """Stop the clock, then advance it until a message is sent or arrives."""
        self.clock.set_speed(0)
        before = self._network.moves
        for _ in range(MAX_STEPS):
            self.clock.advance(STEP_SECONDS)
            await wait_all_tasks_blocked()
            if self._network.moves != before:
                break
        self._send_batch(always=True)

    # -- commands: members ----------------------------------------------------------------------

    async def kill(self, member: int) -> None:
        """Kill a member immediately, like ``kill -9``.  Its disk keeps its data."""
        killed = self._member(member)
        if not killed.is_running:
            raise ValueError(f"{killed.name} is not running")
        self._end_fault(f"pause {member}", restated=True)
        self._begin_fault(f"kill {member}", "kill", f"{killed.name} is killed", [member])
        await self._machines.kill(killed)

    def restart(self, member: int) -> None:
        """Start a member that was killed."""
        restarted = self._member(member)
        if restarted.is_running:
            raise ValueError(f"{restarted.name} is already running: kill it first")
        if self._restarting:  # rule() starts it, and two servers can't share a port
            raise ValueError(f"a new cluster is starting, including {restarted.name}")
        self._apply_cuts()  # it may have been killed while paused, which blocks its links
        self._start(restarted)
        self._end_fault(f"kill {member}", restated=True)

    def pause(self, member: int) -> None:
        """Pause a member, like SIGSTOP."""
        paused = self._member(member)
        if not paused.is_running or paused.pause.active:
            raise ValueError(f"{paused.name} is {'already paused' if paused.pause.active else 'not running'}")
        self._machines.set_paused(paused, True)
        self._recorder.set_state(paused.raft_id, "paused")
        self._apply_cuts()
        self._begin_fault(f"pause {member}", "pause", f"{paused.name} is paused", [member], restated=True)

    def resume(self, member: int) -> None:
        """Resume a paused member."""
        resumed = self._member(member)
        if not resumed.pause.active:
            raise ValueError(f"{resumed.name} is not paused")
        self._machines.set_paused(resumed, False)
        self._recorder.set_state(resumed.raft_id, "up")
        self._apply_cuts()
        self._end_fault(f"pause {member}", restated=True)

    def timeout(self, member: int) -> None:
        """Make a member's election timeout expire now.

        The member starts an election as in figure 2, without PreVote.  A pre-vote would have no effect,
        because the other members ignore it while they hear from a leader.
        """
        chosen = self._member(member)
        replica = chosen.replica
        if replica is None or chosen.pause.active:
            raise ValueError(f"{chosen.name} is {'paused' if chosen.pause.active else 'not running'}")
        if replica.is_leader:
            raise ValueError(f"{chosen.name} is the leader, and a leader has no election timeout")
        if not replica.core.node.may_campaign():
            raise ValueError(f"{chosen.name} is waiting for its disk: let some time pass first")
        self._emit("note", text="is forced to time out", level="aside", member=member)
        self._time_out(replica.core.node)
        replica.wake()

    def _time_out(self, node: Node) -> None:
        order = RaftMessage(type=MessageType.TIMEOUT_NOW, from_=node.id, to=node.id, term=node.term)
        node.on_timeout_now(order)
        self._recorder.forced_to_campaign(node)

    async def move_leader(self, member: int) -> None:
        """Transfer leadership to a member.  If the clock is slowed, this returns before it takes over."""
        successor = self._member(member)
        leader = self._leader()
        if leader is None or leader.replica is None:
            raise ValueError("there is no leader to transfer leadership from")
        try:
            with trio.move_on_after(RESPONSE_WAIT_SECONDS):
                await leader.replica.leadership.transfer(successor.raft_id)
        except ReplicaError as error:
            raise ValueError(f"{successor.name} did not become leader: {self._reason(error)}") from error

    # -- commands: links ------------------------------------------------------------------------

    def cut(self, from_: int, to: int | None = None) -> None:
        """Cut the link between two members.  If ``to`` is None, cut ``from_`` off from all the others."""
        self._machines.cut(self._member(from_), None if to is None else self._member(to))
        self._apply_cuts()
        self._begin_fault("cut", "cut", self._describe_cuts(), sorted(set().union(*self._cuts)))

    def heal(self) -> None:
        """Restore all links."""
        self._machines.heal()
        self._apply_cuts()
        self._end_fault("cut")

    def drop(self, share: float) -> None:
        """Drop this fraction of all Raft messages, from 0 to 1."""
        if not 0 <= share <= 1:
            raise ValueError(f"the fraction of lost messages must be between 0 and 1, not {share:g}")
        self._network.drop_share = share
        if share:
            self._begin_fault("drop", "drop", f"{share:.0%} of all messages are lost", [])
        else:
            self._end_fault("drop")

    def drop_message(self, id_: int) -> None:
        """Drop one message in flight.  ``id_`` is the id in its ``send`` event."""
        if not self._network.lose(id_):
            raise ValueError(f"message {id_} is not in flight: stop time, and then choose a message")

    @property
    def _cuts(self) -> set[frozenset[int]]:
        return {frozenset(member.number for member in link) for link in self._machines.cuts}

    def _apply_cuts(self) -> None:
        self._network.cut = frozenset(
            (one.raft_id, other.raft_id) for one, other in self._machines.unlinked()
        )
        self._emit("links", cut=self._cut_links())

    # -- commands: clients ----------------------------------------------------------------------

    async def put(self, key: str, value: str, member: int | None = None, tag: str = "") -> dict[str, Any]:
        """Write a key, by default through the leader."""
        request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode())
        return await self._call("KV/Put", request, member, tag)

    async def delete(self, key: str, member: int | None = None, tag: str = "") -> dict[str, Any]:
        """Delete a key."""
        return await self._call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=key.encode()), member, tag)

    async def get(self, key: str, member: int | None = None, tag: str = "") -> dict[str, Any]:
        """Read a key."""
        return await self._call("KV/Range", rpc_pb2.RangeRequest(key=key.encode()), member, tag)

    async def _call(self, method: str, request: Message, number: int | None, tag: str) -> dict[str, Any]:
        """Make a call as an ordinary client would.

        If the clock is slowed, the response may take minutes.  In that case this returns ``{"pending":
        true}`` after a short wait, and the page gets the outcome from the ``response`` event with its
        ``tag``.  The member's own events would not do, because a paused member never sees the call.
        """
        member = self._leader() if number is None else self._member(number)
        if member is None or member.server is None:
            member = next((each for each in self.members if each.server is not None), None)
        if number is not None and (member is None or member.number != number):
            raise ValueError(f"{self._member(number).name} is not serving clients")
        if member is None:
            raise ValueError(f"no member is serving clients: {self._obstacle() or 'they are still starting'}")
        assert self._nursery is not None
        call = ClientCall(self._environment, member, method, request)
        self._respond(tag, member)
        self._nursery.start_soon(call.run, partial(self._respond, tag, member))
        with trio.move_on_after(RESPONSE_WAIT_SECONDS):
            return await call.wait()
        return {"pending": True}

    def _respond(self, tag: str, member: Member, outcome: str = "", answer: str = "") -> None:
        if tag:
            self._emit("response", tag=tag, member=member.number, outcome=outcome, answer=answer)

    def load(self, writes_per_second: float) -> None:
        """Set the load generator's rate, up to 1000 writes per second of lab time."""
        self._load.set_rate(writes_per_second)

    # -- commands: rules ------------------------------------------------------------------------

    async def rule(self, breaks: str | None = None) -> None:
        """Start a new cluster whose members break a Raft rule, or a correct cluster if ``breaks`` is None.

        ``breaks`` names a class in :mod:`rusd.teaching.learn.mutants`.
        """
        mutants = all_mutants()
        if breaks is not None and breaks not in mutants:
            raise ValueError(f"there is no rule {breaks}; the rules are: {', '.join(mutants)}")
        if self._restarting:
            raise ValueError("the cluster is already starting")
        self._restarting = True
        speed, running_speed = self.clock.speed, self.clock.running_speed
        try:
            for member in self.members:
                await member.stop()
                member.wipe()
            self._network.lose_all()  # the new members have the same ids, and would accept old messages
            self._notes.clear()
            self._calls.forget()
            self._history = History(self._name, self._recorder.label)
            self._checked.clear()
            self._problems.clear()
            for key in list(self._faults):
                self._end_fault(key)
            self.heal()
            self.drop(0)
            self.clock.set_speed(1)
            self._send_batch()
            self._node_class = None if breaks is None else mutants[breaks]
            self._cluster_number += 1
            self.feed.restart()
            self._note(
                f"Starting a new cluster that breaks a rule. {broken_rule(self._node_class)}"
                if self._node_class is not None
                else "Starting a new cluster that follows all rules.",
                "aside",
            )
            for member in self.members:
                self._start(member)
            with trio.move_on_after(10):
                await self._wait_until_served()
        finally:
            self._restarting = False
            self.clock.set_speed(running_speed)
            self.clock.set_speed(speed)

    # -- inspection -----------------------------------------------------------------------------

    def state(self) -> dict[str, Any]:
        """Return the current settings, the endpoints, and the rules that can be broken."""
        return self._settings() | {
            "load_written": self._load.written,
            "load_failed": self._load.failed,
            "endpoints": [member.url for member in self.members],
            "rules": [
                {"breaks": name, "text": broken_rule(found), "rule": _rule_names().get(name)}
                for name, found in all_mutants().items()
            ],
        }

    def _settings(self) -> dict[str, Any]:
        """Return what the commands have set.  Each batch has it, because another page may send them."""
        return {
            "speed": self.clock.speed,
            "running_speed": self.clock.running_speed,
            "drop": self._network.drop_share,
            "load": self._load.rate,
            "broken_rule": self._broken_rule(),
        }

    def _broken_rule(self) -> str | None:
        return self._node_class.__name__ if self._node_class else None

    def keys(self, prefix: str = "") -> dict[str, Any]:
        """Return the keys that start with ``prefix``, and the watches, as seen by the leader.

        If there is no leader, another member's view is used.  ``member`` is None if no member serves clients.
        """
        candidates = [self._leader(), *self.members]
        member = next((each for each in candidates if each is not None and each.server is not None), None)
        watches = list(self._watches.list())
        if member is None or member.server is None:
            return {"member": None, "keys": [], "count": 0, "watches": watches}
        keys, count = list_keys(member.server, prefix), count_keys(member.server, prefix)
        return {"member": member.number, "keys": keys, "count": count, "watches": watches}

    # -- events -----------------------------------------------------------------------------------

    def _emit(self, kind: str, **fields: Any) -> Event:
        event = {"at": self.clock.milliseconds, "kind": kind} | fields
        self.feed.add(event)
        return event

    def _recorded(self, event: Event) -> None:
        self.feed.add(event)
        if event["kind"] == "log" and (node := self._member(event["member"]).node) is not None:
            for entry in node.log.slice(event["from"], node.log.last_index):
                self._calls.appended(entry)

    def _note(self, text: str, level: str = "info", **fields: Any) -> None:
        self._notes.append(self._emit("note", text=text, level=level, **fields))
        del self._notes[:-MAX_NOTES]

    def _warn_about_call(self, text: str, call: int) -> None:
        self._note_violation(text, calls=[call])

    def _note_violation(self, text: str, **fields: Any) -> None:
        """Report a violation, with the rule that the members break."""
        if rule := _rule_names().get(self._broken_rule() or ""):
            fields["rule"] = rule
        self._note(text, "wrong", **fields)

    def _begin_fault(self, key: str, name: str, text: str, members: list[int], **more: bool) -> None:
        """Record a fault.  It replaces an earlier one with the same ``key``.

        With ``restated=True``, the page doesn't list the event, because another one says the same.
        """
        self._end_fault(key, restated=True)  # a second cut doesn't end the first one
        self._last_fault += 1
        self._faults[key] = self._emit(
            "fault", id=self._last_fault, name=name, text=text, members=members, **more
        )

    def _end_fault(self, key: str, **more: bool) -> None:
        fault = self._faults.pop(key, None)
        if fault is not None:
            self._emit("fault", id=fault["id"], ended=True, **more)

    def _present(self) -> dict[str, Any]:
        """Return the first message for a page: the header of the recording, and the current state."""
        at = self.clock.milliseconds
        events = [
            *self._recorder.present(),
            {"at": at, "kind": "links", "cut": self._cut_links()},
            *self._faults.values(),
            *self._notes,
        ]
        return {"recording": self.header, "events": events} | self._batch_fields()

    def _describe_cuts(self) -> str:
        links = set(self._cuts)
        texts = []
        for member in self.members:
            own = {link for link in self._cuts if member.number in link}
            if len(own) == len(self.members) - 1 and own & links:
                texts.append(f"{member.name} is cut off")
                links -= own
        for link in sorted(links, key=sorted):
            one, other = (self._member(number).name for number in sorted(link))
            texts.append(f"the link between {one} and {other} is cut")
        return ", ".join(texts)

    def _cut_links(self) -> list[list[int]]:
        return sorted([*direction] for link in self._cuts for direction in permutations(link))

    async def _send_batches(self) -> None:
        clock = self._environment.clock
        last, settings = clock.monotonic(), self._settings()
        while True:
            await clock.sleep_until(clock.monotonic() + BATCH_SECONDS)
            always = clock.monotonic() - last >= KEEPALIVE_SECONDS or settings != self._settings()
            if always:
                last, settings = clock.monotonic(), self._settings()
            self._send_batch(always=always)

    def _send_batch(self, *, always: bool = False) -> None:
        self.feed.flush(self._batch_fields(), always=always)

    def _batch_fields(self) -> dict[str, Any]:
        return {"now": self.clock.milliseconds} | self._settings()

    # -- members ------------------------------------------------------------------------------------

    def _member(self, number: int) -> Member:
        if not 1 <= number <= len(self.members):
            raise ValueError(f"there is no member {number}: the members are 1 to {len(self.members)}")
        return self.members[number - 1]

    def _start(self, member: Member) -> None:
        assert self._nursery is not None
        hooks = LabHooks(
            member,
            self._node_class,
            self._network,
            self._calls,
            self._watches,
            on_start=self._started,
            observe=self._observe,
            refusals=self._refusals,
        )
        member.start(self._nursery, hooks, self._serving, partial(self._ended, member))

    def _started(self, member: Member) -> None:
        assert member.node is not None
        self._checked.pop(member.raft_id, None)
        self._recorder.started(member.node)

    def _serving(self) -> None:
        changed, self._changed = self._changed, trio.Event()
        changed.set()

    def _observe(self, node: Node) -> None:
        self._recorder.observe(node)
        before = self._checked.get(node.id)
        now = (node.term, node.role, node.commit_index)
        if now == before:
            return
        self._checked[node.id] = now
        for problem in self._history.news(node, before[2] if before else 0):
            self._warn(problem, self._number(node.id))
        if problem := self._missing_entry(node):
            self._warn(problem, self._number(node.id))
            self._serving()

    def _missing_entry(self, node: Node) -> str:
        """Describe a leader that has not appended its blank entry.  Return "" for any other node."""
        if node.role is not Role.LEADER or node.log.last_term == node.term:
            return ""
        return (
            f"{self._name(node.id)} leads term {node.term} without an entry from that term,"
            " and a member serves clients only after it has applied one"
        )

    def _obstacle(self) -> str:
        """Return why starting members can't begin to serve clients, or "" if the lab knows of no reason."""
        stopped = [member.name for member in self.members if not member.is_running]
        if 2 * len(stopped) >= len(self.members):
            return f"{listed(stopped)} stopped"
        leader = self._leader()
        return self._missing_entry(leader.node) if leader and leader.node else ""

    def _warn(self, problem: str, member: int) -> None:
        """Report a safety violation, unless it was already reported."""
        if problem not in self._problems and len(self._problems) < MAX_NOTES:
            self._problems.add(problem)
            self._note_violation(problem, member=member)
            if len(self._problems) == MAX_NOTES:
                self._note(f"Only the first {MAX_NOTES} violations in the logs are reported.", "aside")

    def _ended(self, member: Member) -> None:
        self._network.leave(member.raft_id)
        self._recorder.stopped(member.raft_id)
        self._calls.stopped(member)
        self._serving()
        if member.failure is None:
            return
        failure = leaves(member.failure)[0]
        if isinstance(failure, RemovedError):
            self._note("has been removed from the cluster, so it can't run", "aside", member=member.number)
        else:
            self._note_violation(f"{member.name} stopped: {self._reason(failure)}", member=member.number)

    def _reason(self, error: BaseException) -> str:
        """Return a server's error message for the page, with members' names instead of their ids."""
        text = str(error) or type(error).__name__
        if isinstance(error, InvariantViolation):
            text = text.partition("; ")[0]  # the rest is advice for operators, about a disk that has failed
        for member in self.members:
            text = re.sub(rf"\b(member |replica |this replica, )?{member.raft_id:x}\b", member.name, text)
        return text

    def _leader(self) -> Member | None:
        """Return the leader with the highest term."""
        leaders = [member for member in self.members if member.replica and member.replica.is_leader]
        return max(leaders, key=lambda leader: leader.replica.term if leader.replica else 0, default=None)

    async def _compact(self) -> None:
        """Drop old revisions from time to time, so that memory stays bounded."""
        while True:
            await self.clock.sleep_until(self.clock.monotonic() + 1)
            leader = self._leader()
            if leader is None or leader.server is None or leader.replica is None:
                continue
            store = leader.server.components.context.machine.store
            if store.current_revision - max(0, store.compact_revision) > 2 * KEPT_REVISIONS:
                request = rpc_pb2.CompactionRequest(revision=store.current_revision - KEPT_REVISIONS)
                with suppress(ReplicaError, CompactedError):
                    await leader.replica.propose_and_wait(RequestKind.COMPACT, request)

    async def _wait_until_served(self) -> None:
        """Wait until a majority of the members are serving clients, or until that is impossible."""
        while sum(member.server is not None for member in self.members) <= len(self.members) // 2:
            if self._obstacle():
                return
            await self._changed.wait()

    def _number(self, raft_id: int) -> int:
        member = self._by_raft_id.get(raft_id)
        return member.number if member else 0

    def _name(self, raft_id: int) -> str:
        member = self._by_raft_id.get(raft_id)
        return member.name if member else f"{raft_id:x}"

    def _describe_entry(self, entry: Entry) -> tuple[str, str]:
        return describe_entry(entry, self._name)


def _rule_names() -> dict[str, str]:
    return {rule.breaks: name for name, rule in RULES.items() if rule.breaks}
