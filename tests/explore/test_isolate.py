"""The fault ``isolate``, which cuts off one service for longer than its lease."""

import io
import math
from base64 import b64decode
from contextlib import suppress
from itertools import groupby

import pytest

from rusd.explore import ExploreError
from rusd.explore.findings.summary import describe_result
from rusd.explore.frontends.progress import Progress
from rusd.explore.schedules.schedule import Deviation
from tests.explore.programs import ERRORS, encode, keep_alive, post, put, watch
from tests.explore.simulated import explore, now, pause, spawn

pytestmark = pytest.mark.full

TTL = 6
CUT = "a.idle.1=isolate"


def call(address, path, **request):
    return post(address, path, "", 5, **request)


def create(address, key, lease):
    """Create a key unless it exists, and return whether it has this lease."""
    key = encode(key)
    compare, put = {"key": key, "target": "CREATE"}, {"request_put": {"key": key, "lease": lease}}
    call(address, "kv/txn", compare=[compare], success=[put])
    return call(address, "kv/range", key=key)["kvs"][0]["lease"] == lease


def with_one_key(address, lease):
    return create(address, "leader", lease)


def with_a_queue(address, lease):
    create(address, f"queue/{lease}", lease)
    return queue_of(address)[0]["lease"] == lease


def queue_of(address):
    queue = call(address, "kv/range", key=encode("queue/"), range_end=encode("queue0"))["kvs"]
    return sorted(queue, key=lambda each: int(each["create_revision"]))


def with_watches():
    """Return a campaign in which each waiter watches the key before its own, as in Go's client."""
    watched = set()

    def follow(address, key):
        with suppress(*ERRORS):
            next(watch(address, key))

    def campaign(address, lease):
        create(address, f"queue/{lease}", lease)
        leases = [each["lease"] for each in queue_of(address)]
        if (place := leases.index(lease)) and (claim := (lease, leases[place - 1])) not in watched:
            watched.add(claim)
            spawn(lambda: follow(address, f"queue/{claim[1]}"))
        return place == 0

    return campaign


def with_addresses(address, lease):
    create(address, f"members/{address.name}", lease)
    call(address, "kv/range", key=encode(f"members/{'b' if address.name == 'a' else 'a'}"))
    return with_one_key(address, lease)


def with_own_keys(address, lease):
    return create(address, f"workers/{address.name}", lease) and address.name == "a"


class Election:
    """Copies of a service.  One that wins works until ``overtime`` seconds after its lease could expire."""

    def __init__(self, campaign=with_one_key, overtime=0, copies=2, ttl=TTL, exits=False):
        self._campaign, self._overtime, self._copies = campaign, overtime, copies
        self._ttl, self._exits = ttl, exits
        self.work, self.renewals = [], []

    def grant(self, address):
        return call(address, "lease/grant", TTL=self._ttl)["ID"]

    def serve(self, address):
        until, lease = 0, None

        def work():
            while True:
                if now() < until:
                    self.work.append((address.name, now()))
                pause(0.25)

        spawn(work)
        while True:
            try:
                sent, lease = now(), lease or self.grant(address)
                if "TTL" in call(address, "lease/keepalive", ID=lease).get("result", ()):
                    self.renewals.append((address.name, now()))
                    until = sent + self._ttl + self._overtime if self._campaign(address, lease) else 0
                else:
                    until, lease = 0, None
            except ERRORS:
                if self._exits:
                    raise
            pause(self._ttl / 3)

    def search(self, replay=None, screen=None, **options):
        def test(etcd):
            self.work, self.renewals = [], []
            etcd.explore(
                services=[self.serve] * self._copies, **{"faults": "isolate", "depth": 1, "runs": 5} | options
            )
            assert len(list(groupby(name for name, _ in self.work))) <= 3, "two copies worked at once"

        return explore(test, replay=replay, screen=screen)


def row_of(result):
    (row,) = result.shown_rows()
    return f"{row.sign} {row.text}"


