""":class:`Scene`, the API that scenarios are written in.

A scenario gets this one object, so all its methods are in one class.  Each is a short step on top of the
cluster, a client from :mod:`.client_pool`, or the links in :mod:`.wires`::

    leader, follower, _ = scene.members
    scene.pause(follower)           # a fault, which lasts until it is ended
    await scene.write(leader, 3)    # requests, which go into the history
    scene.resume(follower)
    await scene.read(follower)      # the checks later decide whether its response was right
    scene.reached()                 # the situation was set up, so the run may pass

A step that can't be done raises :class:`NotReached`, which ends the scenario without failing it.

The methods are in these sections: the result, waiting, requests, leaders, processes, membership and disks.
After them come a few methods for the run itself, which :mod:`chaos.runs.one_scenario` and the recovery call.
"""

import contextlib
import errno
import itertools
import math
import random
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.base.words import counted

from ..clients.client import CALL_SECONDS, CallError, Client
from ..clients.watching import Watcher
from ..disks.syscalls import SyncInterceptor
from ..faults import FAULTS, Plan, Stage
from ..faults.base import CUT_OFF, effect_of
from ..faults.processes import named
from ..faults.storage import described
from ..faults.upkeep import defragment
from ..history import IMPOSSIBLE, Effect, Fault, Status, Trouble
from ..members.cluster import Member
from ..members.server import is_rusd
from ..model import Answer, Compact, Grant, OldRange, Put, Range, Request, prefix_end
from .client_pool import ClientPool
from .limits import PATIENT_FLAGS, LeftOut, NotReached, require_flags
from .wires import Wires

PREFIX = "key/"
KEYS = tuple(f"{PREFIX}{number}" for number in range(8))
"""The keys that :meth:`Scene.put` writes in turn."""
EVERY_KEY = Range(PREFIX, prefix_end(PREFIX))
PATIENCE_SECONDS = 15.0
"""How long a scenario waits for one condition.  This is less than a patient member's election timeout."""
ONCE_SECONDS = 10.0
"""How long a scenario waits for the response to a request that can't be retried."""
POLL_SECONDS = 0.02
ASK_SECONDS = 0.08
"""The pause between repeated requests, which are more expensive than checking a condition."""

_Undo = Callable[[int], None]
"""A method of :class:`Scene` that ends a member's fault, such as ``resume``."""


