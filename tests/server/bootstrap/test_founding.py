"""New members: their ids, their first entries, and their queries to their peers."""

import itertools
from collections.abc import Sequence
from typing import Any

import attrs
import pytest
import trio

from rusd.base.logs import make_logger
from rusd.config import Config, UsageError, parse_urls
from rusd.member.peers import PeerError
from rusd.member.storage.record import SnapshotMarker
from rusd.member.storage.wal import Recovered
from rusd.raft import Configuration, Entry, EntryType, HardState, decode_configuration
from rusd.server.bootstrap.addresses import Addresses
from rusd.server.bootstrap.force_new_cluster import sole_member_entries
from rusd.server.bootstrap.founding import QUERY_TIMEOUT_SECONDS, NewMember, begin, found
from rusd.store.state import Member, StateMachine
from rusd.testing import ListSink, ManualClock

CLUSTER = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380"


def config(name: str, **settings: Any) -> Config:
    number = "abcd".index(name) + 1
    own = {"name": name, "initial_advertise_peer_urls": parse_urls(f"http://10.0.0.{number}:2380")}
    return Config(**{**own, "initial_cluster": CLUSTER, **settings})


@attrs.define
class Others:
    """Peers, and the members of the cluster that they know."""

    members: dict[str, Sequence[Member]] = attrs.field(factory=dict)
    version: str = "3.7.0"
    downgrading: bool = False
    asked: list[str] = attrs.field(factory=list)

    async def fetch_members(self, url: str, timeout: float) -> tuple[int, Sequence[Member]]:
        self.asked.append(url)
        if url not in self.members:
            raise PeerError("nobody is there")
        return 0xC1, self.members[url]

    async def fetch_removed(self, url: str, timeout: float) -> Sequence[int]:
        return ()

    async def fetch_version(self, url: str, timeout: float) -> tuple[str, str]:
        if url not in self.members:
            raise PeerError("nobody is there")
        return "3.7.4", self.version

    async def fetch_downgrade_enabled(self, url: str, timeout: float) -> bool:
        if url not in self.members:
            raise PeerError("nobody is there")
        return self.downgrading


class Names:
    """Host names and their addresses.  Other hosts resolve to themselves."""

    def __init__(self, **names: str) -> None:
        self._names = names

    async def address(self, host: str) -> str:
        return self._names.get(host, host)

    async def addresses(self, host: str) -> list[str]:
        return [await self.address(host)]

    async def names(self, address: str) -> list[str]:
        return [name for name, known in self._names.items() if known == address]


async def start(configuration: Config, others: Others, names: Names = Names()) -> NewMember:  # noqa: B008
    clock = ManualClock()
    log = make_logger(ListSink(), clock)
    return await begin(configuration, others, Addresses(names, clock, log), log)


async def refusal(configuration: Config, others: Others) -> str:
    with pytest.raises(UsageError) as caught:
        await start(configuration, others)
    return caught.value.message


def test_all_founders_begin_with_the_same_entries_and_each_with_its_own_id() -> None:
    beginnings = [found(config(name)) for name in "abc"]
    assert len({beginning.identity.member_id for beginning in beginnings}) == 3
    assert len({beginning.identity.cluster_id for beginning in beginnings}) == 1
    assert all(beginning.entries == beginnings[0].entries for beginning in beginnings)
    assert beginnings[0].hard_state == HardState(term=1, vote=0, commit=3)
    other = found(config("a", initial_cluster_token="another"))
    assert other.identity.cluster_id != beginnings[0].identity.cluster_id


def test_the_ids_match_etcds() -> None:
    # From a real etcd 3.5.1 with the same flags and the token "tok".
    members = ",".join(f"m{i}=http://127.0.0.1:{42001 + 10 * i}" for i in (1, 2, 3))
    own = parse_urls("http://127.0.0.1:42011")
    settings = {"initial_cluster": members, "initial_cluster_token": "tok"}
    beginning = found(Config(name="m1", initial_advertise_peer_urls=own, **settings))
    assert f"{beginning.identity.member_id:x}" == "4ec4b3a576278d3c"
    assert f"{beginning.identity.cluster_id:x}" == "d0d51da1704cce02"


