"""One run of a test: what happens when it calls ``etcd.explore``, and what comes of it."""

from __future__ import annotations

import contextlib
import os
import secrets
import string
import threading
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from typing import Any, Self, TypeVar
from urllib.parse import urlsplit

import attrs
import trio

from rusd.control.data import Backend
from rusd.control.faults import Faults
from rusd.explore import running
from rusd.explore.fault_kinds import KINDS
from rusd.explore.findings.narrator import narrate
from rusd.explore.history import Call, End, History
from rusd.explore.options import ExploreError, Options
from rusd.explore.programs.actors import Actor, capture_threads
from rusd.explore.programs.functions import ASYNC_LIBRARIES, Ending, Function, guess_library
from rusd.explore.programs.host import Host
from rusd.explore.programs.leftovers import end_spinning_threads
from rusd.explore.rules.failure import Failure
from rusd.explore.rules.harm import RULES_OF_DATA, data_of
from rusd.explore.runs.arrivals import Arrivals, Surroundings
from rusd.explore.runs.client import Client
from rusd.explore.runs.director import Director, Script
from rusd.explore.runs.judge import Judge, Reference
from rusd.explore.runs.ledger import Ledger
from rusd.explore.runs.outcome import TIME_IS_UP, Cutoff
from rusd.explore.runs.outcome import Mode as Mode  # noqa: PLC0414 - its earlier path
from rusd.explore.runs.outcome import Outcome as Outcome  # noqa: PLC0414
from rusd.explore.runs.steps import Server, Steps
from rusd.explore.runs.waiting import LearnedTimings
from rusd.explore.schedules.keys import use_masks
from rusd.explore.schedules.schedule import Plan
from rusd.explore.waits import KEEP_ALIVE_SECONDS, LAZY_LOOK_SECONDS, OBSERVATION, THREAD_END_SECONDS
from rusd.testing.event_loop import EventLoop

__tracebackhide__ = True  # pytest shows the line of the test instead

T = TypeVar("T")

Program = Callable[[Any], Any] | str | Sequence[Any]

_WRITES_AFTER_BACKUP = 10
"""Other clients write so often after the backup, so that a restore sets the revision back in any case."""


@attrs.frozen
class Run:
    """The result of :meth:`rusd.testing.Etcd.explore`, which says how the actors of one run have ended."""

    gave_up: list[str]
    """The names of the actors that did not finish, because the explorer crashed them or because they failed
    after a fault.
    """
    results: dict[str, Any]
    """The return value of each function, by the name of its actor: ``results["a"]`` is that of the first.  A
    command that has succeeded has None.  Actors that gave up and services that still run are missing.  With
    ``processes=True``, a value that can't be pickled is replaced by its ``repr()``.
    """
    errors: dict[str, BaseException]
    """The exception of each actor that gave up, by its name.  It is a :class:`subprocess.CalledProcessError`
    for a command, and for a function that the explorer has crashed.
    """
    output: dict[str, str]
    """The text that each program has written to stdout and stderr, by its name.  The last 65,536 characters
    are kept.
    """
    faults: list[str]
    """The names of the faults in this run, in the order in which they happened."""

    def __await__(self) -> Generator[Any, None, Self]:
        yield from ()
        return self


@attrs.frozen
class Stage:
    """The parts of a server that a run needs.  ``freeze`` stops the time of leases, and is None for etcd."""

    loop: EventLoop
    faults: Faults
    address_for: Callable[..., Any]
    find_backend: Callable[[], Awaitable[Backend]]
    compact: Callable[[], Awaitable[int]]
    freeze: Callable[[], None] | None
    control: Any = None
    read_log: Callable[[], str] = str


@attrs.frozen
class Cast:
    """The programs of a run.  Raises :class:`TypeError` or :class:`ValueError` if they can't be run."""

    actors: Sequence[Program]
    services: Sequence[Program] = ()
    processes: bool = False
    async_library: str | None = None
    has_check: bool = True

    def __attrs_post_init__(self) -> None:
        if not isinstance(self.services, list | tuple):
            raise TypeError(f"services must be a list of functions or commands, not {self.services!r}")
        programs = [*self.actors, *self.services]
        if not 0 < len(programs) <= len(string.ascii_lowercase):
            raise ValueError(f"there must be 1 to 26 actors and services, not {len(programs)}")
        for program in programs:
            if not _is_command(program) and not callable(program):
                raise TypeError(
                    "an actor is a function that takes an address, or a command as text or as a list of "
                    f"arguments, not {program!r}"
                )
        if self.async_library not in (None, *ASYNC_LIBRARIES):
            raise ValueError(f'async_library must be "asyncio" or "trio", not {self.async_library!r}')


