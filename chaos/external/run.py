"""One run on the user's cluster.  It plays one fault at a time, and only while all members answer."""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

import attrs
import trio

from rusd.base.quoting import shell_line
from rusd.config import Url
from rusd.environment import Environment

from ..checkers.durability import longest_pause
from ..checkers.judge import has_failed
from ..clients.client import Credentials
from ..clients.confinement import Confinement
from ..clients.session import Session, pacing
from ..clients.watching import Watcher
from ..faults.base import missed_unless
from ..history import (
    INTERRUPTED,
    End,
    Fault,
    History,
    Life,
    Load,
    Note,
    Operation,
    Record,
    Recorder,
    Run,
    Status,
    Trouble,
    Unfinished,
    Watch,
)
from ..model import WHOLE, Put, Range
from ..programs.application import Transcript
from ..runs.observe import watch_self
from ..runs.probes import TIMEOUT_SECONDS, ask_every_member
from ..runs.progress import Progress
from ..runs.run import DRAIN_SECONDS, HISTORY, RETRY_SECONDS, NotStartedError
from ..words import counted, listed
from ..workloads import Workload
from .health import Health
from .remote import REACH_SECONDS, Remote
from .scripts import ExternalFault, Turn

SERVER = "cluster"
CALM_SECONDS = 2.0
"""The time without a fault before each one, and after the last."""
PULSE_SECONDS = 0.1
"""The time between the writes that show when the cluster can be written to."""
SILENCE_SECONDS = 5.0
"""A watcher without events connects again after this time, because a fault may lose a connection silently."""
FAREWELL_SECONDS = 10.0
"""How long a run that ends early waits for the members."""
_POLL_SECONDS = 0.05
_LONG_PASSWORD = 8


@attrs.frozen
class Settings:
    """The settings of a run.  Times are in seconds.

    Without a ``duration``, each fault hits each member once, and then the leader.  A fault lasts for
    ``hold``, and then the members have ``recovery`` to answer again.  ``members`` is the number of members
    that the user expects, or 0.  The keys of the run begin with ``prefix``.
    """

    urls: Sequence[Url]
    credentials: Credentials
    environment: Environment
    faults: Sequence[ExternalFault]
    workloads: Sequence[Workload]
    seed: int
    duration: float | None = None
    members: int = 0
    prefix: str = "rusd-chaos/"
    rate: float = 60.0
    hold: float = 5.0
    recovery: float = 60.0
    command: str = ""
    allowed: Sequence[str] = ()
    """The known bugs of etcd that the user accepts."""


def without_password(text: str, credentials: Credentials) -> str:
    """Hide the password.  A short one such as "etcd" may be a plain word, so it needs a sign before it."""
    if not credentials.password:
        return text
    signs = rf"(?:{re.escape(credentials.user)}:|(?i:password)[=: ]+)['\"]?"
    before = signs if len(credentials.password) < _LONG_PASSWORD else ""
    return re.sub(f"({before}){re.escape(credentials.password)}", r"\1***", text)


async def run(settings: Settings, folder: Path, progress: Progress, playing: trio.CancelScope) -> History:
    """Play a run, and return its history.  To interrupt it, cancel ``playing``.

    Raises :class:`NotStartedError`.
    """
    progress.begin("connecting")
    began = trio.current_time()
    with (folder / HISTORY).open("w") as file:
        recorder = _CountingFromOne(lambda: round(trio.current_time() - began, 6), file)
        confinement = Confinement(settings.prefix)
        remote = Remote(settings.urls, settings.credentials, confinement, settings.environment, recorder)
        names = await remote.survey()
        health = Health(remote, names)
        if settings.members not in (0, len(names)):
            raise NotStartedError(
                f"--members is {settings.members}, but the cluster has {counted(len(names), 'voting member')}"
            )
        if settings.faults and 1 < remote.size < len(names):
            raise NotStartedError(
                f"the cluster has {len(names)} voting members, so give the address of each, or that of one"
                " load balancer; a fault is safe only if all members are seen to be up"
            )
        recorder.add(_head(settings, remote, len(names)))
        progress.say(f"  all keys of this run are under {confinement.prefix}")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(health.observe, name="health")
            nursery.start_soon(watch_self, recorder, name="notice stalls")
            nursery.start_soon(progress.follow, lambda: counted(recorder.operations, "request"))
            await _Running(settings, remote, health, progress).play(playing)
            nursery.cancel_scope.cancel()
    return recorder.history