async def test_a_founder_asks_the_others_whether_it_has_run_before() -> None:
    own = found(config("a")).identity.member_id
    fresh = Member(own, ("http://10.0.0.1:2380",))
    started = attrs.evolve(fresh, name="a", client_urls=("http://10.0.0.1:2379",))
    assert await start(config("a"), nobody := Others()) == found(config("a"))
    assert sorted(nobody.asked) == ["http://10.0.0.2:2380", "http://10.0.0.3:2380"]
    await start(config("a"), Others({"http://10.0.0.3:2380": [fresh]}))
    behind_and_not = Others({"http://10.0.0.2:2380": [fresh], "http://10.0.0.3:2380": [started]})
    told = await refusal(config("a"), behind_and_not)
    assert told.startswith(f"member {own:x} has already been bootstrapped")
    assert f"etcdctl member remove {own:x}" in told


RUNNING = [
    Member(1, ("http://10.0.0.1:2380",), "a", ("http://10.0.0.1:2379",)),
    Member(2, ("http://10.0.0.2:2380",), "b"),
    Member(3, ("http://10.0.0.3:2380",)),
]


async def test_a_joining_member_finds_itself_by_its_urls_and_starts_empty() -> None:
    joining = config("c", initial_cluster_state="existing")
    beginning = await start(joining, Others({"http://10.0.0.2:2380": RUNNING}))
    assert (beginning.identity.cluster_id, beginning.identity.member_id) == (0xC1, 3)
    assert (beginning.hard_state, beginning.entries) == (None, ())


async def test_a_peer_that_has_not_applied_the_addition_yet_does_not_stop_the_new_member() -> None:
    others = Others({"http://10.0.0.1:2380": RUNNING[:2], "http://10.0.0.2:2380": RUNNING})
    beginning = await start(config("c", initial_cluster_state="existing"), others)
    assert beginning.identity.member_id == 3


async def test_a_member_that_lost_its_data_cannot_rejoin_its_cluster() -> None:
    """It would vote although it has forgotten what it acknowledged."""
    lost = config("a", initial_cluster_state="existing")
    told = await refusal(lost, Others({"http://10.0.0.2:2380": RUNNING}))
    assert told.startswith("member 1 has already been bootstrapped")
    assert "etcdctl member remove 1" in told


@pytest.mark.parametrize("state", ["new", "existing"])
async def test_silent_peers_are_queried_concurrently(state: str, autojump_clock: Any) -> None:
    class Silent(Others):
        async def fetch_members(self, url: str, timeout: float) -> tuple[int, Sequence[Member]]:
            await trio.sleep(timeout)
            raise PeerError("no answer")

    start_time = trio.current_time()
    if state == "new":
        await start(config("a"), Silent())
    else:
        await refusal(config("a", initial_cluster_state="existing"), Silent())
    assert trio.current_time() - start_time == QUERY_TIMEOUT_SECONDS


@pytest.mark.parametrize(
    ("members", "version", "words"),
    [
        (None, "3.7.0", "cannot fetch cluster info from peer urls: could not retrieve cluster information"),
        ([], "3.7.0", "cannot fetch cluster info from peer urls: failed to get raft cluster member(s)"),
        (RUNNING[:2], "3.7.0", "member count is unequal"),
        (
            [*RUNNING[:2], Member(4, ("http://10.0.0.9:2380",))],
            "3.7.0",
            "PeerURLs: no match found for existing member (4, [http://10.0.0.9:2380])",
        ),
        ([*RUNNING[:2], attrs.evolve(RUNNING[2], peer_urls=("nonsense",))], "3.7.0", "no match found"),
        (RUNNING, "3.8.0", "incompatible with current running cluster"),
        (RUNNING, "not_decided", "incompatible with current running cluster"),
        (
            [attrs.evolve(member, is_learner=member.id > 1) for member in RUNNING],
            "3.7.0",
            "too many learner members in cluster",
        ),
    ],
)
async def test_a_member_that_cannot_join_is_told_why(
    members: list[Member] | None, version: str, words: str
) -> None:
    others = Others({} if members is None else {"http://10.0.0.1:2380": members}, version)
    assert words in await refusal(config("c", initial_cluster_state="existing"), others)


async def test_only_the_next_newer_server_joins_a_cluster_that_is_being_downgraded() -> None:
    joining = config("c", initial_cluster_state="existing")
    others = Others({"http://10.0.0.1:2380": RUNNING}, downgrading=True)
    assert await refusal(joining, others) == "incompatible with current running cluster"


async def test_a_joining_member_must_be_listed_and_duplicates_are_refused() -> None:
    others = Others({"http://10.0.0.2:2380": RUNNING})
    elsewhere = {"initial_cluster_state": "existing", "initial_advertise_peer_urls": parse_urls("http://x:1")}
    assert (await start(config("c", **elsewhere), others)).identity.member_id == 3
    assert "couldn't find local name" in await refusal(config("d", **elsewhere), others)
    twice = config("a", **elsewhere, initial_cluster=CLUSTER + ",d=http://10.0.0.1:2380")
    assert "has duplicate url" in await refusal(twice, others)