class _Stopped(BaseException):
    """Leaves the test without its check, because the run has its verdict."""


class Trial:
    """One run of a test with ``plan``.  With ``needs_rusd``, it stops at once on a real etcd.

    Commands get ``variables`` in their environment.  ``note`` gets a text while the run waits for something.
    """

    def __init__(
        self,
        plan: Plan,
        mode: Mode,
        timings: LearnedTimings,
        *,
        host: Host | None = None,
        needs_rusd: bool = False,
        note: Callable[[str], None] = lambda text: None,
    ) -> None:
        self.variables: dict[str, str] = {}
        self.surroundings = Surroundings()
        self.has_check: bool | None = None
        """Whether a command checks the run, or None for a test in Python."""
        self.login: dict[str, str] = {}
        """The variables with which that command logs in."""
        self.stage: Stage | None = None
        """The server, once the test has called ``explore``."""
        self.outcome: Outcome | None = None
        self.was_refused = False
        """Whether the run was stopped because of ``needs_rusd``."""
        self._host = host or Host()
        self._note = note
        self._plan = plan
        self._mode = mode
        self._timings = timings
        self._needs_rusd = needs_rusd
        self._earlier: Stage | None = None
        self._threads: set[threading.Thread] | None = None  # before the actors
        self._actors: list[Actor] = []
        self._cleanup = contextlib.ExitStack()

    @contextlib.contextmanager
    def around_test(self, earlier: Stage | None = None) -> Iterator[None]:
        """Run the test in the ``with`` block.  ``earlier`` is the server of the run before."""
        self._earlier = earlier
        try:
            with running.offered(lambda: self):
                yield
        except BaseException as error:
            self.end(error)
        else:
            self.end(None)

    def end(self, error: BaseException | None) -> None:
        """Note the end of the test.  Raises its ``error`` again, unless that is a failed check."""
        self.stop_actors()
        if error is None or isinstance(error, _Stopped):
            return
        if isinstance(error, BaseExceptionGroup) and error.subgroup(_Stopped):
            return
        ending = Ending.of_error(error)
        is_failure = ending.is_assertion or isinstance(error, Exception)
        if self.outcome is None or not is_failure or isinstance(error, ExploreError):
            raise error
        failure = Failure("check", ending.summary, ending.details, ending.place)
        if (earlier := self.outcome.failure) is not None:
            failure = attrs.evolve(failure, details=(f"{earlier.headline}.", *failure.details))
        self.outcome = attrs.evolve(self.outcome, failure=failure, is_suspicion=self.outcome.has_services)

    def settle(self, check: Callable[[], T]) -> T:
        """Call a ``check``, which returns what is wrong.  Services need time, so it is tried for a while."""
        assert self.outcome is not None
        seconds = self._mode.check_seconds(self.outcome.options.patience) if self.outcome.services else 0.0
        began = self._host.monotonic()
        while (problem := check()) and (waited := self._host.monotonic() - began) < seconds:
            self._host.sleep(min(max(0.05, waited / 2), 1.0))
        if not problem and self._mode.confirms:
            longest = max(self.outcome.longest_wait, self._host.monotonic() - began)
            self.outcome = attrs.evolve(self.outcome, longest_wait=longest)
        return problem

    def stop_actors(self) -> None:
        """Kill the processes that are left, and tell the threads to end."""
        try:
            self._cleanup.close()
        except KeyboardInterrupt:  # it may have cut the stop of an actor short
            for actor in self._actors:
                actor.stop()
            raise

    def join(self) -> None:
        """Wait for the threads of the actors, which the end of their server has released."""
        for actor in self._actors:
            actor.wait(THREAD_END_SECONDS)
        if self._threads is not None:
            end_spinning_threads(self._threads)

    def explore(self, stage: Stage, cast: Cast, options: Options) -> Run:
        """Run the actors once."""
        if self.stage is not None:
            raise ExploreError("a test can call etcd.explore only once; make a second test for the other one")
        self.stage = stage
        use_masks(self._mode.masks)
        self._threads = set(threading.enumerate())
        if self._earlier is not None and self._earlier.loop is stage.loop:
            raise ExploreError("each run needs a new server: use the fixture etcd, and not etcd_session")
        self._earlier = None
        if self._needs_rusd and stage.freeze is None:
            self.was_refused = True
            raise _Stopped
        names = string.ascii_lowercase[: len(cast.actors) + len(cast.services)]
        fixed = names[len(cast.actors) % len(names)]  # the first service, or else the first actor
        try:
            addresses = [
                stage.address_for(
                    name, port=options.port if name == fixed else 0, endpoints=options.endpoints
                )
                for name in names
            ]
        except ValueError as error:
            raise ExploreError(str(error)) from None
        for address in addresses:  # many libraries can't take a URL
            address.env["RUSD_ENDPOINT"] = ",".join(address.endpoints)
        if options.auth:
            stage.loop.run(self._add_users, stage, addresses)
        if self.has_check is not None:
            cast = attrs.evolve(cast, has_check=self.has_check)
        ports = {urlsplit(url).port or 0 for address in addresses for url in address.urls}
        for name, program in zip(names, (*cast.actors, *cast.services), strict=True):
            self._actors.append(actor := self._actor(name, program, cast, ports))
            self._cleanup.callback(actor.stop)
        capture_threads(self._cleanup)
        scope = trio.CancelScope()
        self._cleanup.callback(_cancel, stage.loop, scope)  # after Ctrl-C, the event loop would go on
        outcome, run = stage.loop.run(self._direct, stage, addresses, cast, options, scope)
        is_first = self._mode.reference is None and not run.faults and not self._mode.observes
        if is_first and all(actor.is_self_contained(ports) for actor in self._actors):
            outcome = attrs.evolve(outcome, is_self_contained=True)
        cpu_seconds = sum(actor.processor_seconds() for actor in self._actors)
        self.outcome = attrs.evolve(outcome, cpu_seconds=cpu_seconds)
        if outcome.overrun or (outcome.failure is not None and not outcome.failure.rule.lets_check_run):
            raise _Stopped
        assert isinstance(run, Run)
        return run

    def _actor(self, name: str, program: Program, cast: Cast, ports: set[int]) -> Actor:
        if not callable(program):
            return self._host.command(name, program, self.variables | {"RUSD_ACTOR": name})
        function = Function(program, cast.async_library or guess_library(program))
        if cast.processes:
            return self._host.process(name, function, ports)
        return self._host.thread(name, function)

    async def _add_users(self, stage: Stage, addresses: Sequence[Any]) -> None:
        password = secrets.token_hex(8)
        for address in addresses:
            await stage.control.add_user(address.name, password)
            address.user, address.password = address.name, password
            address.env["ETCDCTL_USER"] = f"{address.name}:{password}"
        await stage.control.add_user("check", password)
        self.login = {"ETCDCTL_USER": f"check:{password}"}
        await stage.control.enable_auth(password)

    async def _direct(
        self, stage: Stage, addresses: Sequence[Any], cast: Cast, options: Options, scope: trio.CancelScope
    ) -> tuple[Outcome, Run]:
        """Make the run, in the server's event loop."""
        mode = self._mode
        clients = [
            Client(actor, address, stage.faults, options, is_service=index >= len(cast.actors))
            for index, (actor, address) in enumerate(zip(self._actors, addresses, strict=True))
        ]
        history = History([client.name for client in clients if client.is_service])
        ledger = Ledger(await stage.find_backend(), stage.compact)
        restore = await _back_up(stage, ledger, options)
        server = Server(stage.faults, stage.control, stage.freeze is None, restore)
        reference = mode.reference or Reference()
        waits = mode.waits(options.patience, has_check=cast.has_check)
        judge = Judge(history, reference, waits, options.allow, has_check=cast.has_check)
        limits = mode.limits(
            options.patience,
            has_check=cast.has_check,
            retries_check=bool(self.has_check),
            has_actors=bool(cast.actors),
        )
        script = Script(
            self._plan,
            options.faults,
            limits,
            self._timings,
            mode.turns,
            mode.has_story,
            reference.routines,
            self._note,
        )
        arrivals = Arrivals(clients, limits, self._timings, self.surroundings, stage.read_log)
        steps = Steps(clients, server, ledger, history, keeps_output=mode.has_story)
        director = Director(steps, judge, script, arrivals, self._host)
        with scope, trio.CancelScope() as budget:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_end_in_time, budget, mode, judge, self._host, name="end the run in time")
                if stage.freeze is not None and not mode.leases_by_clock:
                    stage.freeze()
                elif not mode.leases_by_clock:
                    nursery.start_soon(_keep_alive, ledger, name="renew the leases of the actors")
                await director.run()
                nursery.cancel_scope.cancel()
        for client in clients:
            client.let_go()
        seen, cutoff = director.seen, None
        if budget.cancelled_caught:
            if mode.reference is None:
                arrivals.check_time_up()
            awaited = judge.suspected
            cutoff = Cutoff.TIME_UP_IN_SUSPICION if awaited else Cutoff.TIME_UP
            advice = f" before it was clear whether {awaited.headline}; give it more time" if awaited else ""
            seen.overrun = TIME_IS_UP + advice
        elif not history.faults and not mode.turns:
            arrivals.check(options.prefix, seen.unconnected, has_failed=judge.failure is not None)
        now = trio.current_time()
        if mode.observes:
            judge.note_control_run()
        if mode.observes >= OBSERVATION * options.patience:
            judge.note_long_run(now)
        judge.close_episode()
        patience = options.patience if mode.observes else 0.0
        outcome = Outcome(
            options,
            director.trace,
            judge.failure,
            narrate(history, reference.routines) if mode.has_story else (),
            seen.timers,
            has_departed=director.has_departed,
            is_disturbed=seen.is_disturbed,
            overrun=seen.overrun,
            cutoff=cutoff,
            places=tuple(director.places.found) if history.services else (),
            misplaced=director.places.misplaced,
            services=history.services,
            has_check=cast.has_check,
            on_etcd=stage.freeze is None,
            sleepers=seen.sleepers,
            silent=[client.name for client in clients if not client.usage.has_called],
            commands={client.name: client.actor.text for client in clients},
            is_suspicion=judge.is_suspicion,
            longest_wait=judge.longest_wait,
            episodes=judge.episodes,
            hints=frozenset(mistake.rule for mistake in judge.mistakes),
            mistakes=[mistake for mistake in judge.mistakes if mistake.rule in RULES_OF_DATA],
            data=None if any(end.how != "returned" for end in history.of(End)) else data_of(ledger.changed),
            reference=None if history.faults else Reference.of(history, now, patience),
            observed=mode.observes,
            has_leases=any(call.call == "Lease/LeaseGrant" for call in history.of(Call)),
            is_waiting=judge.waits_for is not None or bool(judge.doubt),
            failed_tests={
                actor.name: actor.ending.failed_tests for actor in self._actors if actor.ending is not None
            },
        )
        return outcome, _run_of(clients, [fault.kind.name for fault in history.faults])


