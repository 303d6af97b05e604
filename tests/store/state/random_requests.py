"""Seeded random log entries of every kind.  There are few names, so that most entries affect each other."""

import random

from etcdpb import auth_pb2, rusd_pb2
from etcdpb import rpc_pb2 as pb
from rusd.store.auth.tokens import Identity
from rusd.store.state import RequestKind as Kind

KEYS = [*(bytes([letter]) for letter in b"abcdefgh"), b"a\0", b"\xff"]
LEASES = [1, 2, 3, -5, 2**63 - 1]
USERS, ROLES = ["root", "u", "v"], ["root", "r", "s", "ghost"]
CONFIGURATION = "configuration"


class RandomRequests(random.Random):
    def chance(self, probability):
        return self.random() < probability

    def key_range(self):
        return {"key": self.choice(KEYS), "range_end": self.choice([b"", b"", b"\0", self.choice(KEYS)])}

    def permission(self):
        return auth_pb2.Permission(permType=self.choice([0, 1, 2, 2]), **self.key_range())

    def identity(self, machine):
        revision = max(0, machine.auth.revision + self.choice([0] * 12 + [-1, 1]))
        return None if self.chance(0.03) else Identity(self.choice(USERS + ["root"] * 4), revision)

    def next(self, machine):
        """Return the kind and the message of a request for the current state of ``machine``."""
        makers = {self._write: 46, self._compaction: 5, self._lease: 17, self._cluster: 10, self._access: 22}
        return self.choices(list(makers), list(makers.values()))[0](machine)

    def _write(self, machine):
        if self.chance(0.5):
            return Kind.PUT, self._put()
        if self.chance(0.15):
            return Kind.DELETE_RANGE, self._delete()
        txn = self._txn(machine.store)
        for number in range(520 if self.chance(0.005) else 0):  # more than is published in one step
            txn.success.add(request_put={"key": b"m%d" % number})
        return Kind.TXN, txn

    def _put(self):
        keeps_value, keeps_lease = self.chance(0.15), self.chance(0.25)
        return pb.PutRequest(
            key=self.choice(KEYS),
            value=b"" if keeps_value else self.randbytes(self.choice([0, 1, 200])),
            lease=0 if keeps_lease else self.choice([0, *LEASES]),
            prev_kv=self.chance(0.3),
            ignore_value=keeps_value,
            ignore_lease=keeps_lease,
        )

    def _delete(self):
        keys = self.key_range() if self.chance(0.4) else {"key": self.choice(KEYS)}
        return pb.DeleteRangeRequest(**keys, prev_kv=self.chance(0.3))

    def _range(self, store):
        old = self.randint(max(0, store.compact_revision - 1), store.current_revision)
        return pb.RangeRequest(
            **self.key_range(),
            limit=self.choice([0, 1, 3]),
            sort_target=self.randrange(5),
            sort_order=self.randrange(3),
            revision=self.choice([0, 0, max(0, store.compact_revision), old]),
        )

    def _txn(self, store, depth=0):
        txn = pb.TxnRequest()
        for _ in range(self.choice([0, 0, 1, 2])):
            compare = txn.compare.add(**self.key_range(), result=self.randrange(4), target=self.randrange(5))
            if compare.target == pb.Compare.LEASE:
                compare.lease = self.choice([0, *LEASES])
            elif compare.target == pb.Compare.MOD:
                compare.mod_revision = self.randint(0, store.current_revision)
        for branch in (txn.success, txn.failure):
            for _ in range(self.choice([0, 1, 2, 4])):
                if self.chance(0.5):
                    branch.add(request_put=self._put())
                elif self.chance(0.3):
                    branch.add(request_delete_range=self._delete())
                elif self.chance(0.65) or depth > 1:
                    branch.add(request_range=self._range(store))
                else:
                    branch.add(request_txn=self._txn(store, depth + 1))
        return txn

    def _compaction(self, machine):
        now = machine.store.current_revision
        return Kind.COMPACT, pb.CompactionRequest(
            revision=self.choice([0, now, now, self.randint(-1, now + 1)])
        )

    def _lease(self, _machine):
        lease = self.choice(LEASES)
        if self.chance(0.6):
            return Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=self.choice([5, 60, 9_000_000_001]))
        if self.chance(0.7):
            return Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease)
        checkpoint = {"ID": lease, "remaining_TTL": self.choice([0, 3, -1])}
        return Kind.LEASE_CHECKPOINT, pb.LeaseCheckpointRequest(checkpoints=[checkpoint])

    def _cluster(self, machine):
        if (active := machine.alarms.active()) and self.chance(0.8):  # or most writes would be refused
            return Kind.ALARM, pb.AlarmRequest(action="DEACTIVATE", memberID=active[0][0], alarm=active[0][1])
        alarm = pb.AlarmRequest(action=self.choice([0, 1, 2, 7]), alarm=self.choice([0, 1, 2, 9]), memberID=1)
        member = rusd_pb2.Member(id=self.randint(1, 6), peer_urls=[f"http://h{self.randrange(6)}:1"])
        change = self.choice(rusd_pb2.ConfigurationChange.Type.values())
        version = self.choice(["3.6.0", "3.7.0"])
        return self.choice([
            *[(CONFIGURATION, rusd_pb2.ConfigurationChange(type=change, member=member))] * 3,
            *[(Kind.ALARM, alarm)] * 2,
            (Kind.MEMBER_UPDATE, member),
            (Kind.MEMBER_ATTRIBUTES, rusd_pb2.MemberAttributes(id=member.id, name="né", client_urls=["h:1"])),
            (Kind.DOWNGRADE, pb.DowngradeInfo(enabled=self.chance(0.5), targetVersion=version)),
            (Kind.CLUSTER_VERSION, rusd_pb2.ClusterVersion(version=version)),
        ])  # fmt: skip

    def _access(self, _machine):
        user, role, password = self.choice(USERS), self.choice(ROLES), self.choice(["", "YQ==", "Yg==", "é"])
        options = {"no_password": self.chance(0.3)}
        add = pb.AuthUserAddRequest(name=user, hashedPassword=password, options=options)
        permit = pb.AuthRoleGrantPermissionRequest(name=role, perm=self.permission())
        return self.choice([
            *[(Kind.AUTH_ENABLE, pb.AuthEnableRequest())] * 2,
            (Kind.AUTH_DISABLE, pb.AuthDisableRequest()),
            (Kind.TOKEN_GRANT, rusd_pb2.TokenGrant(user=user)),
            *[(Kind.USER_ADD, add)] * 2,
            (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name=user)),
            (Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name=user, hashedPassword=password)),
            *[(Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=user, role=role))] * 3,
            (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=user, role=role)),
            *[(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=role))] * 2,
            (Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=role)),
            *[(Kind.ROLE_GRANT_PERMISSION, permit)] * 5,
            (Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role=role, **self.key_range())),
        ])  # fmt: skip
