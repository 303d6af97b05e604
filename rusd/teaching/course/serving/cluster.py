"""The lab whose members run a learner's Raft."""

import itertools
from collections.abc import Callable
from typing import Any

import trio

from rusd.environment import Environment
from rusd.raft import Entry, Node, ReadState
from rusd.teaching.course import interface
from rusd.teaching.course.loading import Code
from rusd.teaching.course.serving.bridge import FIXED_MEMBERS, NO_TRANSFER, SIZE, Bridge
from rusd.teaching.course.serving.view import READ, View, message_event
from rusd.teaching.course.wording import label
from rusd.teaching.lab.cluster import BATCH_SECONDS, Lab
from rusd.teaching.lab.member import Member

START_SECONDS = 20.0


class NotServingError(Exception):
    """Raised when the cluster fails to start serving clients.  The message says how far it got."""


class CourseLab(Lab):
    """A lab of three members that run ``program``.

    When the learner's code fails, ``complain`` is called with an error message to print.  :meth:`run` raises
    :class:`NotServingError` unless the cluster serves clients within ``start_seconds``.

    Raises :class:`~rusd.teaching.course.loading.CodeError` if the file can't be run.

    This class implements the :class:`~rusd.teaching.course.serving.bridge.Outside` protocol for its bridges.
    """

    def __init__(
        self,
        program: Code,
        complain: Callable[[str], None],
        environment: Environment,
        start_seconds: float = START_SECONDS,
        client_port: int = 0,
    ) -> None:
        self.raft_class = program.load(environment.random.getrandbits(64))
        super().__init__(SIZE, environment, client_port)
        self.program = program
        self.answers_reads = False
        self._file = program.path
        self._complain = complain
        self._start_seconds = start_seconds
        self._node_class = Bridge
        self._refusals = {f"Cluster/Member{verb}": FIXED_MEMBERS for verb in ("Add", "Remove", "Promote")}
        self._refusals["Maintenance/MoveLeader"] = NO_TRANSFER
        self._ids = {member.number: member.raft_id for member in self.members}
        self._disks: dict[int, dict[str, Any]] = {number: {} for number in self._ids}
        self._numbers = itertools.count(1)
        self._applied: list[interface.Entry] = []  # the first entry that any member applied at each index
        self._leaders: dict[int, int] = {}  # by term
        self._shown_at: dict[int, float] = {}  # when the view of each member was updated
        self._got_heartbeat: dict[int, bool] = {}  # whether that was the latest message to a member
        for member in self.members:
            member.hidden_entries = SIZE

    # -- the lab ------------------------------------------------------------------------------

    @property
    def header(self) -> dict[str, Any]:
        return super().header | {
            "title": f"Three members running {self._file}",
            "program": self._file,
            "rules": {},
        }

    def state(self) -> dict[str, Any]:
        return super().state() | {"rules": []}

    def _broken_rule(self) -> None:
        return None

    async def rule(self, breaks: str | None = None) -> None:
        raise ValueError(f"the rules come from {self._file}: to break one, edit that file and serve it again")

    async def move_leader(self, member: int) -> None:
        raise ValueError(NO_TRANSFER)

    def _time_out(self, node: Node) -> None:
        assert isinstance(node, Bridge)
        node.time_out()

    def _started(self, member: Member) -> None:
        bridge = member.node
        assert isinstance(bridge, Bridge)
        member.node = View(bridge, self._ids)
        bridge.start(self, member.number, self._ids, self._disks[member.number])
        super()._started(member)

    def _observe(self, node: Node) -> None:
        """Do nothing, because :meth:`changed` shows the learner's Raft instead of the server's node."""

    def _describe_entry(self, entry: Entry) -> tuple[str, str]:
        return ("read", "write") if entry.data == READ else super()._describe_entry(entry)

    async def _wait_until_served(self) -> None:
        with trio.move_on_after(self._start_seconds):
            while sum(member.server is not None for member in self.members) <= SIZE // 2:
                if sum(member.is_running for member in self.members) <= SIZE // 2:
                    raise NotServingError(f"the members running {self._file} stopped.")
                await self._changed.wait()
            return
        if not self._leaders:
            progress = "did not elect a leader"
        elif not self._applied:
            progress = "elected a leader, but did not apply a command"
        else:
            progress = "did not apply the members' commands on a majority"
        raise NotServingError(f"{self._file} {progress} within {self._start_seconds:g} s.")

    # -- for the bridges ----------------------------------------------------------------------

    def next_number(self) -> int:
        return next(self._numbers)

    def changed(self, bridge: Bridge) -> None:
        member = self._member(bridge.number)
        if bridge.failure is not None:
            text, stack_trace = f"stopped: {bridge.failure}", bridge.failure.stack_trace
            self._complain("\n  ".join([f"{member.name} {text}", *stack_trace]))
            self._note("\n".join([text, *stack_trace[-1:]]), "wrong", member=member.number)
            assert self._nursery is not None
            self._nursery.start_soon(member.stop, name=f"stop {member.name}")
        elif isinstance(member.node, View):
            now = self.clock.monotonic()
            if member.node.is_costly and 0 < now - self._shown_at.get(member.number, 0) < BATCH_SECONDS:
                return  # the next tick updates the view
            self._shown_at[member.number] = now
            member.node.update(bridge)
            self._recorder.observe(member.node)

    def applied(self, member: int, entry: interface.Entry) -> None:
        if entry.index > len(self._applied):
            self._applied.append(entry)
        elif (first := self._applied[entry.index - 1]) != entry:
            problem = (
                f"applies {label(entry)} as entry {entry.index}, but {label(first)} was already applied there"
            )
            self._warn(problem, member)

    def send(self, sender: int, receiver: int, message: Any) -> None:
        if isinstance(message, interface.AppendEntries):
            first = self._leaders.setdefault(message.term, sender)
            if first != sender:
                self._warn(
                    f"is the leader of term {message.term}, but so is {self._member(first).name}", sender
                )

        def deliver(bridge: Bridge) -> None:
            self._got_heartbeat[receiver] = event["type"] == "heartbeat"
            bridge.receive(sender, message)

        event = message_event(message, answers_heartbeat=self._got_heartbeat.get(sender, False))
        self._carry(sender, receiver, deliver, **event)

    def ask(self, sender: int, leader: int, context: bytes) -> None:
        text = "which entry must a read wait for?"
        self._carry(sender, leader, lambda bridge: bridge.confirm(sender, context), type="read", text=text)

    def tell(self, sender: int, asker: int, read: ReadState) -> None:
        text = f"up to entry {read.index - SIZE}"
        self._carry(sender, asker, lambda bridge: bridge.confirmed(read), type="read answer", text=text)

    def _carry(self, sender: int, receiver: int, deliver: Callable[[Bridge], None], **event: Any) -> None:
        def arrive() -> None:
            replica = self._member(receiver).replica
            if replica is not None and isinstance(bridge := replica.core.node, Bridge):
                deliver(bridge)
                replica.wake()

        self._network.carry(self._ids[sender], self._ids[receiver], arrive, **event)