def current_trial() -> Trial:
    """Return the trial of the running test.  Raises :class:`ExploreError` if there is none."""
    trial: Trial | None = running.find_trial()
    if trial is None:
        raise ExploreError(
            "etcd.explore must run the test again for each schedule. Call it in the body of a pytest test, "
            "or put the code into a function test(etcd) and call rusd.explore.run_test(test)"
        )
    return trial


def _is_command(program: object) -> bool:
    if isinstance(program, list | tuple):
        return bool(program) and all(isinstance(each, str | os.PathLike) for each in program)
    return isinstance(program, str)


def _run_of(clients: Sequence[Client], faults: list[str]) -> Run:
    ended = [client.actor for client in clients if not client.life.is_live]
    endings = {actor.name: actor.ending for actor in ended if actor.ending}
    return Run(
        gave_up=[name for name, ending in endings.items() if ending.error is not None],
        results={name: ending.result for name, ending in endings.items() if ending.error is None},
        errors={name: ending.error for name, ending in endings.items() if ending.error is not None},
        output={client.name: client.actor.output.text for client in clients},
        faults=faults,
    )


async def _back_up(stage: Stage, ledger: Ledger, options: Options) -> Callable[[], Awaitable[int]]:
    """Return a function that restores the server as it is now, and returns its revision."""
    backup = None
    if any(KINDS[name].restores for name in options.faults) and stage.freeze is not None:
        backup = await stage.control.back_up()
        for _ in range(_WRITES_AFTER_BACKUP):
            await ledger.write_unrelated(())

    async def restore() -> int:
        if backup is None:
            raise ExploreError("the fault restore can't strike a real etcd")
        await stage.control.restore_backup(backup)
        ledger.rewind(await stage.find_backend())
        await ledger.write_unrelated(())
        return ledger.revision

    return restore


async def _end_in_time(budget: trio.CancelScope, mode: Mode, judge: Judge, host: Host) -> None:
    await trio.sleep(max(0.0, mode.deadline - host.monotonic()))
    while mode.settles and (judge.failure or judge.suspected):  # noqa: ASYNC110
        await trio.sleep(LAZY_LOOK_SECONDS)
    budget.cancel()


async def _keep_alive(ledger: Ledger) -> None:
    while True:
        await trio.sleep(KEEP_ALIVE_SECONDS)
        await ledger.renew_leases()


def _cancel(loop: EventLoop, scope: trio.CancelScope) -> None:
    with contextlib.suppress(RuntimeError):  # the server has ended
        loop.call(scope.cancel)