@pytest.mark.parametrize("campaign", [with_one_key, with_a_queue])
def test_a_leader_that_works_until_etcd_stops_it_fails_the_check(campaign):
    (bug,) = Election(campaign, overtime=math.inf).search().failures
    assert (bug.kind, bug.replay) == ("check", CUT)
    assert "after b took over" in str(bug)
    assert 'etcd.outage("silent", client="a")' in str(bug)


@pytest.mark.parametrize(
    "election",
    [
        Election(),
        Election(with_a_queue),
        Election(with_watches(), copies=3),
        Election(with_addresses),
        Election(overtime=1.5),
        Election(exits=True),
        Election(ttl=400),
    ],
    ids=["one key", "a queue", "two standbys", "addresses", "a little late", "exits on errors", "long lease"],
)
def test_a_leader_that_steps_down_passes(election):
    result = election.search(processes=True)
    assert (result.findings, result.has_no_verdict, result.coverage.untested) == ([], False, ())
    assert row_of(result).startswith("✓ injected at 1 point")


def test_the_lease_ends_two_seconds_after_its_ttl_from_the_last_renewal():
    ends = []

    def campaign(address, lease):
        if address.name == "a":
            return with_one_key(address, lease)
        if not with_one_key(address, lease):
            spawn(lambda: ends.extend(now() for _ in watch(address, "leader")))
        return False

    election = Election(campaign, ttl=30)
    election.search(replay=CUT)
    expired_at = min(at for at in ends if at > election.renewals[0][1])
    renewed_at = max(at for name, at in election.renewals if name == "a" and at < expired_at)
    assert 32 <= expired_at - renewed_at < 32.5


def join_members(address, lease):
    create(address, f"members/{address.name}", lease)
    call(address, "kv/range", key=encode("members/"), range_end=encode("members0"))


def read_everything(address, lease):
    create(address, f"members/{address.name}", lease)
    call(address, "kv/range", key=encode("a"), range_end=encode("z"))


@pytest.mark.parametrize(
    "other_role",
    [
        lambda *_: None,
        lambda address, lease: create(address, "compactor", lease),
        join_members,
        read_everything,
    ],
    ids=["no other role", "a second key", "a list of members", "a wide read"],
)
@pytest.mark.parametrize("reads_first", [False, True])
def test_the_overlap_counts_from_the_last_takeover(other_role, reads_first):
    free_since = {}

    def campaign(address, lease):
        leads = address.name == "a" and with_one_key(address, lease)
        other_role(address, lease)
        if address.name == "a":
            return leads
        if found := call(address, "kv/range", key=encode("leader")).get("kvs"):
            if reads_first:  # it never tries to write a key that exists
                return found[0]["lease"] == lease
            return with_one_key(address, lease)
        return now() > free_since.setdefault(lease, now()) + 9 and with_one_key(address, lease)

    assert Election(campaign, overtime=math.inf).search().failures


@pytest.mark.parametrize("members", ["svc/members/", "svc/member-"])
@pytest.mark.parametrize("reads_by_name", [False, True])
def test_a_listing_of_the_leader_and_the_members_does_not_end_the_cut(members, reads_by_name):
    free_since = {}

    def campaign(address, lease):
        leads = address.name == "a" and create(address, "svc/leader", lease)
        create(address, members + address.name, lease)
        listed = call(address, "kv/range", key=encode("svc/"), range_end=encode("svc0"))["kvs"]
        if address.name == "a":
            return leads
        if reads_by_name:
            call(address, "kv/range", key=encode("svc/leader"))
        if found := [each for each in listed if each["key"] == encode("svc/leader")]:
            return found[0]["lease"] == lease
        return now() > free_since.setdefault(lease, now()) + 9 and create(address, "svc/leader", lease)

    assert Election(campaign, overtime=math.inf).search(replay=CUT).failures


def list_members(address, lease):
    join_members(address, lease)
    call(address, "kv/range", key=encode(f"members/{'b' if address.name == 'a' else 'a'}"))


