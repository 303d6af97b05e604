"""The Lease service.  When a lease is no longer renewed, it expires and its keys are deleted.

Grants and revocations go through the log.  Renewals don't, because only the leader tracks expiry times.  The
other members forward renewals and time-to-live requests to the leader.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from operator import attrgetter
from typing import TYPE_CHECKING, Final, cast

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.api.services.catching_up import DENIAL, OUTDATED_RENEWAL
from rusd.api.services.context import Answer, Context
from rusd.api.services.long_message import LongMessage, collect
from rusd.api.services.quota import LEASE_COST_BYTES
from rusd.api.services.remote import Handler, NotLeaderHereError
from rusd.api.services.request_batches import RequestBatches
from rusd.base.steps import Steps, TimeBudget
from rusd.base.tasks.together import gather
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint_field
from rusd.member.replica.future import Future
from rusd.rpc.grpc import (
    Call,
    Code,
    EndOfRequests,
    PendingAnswer,
    Registry,
    Requests,
    Responses,
    Shortcut,
    StatusError,
)
from rusd.store.auth.errors import AuthError
from rusd.store.lease import LeaseError, LeaseExpiredError, LeaseNotFoundError, NotPrimaryError
from rusd.store.mvcc.requests import Request
from rusd.store.state import GrantResult, RequestKind

if TYPE_CHECKING:
    from rusd.store.auth.tokens import Identity

RENEW = "lease_renew"
RENEW_MANY = "lease_renew_many"
"""Renews several leases.  The request has the auth version and the ids, and the response has the first TTLs.

Each is a 64-bit integer.  Releases up to 0.9.0 answer this call with UNIMPLEMENTED, and never make it.
"""
TIME_TO_LIVE = "lease_time_to_live"

_MAX_ID = (1 << 63) - 1

_SINGLE_RENEWALS_AT_ONCE: Final = 32
"""How many calls a stream makes at a time, if the leader's release lacks :data:`RENEW_MANY`."""

_LEASES = tag(2, LENGTH_DELIMITED)  # of LeaseLeasesResponse
_LEASE_ID = tag(1, VARINT)  # of LeaseStatus
_RENEWED_ID: Final = tag(2, VARINT)  # of LeaseKeepAliveResponse
_RENEWED_TTL: Final = tag(3, VARINT)

_AUTH_VERSION: Final = tag(15, 1)
"""A fixed64 field appended to a forwarded renewal: the auth version that the renewal was checked against.

The leader uses it to detect stale permissions, so the sender doesn't have to catch up before each renewal.
Releases up to 0.4.0 neither send nor read it.
"""


class Renewal(Request):
    """``etcdserverpb.LeaseKeepAliveRequest``."""

    __slots__ = ("lease_id",)

    def __init__(self, lease_id: int, encoded: bytes) -> None:
        self.encoded = encoded
        self.lease_id = lease_id


