"""The kinds of call that a load can make.  Each is a function from the load's data to its stages."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import cycle, islice
from typing import Any

import attrs
from google.protobuf.message import Message

from benchmarks.generated.data import FOLDERS, Data, between, key
from benchmarks.generated.script import ANY_NUMBER, PREFIX, Call, Stage
from etcdpb import rpc_pb2 as pb
from etcdpb import v3election_pb2, v3lock_pb2

PAGE_KEYS = 100
TTL_SECONDS = 3600

Stages = Sequence[Stage]


@attrs.frozen
class Kind:
    """A kind of call.  ``prepare`` runs before the measurement, and before a restart."""

    stages: Callable[[Data], Stages]
    unsupported: tuple[str, ...] = ("old-revision",)
    prepare: Callable[[Data], Stages] = lambda _data: []


# -- reads ----------------------------------------------------------------------------------


def _range(data: Data, keys: range, returned: int, **fields: Any) -> Call:
    revision = data.old_revision if "old-revision" in data.load else 0
    request = pb.RangeRequest(**between(keys), revision=revision, **fields)
    return Call("KV/Range", [request], returned, pb.RangeResponse(count=len(keys)))


def get(data: Data, **fields: Any) -> Stages:
    def calls(client: int, turn: int) -> Iterator[Call]:
        number = data.key_of(client, turn)
        call = _range(data, range(number, number + 1), 1, **fields)
        call.requests[0].ClearField("range_end")
        yield call

    return [data.each(data.turns(), calls)]


def read_range(data: Data, **fields: Any) -> Stages:
    """Read a range, or as much of it as ``fields`` allow."""
    has_values = not fields.get("keys_only")

    def calls(client: int, turn: int) -> Iterator[Call]:
        keys = data.range_of(client, turn, has_values=has_values)
        yield _range(data, keys, min(len(keys), fields.get("limit", len(keys))), **fields)

    return [data.each(data.range_turns(has_values=has_values), calls)]


def read_index(data: Data, returned: int, **fields: Any) -> Stages:
    """Make calls for which etcd only walks its index, so a shared range can have all keys."""
    is_shared = "one-range" in data.load

    def calls(client: int, turn: int) -> Iterator[Call]:
        yield _range(data, data.keys if is_shared else data.range_of(client, turn), returned, **fields)

    return [data.each(data.turns(1000 if is_shared else 1, has_values=False), calls)]


def read_changed(data: Data) -> Stages:
    def calls(client: int, turn: int) -> Iterator[Call]:
        keys = data.range_of(client, turn)
        changed = 0 if "old-revision" in data.load else data.changed_keys(keys)
        yield _range(data, keys, changed, min_mod_revision=data.old_revision + 1)

    return [data.each(data.range_turns(), calls)]


def pages(data: Data, **fields: Any) -> Stages:
    """List a range in pages.  With options, etcd reads the whole rest for each page, so pages are larger."""
    limit = 10 * PAGE_KEYS if fields else PAGE_KEYS

    def calls(client: int, turn: int) -> Iterator[Call]:
        keys = data.range_of(client, turn)
        while keys:
            yield _range(data, keys, min(limit, len(keys)), limit=limit, **fields)
            keys = keys[:-limit] if fields.get("sort_order") == "DESCEND" else keys[limit:]

    return [data.each(data.range_turns()[::3], calls)]


def stream_range(data: Data) -> Stages:
    [stage] = read_range(data)
    return [[[Call("KV/RangeStream", call.requests, call.keys) for call in calls] for calls in stage]]


def read_in_txn(data: Data) -> Stages:
    revision = data.old_revision if "old-revision" in data.load else 0

    def calls(client: int, turn: int) -> Iterator[Call]:
        keys = islice(cycle(data.range_of(client, turn)), data.txn_puts)
        reads = [{"request_range": {"key": key(number), "revision": revision}} for number in keys]
        yield Call("KV/Txn", [pb.TxnRequest(success=reads)], len(reads))

    return [data.each(data.turns(4 * data.txn_puts), calls)]


# -- writes ---------------------------------------------------------------------------------


def put(data: Data, **fields: Any) -> Stages:
    value = b"" if fields.get("ignore_value") else data.value

    def calls(client: int, turn: int) -> Iterator[Call]:
        request = pb.PutRequest(key=key(data.key_of(client, turn)), value=value, **fields)
        yield Call("KV/Put", [request], int(request.prev_kv))

    return [data.each(data.turns(), calls)]


def delete(data: Data, *, prev_kv: bool = False) -> Stages:
    keys, deleted = data.keys[:1000], pb.DeleteRangeResponse(deleted=1)
    requests = [pb.DeleteRangeRequest(key=key(number), prev_kv=prev_kv) for number in keys]
    calls = [Call("KV/DeleteRange", [request], int(prev_kv), deleted) for request in requests]
    return [_shared_out(data, calls)]


def _parts(data: Data) -> list[range]:
    """Divide all keys into the ranges that one call removes."""
    return [data.keys] if "one-range" in data.load else [data.folder(number) for number in range(FOLDERS)]


def _shared_out(data: Data, calls: Sequence[Call]) -> Stage:
    return [calls[client :: data.clients] for client in range(data.clients)]


def _delete_range(keys: range, *, prev_kv: bool = False) -> Call:
    request = pb.DeleteRangeRequest(**between(keys), prev_kv=prev_kv)
    return Call("KV/DeleteRange", [request], prev_kv * len(keys), pb.DeleteRangeResponse(deleted=len(keys)))


def delete_ranges(data: Data, *, prev_kv: bool = False) -> Stages:
    return [_shared_out(data, [_delete_range(keys, prev_kv=prev_kv) for keys in _parts(data)])]


def compare_and_put(data: Data, *, compares_range: bool = False, is_nested: bool = False) -> Stages:
    def calls(client: int, turn: int) -> Iterator[Call]:
        name = key(data.key_of(client, turn))
        compared = between(data.range_of(client, turn)) if compares_range else {"key": name}
        request = pb.TxnRequest(
            compare=[{**compared, "target": "MOD", "result": "GREATER", "mod_revision": 1}],
            success=[{"request_put": {"key": name, "value": data.value}}],
            failure=[{"request_range": {"key": name}}],
        )
        if is_nested:
            request = pb.TxnRequest(success=[{"request_txn": request}])
        yield Call("KV/Txn", [request], 0, pb.TxnResponse(succeeded=True))

    return [data.each(data.range_turns() if compares_range else data.turns(), calls)]


def put_in_txn(data: Data) -> Stages:
    def calls(client: int, turn: int) -> Iterator[Call]:
        first = data.key_of(client, turn)
        yield data.put_all(range(first, first + data.txn_puts))

    return [data.each(data.turns(10 * data.txn_puts), calls)]


# -- watches --------------------------------------------------------------------------------


def _streams(data: Data, method: str, requests: Sequence[tuple[Message, int]]) -> Stage:
    """Return a stage in which each client sends its request on a stream, and expects its number of keys."""
    groups = [requests] if "one-stream" in data.load else [[each] for each in requests]
    return [
        [Call(method, [request for request, _ in group], sum(keys for _, keys in group), None, len(group))]
        for group in groups
    ]


def _resumes(data: Data) -> bool:
    return "old-revision" in data.load or "restart" in data.load


def _watch(data: Data, ranges: Sequence[range], keys: Callable[[range], int], **fields: Any) -> Stage:
    """Watch one range for each client.  ``keys`` returns the number of keys in the events of a range."""
    start = data.old_revision + 1 if _resumes(data) else 0
    requests = []
    for watched in ranges:
        create = pb.WatchCreateRequest(**between(watched), start_revision=start, **fields)
        if len(watched) == 1:
            create.ClearField("range_end")
        requests.append((pb.WatchRequest(create_request=create), keys(watched)))
    return _streams(data, "Watch/Watch", requests)


def watch_puts(data: Data, *, is_one_key: bool = False, **fields: Any) -> Stages:
    ranges = [data.range_of(client)[: 1 if is_one_key else None] for client in range(data.clients)]
    watched = list(dict.fromkeys(number for keys in zip(*ranges, strict=True) for number in keys))
    copies = data.clients if "one-range" in data.load else 1
    events = len(data.turns(copies)) * data.clients
    written = list(islice(cycle(watched), max(1, min(events, 1000))))

    def keys(watched: range) -> int:
        count = sum(number in watched for number in written) + _resumes(data) * data.changes(watched)
        return count * (2 if fields.get("prev_kv") else 1)

    return [_watch(data, ranges, keys, **fields), data.writers(written)]


def watch_quiet_keys(data: Data) -> Stages:
    """Watch keys that haven't changed since the start revision, and then put one key in each range."""
    folders = [0] * data.clients if "one-range" in data.load else range(data.clients)
    firsts = [len(data.keys) + 10 * folder for folder in folders]
    ranges = [range(first, first + 10) for first in firsts]
    return [_watch(data, ranges, lambda _keys: 1), data.writers(sorted(set(firsts)))]