class Scene:
    """The object that a scenario receives to control its cluster.

    The cluster is new, except that ``key/1`` and ``key/2`` have been written.  Requests for keys, leases and
    locks are recorded in the history and checked afterwards.  Requests sent with :meth:`call` are not.

    A method that waits raises :class:`NotReached` after 15 seconds, unless it says otherwise.  The whole
    scenario times out in the same way after 90 seconds.  When the scenario ends, all of its faults are ended
    automatically.

    Attributes:
        members: The numbers of all members, in an order determined by the seed.  The first one is the initial
            leader.
        rng: The source of the scenario's random choices.  ``--seed`` repeats them.
        network: The :class:`Wires`, which cut, slow down and heal the links between members.
        is_rusd: Whether the members are rusd rather than etcd.
        has_tls: Whether the run uses ``--tls``.
    """

    def __init__(
        self,
        stage: Stage,
        nursery: trio.Nursery,
        lasting: trio.Nursery,
        *,
        members: Sequence[int],
        rng: random.Random,
        user_flags: Sequence[str] = (),
    ) -> None:
        # ``nursery`` is cancelled after the scenario.  Watchers and connections stay in ``lasting`` until the
        # run ends.
        self.members = tuple(members)
        self.rng = rng
        self.is_rusd = is_rusd(stage.cluster.server)
        self.has_tls = stage.cluster.security.certificates is not None
        self.network = Wires(stage.cluster.proxy, stage.recorder, members)
        self.watchers: list[Watcher] = []
        """The watchers from :meth:`watch`."""
        self.maybe_removed: set[int] = set()
        """The members that :meth:`remove` was called for, whether or not the request succeeded."""
        self.half_replaced: set[int] = set()
        """Members that need not respond at the end, because a fault such as ``replace`` was interrupted."""
        self.hits: dict[str, int] = {}
        """The totals passed to :meth:`reached`, by noun."""
        self.notes: list[str] = []
        """The texts passed to :meth:`note`."""
        self.cleanups: list[Callable[[], Awaitable[object]]] = []
        """Callbacks that run after the faults, to clear obstacles to the final checks, such as an alarm."""
        self._stage = stage
        self._cluster = stage.cluster
        self._nursery = nursery
        self._lasting = lasting
        self._user_flags = user_flags
        self._clients = ClientPool(stage, lasting, members)
        self._numbers = itertools.count(1)  # for unique values and lease ids
        self._active_faults: dict[tuple[_Undo, int], Fault] = {}
        """The faults that have not ended yet, keyed by the method that ends them and by member."""

    # -- the result -------------------------------------------------------------------------

    def reached(self, count: int = 1, noun: str = "time") -> None:
        """Record that the scenario reached the situation that it is meant to test.  The scenario continues.

        A scenario that never calls this is not reached, and its result is ``?``.  After this call, a
        :class:`NotReached` still ends the scenario, but no longer changes its result.

        Args:
            count: How many times it was reached.  0 means not reached.  Counts from several calls add up.
            noun: The thing that is counted, in the singular.  ``reached(3, "read")`` is shown as "3 reads".
        """
        if count > 0:
            self.hits[noun] = self.hits.get(noun, 0) + count

    def note(self, text: str) -> None:
        """Show a line below the scenario's result, without changing the result.

        Args:
            text: For example, a warning, or a part of the scenario that was left out.
        """
        self.notes.append(text)

    def require(self, condition: object, otherwise: str) -> None:
        """End the scenario unless ``condition`` is true.  Unlike :meth:`expect`, this does not fail it.

        Args:
            condition: Any value, such as the result of :meth:`do`.
            otherwise: The reason to show the user.  It completes the sentence "not reached, because".

        Raises:
            NotReached: The condition is false.
        """
        if not condition:
            raise NotReached(otherwise)

    def expect(
        self, subject: str, found: object, right: object, *, rule: str = "state", etcd_bug: str = ""
    ) -> None:
        """Fail and end the scenario if two values differ.  This is for state that no check covers.

        Args:
            subject: The name of the value, for the report.
            found: The value that the cluster returned.
            right: The expected value.
            rule: The name of the broken rule, for the report.
            etcd_bug: The name of the known bug that explains a difference on etcd.  On etcd, the scenario
                then continues.  It still fails, unless ``--allow`` accepts that bug.

        Raises:
            NotReached: The values differ.  This only ends the scenario, whose result is a failure.
        """
        if found != right:
            recorder, text = self._stage.recorder, f"{subject}: found {found!r}, expected {right!r}"
            recorder.add(Trouble(recorder.now(), text, True, rule, etcd_bug=etcd_bug))
            if self.is_rusd or not etcd_bug:
                raise NotReached("a rule was violated")

    def others(self, *members: int) -> list[int]:
        """Return the members other than the given ones, in the order of :attr:`members`."""
        return [member for member in self.members if member not in members]

    # -- waiting ----------------------------------------------------------------------------

    async def until(
        self, condition: Callable[[], object], otherwise: str, seconds: float = PATIENCE_SECONDS
    ) -> None:
        """Wait until a condition is true.

        Args:
            condition: A synchronous function.  It is called every 20 ms.
            otherwise: The reason to report on a timeout, such as "n1 took no snapshot".
            seconds: The timeout.

        Raises:
            NotReached: The timeout expired.
        """
        with self.within(otherwise, seconds):
            while not condition():
                await trio.sleep(POLL_SECONDS)

    @contextlib.contextmanager
    def within(self, otherwise: str, seconds: float = PATIENCE_SECONDS) -> Iterator[None]:
        """Set a timeout for a ``with`` block.

        Args:
            otherwise: The reason to report on a timeout, such as "the lease did not expire".
            seconds: After this time, the block is cancelled.

        Raises:
            NotReached: The timeout expired.
        """
        with trio.move_on_after(seconds) as scope:
            yield
        self.require(not scope.cancelled_caught, f"{otherwise} within {seconds:g} s")

    def soon(self, work: Callable[..., Awaitable[object]], *arguments: object) -> trio.CancelScope:
        """Run an async function in the background, until it returns or the scenario ends.

        Args:
            work: The function.  If it raises :class:`NotReached`, it ends and the scenario continues.  Any
                other exception ends the whole run.
            *arguments: Its arguments.

        Returns:
            A scope whose ``cancel()`` method stops the function early.

        Example:
            @scenario("the leader is killed while a client writes")
            async def busy_leader(scene):
                leader, follower, third = scene.members
                writing = scene.soon(scene.keep_writing, follower)
                await scene.write(leader, 5)
                await scene.kill(leader)
                await scene.write(await scene.leader(follower, third))
                writing.cancel()
                scene.reached()
        """
        scope = trio.CancelScope()

        async def run() -> None:
            with scope, contextlib.suppress(NotReached):
                await work(*arguments)

        self._nursery.start_soon(run, name="background work of a scenario")
        return scope

    def log(self, member: int) -> Callable[[str], list[Any]]:
        """Start following ``member``'s log.

        Returns:
            A function that takes a regular expression.  It returns what ``re.findall`` finds in the lines
            that the member has logged since ``log`` was called.
        """
        path = self._cluster.members[member].log_path
        start = path.stat().st_size

        def find(pattern: str) -> list[Any]:
            with path.open("rb") as file:
                file.seek(start)
                return re.findall(pattern, file.read().decode(errors="replace"))

        return find

    # -- requests -----------------------------------------------------------------------------

    def put(self, size: int = 0, *, key: str = "", lease: int = 0) -> Put:
        """Return a put with a unique value.  This sends nothing.

        Make all puts with this method, because the checks recognise a write by its value.

        Args:
            size: The value is padded to this many bytes.
            key: The key.  By default, it is one of ``key/0`` to ``key/7``, in turn.
            lease: The id of a lease from :meth:`grant`, or 0 for none.
        """
        number = next(self._numbers)
        return Put(key or KEYS[number % len(KEYS)], f"v{number}".ljust(size, "."), lease)

    async def do(self, member: int, request: Request, timeout: float = CALL_SECONDS) -> Answer | None:
        """Send a request once.

        Args:
            member: The member to send it to.
            request: The request.
            timeout: How many seconds to wait for the response.

        Returns:
            The :class:`Answer`, or None if the request failed or its outcome is unknown.  After a timeout,
            the cluster may still execute the request.  None is returned after a 0.2 second pause, so a loop
            needs no pause of its own.

        Raises:
            ValueError: There is no such member.

        Example:
            @scenario("two members are asked to create the same key")
            async def create_twice(scene):
                is_new = Compare("owner", "version", "=", 0)
                for member in scene.members[:2]:
                    create = Txn((is_new,), (scene.put(key="owner"),), (Range("owner"),))
                    answer = await scene.do(member, create)
                    scene.require(answer, "a transaction got no response")
                scene.expect("the second transaction succeeded", answer.succeeded, False)
                scene.reached()
        """
        with self._clients.borrow(member) as pooled:
            return await pooled.session.do(request, timeout=timeout)

    async def once(self, member: int, request: Request) -> None:
        """Send a request once to ``member``, and end the scenario unless it succeeds.

        Raises:
            NotReached: The request failed, or got no response within 10 seconds.
        """
        answer = await self.do(member, request, ONCE_SECONDS)
        self.require(answer, f"n{member} did not answer a {type(request).__name__}")

    async def ask(self, member: int, requests: Iterable[Request], timeout: float = 0.5) -> int:
        """Send several requests at the same time.  They need not succeed, but any responses are checked.

        Args:
            member: The member to send them to.
            requests: The requests.
            timeout: How many seconds to wait for each response.

        Returns:
            The number of requests that could be sent, with or without a response.
        """
        sent = 0

        async def send(request: Request) -> None:
            nonlocal sent
            with self._clients.borrow(member) as pooled:
                await pooled.session.do(request, timeout=timeout)
                sent += pooled.session.has_sent

        async with trio.open_nursery() as nursery:
            for request in requests:
                nursery.start_soon(send, request)
        return sent

    async def insist(self, member: int, make: Callable[[], Request]) -> Answer:
        """Send requests until one succeeds.

        The first attempt waits 1 second for its response, and later ones up to 3.  An attempt that got no
        response may still have been executed.

        Args:
            member: The member to send them to.
            make: A function that returns the request for each attempt, such as ``scene.put``.

        Returns:
            The :class:`Answer` to the last request.

        Raises:
            NotReached: No request succeeded within 15 seconds.
        """
        request, timeout = make(), 1.0
        with self.within(f"n{member} did not answer a {type(request).__name__}"):
            while (answer := await self.do(member, request, timeout)) is None:
                request, timeout = make(), min(CALL_SECONDS, timeout + 0.5)  # the machine may be busy
        return answer

    async def write(self, member: int, count: int = 1, size: int = 0) -> int:
        """Send puts from :meth:`put`, one at a time, until enough have succeeded.

        More than ``count`` may be executed, because a put that got no response is followed by another one.

        Args:
            member: The member to send them to.
            count: How many must succeed.
            size: Each value is padded to this many bytes.

        Returns:
            The revision of the last put.

        Raises:
            NotReached: No put succeeded for 15 seconds.
        """
        revision = 0
        for _ in range(count):
            revision = (await self.insist(member, lambda: self.put(size))).revision
        return revision

    async def keep_writing(self, member: int) -> None:
        """Send puts to ``member`` until cancelled, even if they fail.  Use this with :meth:`soon`.

        The puts are from :meth:`put`.  It sends one at a time, with a pause of 80 ms after each.
        """
        while True:
            await self.do(member, self.put())
            await trio.sleep(ASK_SECONDS)

    async def read(self, *members: int) -> None:
        """Read the prefix ``key/`` from each of ``members``, until it answers.

        The member has then applied all acknowledged writes, so this also waits for one that is catching up.
        Without arguments, this reads nothing.  ``read(*scene.members)`` waits for all members.

        Raises:
            NotReached: A member did not respond within 15 seconds.
        """
        for member in members:
            await self.insist(member, lambda: EVERY_KEY)

    async def look_back(self, member: int, *revisions: int) -> None:
        """Ask ``member`` once for the prefix ``key/`` as it was at each of ``revisions``.

        The reads are sent at the same time, and each waits up to 3 seconds.  They need not succeed, because a
        revision may be compacted.  Any responses are checked.
        """
        await self.ask(
            member, [OldRange(EVERY_KEY.key, EVERY_KEY.end, one) for one in revisions], CALL_SECONDS
        )

    async def grant(self, member: int, ttl: int, *keys: str) -> int:
        """Create a lease.  It is not renewed unless the scenario sends a :class:`KeepAlive`.

        Args:
            member: The member to send the requests to.
            ttl: Its time to live, in seconds.  It is raised to 60 if a member is patient, because a long
                election timeout lengthens leases.
            *keys: Keys to write with this lease.

        Returns:
            The id of the lease.

        Raises:
            NotReached: The member did not respond within 15 seconds.

        Example:
            @scenario("a lock is released after a change of leader")
            async def lock_and_election(scene):
                leader, follower, _ = scene.members
                lease = await scene.grant(leader, 60)
                held = await scene.do(leader, Lock("lock", lease))
                scene.require(held, "the client did not get the lock")
                await scene.elect(follower)
                await scene.once(follower, Unlock(held.key))
                await scene.once(follower, Revoke(lease))
                scene.reached()
        """
        # Each etcd member raises a TTL to 1.5 times its own election timeout, so they would disagree.
        long_election_timeout, _ = PATIENT_FLAGS
        if any(long_election_timeout in one.own_flags for one in self._cluster.members):
            ttl = max(ttl, 60)
        lease = 0

        def make() -> Grant:
            nonlocal lease
            lease = next(self._numbers)
            return Grant(lease, ttl)

        await self.insist(member, make)
        for key in keys:
            await self.insist(member, lambda: self.put(key=key, lease=lease))  # noqa: B023 - called at once
        return lease

    async def compact(self, member: int, revision: int) -> None:
        """Ask ``member`` to compact the history before ``revision``.

        This first waits until the tool's watchers have received all changes up to that revision.

        Raises:
            NotReached: The changes did not arrive within 15 seconds.  Or the request got no response
                within 3 seconds, or failed, for example because the revision is already compacted.
        """
        await self.until(
            lambda: self._stage.seen_revision() >= revision, f"no watcher got revision {revision}"
        )
        self.require(await self.do(member, Compact(revision)), f"n{member} did not compact")

    async def defragment(self, member: int) -> None:
        """Defragment a member.  rusd does this by taking a snapshot and dropping the older log entries.

        Raises:
            NotReached: The request failed, or got no response within 3 seconds.
        """
        with self.client(member) as client:
            self.require(await defragment(client), f"n{member} did not defragment")

    def watch(self, member: int, start: int, key: str = PREFIX, **options: Any) -> Watcher:
        """Start a watcher whose events are checked.  It reconnects automatically until the run ends.

        If the revision that it asks for is compacted, it resumes at the compaction revision.

        Args:
            member: The member that it connects to.
            start: The first revision that it asks for.
            key: The prefix to watch.  It must not be empty.
            **options: ``previous=False`` asks for no previous values.  ``drop=("PUT",)`` or
                ``drop=("DELETE",)`` filters those events out.  ``nap=2.0`` reads nothing in the first two
                seconds of each stream.  ``impatient=True`` asks for a progress notification at the start of
                each stream.  ``bookmarks=True`` resumes after the last progress notification.

        Returns:
            The watcher.  Its attribute ``next`` is the revision after the last event that it received, and is
            initially ``start``.  With ``bookmarks=True``, a progress notification advances it too.

        Raises:
            TypeError: The start is not a number, or an option is unknown.
        """
        if not isinstance(start, int):
            raise TypeError(f"start must be a revision, not {start!r}")
        name, client = f"#{len(self.watchers) + 1}", self._clients.new_client(member)
        watcher = Watcher(name, self._stage.recorder, client, key, prefix_end(key), next=start, **options)
        self.watchers.append(watcher)
        self._lasting.start_soon(watcher.run, name=name)
        return watcher

    async def call[Response: Message](
        self,
        member: int,
        method: str,
        request: Message,
        answer: type[Response],
        timeout: float = CALL_SECONDS,
    ) -> Response | None:
        """Call a gRPC method once.  The call is not recorded, so it must not change any key.

        Args:
            member: The member to call.
            method: The service and the method, such as ``Maintenance/Alarm``.  The service must be in the
                package ``etcdserverpb``, which ``Lock`` and ``Election`` are not.
            request: A message from ``etcdpb.rpc_pb2``.
            answer: The class of the response, such as ``rpc_pb2.AlarmResponse``.
            timeout: How many seconds to wait for the response.

        Returns:
            The response, or None after an error or a timeout.
        """
        with self.client(member) as client, contextlib.suppress(CallError):
            result: Response = await client.call(f"/etcdserverpb.{method}", request, answer, timeout)
            return result
        return None

    @contextlib.contextmanager
    def client(self, member: int) -> Iterator[Client]:
        """Borrow a client for ``member``.

        Its calls are not recorded, so they must not change any key, unless the scenario has no history.
        """
        with self._clients.borrow(member) as pooled:
            yield pooled.client

    def use_token(self, member: int, token: str) -> None:
        """Send the auth ``token`` with all further calls to ``member``, which must be in ``members``."""
        self._clients.tokens[member] = self._stage.full_watchers[member].client.token = token

    # -- leaders --------------------------------------------------------------------------------

    async def status(self, member: int) -> Status | None:
        """Ask ``member`` once for its status.

        Returns:
            An object with the attributes ``leader``, ``term`` and ``revision``.  ``leader`` is the number of
            a member, or -1 if none is known.  The result is None after a timeout of one second.
        """
        with self.client(member) as client, contextlib.suppress(CallError):
            return await self._stage.status(client, member, timeout=1.0)
        return None

    async def leads(self, member: int) -> bool:
        """Return whether ``member`` considers itself the leader.  Wait until it answers.

        Raises:
            NotReached: It did not respond within 15 seconds.
        """
        with self.within(f"n{member} did not report its status"):
            while (status := await self.status(member)) is None:
                await trio.sleep(ASK_SECONDS)
        return status.leader == member

    async def leader(self, *among: int) -> int:
        """Wait until a member considers itself the leader.

        Args:
            *among: The members to ask, by default all.  Leave out a former leader that is cut off, because
                it may not know yet that it was replaced.

        Returns:
            That member's number.

        Raises:
            NotReached: None of them became the leader within 15 seconds.
        """
        among = among or self.members
        with self.within(f"none of {named(among)} became the leader"):
            for member in itertools.cycle(among):
                if (status := await self.status(member)) is not None and status.leader == member:
                    break
                await trio.sleep(ASK_SECONDS)
        return member

    async def offer_lead(self, leader: int, to: int) -> None:
        """Ask ``leader`` once to transfer leadership to ``to``, which then campaigns without a pre-vote."""
        request = rpc_pb2.MoveLeaderRequest(targetID=self.id_of(to))
        await self.call(leader, "Maintenance/MoveLeader", request, rpc_pb2.MoveLeaderResponse)

    async def elect(self, member: int) -> None:
        """Make ``member`` the leader.  It must be able to reach the current one.

        Raises:
            NotReached: It did not take over within 15 seconds.
        """
        with self.within(f"n{member} did not take over as the leader"):
            while (status := await self.status(member)) is None or status.leader != member:
                if status is not None and status.leader >= 0:
                    await self.offer_lead(status.leader, member)
                await trio.sleep(ASK_SECONDS)

    def id_of(self, member: int) -> int:
        """Return the id that etcd's API uses for ``member``, for use in requests to :meth:`call`."""
        return self._cluster.id_of(member)

    # -- processes --------------------------------------------------------------------------------

    def process(self, member: int) -> Member:
        """Return a member's name, addresses and process."""
        return self._cluster.members[member]

    async def kill(self, *members: int) -> None:
        """Kill members with SIGKILL.  They keep their data, and stay down until :meth:`start`."""
        for member in members:
            self._begin_fault("kill", member, f"kill -9 n{member}", ended_by=self.start)
            await self._cluster.kill(member)

    def start(self, *members: int, patient: bool = False, flags: Sequence[str] = ()) -> None:
        """Start members again.  This does not wait until they serve clients, but :meth:`read` does.

        Args:
            *members: The members.  Those that are already running are not affected.
            patient: Whether they get an election timeout of 20 s, as with ``patient`` of :func:`scenario`.
                A member does not keep that from an earlier start.
            flags: Additional flags, for this start only.  The ``flags`` of :func:`scenario` override these.
                The scenario is skipped if ``--flag`` sets one of these to a different value.
        """
        own = (*(PATIENT_FLAGS if patient else ()), *flags)
        require_flags(own, self._user_flags)
        for member in members:
            if not self._cluster.members[member].running:
                self._cluster.members[member].own_flags = own
                self._cluster.launch(member)
                self._clients.disconnect(member)
            self._end_fault(member, ended_by=self.start)

    async def listening(self, member: int) -> None:
        """Wait until a newly started member accepts peer connections."""
        with self.within(f"n{member} did not start"):
            while True:
                with contextlib.suppress(OSError):
                    port = self._cluster.members[member].peer_port
                    connection = await self._stage.environment.transport.connect("127.0.0.1", port)
                    connection.close()
                    return
                await trio.sleep(POLL_SECONDS)

    def pause(self, member: int) -> None:
        """Freeze a member with SIGSTOP, until :meth:`resume`."""
        self._begin_fault("pause", member, f"paused n{member}", ended_by=self.resume)
        self._cluster.pause(member)

    def resume(self, member: int) -> None:
        """Resume a paused member."""
        self._cluster.resume(member)
        self._end_fault(member, ended_by=self.resume)

    async def play(self, fault: str, members: Sequence[int], seconds: float, **plan: Any) -> str:
        """Run one of the ``--faults`` to completion.  Return its description, or "" if it had no effect.

        ``plan`` sets further fields of its :class:`~chaos.faults.Plan`.
        """
        recorder = self._stage.recorder
        begun, detail = recorder.now(), CUT_OFF
        try:
            detail = await FAULTS[fault].play(self._stage, Plan(0.0, seconds, fault, tuple(members), **plan))
        except CallError as error:
            raise NotReached(f"{fault} failed with {error}") from error
        finally:
            effect = effect_of(detail)
            # An interrupted `replace`, for example, may have removed its member without adding the new one.
            if effect is Effect.CUT_OFF and FAULTS[fault].alone and len(self.members) >= 3:
                self.half_replaced.add(members[0])
            recorder.add(record := Fault(fault, begun, recorder.now(), detail, effect=effect))
        return detail if record.happened else ""

    # -- membership -------------------------------------------------------------------------------

    async def add_learner(self, through: int) -> int:
        """Add a learner to the cluster, start it, and return its number.

        The request is sent to the member ``through``.  The checks at the end of the run skip the learner.
        """
        member = self._cluster.prepare()
        await self._cluster.add_proxy(member, self._lasting)
        request = rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=True)
        added = await self.call(through, "Cluster/MemberAdd", request, rpc_pb2.MemberAddResponse)
        if added is None:
            raise NotReached(f"n{through} did not add a learner")
        member.is_harmed = True  # a new member exits if it can't reach the cluster
        self._cluster.joins(member.index, added.member.ID)
        return member.index

    def spare_url(self) -> str:
        """Return a peer URL for a member that is never started."""
        return f"{self._cluster.security.scheme}://127.0.0.1:{self._cluster.free_port()}"

    def move(self, member: int) -> str:
        """Give a member new ports, which have no proxy, and return its new peer URL.

        The member must have been added with :meth:`add_learner`, and must have been killed.
        """
        process = self.process(member)
        process.client_port = self._cluster.free_port()
        process.peer_port = process.proxy_port = self._cluster.free_port()
        self._clients.forget(member)
        return process.peer_url

    async def discard(self, member: int) -> None:
        """Kill a member that was added with :meth:`add_learner`.  It is not restarted when the faults end."""
        await self._cluster.kill(member)

    async def remove(self, member: int, through: int, timeout: float = CALL_SECONDS) -> bool:
        """Send one request to remove ``member``, which may then exit.  Return whether it was acknowledged."""
        self._cluster.allow_exit(member)
        self.maybe_removed.add(member)
        request = rpc_pb2.MemberRemoveRequest(ID=self.id_of(member))
        response = await self.call(
            through, "Cluster/MemberRemove", request, rpc_pb2.MemberRemoveResponse, timeout
        )
        return response is not None

    # -- disks --------------------------------------------------------------------------------------

    def lose_power(self, *members: int, survival: float = 0.0) -> None:
        """Simulate a power cut: kill the members at the same moment, and drop their unsynced data.

        The scenario is skipped if the tool can't see the server's writes, for example in a container.

        Args:
            *members: The members.  They stay down until :meth:`start`.
            survival: The probability, from 0 to 1, that an unsynced change survives anyway.

        Raises:
            ValueError: The scenario does not declare ``needs=["power-loss"]``.
        """
        for member in members:
            cache = self._cluster.members[member].cache
            if cache is None:
                raise ValueError('this scenario must declare needs=["power-loss"]')
            if cache.obstacle:
                raise LeftOut(f"power-loss is {IMPOSSIBLE}: {cache.obstacle}")
        loss = self._cluster.cut_power(members, self.rng, survival)
        text = f"{named(members)} lost power, and with it {described(loss)}"
        for member in members:
            self._end_fault(member, ended_by=self.free_disk)  # a power cut also ends a disk fault
            self._begin_fault("power-loss", member, text, ended_by=self.start)

    def hang_disk(self, member: int) -> None:
        """Make ``member``'s disk syncs hang, until :meth:`free_disk` or the member's next start.

        The scenario should have ``needs=["slow-disk"]``.

        Raises:
            ValueError: The scenario has no disk fault in ``needs``.
        """
        self._interceptor(member).is_stuck = True
        self._begin_fault("slow-disk", member, f"n{member}'s disk hung", ended_by=self.free_disk)

    def break_disk(self, member: int) -> None:
        """Make ``member``'s disk syncs fail with EIO, until :meth:`free_disk` or the member's next start.

        The member may exit, and then stays down until :meth:`start`.  The scenario should have
        ``needs=["bad-disk"]``.

        Raises:
            ValueError: The scenario has no disk fault in ``needs``.
        """
        self._interceptor(member).error = errno.EIO
        self._cluster.allow_exit(member)
        self._begin_fault("bad-disk", member, f"n{member}'s syncs failed with EIO", ended_by=self.free_disk)

    def free_disk(self, member: int) -> None:
        """Make ``member``'s disk work again after :meth:`hang_disk` or :meth:`break_disk`.

        Blocked syncs resume.  A member that has exited needs :meth:`start`.

        Raises:
            ValueError: The scenario has no disk fault in ``needs``.
        """
        self._interceptor(member).error = 0
        self._interceptor(member).release()
        self._end_fault(member, ended_by=self.free_disk)

    def syncs_hit(self, member: int) -> int:
        """Return how many of ``member``'s syncs have hung or failed since it last started.

        Raises:
            ValueError: The scenario has no disk fault in ``needs``.
        """
        return self._interceptor(member).held

    def _interceptor(self, member: int) -> SyncInterceptor:
        if member not in self._stage.interceptors:
            raise ValueError('this scenario must declare needs=["slow-disk"] or needs=["bad-disk"]')
        return self._stage.interceptors[member]

    # -- the record of faults -----------------------------------------------------------------------

    def _begin_fault(self, name: str, member: int, detail: str, *, ended_by: _Undo) -> None:
        """Note the start of a fault, unless ``member`` already has one that the same method ends."""
        fault = Fault(name, self._stage.recorder.now(), math.inf, detail)
        self._active_faults.setdefault((ended_by, member), fault)

    def _end_fault(self, member: int, *, ended_by: _Undo) -> None:
        """Add the fault to the history, now that its end is known.  Do nothing if there is no such fault."""
        if fault := self._active_faults.pop((ended_by, member), None):
            self._stage.recorder.add(attrs.evolve(fault, ended=self._stage.recorder.now()))

    # -- what the run calls after the scenario ------------------------------------------------------

    def end_faults(self) -> None:
        """Heal the network, restore the disks, and resume or restart all members."""
        self.network.heal()
        for undo, member in list(self._active_faults):
            undo(member)

    async def clean_up(self) -> None:
        """Call each of ``cleanups`` until it succeeds."""
        while self.cleanups:
            with contextlib.suppress(NotReached):
                await self.cleanups[-1]()
                self.cleanups.pop()
            await trio.sleep(ASK_SECONDS)

    def describe_hits(self) -> str:
        """Return how often the situation was reached, such as "3 times"."""
        return ", ".join(counted(count, noun) for noun, count in self.hits.items())