class LeaseService:
    """etcdserverpb.Lease.  Every lease gets a TTL of at least ``minimum_ttl`` seconds."""

    def __init__(self, context: Context, *, minimum_ttl: int) -> None:
        self._context = context
        self._auth = context.machine.auth
        self._authorization = context.machine.authorization
        self._minimum_ttl = minimum_ttl
        self._sleeps: dict[int, float] = {}  # lease id → seconds that its next renewal must sleep

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        service = "/etcdserverpb.Lease/"
        registry.inline(service + "LeaseGrant", rpc_pb2.LeaseGrantRequest, self.grant)
        registry.inline(service + "LeaseRevoke", rpc_pb2.LeaseRevokeRequest, self.revoke)
        registry.stream(
            service + "LeaseKeepAlive",
            decode_renewal,
            self.keep_alive,
            open_ended=True,
            shortcut=Shortcut(self._context.access.verify_nowait, self._respond_nowait),
        )
        registry.inline(service + "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest, self.time_to_live)
        registry.inline(service + "LeaseLeases", rpc_pb2.LeaseLeasesRequest, self.leases)

    def peer_methods(self) -> dict[str, Handler]:
        """Return the methods that other members call while this one is the leader."""
        return {
            RENEW: self._renew_for_peer,
            RENEW_MANY: self._renew_many_for_peer,
            TIME_TO_LIVE: self._time_to_live_for_peer,
        }

    def grant(self, call: Call, request: rpc_pb2.LeaseGrantRequest) -> PendingAnswer:
        """Create a lease.

        Its id and TTL are decided before the proposal, so that all members apply the same values.
        """
        context = self._context
        if (refused := context.check_quota(LEASE_COST_BYTES)) is not None:
            return refused
        context.access.require_user(call)
        request.TTL = max(request.TTL, self._minimum_ttl)
        while request.ID == 0:
            request.ID = context.random.getrandbits(64) & _MAX_ID
        return context.propose(call, RequestKind.LEASE_GRANT, request, self._encode_grant)

    def _encode_grant(self, result: object) -> bytes:
        granted = cast("GrantResult", result)
        response = rpc_pb2.LeaseGrantResponse(ID=granted.lease_id, TTL=granted.ttl)
        return self._context.header.now() + response.SerializeToString()

    def revoke(self, call: Call, request: rpc_pb2.LeaseRevokeRequest) -> PendingAnswer:
        """Revoke a lease and delete its keys."""
        self._context.access.require_user(call)
        return self._context.propose(
            call, RequestKind.LEASE_REVOKE, request, lambda _result: self._context.header.now()
        )

    async def keep_alive(self, call: Call, requests: Requests, responses: Responses) -> None:
        """Renew leases.  Each request is answered with the lease's TTL, or 0 if there is no such lease."""
        context = self._context
        try_to_respond = partial(self._send_nowait, call, responses)
        respond = partial(self._respond, call, responses)
        try:
            while True:
                request = await requests.receive_rest(try_to_respond)
                if context.leader.is_here:
                    await respond([request.lease_id])
                else:  # with a round trip to the leader for each renewal, thousands of leases would expire
                    batches: RequestBatches[int] = RequestBatches(
                        requests, context.work.sizes.renewals_at_once, attrgetter("lease_id")
                    )
                    await batches.serve(request.lease_id, respond)
        except EndOfRequests:
            return

    async def _respond(self, call: Call, responses: Responses, lease_ids: list[int]) -> None:
        while lease_ids:
            # If a lease is revoked concurrently, the response must not report a revision after the
            # revocation.
            before = self._context.header.now()
            ttls = await self._check_and_renew(call, lease_ids)
            messages = [before + _renewed(lease_ids[number], ttl) for number, ttl in enumerate(ttls)]
            for message in messages[:-1]:
                responses.send_nowait(message)
            await responses.send(messages[-1])
            del lease_ids[: len(ttls)]

    async def _check_and_renew(self, call: Call, lease_ids: list[int]) -> list[int]:
        """Authorize and renew leases, catching up first if this member's permissions prove stale.

        Like :meth:`_renew_many`, this may return only the first TTLs, such as those before a denied lease.

        Catching up once is enough, because later changes are concurrent with the renewal.  With more retries,
        the lease could expire while an administrator keeps changing permissions.
        """
        catching_up = self._context.access.catching_up
        if self._auth.enabled and not self._may_renew(call, lease_ids[0]):
            await catching_up.wait(DENIAL)
        try:
            return await self._renew_many(self._permitted(call, lease_ids), self._auth.version)
        except StatusError as error:
            if error.message != errors.OLD_AUTH_REVISION.text:
                raise
        await catching_up.wait(OUTDATED_RENEWAL)
        return await self._renew_many(self._permitted(call, lease_ids), 0)

    def _permitted(self, call: Call, lease_ids: list[int]) -> list[int]:
        if not self._auth.enabled:
            return lease_ids
        self._check_renewal(call, lease_ids[0])
        return [lease_ids[0], *takewhile(partial(self._may_renew, call), lease_ids[1:])]

    def _send_nowait(self, call: Call, responses: Responses, request: Renewal) -> bool:
        """Try to renew a lease and send the response without waiting.  Return True on success."""
        encoded = self._respond_nowait(call, request) if responses.writable else None
        if encoded is None:
            return False
        responses.send_nowait(encoded)
        return True

    def _respond_nowait(self, call: Call, request: Renewal) -> bytes | None:
        """Renew a lease and return the response, or return None if that would require waiting."""
        lease_id = request.lease_id
        if self._auth.enabled and not self._may_renew(call, lease_id):
            return None
        ttl = self._renew_nowait(lease_id)
        if ttl is None:
            return None
        return self._context.header.now() + _renewed(lease_id, ttl)

    def _may_renew(self, call: Call, lease_id: int) -> bool:
        try:
            self._check_renewal(call, lease_id)
        except StatusError:
            return False
        return True

    def _check_renewal(self, call: Call, lease_id: int) -> None:
        """Raise an error unless the user may write all the lease's keys, since a renewal keeps them alive."""
        identity = self._context.access.require_user(call)
        try:
            self._authorization.check_lease_writes(lease_id, identity)
        except AuthError as error:
            raise errors.from_state(error) from error

    def _renew_nowait(self, lease_id: int) -> int | None:
        """Renew a lease and return its TTL, or None in the rare case that this would require waiting."""
        context = self._context
        lessor = context.lessor
        if not (self._has_timers() and context.replica.leadership.is_certain()):
            return None
        if lessor.has_checkpoint(lease_id):
            return None
        if context.crash_point is not None and self._renewal_sleeps(context.crash_point, lease_id):
            return None
        try:
            return lessor.renew(lease_id, context.lease_clock.monotonic()) or None
        except LeaseError:
            return None

    def _has_timers(self) -> bool:
        """Return whether this member runs the timers.  A new leader doesn't until it has caught up."""
        core = self._context.replica.core
        return self._context.lessor.primary and core.applied_term == core.node.term

    def _renewal_sleeps(self, reach: Callable[[str], float | None], lease_id: int) -> bool:
        """Trigger the renewal's crash point, and return whether it injected a sleep.

        The sleep is saved for later, because only :meth:`renew_here` can wait.
        """
        if lease_id not in self._sleeps and self._context.machine.leases.exists(lease_id):
            seconds = reach("beforeCheckpointInLeaseRenew")
            if seconds:
                self._sleeps[lease_id] = seconds
        return lease_id in self._sleeps

    async def _sleep(self, seconds: float) -> None:
        clock = self._context.clock
        await clock.sleep_until(clock.monotonic() + seconds)

    async def renew(self, lease_id: int, *, auth_version: int = 0) -> int:
        """Renew a lease, locally or on the leader.  Return its TTL, or 0 if there is no such lease.

        If ``auth_version`` is given and the leader has newer permissions, the renewal fails with "revision of
        auth store is old".
        """
        leader = self._context.leader
        if leader.is_here:
            try:
                return await self.renew_here(lease_id)
            except NotLeaderHereError:  # another member has become the leader
                pass
        request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        if auth_version:
            request += _AUTH_VERSION + auth_version.to_bytes(8, "little")
        encoded = await leader.answer(RENEW, request, self._renew_for_peer)
        return rpc_pb2.LeaseKeepAliveResponse.FromString(encoded).TTL

    async def _renew_many(self, lease_ids: list[int], auth_version: int) -> list[int]:
        """Like :meth:`renew`, for several leases.

        This may return only the first TTLs, so that a renewal that fails or has to wait doesn't hold back the
        earlier responses.  The caller asks again for the rest.
        """
        if len(lease_ids) == 1:
            return [await self.renew(lease_ids[0], auth_version=auth_version)]
        try:
            request = _packed([auth_version, *lease_ids])
            return _unpacked(await self._context.leader.answer(RENEW_MANY, request, self._renew_many_here))
        except StatusError as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
        ttls: list[int] = []
        for start in range(0, len(lease_ids), _SINGLE_RENEWALS_AT_ONCE):
            some = lease_ids[start : start + _SINGLE_RENEWALS_AT_ONCE]
            for result in await gather([partial(self._renew_or_error, each, auth_version) for each in some]):
                if isinstance(result, int):
                    ttls.append(result)
                elif ttls:
                    return ttls
                else:
                    raise result
        return ttls

    async def _renew_or_error(self, lease_id: int, auth_version: int) -> int | StatusError:
        try:
            return await self.renew(lease_id, auth_version=auth_version)
        except StatusError as error:
            return error

    async def _renew_for_peer(self, payload: bytes) -> bytes:
        await self._context.pass_point("beforeServeHTTPLeaseRenew")
        request = rpc_pb2.LeaseKeepAliveRequest.FromString(payload)
        if payload[-9:-8] == _AUTH_VERSION:
            self._check_auth_version(int.from_bytes(payload[-8:], "little"))
        return _renewed(request.ID, await self.renew_here(request.ID))

    async def _renew_many_for_peer(self, payload: bytes) -> bytes:
        await self._context.pass_point("beforeServeHTTPLeaseRenew")
        return await self._renew_many_here(payload)

    async def _renew_many_here(self, payload: bytes) -> bytes:
        if len(payload) < 16 or len(payload) % 8:
            raise StatusError(Code.INVALID_ARGUMENT, "a list of renewals must consist of 64-bit integers")
        numbers = _unpacked(payload)
        self._check_auth_version(numbers[0])
        lease_ids = numbers[1:]
        await self._confirm_leadership()
        # The leases that need no wait come first, because they could expire while the others wait.
        ttls = {lease_id: ttl for lease_id in lease_ids if (ttl := self._renew_nowait(lease_id))}
        if lease_ids[0] not in ttls:
            exists = self._context.machine.leases.exists
            others = [each for each in lease_ids if each not in ttls]
            if exists(lease_ids[0]):  # an unknown lease would make it wait for the backlog
                others = list(filter(exists, others))
            ttls |= await self._renew_unexpired(others)
        finished = [ttls[lease_id] for lease_id in takewhile(ttls.__contains__, lease_ids)]
        return _packed(finished or [await self._wait_until_revoked(lease_ids[0])])

    def _check_auth_version(self, version: int) -> None:
        """Raise an error if a peer has checked renewals against older permissions.  0 skips the check."""
        if self._auth.enabled and 0 < version < self._auth.version:
            raise errors.OLD_AUTH_REVISION()

    async def renew_here(self, lease_id: int) -> int:
        """Renew a lease on this member, which must be the leader.

        Returns its TTL in seconds, or 0 if there is no such lease.  Raises :class:`StatusError`, or
        :class:`NotLeaderHereError`, also while a new leader applies its backlog.  The sender then retries.
        """
        await self._confirm_leadership()
        ttls = await self._renew_unexpired([lease_id])
        return ttls[lease_id] if ttls else await self._wait_until_revoked(lease_id)

    async def _confirm_leadership(self) -> None:
        if not (self._context.leader.is_here and self._has_timers()):
            raise NotLeaderHereError
        if not await self._context.replica.leadership.confirm():
            raise errors.NOT_PRIMARY()  # so that the client tries another member

    async def _renew_unexpired(self, lease_ids: list[int]) -> dict[int, int]:
        """Renew leases, and return their TTLs.  Omit the expired ones that await their revocation."""
        context = self._context
        lessor = context.lessor
        if not all(map(context.machine.leases.exists, lease_ids)):
            await context.wait_applied()  # because a grant may be committed, but not applied yet
        for lease_id in lease_ids:
            if context.crash_point is not None and self._renewal_sleeps(context.crash_point, lease_id):
                await self._sleep(self._sleeps.pop(lease_id))
        ttls: dict[int, int] = {}
        try:
            # Otherwise a new leader would use the shorter time of the checkpoint.
            if stale := [lease_id for lease_id in lease_ids if lessor.has_checkpoint(lease_id)]:
                await context.replica.propose_and_wait(RequestKind.LEASE_CHECKPOINT, _no_checkpoints(stale))
            for lease_id in lease_ids:
                with suppress(LeaseExpiredError):
                    ttls[lease_id] = lessor.renew(lease_id, context.lease_clock.monotonic())
        except NotPrimaryError as deposed:
            raise NotLeaderHereError from deposed
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error
        return ttls

    async def _wait_until_revoked(self, lease_id: int) -> int:
        revoked = Future()
        self._context.lessor.when_revoked(lease_id, lambda in_time: revoked.settle(in_time, None))
        if not await revoked.wait():
            raise NotLeaderHereError
        return 0

    def time_to_live(self, call: Call, request: rpc_pb2.LeaseTimeToLiveRequest) -> Answer | PendingAnswer:
        """Return a lease's remaining time, and its keys if ``request.keys`` is set."""
        context = self._context
        identity = context.access.require_user(call)
        since = self._auth.revision if request.keys and identity is not None else 0
        if since and not self._has_many_keys(request.ID):
            self._check_keys(identity, request.ID)

        sleep: float | None = None
        if context.leader.is_here:
            if context.crash_point is not None:
                sleep = context.crash_point("beforeLookupWhenLeaseTimeToLive")
            if not sleep and self._has_timers():
                return context.read(lambda: self._checked_time_to_live(request, identity, since))
        return context.answer_later(partial(self._ask_time_to_live, request, identity, since, sleep))

    async def look_up(self, lease_id: int) -> bytes:
        """Return the :meth:`time_to_live` response with the keys, without checking any permission."""
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=True)
        return await self._ask_time_to_live(request, None, 0, None)

    def _checked_time_to_live(
        self, request: rpc_pb2.LeaseTimeToLiveRequest, identity: Identity | None, since: int
    ) -> Answer:
        self._auth.check_unchanged(since)
        # More keys may have been attached while the read waited.  Large leases are checked in steps.
        if since and not self._has_many_keys(request.ID):
            self._authorization.check_lease_reads(request.ID, identity)
        return self._time_to_live(request, self._context.header.now(), identity, since)

    def _has_many_keys(self, lease_id: int) -> bool:
        leases = self._context.machine.leases
        return leases.exists(lease_id) and leases.key_count(lease_id) > self._context.work.sizes.large_records

    def _check_keys(self, identity: Identity | None, lease_id: int) -> None:
        """Raise an error unless the user may read every key attached to the lease."""
        try:
            self._authorization.check_lease_reads(lease_id, identity)
        except AuthError as error:
            raise errors.from_state(error) from error

    async def _ask_time_to_live(
        self,
        request: rpc_pb2.LeaseTimeToLiveRequest,
        identity: Identity | None,
        since: int,
        sleep: float | None,
    ) -> bytes:
        """Forward the request to the leader, and prepend this member's header to the response.

        ``since`` is the auth revision at which the permissions were checked, or 0.  ``sleep`` is how many
        seconds to wait first, because of a crash point.
        """
        if sleep:
            await self._sleep(sleep)
        payload = request.SerializeToString()
        encoded = await self._context.leader.answer(TIME_TO_LIVE, payload, self._time_to_live_of)
        self._auth.check_unchanged(since)
        if since:  # the leader may know of keys that this member doesn't
            keys = rpc_pb2.LeaseTimeToLiveResponse.FromString(encoded).keys
            budget = TimeBudget(0, self._context.work.sizes)
            await self._context.work.run(self._check_steps(keys, identity, since, budget), budget)
        return self._context.header.now() + encoded

    async def _time_to_live_for_peer(self, payload: bytes) -> bytes:
        await self._context.pass_point("beforeLookupWhenForwardLeaseTimeToLive")
        return await self._time_to_live_of(payload)

    async def _time_to_live_of(self, payload: bytes) -> bytes:
        return await self.time_to_live_here(rpc_pb2.LeaseTimeToLiveRequest.FromString(payload))

    async def time_to_live_here(self, request: rpc_pb2.LeaseTimeToLiveRequest) -> bytes:
        """Handle :meth:`time_to_live` locally.  This member must be the leader.

        The response has no header, because the header must identify the member that the client contacted.
        Raises :class:`NotLeaderHereError` or :class:`StatusError`.
        """
        context = self._context
        if not context.leader.is_here:
            raise NotLeaderHereError
        try:
            await context.replica.wait_linearizable()
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error
        if not self._has_timers():
            raise NotLeaderHereError
        encoded = self._time_to_live(request, b"")
        return encoded if isinstance(encoded, bytes) else await collect(encoded)

    def _check_steps(
        self, keys: Sequence[bytes], identity: Identity | None, since: int, budget: TimeBudget
    ) -> Steps[None]:
        """Raise an error unless the user may read all ``keys``.

        Also raises if permissions have changed since the auth revision ``since``.
        """
        for start in range(0, len(keys), budget.page):
            self._authorization.check_key_reads(keys[start : start + budget.page], identity)
            budget.left -= budget.page
            if budget.left <= 0:
                yield
        self._auth.check_unchanged(since)

    def _time_to_live(
        self,
        request: rpc_pb2.LeaseTimeToLiveRequest,
        header: bytes,
        identity: Identity | None = None,
        since: int = 0,
    ) -> Answer:
        """Encode a ``LeaseTimeToLiveResponse``.

        If ``since`` is not 0, the permissions for a lease with many keys are checked here, in steps.  For a
        lease with few keys, the caller has already checked them.
        """
        context = self._context
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID)
        with_keys = request.keys
        try:
            response.TTL = context.lessor.remaining(request.ID, context.lease_clock.monotonic())
            response.grantedTTL = context.machine.leases.ttl(request.ID)
        except LeaseNotFoundError:
            response.TTL = -1
            with_keys = False
        except NotPrimaryError as error:
            raise errors.LEADER_CHANGED() from error
        encoded = header + response.SerializeToString()
        if not with_keys:
            return encoded
        if context.machine.leases.key_count(request.ID) > context.work.sizes.large_records:
            return context.long_answer(
                lambda budget: self._with_keys(encoded, request.ID, identity, since, budget)
            )
        return encoded + _key_fields(self._attached(request.ID, context.machine.leases.keys(request.ID)))

    def _attached(self, lease_id: int, keys: list[bytes]) -> list[bytes]:
        """Return those of the lease store's ``keys`` that readers see as attached to a lease."""
        if self._context.replica.core.between_entries:
            return keys
        # While a huge transaction is applied in steps, the lease store can be ahead of the published keys.
        records = map(self._context.machine.store.get, keys)
        return [record.key for record in records if record is not None and record.lease == lease_id]

    def _with_keys(
        self, encoded: bytes, lease_id: int, identity: Identity | None, since: int, budget: TimeBudget
    ) -> Steps[LongMessage]:
        """Append a large lease's keys to ``encoded``, in steps.

        As in etcd, they are in no particular order, and concurrent changes may or may not be visible.
        """
        message = LongMessage()
        message.add(encoded)
        for part in self._context.machine.leases.key_parts(lease_id):
            keys = self._attached(lease_id, part)
            if since:
                yield from self._check_steps(keys, identity, since, budget)
            message.add(_key_fields(keys))
            if budget.spend(1 + len(part) / 2):
                yield
        self._auth.check_unchanged(since)
        return message

    def leases(self, call: Call, _request: rpc_pb2.LeaseLeasesRequest) -> Answer:
        """List the leases known to this member.  On the leader, they are sorted by expiry time."""
        context = self._context
        identity = context.access.require_user(call)
        header = context.header.now()
        if not self._auth.is_admin(identity):
            return context.long_answer(lambda budget: self._permitted_leases(header, identity, budget))
        if len(context.machine.leases) > context.work.sizes.large_records:
            return context.long_answer(lambda budget: self._all_leases(header, budget))
        return header + b"".join(map(_lease_field, context.lessor.by_expiry()))

    def _permitted_leases(
        self, header: bytes, identity: Identity | None, budget: TimeBudget
    ) -> Steps[LongMessage]:
        """List all leases if the user may read all their keys.  Raise an error otherwise."""
        leases = self._context.machine.leases
        since = self._auth.revision
        for lease_id in list(leases.ids()):
            if self._has_many_keys(lease_id):
                keys = yield from leases.keys_steps(lease_id, budget)
                yield from self._check_steps(keys, identity, since, budget)
            else:
                self._authorization.check_lease_reads(lease_id, identity)
                budget.left -= 1 + sum(1 for _ in leases.attached(lease_id))
                if budget.left <= 0:
                    yield
        self._auth.check_unchanged(since)
        return (yield from self._all_leases(header, budget))

    def _all_leases(self, header: bytes, budget: TimeBudget) -> Steps[LongMessage]:
        leases = yield from self._context.lessor.by_expiry_steps(budget)
        message = LongMessage()
        message.add(header)
        for start in range(0, len(leases), budget.page):
            message.add(b"".join(map(_lease_field, leases[start : start + budget.page])))
            budget.left -= budget.page
            if budget.left <= 0:
                yield
        return message


