"""Random entries on the same few keys, leases, users and roles leave no cache or index stale.

This uses the requests and the model of the server simulation without its servers, so it is a quick test.
"""

import random
import re
from contextlib import closing

import pytest

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.base.sizes import Sizes
from rusd.base.steps import ENDLESS, TimeBudget, finish, is_steps
from rusd.member.replica.applier import apply_entry
from rusd.raft import Entry, EntryType
from rusd.store.auth.errors import PermissionDeniedError
from rusd.store.auth.tokens import Identity
from rusd.store.state import STATE_ERRORS, RequestKind, StateMachine, proposal, replacement, snapshot
from tests.cluster.seeded.long_jobs.oracle import Oracle, brief
from tests.cluster.seeded.long_jobs.requests import Requests, key
from tests.cluster.seeded.long_jobs.reuse import KEYS, ROLES, USERS, account_change, any_call
from tests.support.access import READ
from tests.support.invariants import check_leases_exist
from tests.support.requests import decoded

SMALL_STEPS = Sizes(page=4, publish_at_once=4, many_leased_keys=3, lease_shards=2)
ENABLE, DISABLE = rpc_pb2.AuthEnableRequest(), rpc_pb2.AuthDisableRequest()
READS = ("KV/Range", "Lease/LeaseTimeToLive")


def kind_of(request) -> RequestKind:
    """Return the kind of a request, such as ``USER_ADD`` for an ``AuthUserAddRequest``."""
    words = re.findall("[A-Z][a-z]+", type(request).__name__)[:-1]
    name = "_".join(words).upper().replace("COMPACTION", "COMPACT")
    return RequestKind[name if name in RequestKind.__members__ else name.removeprefix("AUTH_")]


def revision_and_leases(state: StateMachine) -> tuple[int, set[int]]:
    return state.store.current_revision, set(state.leases.ids())


def apply_in_steps(state: StateMachine, entry: Entry) -> str | None:
    """Apply an entry, and return its error message, if any.  Readers can run after each step."""
    budget, before, during = TimeBudget(1, SMALL_STEPS), revision_and_leases(state), []
    try:
        result = apply_entry(state, entry, budget)
        for _ in result if is_steps(result) else ():
            check_leases_exist(state)
            during.append(revision_and_leases(state))
            budget.left = 1
    except STATE_ERRORS as error:
        return errors.from_state(error).message
    assert all(each in (before, revision_and_leases(state)) for each in during), "an entry is partly visible"
    finish(state.store.compaction_steps(ENDLESS))
    return None


def may_read(state: StateMachine, user: str, name: bytes) -> bool:
    try:
        state.auth.check_read(Identity(user, state.auth.revision), name)
    except PermissionDeniedError:
        return False
    return True


class Members:
    """A leader, and a follower that may miss some entries.  It then catches up with a snapshot."""

    def __init__(self) -> None:
        self.oracle = Oracle(lambda: 0)
        self.leader, self.follower = StateMachine(sizes=SMALL_STEPS), StateMachine(sizes=SMALL_STEPS)
        self.up_to_date = [self.leader, self.follower]

    def apply(self, request, user="root") -> None:
        if kind_of(request) == RequestKind.ROLE_GRANT_PERMISSION and self.leader.auth.would_keep(request):
            self.apply(replacement.revocation_of(request))  # as a server does
        model = self.oracle.model
        identity = Identity(user, model.access.revision)
        data = proposal.encode(kind_of(request), 1, 1, 1, decoded(request), identity=identity)
        entry = Entry(term=1, index=model.index + 1, type=EntryType.NORMAL, data=data)
        model.apply(entry)
        for state in self.up_to_date:
            error = apply_in_steps(state, entry)
            if outcome := model.outcomes.get(entry.index):
                expected = outcome.response if isinstance(outcome.response, str) else None
                assert error == expected, f"{user} sent {brief(request)}"
            state.check()

    def send_snapshot(self) -> None:
        with closing(snapshot.cut(self.leader, 1, 1, (), ())) as cut:
            snapshot.load(self.follower, cut.header, iter(cut.dump.next_chunk, None))
        self.up_to_date = [self.leader, self.follower]
        self.oracle.check_state(self.follower, self.oracle.model.index, "the follower")


@pytest.mark.parametrize("seed", range(10))
def test_members_agree_with_the_model_and_with_their_own_sources(seed):
    chance, members = random.Random(seed), Members()
    model, requests = members.oracle.model, Requests(chance, KEYS, 0, may_read_all=False)
    members.apply(rpc_pb2.AuthUserAddRequest(name="root"))
    members.apply(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    members.apply(ENABLE)
    for step in range(500):
        # Some caches live only until the accounts change, so there are stretches with only keys and leases.
        draw, user = chance.uniform(0 if step % 100 < 60 else 0.33, 1), chance.choice(USERS)
        if draw < 0.3:
            members.apply(account_change(chance, user, chance.choice(list(ROLES))))
        elif draw < 0.33:
            members.apply(chance.choice((ENABLE, ENABLE, ENABLE, DISABLE)))
        elif draw < 0.41:
            members.apply(rpc_pb2.CompactionRequest(revision=model.revision))
        elif draw < 0.49 and members.follower in members.up_to_date:
            members.up_to_date.remove(members.follower)
        elif draw < 0.53:
            members.send_snapshot()
        elif (call := any_call(chance, requests))[0] not in READS:
            members.apply(call[1], chance.choice((user, user, "root")))
        name = key(chance.randrange(KEYS))
        for state in members.up_to_date:
            assert may_read(state, user, name) == model.access.allows(user, [(READ, name, b"")])
    members.oracle.check_state(members.leader, model.index, "the leader")