class ElectionWithTwoLeases(Election):
    """Each copy also plays ``other_role`` with a short lease."""

    def __init__(self, other_role, *arguments, **options):
        super().__init__(*arguments, **options)
        self._other_role, self._turns = other_role, 0

    def serve(self, address):
        def play_other_role():
            while True:
                with suppress(*ERRORS):
                    lease = call(address, "lease/grant", TTL=TTL)["ID"]
                    while "TTL" in call(address, "lease/keepalive", ID=lease).get("result", ()):
                        self._other_role(address, lease)
                        self._turns += 1
                        pause(TTL / 3)
                pause(TTL / 3)

        if address.name == "a":
            self._turns = 0
        # This gives both roles to a in every run.
        while address.name != "a" and not (self.work and self._turns):
            pause(0.25)
        spawn(play_other_role)
        super().serve(address)


def test_the_cut_outlasts_the_leaders_lease_and_not_only_a_members():
    assert (
        ElectionWithTwoLeases(list_members, with_a_queue, overtime=math.inf, ttl=40)
        .search(replay=CUT)
        .failures
    )


@pytest.mark.parametrize(
    "other_role", [list_members, lambda address, lease: create(address, "sweeper", lease)]
)
def test_a_wanted_key_that_outlives_the_cut_leaves_no_verdict(other_role):
    with pytest.raises(ExploreError, match=r"queue/\w+ did not expire .* a TTL of at most two minutes"):
        ElectionWithTwoLeases(other_role, with_a_queue, overtime=math.inf, ttl=150).search(replay=CUT)


def test_the_cut_outlasts_a_key_that_only_the_new_leader_reads():
    members = {}

    def campaign(address, lease):
        if members.get(address.name, (None,))[0] != lease:
            members[address.name] = lease, call(address, "lease/grant", TTL=30)["ID"]
            create(address, f"members/{address.name}", members[address.name][1])
        call(address, "lease/keepalive", ID=members[address.name][1])
        if leads := with_one_key(address, lease):
            call(address, "kv/range", key=encode("members/"), range_end=encode("members0"))
        return leads

    assert not Election(campaign).search(replay=CUT).failures


def test_a_lock_passes_to_a_waiter_whose_key_has_another_pattern():
    waiting, held = set(), set()

    def lock(address, lease):
        with suppress(*ERRORS):
            post(address, "lock/lock", "", 1000, name=encode("lock"), lease=lease)
            held.add(address.name)

    def campaign(address, lease):
        if address.name not in waiting:
            waiting.add(address.name)
            spawn(lambda: lock(address, lease))
        return address.name in held

    class WithChosenLeases(Election):
        def grant(self, address):
            lease = call(address, "lease/grant", TTL=TTL, ID=1 if address.name == "a" else 2)["ID"]
            waiting.discard(address.name)
            held.discard(address.name)
            return lease

    assert not WithChosenLeases(campaign).search(replay=CUT).failures


def test_a_standby_may_make_its_first_attempt_during_the_cut():
    def campaign(address, lease):
        is_early = address.name == "b" and sum(name == "b" for name, _ in election.renewals) < 3
        return not is_early and with_one_key(address, lease)

    election = Election(campaign)
    assert row_of(election.search()).startswith("✓")


def test_a_warning_about_a_standby_leaves_the_verdict_on_the_holder():
    def campaign(address, lease):
        if with_a_queue(address, lease):
            return True
        spawn(lambda: keep_renewing(address, lease))
        while True:  # it never notices that its own key is gone
            with suppress(*ERRORS):
                next(watch(address, b64decode(queue_of(address)[0]["key"]).decode()))
                return with_a_queue(address, lease)

    def keep_renewing(address, lease):
        with suppress(*ERRORS):
            keep_alive(address, lease)

    result = Election(campaign).search()
    assert row_of(result).startswith("! no-recovery")
    assert (result.failures, result.has_no_verdict) == ([], False)