def decode_renewal(data: bytes) -> Renewal:
    """Decode a ``LeaseKeepAliveRequest``.  Raises :class:`google.protobuf.message.DecodeError`.

    A message containing only a positive id is decoded by hand, which raises renewal throughput by 5 %
    (benchmark "lease").
    """
    last = len(data) - 1
    if 1 <= last <= 9 and data[0] == 1 << 3 | VARINT and data[last] < 128:
        lease_id, position = data[last], last - 1
        while data[position] >= 128:  # varints store the low bits first
            lease_id = lease_id << 7 | data[position] & 0x7F
            position -= 1
        if position == 0:
            return Renewal(lease_id, data)
    return Renewal(rpc_pb2.LeaseKeepAliveRequest.FromString(data).ID, data)


def _renewed(lease_id: int, ttl: int) -> bytes:
    """Encode a LeaseKeepAliveResponse without its header."""
    return varint_field(_RENEWED_ID, lease_id) + varint_field(_RENEWED_TTL, ttl)


def _packed(numbers: list[int]) -> bytes:
    return struct.pack(f"<{len(numbers)}q", *numbers)


def _unpacked(data: bytes) -> list[int]:
    return list(struct.unpack(f"<{len(data) // 8}q", data))


def _key_fields(keys: list[bytes]) -> bytes:
    return rpc_pb2.LeaseTimeToLiveResponse(keys=keys).SerializeToString()


def _lease_field(lease_id: int) -> bytes:
    return length_delimited(_LEASES, varint_field(_LEASE_ID, lease_id))


def _no_checkpoints(lease_ids: list[int]) -> rpc_pb2.LeaseCheckpointRequest:
    checkpoints = [rpc_pb2.LeaseCheckpoint(ID=lease_id, remaining_TTL=0) for lease_id in lease_ids]
    return rpc_pb2.LeaseCheckpointRequest(checkpoints=checkpoints)