async def test_a_joining_member_may_name_hosts_that_the_cluster_knows_by_address() -> None:
    listed = CLUSTER.replace("10.0.0.3", "three").replace("10.0.0.2", "two")
    others = Others({"http://10.0.0.1:2380": RUNNING})
    joining = config("c", initial_cluster_state="existing", initial_cluster=listed)
    names = Names(two="10.0.0.2", three="10.0.0.3")
    assert (await start(joining, others, names)).identity.member_id == 3
    with pytest.raises(UsageError, match="no match found for existing member \\(2, "):
        await start(joining, others, Names(two="10.0.0.7", three="10.0.0.3"))


# These are a real etcd's messages.  The text in parentheses is from 3.6.
@pytest.mark.parametrize(
    ("advertised", "listed", "message"),
    [
        (
            "http://10.0.0.1:2380,http://10.0.0.1:2381",
            "a=http://10.0.0.1:2380",
            "--initial-advertise-peer-urls has http://10.0.0.1:2381 but missing from "
            "--initial-cluster=a=http://10.0.0.1:2380,a=http://10.0.0.1:2381",
        ),
        (
            "http://localhost:2380",
            "a=http://127.0.0.1:2380",
            "--initial-cluster has a=http://127.0.0.1:2380 but missing from "
            "--initial-advertise-peer-urls=http://localhost:2380 "
            '(resolved urls: "http://localhost:2380" != "http://127.0.0.1:2380")',
        ),
        (
            "http://localhost:2380",
            "a=http://localhost:2380,a=http://localhost:2380",
            "failed to resolve http://localhost:2380 to match --initial-cluster=a=http://localhost:2380 "
            '(len(["http://localhost:2380"]) != len(["http://localhost:2380" "http://localhost:2380"]))',
        ),
    ],
)
async def test_advertised_and_listed_urls_must_match(advertised: str, listed: str, message: str) -> None:
    founder = config("a", initial_advertise_peer_urls=parse_urls(advertised), initial_cluster=listed)
    assert await refusal(founder, Others()) == message


async def test_a_founder_may_advertise_a_name_for_its_address() -> None:
    named = config("a", initial_advertise_peer_urls=parse_urls("http://one:2380"))
    assert await start(named, Others(), Names(one="10.0.0.1")) == found(config("a"))


# -- --force-new-cluster -----------------------------------------------------------------------


@pytest.mark.parametrize("count", range(4))
def test_forged_entries_follow_the_last_entry_of_a_log_of_any_length(count):
    marker = SnapshotMarker(3, 1, Configuration(frozenset({1, 2})))
    entries = [Entry(2 + number, 4 + number, EntryType.NORMAL, b"") for number in range(count)]
    state, [forged] = sole_member_entries(1, Recovered(b"", HardState(1, 0, 3), marker, entries))
    assert (forged.index, forged.term) == (state.commit, state.term) == (4 + count, 1 + count)


@pytest.mark.parametrize("role", ["voter", "learner", "stranger"])
def test_forged_entries_leave_one_voter_and_commit_the_whole_log(role: str) -> None:
    beginning = found(config("a"))
    own = beginning.identity.member_id
    assert beginning.hard_state is not None
    others = {member for entry in beginning.entries for member in decode_configuration(entry.data)[0].voters}
    marker = None
    entries = list(beginning.entries)
    if role != "voter":
        learners = frozenset({own} if role == "learner" else ())
        marker = SnapshotMarker(3, 1, Configuration(frozenset(others - {own}), learners))
        entries = []
    recovered = Recovered(b"", attrs.evolve(beginning.hard_state, commit=1), marker, entries)
    state, forged = sole_member_entries(own, recovered)
    configurations = [decode_configuration(entry.data)[0] for entry in forged]
    assert configurations[-1] == Configuration(frozenset({own}))
    assert [entry.index for entry in forged] == list(range(4, 4 + len(forged)))
    assert state.commit == forged[-1].index
    for before, after in itertools.pairwise(configurations):
        assert len(before.members ^ after.members) == 1
    if role == "voter":
        machine = StateMachine()
        for entry in [*entries, *forged]:
            machine.apply_configuration(decode_configuration(entry.data)[1])
        assert [member.id for member in machine.members.all()] == [own]
        again = Recovered(b"", state, None, [*entries, *forged])
        assert sole_member_entries(own, again) == (state, [])