def watch_deletes(data: Data, *, revokes: bool = False, **fields: Any) -> Stages:
    has_values = bool(fields.get("prev_kv"))
    ranges = [data.range_of(client, has_values=has_values) for client in range(data.clients)]

    def keys(watched: range) -> int:
        puts = 0 if "filters" in fields or not _resumes(data) else data.changes(watched)
        puts += len(watched) if revokes and _resumes(data) else 0  # they attached the leases
        return (puts + len(watched)) * (2 if has_values else 1)

    return [_watch(data, ranges, keys, **fields), *(revoke(data) if revokes else delete_ranges(data))]


def watch_and_cancel(data: Data) -> Stages:
    """Open many short watches, as a client of a lock does."""

    def calls(client: int, turn: int) -> Iterator[Call]:
        create = pb.WatchCreateRequest(key=key(len(data.keys) + data.key_of(client, turn)), watch_id=1)
        create.start_revision = data.old_revision + 1 if _resumes(data) else 0
        requests = [pb.WatchRequest(create_request=create), pb.WatchRequest(cancel_request={"watch_id": 1})]
        yield Call("Watch/Watch", requests, 0, pb.WatchResponse(canceled=True), responses=2)

    return [data.each(data.turns(), calls)]


def request_progress(data: Data) -> Stages:
    """Ask for the progress of watches, as the Kubernetes API server does for each consistent list."""
    progress = [pb.WatchRequest(progress_request={})] * 100  # etcd drops responses if more than 128 wait
    creates = [pb.WatchRequest(create_request=between(data.range_of(each))) for each in range(data.clients)]
    calls = [call for [call] in _streams(data, "Watch/Watch", [(create, 0) for create in creates])]
    scripts = [[*call.requests, *progress] for call in calls]
    return [[[Call("Watch/Watch", requests, responses=len(requests))] for requests in scripts]]