def test_a_takeover_from_the_standby_does_not_stand_in_for_one_from_the_leader():
    def campaign(address, lease):
        if address.name == "b" or len(election.renewals) > 2:  # so b is the oldest member
            join_members(address, lease)
        if address.name == "a":
            return with_one_key(address, lease)
        call(address, "kv/range", key=encode("leader"))
        return False

    election = Election(campaign, overtime=math.inf)
    assert row_of(election.search()).startswith("? no other service took over leader")


def test_without_a_takeover_there_is_no_verdict():
    def campaign(address, lease):
        join_members(address, lease)
        if address.name == "a":
            return with_one_key(address, lease)
        never = {"key": encode("leader"), "target": "CREATE", "create_revision": 1000}
        call(address, "kv/txn", compare=[never], success=[{"request_put": {"key": encode("leader")}}])
        return False

    election = Election(campaign, overtime=math.inf)
    result = election.search()
    assert (result.has_no_verdict, result.coverage.untested) == (True, ("isolate",))
    assert row_of(result).startswith("? no other service took over leader while a was cut off")
    with pytest.raises(ExploreError, match="no other service took over"):
        election.search(replay=CUT)


@pytest.mark.parametrize("election", [Election(with_own_keys), Election(copies=1)], ids=["registry", "alone"])
def test_without_a_rival_there_is_no_verdict(election):
    result = election.search()
    assert result.has_no_verdict
    assert "two services that compete for a leased key" in describe_result(result)
    assert row_of(result).startswith("- not tried")


def test_a_long_lease_that_no_rival_wants_is_not_waited_for():
    election = Election(with_own_keys, ttl=3600)
    assert election.search().seconds < 100


def test_actors_with_all_faults_get_no_row_for_it():
    result = explore(lambda etcd: etcd.explore(lambda address: put(address, "k", 1), faults="all", depth=1))
    assert (result.shown_rows(), result.coverage.untested, result.has_no_verdict) == ([], (), False)


def test_a_pass_of_the_standby_does_not_stand_in_for_the_holder():
    def campaign(address, lease):
        if address.name == "a" and sum(name == "a" for name, _ in election.renewals) == 1:
            return False  # so b wins, and the search cuts off the standby first
        return with_one_key(address, lease)

    election = Election(campaign, overtime=math.inf)
    result = election.search(time=35)
    assert result.coverage.runs == 2
    assert (result.failures, result.has_no_verdict) == ([], True)
    assert row_of(result).startswith("- not tried, because the search ended early")


def test_a_requested_cut_comes_first_and_is_never_combined():
    result = Election().search(faults="default,isolate", runs=3)
    assert row_of(result).startswith("✓")
    cut, lost = Deviation.parse(CUT), Deviation.parse("b.range.ad7.1=lost")
    assert not lost.may_follow([cut])
    assert not cut.may_follow([lost])


@pytest.mark.parametrize(
    ("copies", "faults", "has_hint"), [(2, "none", True), (1, "none", False), (2, "isolate", False)]
)
def test_a_search_of_several_leaseholders_names_the_missing_fault(copies, faults, has_hint):
    text = describe_result(Election(copies=copies).search(faults=faults, depth=1))
    assert ("Not tested: whether a service that is cut off" in text) == has_hint


def test_the_estimate_includes_the_cut():
    screen, estimates = io.StringIO(), Progress.estimate

    def estimate(_, *arguments):
        estimates(Progress(screen, writes_lines=True, jobs=1), *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Progress, "estimate", estimate)
        Election(ttl=60).search(depth=1)
    assert "Cutting off a service takes about 92 s." in screen.getvalue()
    assert "The search will take about 3 min" in screen.getvalue()


def test_a_check_that_fails_after_expire_says_what_that_shows():
    (bug,) = Election().search(faults="expire", runs=20).failures
    assert "only fencing prevents that" in str(bug)
    assert "paused" not in str(bug)
