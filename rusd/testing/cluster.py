"""A cluster for one test, whose members and links can fail."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import trio

from rusd.api.services import errors
from rusd.base.tasks.together import gather
from rusd.control import find_error
from rusd.control.arguments import Text, check_seconds
from rusd.control.clock import check_step
from rusd.control.data import Backend
from rusd.control.logins import describe_expiry
from rusd.control.server import check_leaderless_time
from rusd.environment.memory_network import MemoryTransport
from rusd.testing.aiming import Address
from rusd.testing.credentials import Credentials, WithCredentials
from rusd.testing.event_loop import EventLoop
from rusd.testing.machine import Machines
from rusd.testing.member import START_SECONDS, Member
from rusd.testing.member_environment import Place, listen_peer_url, peer_url
from rusd.testing.with_block import WithBlock
from rusd.testing.with_data import WithData

POLL_SECONDS = 0.005

__tracebackhide__ = True  # pytest shows the line of the test instead


class Cluster(WithBlock, WithData, WithCredentials):
    """A cluster of ``size`` members in memory, for the duration of a ``with`` block::

        with rusd.testing.Cluster(3) as cluster:
            client = etcd3.client(cluster[0].host, cluster[0].port)
            cluster.kill(cluster.leader)

    Members are numbered from 0, and ``cluster[0]`` is a :class:`~rusd.testing.Member`.  A member that is
    killed keeps its data and its port.  ``async with`` works too, under Trio and asyncio.

    Errors that are planned with :meth:`fail` are met by the calls of any member.  ``cluster[0].fail`` is for
    one of them.

    ``settings`` are fields of :class:`rusd.Config` for all members.  With ``frozen_time``, leases expire only
    when the test calls :meth:`advance`.  ``tls`` and ``auth`` are as for :class:`~rusd.testing.Etcd`.

    Raises :class:`rusd.StartError` with the log of a member if it can't start.  At the end of the block,
    raises :class:`AssertionError` if an error was planned that no call has met.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        frozen_time: bool = False,
        tls: bool = False,
        auth: bool = False,
        **settings: Any,
    ) -> None:
        if size < 1:
            raise ValueError(f"a cluster has at least one member, not {size}")
        super().__init__(EventLoop())
        self._credentials = Credentials(tls=tls, auth=auth)
        network, names = MemoryTransport(), [_name(index) for index in range(size)]
        if size == 1:
            names = [settings.get("name", names[0])]
        self._places = [Place(index, names, network) for index in range(size)]
        self._members = [
            Member(
                self._loop,
                place.transport,
                self._credentials.settings(place.settings, settings),
                pause=place.pause,
                frozen_time=frozen_time,
                shared_faults=self._faults,
                credentials=self._credentials,
                restart=partial(self.restart, index),
            )
            for index, place in enumerate(self._places)
        ]
        self._machines = Machines(network, self._members)
        self._leaderless = trio.CancelScope()  # of the task that ends the latest lose_leader()

    def __len__(self) -> int:
        return len(self._members)

    def __getitem__(self, index: int) -> Member:
        return self._members[index]

    def __iter__(self) -> Iterator[Member]:
        return iter(self._members)

    @property
    def urls(self) -> list[str]:
        """The addresses of all members for clients."""
        return [member.url for member in self]

    @property
    def endpoints(self) -> list[str]:
        """The same addresses as :attr:`urls` without the scheme, for example ``127.0.0.1:41234``."""
        return [member.endpoint for member in self]

    @property
    def env(self) -> dict[str, str]:
        """Environment variables with which ``etcdctl`` finds all members, trusts them, and logs in."""
        return {"ETCDCTL_ENDPOINTS": ",".join(self.urls)} | self._credentials.env

    @property
    def log(self) -> str:
        """The latest lines of the log of each member."""
        return "\n\n".join(
            f"member {index}:\n{member.log}" for index, member in enumerate(self) if member.log
        )

    # -- leadership

    @property
    def leader(self) -> int:
        """The number of the member that leads.  Reading it waits until a majority of the members follows one
        leader.

        Raises :class:`RuntimeError` if there is none after 30 s.
        """
        return self._loop.run(self._wait_for_leader)

    def move_leader(self, to: int | None = None) -> int:
        """Make member ``to`` the leader, by default any other one, and return its number."""
        return self._loop.run(self._move_leader, to)

    def lose_leader(self, seconds: float = 3.0) -> None:
        """Leave the cluster without a leader for the next ``seconds``.  This method returns at once.

        No member can talk to another one meanwhile.  A later call replaces an earlier one.
        """
        self._loop.call(lambda: self._lose_leader(seconds))

    # -- data

    def advance(self, seconds: float) -> None:
        """Make all leases ``seconds`` older.  When this returns, the expired leases are gone.

        If there is no leader, this waits for one first, as :attr:`leader` does.
        """
        check_step(seconds)
        self._loop.run(self._advance, seconds)

    def compact(self, revision: int = 0) -> int:
        """Delete the history that is older than ``revision``, and return this revision.  The default is the
        current revision.
        """
        return self[self.leader].compact(revision)

    def fill_quota(self) -> None:
        """Refuse writes with "database space exceeded" from now on, as a full cluster does."""
        self[self.leader].fill_quota()

    def break_watches(
        self,
        error: str = "no leader",
        *,
        key: Text | None = None,
        prefix: Text | None = None,
        client: str | Address | None = None,
    ) -> int:
        """Do what :meth:`Member.break_watches` does, on all members.  Return how many streams were ended.

        Watches on paused members go on.  With "required revision has been compacted", so do those on members
        that can't reach a leader, because these members can't compact their history.
        """
        if find_error(error).message == errors.COMPACTED.text:
            members = self._loop.run(self._wait_for_agreement)
        else:
            members = [member for member in self._running() if not member.is_paused]
        name, faults = (
            client.name if isinstance(client, Address) else client,
            [each.faults for each in members],
        )
        breaking = partial(self._faults.break_watches, key=key, prefix=prefix, client=name, members=faults)
        return self._loop.run(breaking, error, partial(_compact, members))

    def expire_logins(self, *, client: str | Address | None = None) -> int:
        """Do what :meth:`Member.expire_logins` does, on all members.  Return how many tokens have expired."""
        return self._loop.run(self._expire_logins, client.name if isinstance(client, Address) else client)

    async def _expire_logins(self, client: str | None) -> int:
        tokens = self._faults.tokens(client)
        for member in await self._wait_for_agreement():
            await member.data.get(b"\0")  # a read waits until the member has applied the logins
        self._faults.note(describe_expiry(client))
        return len({token for member in self._running() for token in member.control.drop_tokens(tokens)})

    # -- members

    def kill(self, index: int) -> None:
        """End a member at once, as ``kill -9`` does.  Its disk keeps its data."""
        self._loop.run(self._machines.kill, self._noted("kill", index))

    def restart(self, index: int | None = None, *, wiped: bool = False) -> None:
        """Start a member again.  If it is still running, kill it first.  Without ``index``, restart all
        members at once.

        This returns when the member serves clients again, or at once if it may not reach a leader.  With
        ``wiped``, its disk is empty.  Then the other members refuse it, because it could have forgotten
        acknowledged writes, and this raises :class:`rusd.StartError`.  To replace the member, let a client
        remove it and add it again with the same peer URL before.  Like etcd, a new cluster refuses such
        changes for some seconds, unless it has the setting ``strict_reconfig_check=False``.
        """
        if index is not None:
            self._noted("wipe and restart" if wiped else "restart", index)
            self._loop.run(self._restart, index, wiped)
        elif wiped:
            raise ValueError("wiped is for one member, whose number is missing; restore() resets all keys")
        else:
            self._note("restart all members")
            self._loop.run(self._restart_all)

    def pause(self, index: int) -> None:
        """Pause a member, as SIGSTOP does, until :meth:`resume`."""
        self._loop.call(partial(self._set_paused, self._noted("pause", index), True))

    def resume(self, index: int) -> None:
        """Let a paused member continue.  This returns when it knows the leader."""
        self._loop.call(partial(self._set_paused, self._noted("resume", index), False))
        self._loop.run(self._wait_for_agreement)

    def _set_paused(self, member: Member, is_paused: bool) -> None:
        member.crashes.hold(is_paused)
        self._machines.set_paused(member, is_paused)

    # -- crash points

    def crash_at(self, index: int, point: str, *, skip: int = 0, power_loss: bool = False) -> None:
        """Make a member crash when it reaches a named point in its code, such as "walBeforeSync".  With
        ``skip=2``, it passes the point twice and crashes the third time.

        With ``power_loss``, it also loses all that it has not synced.  A member that is not running gets the
        point for its next start.  Raises :class:`ValueError` for an unknown point.
        """
        self._loop.call(partial(self._member(index).plan_crash, point, skip, power_loss))

    def sleep_at(
        self, index: int, point: str, seconds: float, *, skip: int = 0, times: int | None = 1
    ) -> None:
        """Pause a member for ``seconds`` when it reaches a crash point.  This happens ``times`` times, or
        every time with ``times=None``.
        """
        member = self._member(index)
        set_paused = partial(self._machines.set_paused, member)
        self._loop.call(partial(member.crashes.sleep_at, point, seconds, skip, times, set_paused))

    def wait_for_crash(self, index: int, timeout: float = START_SECONDS) -> str:
        """Wait until a member has died at a point that you have set with :meth:`crash_at`, and return this
        point.

        Raises :class:`TimeoutError` after ``timeout`` seconds, and :class:`ValueError` without such a plan.
        """
        check_seconds("timeout", timeout, may_be_endless=True)
        return self._loop.run(self._wait_for_crash, self._member(index), timeout)

    async def _wait_for_crash(self, member: Member, timeout: float) -> str:
        crashes = member.crashes
        if not crashes.died_at and not crashes.planned:
            raise ValueError(f"no crash is planned for {member.name}: call crash_at() first")
        with trio.move_on_after(timeout):
            while True:
                if crashes.died_at and not member.is_running:
                    return crashes.died_at
                await trio.sleep(POLL_SECONDS)
        raise TimeoutError(f"{member.name} has not reached {', '.join(crashes.planned)} in {timeout:g} s")

    # -- links

    def cut(self, one: int, other: int | None = None) -> None:
        """Cut the link between two members, or all links of ``one`` to other members.

        Clients still reach both.
        """
        ends = [self._member(one)] if other is None else [self._member(one), self._member(other)]
        self._note(f"cut {ends[0].name} from {'the others' if other is None else ends[1].name}")
        self._loop.call(partial(self._machines.cut, *ends))

    def heal(self) -> None:
        """Restore all links.  This returns when all members that run follow the same leader."""
        self._note("heal")
        self._loop.call(self._machines.heal)
        self._loop.run(self._wait_for_agreement)

    # -- helpers

    async def _find_backend(self) -> Backend:
        return await self[await self._wait_for_leader()].control.find_backend()

    def _member(self, index: int) -> Member:
        if not isinstance(index, int):
            raise TypeError(f"a member is given by its number, for example 0, not {index!r}")
        if not 0 <= index < len(self):
            raise IndexError(f"there is no member {index}: the members are 0 to {len(self) - 1}")
        return self._members[index]

    def _note(self, action: str) -> None:
        self._loop.call(partial(self._faults.note, action))

    def _noted(self, action: str, index: int) -> Member:
        """Return a member, after recording in the timeline what is about to be done to it."""
        member = self._member(index)
        self._note(f"{action} {member.name}")
        return member

    def check_faults(self) -> None:
        super().check_faults()
        for member in self:
            member.check_faults()

    def clear_faults(self) -> None:
        super().clear_faults()
        for member in self:
            member.clear_faults()

    def clear_calls(self) -> None:
        super().clear_calls()
        for member in self:
            member.clear_calls()

    def _running(self) -> list[Member]:
        """Return the members that serve clients."""
        return [member for member in self if member.is_serving]

    async def _advance(self, seconds: float) -> None:
        leader = self[await self._wait_for_leader()]
        for member in self:
            if member is not leader:
                member.lease_clock.advance(seconds)  # in case that it leads later
        await leader.control.advance(seconds)

    def _lose_leader(self, seconds: float) -> None:
        check_leaderless_time(seconds)
        self._faults.note(f"lose the leader for {seconds:g} s")
        self._leaderless.cancel()
        self._leaderless = trio.CancelScope()
        self._machines.set_split(True)
        for member in self._running():
            member.control.resign(seconds + START_SECONDS)
        self._loop.nursery.start_soon(self._find_leader, seconds, self._leaderless)

    async def _find_leader(self, seconds: float, scope: trio.CancelScope) -> None:
        """End a time without a leader after ``seconds``, unless ``scope`` is cancelled before."""
        with scope:
            await trio.sleep(seconds)
            self._machines.set_split(False)
            for place, member in enumerate(self._running()):
                member.control.resign(place)  # one after the other, because they would split the votes

    def _close(self) -> None:
        super()._close()
        self._credentials.close()
        for place in self._places:
            place.close()

    async def _open(self) -> None:
        self._credentials.open()
        await self._start(self._members)
        if self.user:
            await self._credentials.enable(await self._find_backend())
            for member in self:
                await member.data.items()  # which waits until it has access control too

    async def _start(self, members: list[Member]) -> None:
        try:
            await gather([member.start for member in members])
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None

    async def _restart_all(self) -> None:
        for member in self:
            await self._machines.kill(member)
        if not self._machines.unlinked():
            await self._start(self._members)
            return
        for member in self:  # some of them may never reach a leader
            member.start_soon()
        await self._wait_for_agreement()

    async def _restart(self, index: int, wiped: bool) -> None:
        member = self._member(index)
        await self._machines.kill(member)
        if wiped and len(self) > 1:
            member.configure(initial_cluster_state="existing")  # in case it was removed and added again
        if self._will_reach_leader(index):
            await member.start(wiped=wiped)
        else:
            member.start_soon(wiped=wiped)

    def _reachable(self, index: int) -> set[int]:
        """Return the running members that member ``index`` can talk to."""
        return {
            other
            for other, member in enumerate(self)
            if other != index and member.is_running and self._machines.are_linked(self[index], member)
        }

    def _are_majority(self, indexes: set[int]) -> bool:
        """Return whether these members are a majority of the voters, which clients may have changed."""
        # The member that has applied the most knows the newest voters.
        _, voters = max((member.known_voters() for member in self), key=lambda known: known[0])
        if not voters:
            return len(indexes) > len(self) // 2
        names = {self[index].name for index in indexes}
        urls = {url for index in indexes for url in (peer_url(index), listen_peer_url(index))}
        # Clients can change peer URLs, so those only identify a new member, which has no name yet.
        votes = sum(
            voter.name in names if voter.name else bool(urls & set(voter.peer_urls)) for voter in voters
        )
        return votes > len(voters) // 2

    def _has_majority(self, index: int) -> bool:
        """Return whether member ``index``, once it runs, can talk to enough members to elect a leader."""
        return self._are_majority({index, *self._reachable(index)})

    def _will_reach_leader(self, index: int) -> bool:
        """Return whether member ``index`` is linked to the leader, or else to all that may be elected."""
        running = [other for other, member in enumerate(self) if member.is_running]
        leaders = [other for other in running if self._is_followed(other, self[other])]
        candidates = leaders or [other for other in running if self._has_majority(other)]
        return self._has_majority(index) and all(
            self._machines.are_linked(self[index], self[other]) for other in candidates
        )

    async def _wait_for_leader(self, wanted: int | None = None) -> int:
        with trio.move_on_after(START_SECONDS):
            while True:
                for index, member in enumerate(self):
                    if wanted in (None, index) and self._is_followed(index, member):
                        return index
                await trio.sleep(POLL_SECONDS)
        raise RuntimeError(f"the cluster has no leader after {START_SECONDS:g} s\n\n{self.log}")

    async def _wait_for_agreement(self) -> list[Member]:
        """Wait until all members that can talk to the leader follow it.  Return the leader and these members.

        Without a majority, return no members at once.
        """
        with trio.move_on_after(START_SECONDS):
            while any(self._has_majority(index) for index, member in enumerate(self) if member.is_running):
                leader = await self._wait_for_leader()
                others = [self[other] for other in self._reachable(leader)]
                if all(other.follows(self[leader]) for other in others):
                    return [self[leader], *others]
                await trio.sleep(POLL_SECONDS)
            return []
        raise RuntimeError(f"the members don't agree on a leader after {START_SECONDS:g} s\n\n{self.log}")

    def _is_followed(self, index: int, member: Member) -> bool:
        if member.is_paused or not member.is_leader:
            return False
        followers = [other for other in self._reachable(index) if self[other].follows(member)]
        return self._are_majority({index, *followers})

    async def _move_leader(self, to: int | None) -> int:
        leader = await self._wait_for_leader()
        candidates = self._reachable(leader)
        if to is None:
            to = min(candidates, default=None)
        if to == leader:
            return to
        if to not in candidates:
            raise ValueError("there is no other member that runs and is linked to the leader")
        self._faults.note(f"move the leader to {self[to].name}")
        await self[leader].hand_over(self[to])
        return await self._wait_for_leader(to)


async def _compact(members: list[Member]) -> int:
    """Compact through the first of ``members``, their leader, and return the revision once all have it."""
    if not members:
        return 0
    revision = await members[0].control.compact()
    for member in members[1:]:
        await member.data.get(b"\0")  # a read waits until the member has applied the compaction
    return revision


def _name(index: int) -> str:
    return f"member{index}"