# -- leases and locks -----------------------------------------------------------------------


def _grant(lease: int = 0) -> Call:
    request = pb.LeaseGrantRequest(ID=lease, TTL=TTL_SECONDS)
    return Call("Lease/LeaseGrant", [request], 0, pb.LeaseGrantResponse(TTL=TTL_SECONDS))


def grant_leases(data: Data) -> Stages:
    """Grant a lease for each folder or client.  The ids begin at 1."""
    return [[[_grant(number + 1)] for number in range(max(FOLDERS, data.clients))]]


def attach_keys(data: Data) -> Stages:
    """Attach each part of the keys to its own lease."""
    stages = [data.writers(keys, lease=lease) for lease, keys in enumerate(_parts(data), 1)]
    return [*grant_leases(data), [[call for calls in stage for call in calls] for stage in stages]]


def grant(data: Data) -> Stages:
    return [data.each(data.turns(), lambda _client, _turn: [_grant()])]


def keep_alive(data: Data) -> Stages:
    renewals = len(data.turns())
    requests = [pb.LeaseKeepAliveRequest(ID=client + 1) for client in range(data.clients)]
    renewed = pb.LeaseKeepAliveResponse(TTL=TTL_SECONDS)
    if "json" in data.load:  # clients of the gateway make a call for each renewal
        call = partial(Call, "Lease/LeaseKeepAlive", keys=0, contains=renewed)
        return [data.each(data.turns(), lambda client, _turn: [call([requests[client]])])]
    stage = _streams(data, "Lease/LeaseKeepAlive", [(request, 0) for request in requests])
    repeated = [list(call.requests) * renewals for [call] in stage]
    return [[[Call("Lease/LeaseKeepAlive", each, 0, renewed, len(each))] for each in repeated]]