def _head(settings: Settings, remote: Remote, nodes: int) -> Run:
    return Run(
        seed=settings.seed,
        nodes=nodes,
        duration=settings.duration or 0.0,
        faults=tuple(fault.name for fault in settings.faults),
        workloads=tuple(workload.name for workload in settings.workloads),
        server=SERVER,
        command=settings.command,
        tls=remote.credentials.dialer is not None,
        auth=bool(remote.credentials.user),
        allowed=tuple(settings.allowed),
        prefix=remote.confinement.prefix,
        endpoints=tuple(map(str, remote.urls)),
    )


class _CountingFromOne(Recorder):
    """A recorder that counts members as the scripts do, so that n2 in the report is MEMBER=2."""

    def add(self, record: Record) -> None:
        if isinstance(record, Status) and record.leader >= 0:
            record = attrs.evolve(record, leader=record.leader + 1)
        if isinstance(record, Operation | Watch | Status | Life):
            record = attrs.evolve(record, member=record.member + 1)
        super().add(record)


async def _until(condition: Callable[[], object], seconds: float) -> bool:
    """Wait for ``condition``.  Return whether it has become true in time."""
    with trio.move_on_after(seconds):
        while not condition():
            await trio.sleep(_POLL_SECONDS)
    return bool(condition())


async def _follow(watcher: Watcher) -> None:
    """Run a watcher of all keys until cancelled, also while another client keeps compacting."""

    async def end_if_silent(scope: trio.CancelScope) -> None:
        seen = None
        while seen != watcher.next:
            seen = watcher.next
            await trio.sleep(SILENCE_SECONDS)
        scope.cancel()

    misses = 0
    while True:
        compacted = 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_if_silent, nursery.cancel_scope)
            compacted = await watcher.one_stream()
            nursery.cancel_scope.cancel()
        watcher.client.disconnect()
        if compacted:  # if it happens again, get ahead of the compactions
            watcher.next += 10 * misses
        misses = misses + 1 if compacted else 0
        await trio.sleep(0 if compacted else RETRY_SECONDS)


