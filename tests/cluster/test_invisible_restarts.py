"""After any history, a member that was killed, or had to catch up, behaves like one that kept running.

Two clusters get the same random requests, and one of them also gets faults.  All responses must be equal.
These differences are excepted, because etcd has them too:

* The Raft term, the Raft indexes and the leader change.
* The time that a lease has left starts over.
* Simple tokens are forgotten, so clients log in again.
* The hashes of earlier compactions are forgotten.
"""

import random

import pytest
import trio

from etcdpb import rpc_pb2 as pb
from rusd.rpc.grpc import StatusError
from tests.support import access
from tests.support.cluster import running_cluster
from tests.support.methods import METHODS

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
USERS = ("ann", "bob")


class Client:
    """Sends random requests to ``machine``, and records the responses."""

    def __init__(self, seed, machine):
        self.random = random.Random(seed)
        self.machine = machine
        self.responses = []
        self.revision = 1
        self.login = {}

    async def call(self, method, **fields):
        try:
            response = await self.machine.call(method, METHODS[method].request(**fields), **self.login)
        except StatusError as error:
            self.responses.append((method, error.message))
            return None
        self.revision = max(self.revision, response.header.revision)
        response.header.raft_term = 0
        for excepted in ("raftTerm", "raftIndex", "raftAppliedIndex", "leader", "TTL", "token"):
            if hasattr(response, excepted):
                response.ClearField(excepted)
        if method == "Lease/LeaseLeases":  # ordered by the time that they have left
            response.leases.sort(key=lambda lease: lease.ID)
        self.responses.append((method, response))
        return response

    def random_put(self):
        choice = self.random.choice
        value = bytes(choice([0, 100, 3000, 40_000]))
        return {"key": b"k%d" % choice(range(6)), "value": value, "lease": choice([0, 0, 0, 1, 2])}

    async def change_something(self):
        choice = self.random.choice
        match choice(["put"] * 4 + ["compact"] * 3 + ["delete", "txn", "grant", "revoke", "user"]):
            case "put":
                for _ in range(choice([1, 8])):
                    await self.call("KV/Put", **self.random_put())
            case "compact":
                revision = self.revision - choice([0, 0, 1, 5])
                await self.call("KV/Compact", revision=revision, physical=choice([False, True]))
            case "delete":
                await self.call(
                    "KV/DeleteRange", key=b"k%d" % choice(range(6)), range_end=choice([b"", b"l"])
                )
            case "txn":  # with an open-ended range, a transaction can change a key twice
                operations = [{"request_put": self.random_put()}, {"request_delete_range": EVERYTHING}]
                await self.call("KV/Txn", success=self.random.sample(operations, 2))
            case "grant":
                await self.call("Lease/LeaseGrant", ID=choice([1, 2]), TTL=choice([600, 900]))
            case "revoke":
                await self.call("Lease/LeaseRevoke", ID=choice([1, 2]))
            case "user":
                await self.call("Auth/UserDelete", name=choice(USERS))
                method = choice(["Auth/UserAdd", "Auth/UserChangePassword"])
                await self.call(method, name=choice(USERS), password=choice("pq"))

    async def maintain(self):
        """Take some of the steps that clear a NOSPACE alarm.  It comes back unless all of them are taken."""
        if self.random.random() < 0.5:
            await self.call("KV/Compact", revision=self.revision)
        if self.random.random() < 0.3:
            await self.call("Maintenance/Defragment")
        for alarm in (await self.call("Maintenance/Alarm")).alarms:
            await self.call(
                "Maintenance/Alarm", action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm
            )

    async def observe(self):
        await self.call("KV/Range", **EVERYTHING)
        await self.call("Maintenance/Status")
        await self.call("Maintenance/Alarm")
        oldest = max(1, (await self.call("Maintenance/HashKV")).compact_revision)
        for revision in (oldest - 1, oldest):
            await self.call("KV/Range", **EVERYTHING, revision=revision, keys_only=True)
        for lease in (await self.call("Lease/LeaseLeases")).leases:
            await self.call("Lease/LeaseTimeToLive", ID=lease.ID, keys=True)
        await self.call("Auth/AuthStatus")
        await self.call("Auth/UserList")
        for user in USERS:
            await self.call("Auth/Authenticate", name=user, password="p")
        await self.call("KV/Put", key=b"next", value=bytes(20_000))


async def responses_to(seed, names, *, has_faults):
    plan = random.Random(seed)
    settings = {
        "quota_backend_bytes": plan.choice([300_000, 600_000, 0]),
        "snapshot_count": plan.choice([7, 60, 10_000]),
        "compaction_batch_limit": plan.choice([2, 1000]),
        "bcrypt_cost": 4,
    }
    has_logins = plan.random() < 0.5
    async with running_cluster(*names, seed=seed, frozen_time=True, **settings) as cluster:
        first, victim = cluster[names[0]], cluster[names[-1]]
        client = Client(seed, first)

        async def use(machine):
            client.machine = machine
            if has_logins:
                client.login = await access.log_in(machine, "root", "r")

        if has_logins:
            await access.enable(first)
        for _ in range(5):
            fault = plan.choice(["stop", "crash"] + ["lag"] * (len(names) > 1))
            await use(first)
            if has_faults and fault == "lag":
                if victim.replica.is_leader:
                    await victim.call(
                        "Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=first.id), **client.login
                    )
                cluster.isolate(victim)
            for _ in range(plan.choice([1, 10, 30])):
                await client.change_something()
            if has_faults and fault == "lag":
                cluster.network.heal()
            elif has_faults:
                await (victim.stop() if fault == "stop" else victim.crash(0.5))
                await cluster.start(victim.name)
            await trio.sleep(1)
            await cluster.agree()
            await use(victim)
            await client.observe()
            await client.maintain()
        return client.responses


@pytest.mark.parametrize("names", ["a", pytest.param("abc", marks=pytest.mark.full)])
@pytest.mark.parametrize(
    "seed",
    [
        *range(3),
        *(pytest.param(seed, marks=pytest.mark.full) for seed in range(3, 12)),
        *(pytest.param(seed, marks=pytest.mark.long) for seed in range(12, 200)),
    ],
)
async def test_faults_change_no_response(autojump_clock, seed, names):
    expected = await responses_to(seed, names, has_faults=False)
    found = await responses_to(seed, names, has_faults=True)
    for one, other in zip(found, expected, strict=True):
        assert one == other