def time_to_live(data: Data) -> Stages:
    parts = _parts(data)
    clients = min(data.clients, 10 if "one-range" in data.load else FOLDERS)

    def calls(client: int, turn: int) -> Iterator[Call]:
        part = (client + turn) % len(parts)
        if client < clients:
            request = pb.LeaseTimeToLiveRequest(ID=part + 1, keys=True)
            yield Call("Lease/LeaseTimeToLive", [request], len(parts[part]))

    return [data.each(data.range_turns(has_values=False), calls)]


def revoke(data: Data) -> Stages:
    leases = range(1, len(_parts(data)) + 1)
    return [_shared_out(data, [Call("Lease/LeaseRevoke", [pb.LeaseRevokeRequest(ID=n)]) for n in leases])]


def lock(data: Data, *, is_election: bool = False) -> Stages:
    """Take a lock or win an election, and give it up again."""

    def calls(client: int, _turn: int) -> Iterator[Call]:
        name, lease = PREFIX + b"lock%d" % (0 if "one-range" in data.load else client), client + 1
        held = b"%s/%x" % (name, lease)
        if is_election:
            campaign = v3election_pb2.CampaignRequest(name=name, lease=lease, value=data.value)
            yield Call("Election/Campaign", [campaign], 2)
            yield Call("KV/DeleteRange", [pb.DeleteRangeRequest(key=held)])
        else:
            yield Call("Lock/Lock", [v3lock_pb2.LockRequest(name=name, lease=lease)], 1)
            yield Call("Lock/Unlock", [v3lock_pb2.UnlockRequest(key=held)])

    return [data.each(data.turns()[::3], calls)]


# -- maintenance ----------------------------------------------------------------------------


def often(method: str, request: Message) -> Callable[[Data], Stages]:
    return lambda data: [data.each(data.turns(), lambda _client, _turn: [Call(method, [request])])]


def _three_times(data: Data, call: Call) -> Stages:
    """Make a long call three times: all at once if there are many clients."""
    return [_shared_out(data, [call] * 3)]


def maintain(method: str, request: Message) -> Callable[[Data], Stages]:
    return partial(_three_times, call=Call(f"Maintenance/{method}", [request], ANY_NUMBER))


def hash_keys(data: Data) -> Stages:
    revision = data.old_revision if "old-revision" in data.load else 0
    return maintain("HashKV", pb.HashKVRequest(revision=revision))(data)


def compact(data: Data) -> Stages:
    later = 0 if "old-revision" in data.load else data.changes(data.keys) // data.txn_puts
    request = pb.CompactionRequest(revision=data.old_revision + later, physical=True)
    return [[[Call("KV/Compact", [request])]]]


def _reads(stages: Callable[..., Stages], **fields: Any) -> Kind:
    return Kind(partial(stages, **fields), unsupported=())


