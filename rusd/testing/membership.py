"""Starts and stops the members of a :class:`~rusd.testing.Cluster`, and tracks which one is the leader."""

from collections.abc import Collection, Iterator
from functools import partial

import trio

from rusd.base.tasks.together import gather
from rusd.control.status import Status
from rusd.testing.machine import Links, Machines
from rusd.testing.member import START_SECONDS, Member
from rusd.testing.member_environment import listen_peer_url, peer_url

POLL_SECONDS = 0.005

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class Membership:
    """A cluster's members on ``network``, indexed by member numbers that are never reused.

    Iteration skips removed members.  Methods that change state must run in the cluster's event loop.
    """

    def __init__(self, network: Links) -> None:
        self.machines: Machines[Member] = Machines(network)
        self.all: list[Member] = []
        """All members by number, including removed ones."""
        self._removed: set[int] = set()
        self._down: set[int] = set()  # killed by an outage, and restarted when it ends

    def __iter__(self) -> Iterator[Member]:
        return (self.all[number] for number in self.numbers)

    @property
    def numbers(self) -> list[int]:
        """The indexes of the members that have not been removed."""
        return [number for number in range(len(self.all)) if number not in self._removed]

    @property
    def log(self) -> str:
        """Each member's most recent log lines."""
        logs = ((number, member.log) for number, member in enumerate(self.all))
        return "\n\n".join(f"member {number}:\n{log}" for number, log in logs if log)

    def member(self, number: int) -> Member:
        """Validate a member number from a test, and return that member."""
        if not isinstance(number, int):
            raise TypeError(f"expected a member number such as 0, not {number!r}")
        if number in self._removed:
            raise IndexError(f"member {number} was removed; the members are {self._listed()}")
        if not 0 <= number < len(self.all):
            raise IndexError(f"there is no member {number}; the members are {self._listed()}")
        return self.all[number]

    def _listed(self) -> str:
        return ", ".join(map(str, self.numbers)) if self._removed else f"0 to {len(self.all) - 1}"

    def status(self, member: Member) -> Status:
        """Return what the timeline page shows about a member."""
        present = set(self)
        if member not in present:
            return Status(member.name, "removed")
        is_cut_off = any(member in link and link <= present for link in self.machines.cuts)
        return member.status()._replace(name=member.name, is_cut_off=is_cut_off)

    def serving(self) -> list[Member]:
        """Return the members that are serving clients."""
        return [member for member in self if member.is_serving]

    def add(self, member: Member) -> None:
        """Add ``member`` under the next unused number."""
        self.all.append(member)
        self.machines.add(member)

    async def remove(self, number: int) -> None:
        """Shut down a member that was removed from the cluster."""
        self._removed.add(number)
        await self.kill(number)
        self.machines.remove(self.all[number])
        self.all[number].faults.leave_cluster()

    # -- stopping and starting

    async def kill(self, number: int) -> None:
        """Kill a member.  It won't be restarted when an outage ends."""
        self._down.discard(number)
        await self.machines.kill(self.all[number])

    async def take_down(self, numbers: Collection[int] | None = None) -> None:
        """Kill the given members (by default all) until :meth:`bring_back`."""
        for number in self.numbers if numbers is None else numbers:
            if self.all[number].is_running:
                self._down.add(number)
                await self.machines.kill(self.all[number])

    async def bring_back(self) -> None:
        """Restart the members that outages killed, except those still affected by a "down" outage."""
        free = [number for number in sorted(self._down) if not self.all[number].faults.must_stay_down]
        await self._start_again(free)

    async def start(self, numbers: Collection[int], *, wait: bool = True, wiped: bool = False) -> None:
        """Start these members.  If ``wait`` is true, wait until they are serving clients."""
        try:
            await gather([partial(self._start_one, number, wait, wiped) for number in numbers])
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None

    async def _start_one(self, number: int, wait: bool, wiped: bool) -> None:
        member = self.all[number]
        if member.faults.must_stay_down:  # another thread began an outage in the meantime
            self._down.add(number)
            return
        self._down.discard(number)
        if member.is_running:  # another thread ended an outage, which restarted it
            return
        if wait:
            await member.start(wiped=wiped)
        else:
            member.start_soon(wiped=wiped)

    async def restart_all(self) -> None:
        """Kill all members, and start them again."""
        for member in self:
            member.faults.check_not_down()
        for number in self.numbers:
            await self.kill(number)
        await self._start_again(self.numbers)

    async def restart(self, number: int, wiped: bool) -> None:
        """Kill a member, and start it again.  Wait for it only if it can reach a leader."""
        member = self.all[number]
        member.faults.check_not_down()
        await self.kill(number)
        await self._refresh_leaders()
        if wiped and len(self.numbers) > 1:
            member.configure(initial_cluster_state="existing")  # in case it was removed and added again
        await self.start([number], wait=self._will_reach_leader(number), wiped=wiped)

    async def _start_again(self, numbers: Collection[int]) -> None:
        all_reach_leader = not self.machines.unlinked() and self.are_majority({*numbers, *self._running()})
        await self.start(numbers, wait=all_reach_leader)
        if not all_reach_leader:
            await self.wait_for_agreement()

    # -- majorities and leaders

    def reachable(self, number: int) -> set[int]:
        """Return the running members that member ``number`` can talk to."""
        return {other for other in self._running() if other != number and self._are_linked(number, other)}

    def are_majority(self, numbers: Collection[int], *, without: int | None = None) -> bool:
        """Return whether these members are a majority of the voters.

        The voters are taken from etcd's member list, because clients may have changed it.  If ``without`` is
        given, the member with that number is treated as already removed.
        """
        # The member that has applied the most knows the newest voters.
        _, voters = max((member.known_voters() for member in self), key=lambda known: known[0])
        if not voters:
            return len(numbers) > len(self.numbers) // 2
        known = [self._number_of(voter.name, voter.peer_urls) for voter in voters]
        staying = [number for number in known if without is None or number != without]
        return sum(number in numbers for number in staying) > len(staying) // 2

    def _number_of(self, name: str, peer_urls: Collection[str]) -> int | None:
        """Map an entry in etcd's member list to a member number, or to None if a client added it.

        Clients can change peer URLs, so those are used only to identify a new member, which has no name yet.
        """
        for number in self.numbers:
            has_url = peer_url(number) in peer_urls or listen_peer_url(number) in peer_urls
            if self.all[number].name == name if name else has_url:
                return number
        return None

    async def wait_for_leader(self, wanted: int | None = None) -> int:
        """Wait until a majority follows one member, or the ``wanted`` one, and return its number."""
        with trio.move_on_after(START_SECONDS):
            while True:
                await self._refresh_leaders()
                for number in self.numbers:
                    if wanted in (None, number) and self._is_followed(number):
                        return number
                await trio.sleep(POLL_SECONDS)
        raise RuntimeError(f"the cluster still has no leader after {START_SECONDS:g} s\n\n{self.log}")

    async def wait_for_agreement(self) -> list[Member]:
        """Wait until all members that can talk to the leader follow it.  Return the leader and these members.

        If there is no majority, return an empty list immediately.
        """
        with trio.move_on_after(START_SECONDS):
            while any(map(self._has_majority, self._running())):
                number = await self.wait_for_leader()
                leader, others = self.all[number], [self.all[other] for other in self.reachable(number)]
                if all(other.follows(leader) for other in others):
                    return [leader, *others]
                await trio.sleep(POLL_SECONDS)
            return []
        raise RuntimeError(f"the members did not agree on a leader within {START_SECONDS:g} s\n\n{self.log}")

    async def catch_up(self) -> None:
        """Wait until all members that can reach the leader have applied all committed entries."""
        for member in await self.wait_for_agreement():
            await member.data.get(b"\0")  # a read waits for that

    def is_isolated(self, number: int) -> bool:
        """Return whether a member is paused, or can't talk to a majority."""
        return self.all[number].is_paused or not self._has_majority(number)

    async def _refresh_leaders(self) -> None:
        for member in self.serving():
            await member.refresh_leader()

    def _running(self) -> list[int]:
        return [number for number in self.numbers if self.all[number].is_running]

    def _are_linked(self, one: int, other: int) -> bool:
        return self.machines.are_linked(self.all[one], self.all[other])

    def _has_majority(self, number: int) -> bool:
        """Return whether member ``number``, once it runs, can talk to enough members to elect a leader."""
        return self.are_majority({number, *self.reachable(number)})

    def _will_reach_leader(self, number: int) -> bool:
        """Return whether this member will be able to reach the leader once it runs.

        If there is no leader, it must be able to reach every member that could be elected.
        """
        running = self._running()
        candidates = [*filter(self._is_followed, running)] or [*filter(self._has_majority, running)]
        return self._has_majority(number) and all(self._are_linked(number, other) for other in candidates)

    def _is_followed(self, number: int) -> bool:
        member = self.all[number]
        if member.is_paused or not member.is_leader:
            return False
        followers = [other for other in self.reachable(number) if self.all[other].follows(member)]
        return self.are_majority({number, *followers})