class _Running:
    """The state of a run."""

    def __init__(self, settings: Settings, remote: Remote, health: Health, progress: Progress) -> None:
        self._settings = settings
        self._remote = remote
        self._health = health
        self._progress = progress
        self._recorder = remote.recorder
        self._now = remote.recorder.now
        self._transcript = Transcript(remote.recorder)
        self._is_blind = False
        """Whether one address always leads to the same member, so that the others can't be seen."""
        self._write_error = "no answer"
        self._mark_process = next(remote.processes)
        self._marks = (Put("mark", f"{self._mark_process}.{number}") for number in itertools.count(1))
        self._recoveries = 0
        self._problems: list[str] = []
        """Why the run must end without a verdict."""
        self._has_played = False
        self._is_broken = False
        """Whether a fault has begun, and the run has not waited for the members yet."""

    async def play(self, playing: trio.CancelScope) -> None:
        """Play the run inside of ``playing``, and then clean up."""
        try:
            with playing, closing(self._transcript):
                await self._play()
            if playing.cancelled_caught:
                self._problems.append(INTERRUPTED)
            if self._is_broken and (silent := await self._wait_for_members(FAREWELL_SECONDS)):
                self._note(f"still down: {silent}")
            if self._problems:
                self._recorder.add(Unfinished("; ".join(self._problems)))
        finally:
            self._progress.begin("cleaning up")
            with trio.CancelScope(shield=True):
                if not await self._remote.clean_up():
                    prefix = self._remote.confinement.prefix
                    self._note(
                        f"keys of this run may be left: {shell_line(['etcdctl', 'del', '--prefix', prefix])}"
                    )

    async def _play(self) -> None:
        if not await self._is_healthy_at_start():
            return
        async with trio.open_nursery() as nursery:
            watchers = [await nursery.start(self._watch, place) for place in range(self._remote.size)]
            await trio.sleep(CALM_SECONDS / 2)  # a watcher that has caught up loses nothing to a compaction
            if not await self._write_mark(REACH_SECONDS):
                self._problems.append(f"the cluster takes no write: {self._write_error}")
            elif await self._load():
                await self._finish(watchers)
            nursery.cancel_scope.cancel()

    async def _is_healthy_at_start(self) -> bool:
        health = self._health
        silent = await self._wait_for_members(REACH_SECONDS)
        self._is_blind = health.is_balanced and len(health.answering(0.0)) == 1
        if health.is_balanced:
            self._note(
                "left out: faults for the leader and checks of single members, because n1 is the only address"
            )
        if silent and not self._is_blind:
            self._problems.append(f"the cluster must be healthy at the start, but {silent} did not answer")
        return not self._problems

    # -- the clients ----------------------------------------------------------------------------

    async def _load(self) -> bool:
        """Run the clients and the faults.  Return whether the run can come to its normal end."""
        settings, begun, is_well = self._settings, self._now(), True
        self._progress.begin("running", settings.duration or 0.0)
        clients = [workload for workload in settings.workloads for _ in range(workload.clients)]
        try:
            async with trio.open_nursery() as nursery:
                for process, workload in enumerate(clients, 1):
                    nursery.start_soon(self._play_client, workload, process, len(clients) / settings.rate)
                for place in range(self._remote.size):
                    nursery.start_soon(self._pulse, place)
                nursery.start_soon(ask_every_member, self._remote, settings.rate, name="probes")
                if settings.faults:
                    is_well = await self._play_faults()
                else:
                    await trio.sleep(settings.duration or 0.0)
                nursery.cancel_scope.cancel()
        finally:
            self._recorder.add(Load(begun, self._now()))
            if not settings.faults:
                seen = ", ".join(self._health.describe(begun)) or "no outage and no change of the leader"
                self._note(f"seen: {seen}; {self._pause(begun)}")
        return is_well

    async def _watch(self, place: int, task_status: trio.TaskStatus[Watcher]) -> None:
        async with self._remote.client(place) as client:
            watcher = Watcher(f"all@n{place + 1}", self._recorder, client, next=self._health.revision + 1)
            task_status.started(watcher)
            await _follow(watcher)

    async def _play_client(self, workload: Workload, process: int, interval: float) -> None:
        rng = random.Random(f"client {self._settings.seed} {workload.name} {process}")
        pause, recoveries = pacing(rng, interval), 0

        def between_requests() -> float:
            # Clients leave a broken member.  Unless they return, no workload tests it after its fault.
            nonlocal recoveries
            if recoveries < self._recoveries and client.member != process % self._remote.size:
                client.move(process)
            recoveries = self._recoveries
            return pause()

        async with self._remote.client(process) as client:
            await workload.play(
                Session(process, workload.name, client, self._recorder, between_requests), rng
            )

    async def _pulse(self, place: int) -> None:
        """Keep writing through one address.  Workloads wait too long for answers to time an outage."""
        async with self._remote.client(place) as client:
            session = Session(
                next(self._remote.processes), "pulse", client, self._recorder, lambda: 0.0, stays=True
            )
            await trio.sleep(PULSE_SECONDS * place)
            while True:
                await session.do(Put(f"pulse/{place + 1}", session.unique()), timeout=TIMEOUT_SECONDS)
                await trio.sleep(PULSE_SECONDS * self._remote.size)

    async def _write_mark(self, seconds: float) -> int:
        """Write through any address.  Return the revision, or 0 if no write succeeds in time."""
        with trio.move_on_after(seconds):
            async with self._remote.client(0) as client:
                session = Session(self._mark_process, "mark", client, self._recorder, lambda: 0.0)
                while (answer := await session.do(next(self._marks))) is None:
                    own = [one for one in self._recorder.history.operations if one.process == session.process]
                    self._write_error = own[-1].error
                return answer.revision
        return 0

    def _pause(self, since: float) -> str:
        return f"no write succeeded for {longest_pause(self._recorder.history, since, self._now()):.1f} s"

    # -- the faults -----------------------------------------------------------------------------

    def _turns(self) -> Iterator[tuple[int | None, ExternalFault]]:
        """Yield each fault with the index of its member, or with None for the leader."""
        settings, health, begun = self._settings, self._health, self._now()
        places: list[int | None] = list(range(len(health.names)))
        if self._remote.size > 1:
            places.append(None)
        one_round = list(itertools.product(places, settings.faults))
        for number, turn in enumerate(itertools.cycle(one_round) if settings.duration else one_round):
            if number and self._is_blind:
                self._note(
                    "left out: a second fault, because the address does not show whether all members are back"
                )
                return
            if number and settings.duration and self._now() - begun + settings.hold > settings.duration:
                if rest := [f"{fault.name} for {_target(place)}" for place, fault in one_round[number:]]:
                    self._note(f"left out: {listed(rest)}, because --duration was over")
                return
            yield turn

    async def _play_faults(self) -> bool:
        """Play one fault after the other.  Return False if a script has failed, or a member stays down."""
        await trio.sleep(CALM_SECONDS)
        for number, (wanted, fault) in enumerate(self._turns(), 1):
            if has_failed(self._recorder.history):
                self._note("left out: further faults, because a violation was found")
                break
            if not await self._recover():
                return False
            place = self._health.leader if wanted is None else wanted
            if place is None:
                self._note(f"left out: {fault.name} for the leader, because no member has named it")
            elif not await self._play_fault(number, fault, place):
                return False
            await trio.sleep(CALM_SECONDS)
        return await self._recover()

    async def _play_fault(self, number: int, fault: ExternalFault, place: int) -> bool:
        health, begun = self._health, self._now()
        target = _target(place) + " (the leader)" * (place == health.leader)
        turn = Turn(
            self._variables(place),
            hold=partial(trio.sleep, self._settings.hold),
            is_whole=health.is_whole,
            on_line=lambda line: self._transcript.add(without_password(line, self._settings.credentials)),
            on_problem=partial(self._script_has_failed, fault.name),
        )
        try:
            with self._progress.fault(f"{fault.name} for {target}"):
                self._is_broken = self._has_played = True
                await fault.play(turn)
                self._remote.fault_ended.unpark_all()
                return not self._problems and await self._recover()
        finally:
            effects = health.describe(begun)
            seen = ", ".join(effects) or "no outage and no change of the leader"
            detail = f"{target}: {seen}; {self._pause(begun)}"
            self._recorder.add(
                Fault(fault.name, begun, self._now(), missed_unless(len(effects), detail), number)
            )
            self._progress.say(f"  {fault.name} for {detail}")

    def _variables(self, place: int) -> dict[str, str]:
        health = self._health
        variables = dict.fromkeys(("MEMBER_NAME", "MEMBER_HOST", "MEMBER_ENDPOINT", "LEADER"), "")
        if not health.is_balanced:
            variables = {
                "MEMBER_NAME": health.names.get(health.ids[place], "").replace("\0", ""),
                "MEMBER_HOST": self._remote.urls[place].host,
                "MEMBER_ENDPOINT": str(self._remote.urls[place]),
                "LEADER": "" if health.leader is None else str(health.leader + 1),
            }
        return {"MEMBER": str(place + 1), **variables}

    def _script_has_failed(self, name: str, problem: str, output: str) -> None:
        self._problems.append(f"{problem} ({name})" if self._settings.faults[1:] else problem)
        if output:
            self._note(f"the script has printed:\n{without_password(output, self._settings.credentials)}")

    async def _wait_for_members(self, seconds: float) -> str:
        """Wait until all members answer at about the same time.  Return those that don't, in words."""
        health, begun = self._health, self._now()

        def silent() -> list[str]:
            since = max(begun, self._now() - CALM_SECONDS)
            return [] if self._is_blind and health.answering(since) else health.silent(since)

        await _until(lambda: not silent(), seconds)
        return listed(silent())

    async def _recover(self) -> bool:
        """Wait until all members answer and a write succeeds.  If they don't, record why the run ends."""
        seconds, begun = self._settings.recovery, self._now()
        silent = await self._wait_for_members(seconds)
        is_writable = not silent and await self._write_mark(seconds)
        silent = silent or await self._wait_for_members(seconds)  # the write may have taken long
        self._is_broken = False
        if silent:
            text = f"{silent} did not answer within {seconds:g} s, so no further fault was played"
        elif not is_writable:
            text = f"no write succeeded within {seconds:g} s: {self._write_error}"
        else:
            self._recoveries += 1
            return True
        history = self._recorder.history
        if history.was_starved(begun, self._now()):
            text = f"the tool itself got too little CPU time, and {text}"
        elif self._health.is_balanced:
            text += "; the load balancer may be the reason"
        elif self._has_played:
            self._recorder.add(Trouble(self._now(), text, fatal=True))
        self._problems.append(text)
        return False

    # -- the end --------------------------------------------------------------------------------

    async def _finish(self, watchers: Sequence[Watcher]) -> None:
        """Read all keys through each address, write once more, and let the watchers receive that."""
        self._progress.begin("finishing")
        begun = self._now()
        if silent := await self._wait_for_members(FAREWELL_SECONDS):
            self._note(f"left out: the last look at {silent}, which did not answer at the end")
        places = self._health.places_up(begun)
        for place in places:
            with trio.move_on_after(FAREWELL_SECONDS):
                async with self._remote.client(place) as client:
                    session = Session(0, "last look", client, self._recorder, lambda: 0.0, stays=True)
                    while await session.do(Range(WHOLE, WHOLE)) is None:
                        pass
        if not (revision := await self._write_mark(self._settings.recovery)):
            self._problems.append(f"no write succeeded at the end: {self._write_error}")
            return
        begun = self._now()
        await _until(lambda: all(watchers[place].next > revision for place in places), DRAIN_SECONDS)
        # Another tool may still cause faults, which excuse a watcher.
        is_calm = all(outage.ended < begun for outage in self._health.outages)
        due = [watchers[place].name for place in places if is_calm or watchers[place].next > revision]
        if due:
            self._recorder.add(End(self._now(), revision, tuple(due)))
        else:
            self._problems.append("the cluster stopped answering before the watchers had all events")

    def _note(self, text: str) -> None:
        self._recorder.add(Note(text))


def _target(place: int | None) -> str:
    return "the leader" if place is None else f"MEMBER={place + 1}"