KINDS = {
    "get": _reads(get),
    "get-serializable": _reads(get, serializable=True),
    "list": _reads(read_range),
    "list-keys": _reads(read_range, keys_only=True),
    "list-changed": _reads(read_changed),
    "list-by-value": _reads(read_range, sort_target="VALUE", sort_order="ASCEND"),
    "list-by-version": _reads(read_range, sort_target="VERSION", sort_order="DESCEND"),
    "list-newest": _reads(read_range, sort_target="MOD", sort_order="DESCEND", limit=10),
    "last-created": _reads(
        read_range, sort_target="CREATE", sort_order="DESCEND", max_create_revision=10**9, limit=1
    ),
    "first": _reads(read_index, returned=1, limit=1),
    "count": _reads(read_index, returned=0, count_only=True),
    "pages": _reads(pages),
    "pages-descending": _reads(pages, sort_order="DESCEND"),
    "pages-filtered": _reads(pages, min_create_revision=2, max_mod_revision=10**9),
    "range-stream": Kind(stream_range, unsupported=("json",)),
    "txn-gets": _reads(read_in_txn),
    "put": Kind(put),
    "put-prev-kv": Kind(partial(put, prev_kv=True)),
    "put-ignore-value": Kind(partial(put, ignore_value=True)),
    "put-ignore-lease": Kind(partial(put, ignore_lease=True)),
    "put-lease": Kind(partial(put, lease=1), prepare=grant_leases),
    "delete": Kind(delete),
    "delete-prev-kv": Kind(partial(delete, prev_kv=True)),
    "delete-range": Kind(delete_ranges),
    "delete-range-prev-kv": Kind(partial(delete_ranges, prev_kv=True)),
    "txn-compare": Kind(compare_and_put),
    "txn-compare-range": Kind(partial(compare_and_put, compares_range=True)),
    "txn-nested": Kind(partial(compare_and_put, is_nested=True)),
    "txn-puts": Kind(put_in_txn),
    "watch-key": _reads(watch_puts, is_one_key=True),
    "watch-range": _reads(watch_puts),
    "watch-prev-kv": _reads(watch_puts, prev_kv=True),
    "watch-fragments": _reads(watch_puts, fragment=True, progress_notify=True),
    "watch-quiet": _reads(watch_quiet_keys),
    "watch-deletes": _reads(watch_deletes, filters=["NOPUT"]),
    "watch-deletes-prev-kv": _reads(watch_deletes, prev_kv=True),
    "watch-revoke": Kind(partial(watch_deletes, revokes=True), (), attach_keys),
    "watch-cancel": Kind(watch_and_cancel, unsupported=("json",)),
    "watch-progress": Kind(request_progress, unsupported=("old-revision", "json")),
    "lease-grant": Kind(grant),
    "lease-keep-alive": Kind(keep_alive, prepare=grant_leases),
    "lease-keys": Kind(time_to_live, prepare=attach_keys),
    "lease-list": Kind(often("Lease/LeaseLeases", pb.LeaseLeasesRequest()), prepare=grant_leases),
    "lease-revoke": Kind(revoke, prepare=attach_keys),
    "lock": Kind(lock, prepare=grant_leases),
    "election": Kind(partial(lock, is_election=True), prepare=grant_leases),
    "status": Kind(often("Maintenance/Status", pb.StatusRequest())),
    "alarms": Kind(often("Maintenance/Alarm", pb.AlarmRequest())),
    "members": Kind(often("Cluster/MemberList", pb.MemberListRequest(linearizable=True))),
    "hash": Kind(maintain("Hash", pb.HashRequest())),
    "hash-keys": _reads(hash_keys),
    "compact": _reads(compact),
    "defragment": Kind(maintain("Defragment", pb.DefragmentRequest())),
    "backup": Kind(maintain("Snapshot", pb.SnapshotRequest())),
}
