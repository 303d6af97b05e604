"""``/metrics`` has etcd's names, types and labels, and its values track what the server does."""

import re
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from etcdpb import rpc_pb2
from rusd.api.metrics.definitions import METRICS
from rusd.environment import Environment, system
from rusd.rpc.grpc import StatusError
from scripts.metric_page import BUCKETS
from tests.support import http
from tests.support.cluster import Machine, running_cluster
from tests.support.inprocess import Etcd, running
from tests.support.methods import METHODS
from tests.support.systems import needs_psutil

NAMES = Path(__file__).parent / "metrics.txt"
USED = Path(__file__).parent / "dashboard.txt"
PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "metrics.md"

LONG_TTLS = [str(2**power) if power < 20 else f"{2**power:e}" for power in range(6, 24)]
"""The buckets that count a lease of a minute, as Go formats them."""

_TYPE = re.compile(r"^# TYPE (\S+) (\S+)$", re.MULTILINE)
_SAMPLE = re.compile(r'^([a-z_]+)(?:\{(\w+="[^"]*"(?:,\w+="[^"]*")*)\})? (\S+)$')
_LABEL = re.compile(r'(\w+)="([^"]*)"(?:,|$)')


class Scrape:
    """The parsed response to one scrape."""

    def __init__(self, text: str) -> None:
        self.types = dict(_TYPE.findall(text))
        self.values: dict[tuple[str, frozenset[str]], float] = {}
        self.labels: dict[str, set[str]] = {}
        limits: dict[str, set[float]] = {}
        assert self.types == {name: METRICS[name].kind for name in self.types}
        for line in text.splitlines():
            if line.startswith("#"):
                continue
            match = _SAMPLE.match(line)
            assert match is not None, line
            labels = dict(_LABEL.findall(match[2] or ""))
            self.values[match[1], frozenset(labels.values())] = float(match[3])
            name = match[1]
            if name not in self.types:
                name = re.sub("_(bucket|sum|count)$", "", name)
            assert name in self.types, line
            if "le" in labels:
                limits.setdefault(name, set()).add(float(labels["le"]))
            self.labels.setdefault(name, set()).update(labels.keys() - {"le"})
        for name, found in self.labels.items():
            assert found == set(METRICS[name].labels.split()), f"the definition of {name} has other labels"
        for name, found in limits.items():
            assert sorted(found)[:-1] == pytest.approx(BUCKETS[name]), f"the manual is wrong about {name}"

    def __getitem__(self, name: str) -> float:
        return self.values[name, frozenset()]

    def of(self, name: str, *labels: str) -> float:
        """Return the value of the sample that has at least these labels."""
        (value,) = [
            value for (each, has), value in self.values.items() if each == name and has.issuperset(labels)
        ]
        return value

    def all(self, name: str) -> dict[str, float]:
        """Return the values that are not 0, by their labels' values in alphabetical order."""
        found = self.values.items()
        return {" ".join(sorted(labels)): value for (each, labels), value in found if each == name and value}


async def scrape(etcd: Etcd, url: str = "") -> Scrape:
    return await scrape_url(etcd.environment, url or etcd.server.client_urls[0])


async def scrape_machine(machine: Machine) -> Scrape:
    return await scrape_url(machine.environment, f"http://127.0.0.1:{machine.port}")


async def scrape_url(environment: Environment, url: str) -> Scrape:
    response = await http.ask(environment, url, "/metrics")
    assert response.status == 200
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    return Scrape(response.body)


@needs_psutil
async def test_each_etcd_metric_exists_or_the_docs_say_why_not() -> None:
    page, _, missing = PAGE.read_text().partition("\n## Which metrics exist\n")
    first_column = "".join(re.findall(r"^\| ([^|]+) \| [^|]+ \|$", missing, re.MULTILINE))
    left_out = set(re.findall(r"`([\w*]+)`", first_column))
    rows = [line.split(" | ") for line in NAMES.read_text().splitlines() if not line.startswith("#")]
    assert len(rows) == 131
    if not system.HAS_PROC:
        left_out |= {"process_network_receive_bytes_total", "process_network_transmit_bytes_total"}
    async with running() as etcd:
        await etcd.put(b"k", b"v")
        found = await scrape(etcd)
    for name, kind, labels in rows:
        assert (name in found.types) != any(fnmatchcase(name, pattern) for pattern in left_out), name
        if name in found.types:
            assert f"`{name}`" in page
            assert found.types[name] == kind, name
            assert found.labels[name] == set(labels.split(",")) - {"-"}, name


@needs_psutil
async def test_each_defined_metric_exists_unless_it_has_a_condition() -> None:
    async with running() as etcd:
        await etcd.put(b"k", b"v")
        found = await scrape(etcd)
    always = {name for name, metric in METRICS.items() if not metric.only}
    assert {name for name in found.types if METRICS[name].only != "on Linux"} == always


async def test_metrics_track_client_requests() -> None:
    async with running() as etcd:
        before = await scrape(etcd)
        await etcd.put(b"k", b"v")
        await etcd.refused("KV/Put", rpc_pb2.PutRequest())
        await etcd.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=100))
        async with etcd.open("Watch/Watch") as watch:
            create = rpc_pb2.WatchCreateRequest(key=b"k")
            await watch.send(rpc_pb2.WatchRequest(create_request=create))
            await watch.receive()
            during = await scrape(etcd)
    assert during["etcd_server_has_leader"] == during["etcd_server_is_leader"] == 1
    assert during["etcd_server_leader_changes_seen_total"] == 1
    assert during["etcd_mvcc_put_total"] - before["etcd_mvcc_put_total"] == 1
    assert during["etcd_debugging_mvcc_keys_total"] == 1
    assert during["etcd_debugging_mvcc_watcher_total"] == 1
    assert during["etcd_debugging_lease_ttl_total_sum"] == 100
    assert (
        during["etcd_disk_wal_fsync_duration_seconds_count"]
        > before["etcd_disk_wal_fsync_duration_seconds_count"]
    )
    assert during.of("grpc_server_started_total", "Put") == 2
    assert during.of("grpc_server_handled_total", "Put", "OK") == 1
    assert during.of("grpc_server_handled_total", "Put", "InvalidArgument") == 1
    assert during.of("grpc_server_started_total", "etcdserverpb.Watch", "bidi_stream") == 1
    assert during.of("grpc_server_handled_total", "etcdserverpb.Watch", "OK") == 0
    assert during.of("grpc_server_msg_sent_total", "etcdserverpb.Watch") == 1
    assert during.of("etcd_server_apply_duration_seconds_count", "Put", "true") == 1


async def test_metrics_track_operator_actions() -> None:
    async with running() as etcd:
        for value in range(3):
            await etcd.put(b"k", b"%d" % value)
        await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=4, physical=True))
        await etcd.call("KV/Range", rpc_pb2.RangeRequest(key=b"k"))
        await etcd.call("Maintenance/Hash", rpc_pb2.HashRequest())
        await etcd.call("Maintenance/HashKV", rpc_pb2.HashKVRequest())
        await etcd.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        found = await scrape(etcd)
    assert found["etcd_debugging_mvcc_total_put_size_in_bytes"] == 6
    assert found["etcd_debugging_mvcc_db_compaction_keys_total"] == 2
    assert found["etcd_debugging_mvcc_db_compaction_last"] == int(etcd.clock.time())
    assert found["etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count"] == 1
    assert found["etcd_mvcc_range_total"] == 1
    assert found["etcd_mvcc_hash_duration_seconds_count"] == 1
    assert found["etcd_mvcc_hash_rev_duration_seconds_count"] == 1
    assert found["etcd_disk_backend_defrag_duration_seconds_count"] == 1
    assert found["etcd_disk_defrag_inflight"] == 0


async def test_operations_are_counted_as_in_etcd() -> None:
    async with running() as etcd:
        for key in (b"a", b"b", b"c"):
            await etcd.put(key)
        await etcd.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"c"))
        await etcd.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"none"))
        operations = [
            rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"d")),
            rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"d")),
        ]
        await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=operations))
        await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=operations[:1]))
        found = await scrape(etcd)
    assert found["etcd_mvcc_put_total"] == 5
    assert found["etcd_mvcc_delete_total"] == 2
    assert found["etcd_mvcc_range_total"] == 1
    assert found["etcd_mvcc_txn_total"] == 1


async def test_only_leases_that_expire_count_as_expired() -> None:
    async with running() as etcd:
        for lease, ttl in ((7, 100), (8, 2)):
            await etcd.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl))
        await etcd.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=7))
        await etcd.pass_time(10)
        found = await scrape(etcd)
    assert found["etcd_debugging_lease_revoked_total"] == 2
    assert found["etcd_debugging_server_lease_expired_total"] == 1


async def test_health_checks_are_counted() -> None:
    async with running() as etcd:
        for action in ("GET", "GET", "ACTIVATE"):
            request = rpc_pb2.AlarmRequest(action=action, memberID=26, alarm="CORRUPT")
            await etcd.call("Maintenance/Alarm", request)
            for path in ("/readyz/data_corruption", "/livez", "/health", "/metrics"):
                await http.ask(etcd.environment, etcd.server.client_urls[0], path)
        found = await scrape(etcd)
    assert found.all("etcd_server_healthchecks_total") == {
        "data_corruption readyz success": 2,
        "data_corruption error readyz": 1,
        "livez serializable_read success": 3,
    }
    assert found.all("etcd_server_healthcheck") == {"livez serializable_read": 1}
    assert (found["etcd_server_health_success"], found["etcd_server_health_failures"]) == (2, 1)
    assert found.all("etcd_debugging_server_alarms") == {"1a CORRUPT": 1}
    assert found.all("promhttp_metric_handler_requests_total") == {"200": 3}


async def test_each_kind_of_request_has_etcds_label() -> None:
    calls = """KV/Range KV/Put KV/DeleteRange KV/Txn KV/Compact Lease/LeaseGrant Lease/LeaseRevoke
        Maintenance/Alarm Maintenance/Status Auth/RoleAdd Auth/UserDelete Auth/AuthEnable Auth/Authenticate"""
    async with running(metrics="extensive") as etcd:
        for name in calls.split():
            with suppress(StatusError):
                await etcd.call(name, METHODS[name].request())
        await etcd.delete(b"k")
        found = await scrape(etcd)
    both = ["Compaction true", "LeaseGrant true", "Alarm true", "DeleteRange true", "LeaseRevoke false"]
    both += ["AuthRoleAdd false", "AuthUserDelete false", "AuthEnable false"]
    requests = [*both, "Range false", "Put false", "DeleteRange false", "Txn true", "Authenticate false"]
    applied = [f"{each} v3" for each in (*both, "ClusterVersionSet true", "ClusterMemberAttrSet true")]
    assert found.all("etcd_server_request_duration_seconds_count") == dict.fromkeys(requests, 1)
    assert found.all("etcd_server_apply_duration_seconds_count") == dict.fromkeys(applied, 1)


async def test_a_members_metrics_agree_with_its_status(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", feature_gates={"LeaseCheckpoint": True}) as cluster:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        await follower.put(b"k", bytes(10_000), lease=await follower.grant(60))
        await follower.delete(b"k")
        await follower.call("KV/Compact", rpc_pb2.CompactionRequest(revision=3, physical=True))
        await cluster.agree()
        for machine, other in ((leader, follower), (follower, leader)):
            async with machine.open("Maintenance/Snapshot", rpc_pb2.SnapshotRequest()) as stream:
                while await stream.receive():
                    pass
            status, found = await machine.status(), await scrape_machine(machine)
            own, peer = f"{machine.id:x}", f"{other.id:x}"
            expected = {
                "server_id": {own: 1},
                "server_version": {status.version: 1},
                "cluster_version": {"3.7": 1},
                "server_is_leader": {"": 1} if machine is leader else {},
                "server_is_learner": {},
                "server_proposals_committed_total": {"": status.raftIndex},
                "server_proposals_applied_total": {"": status.raftAppliedIndex},
                "server_quota_backend_bytes": {"": status.dbSizeQuota},
                "server_snapshot_apply_in_progress_total": {},
                "mvcc_db_total_size_in_bytes": {"": status.dbSize},
                "mvcc_db_total_size_in_use_in_bytes": {"": status.dbSizeInUse},
                "debugging_mvcc_current_revision": {"": 3},
                "debugging_mvcc_compact_revision": {"": 3},
                "debugging_lease_granted_total": {"": 1},
                "debugging_lease_ttl_total_bucket": dict.fromkeys(["+Inf", *LONG_TTLS], 1),
                "disk_backend_snapshot_duration_seconds_count": {"": 1},
                "network_known_peers": {own: 1, " ".join(sorted((own, peer))): 1},
                "network_active_peers": {" ".join(sorted((own, peer))): 1},
            }
            assert {name: found.all(f"etcd_{name}") for name in expected} == expected
            assert found.of("etcd_server_feature_enabled", "LeaseCheckpoint") == 1
            assert found.of("etcd_server_feature_enabled", "LeaseCheckpointPersist") == 0
            assert found.of("etcd_network_peer_sent_bytes_total", peer) > 10_000
            assert found.of("etcd_network_peer_received_bytes_total", peer) > 10_000
            assert (found["etcd_network_client_grpc_received_bytes_total"] > 10_000) == (machine is follower)
            assert found["etcd_network_client_grpc_sent_bytes_total"] > 10_000


@needs_psutil
async def test_each_metric_used_by_etcds_dashboard_and_alerts_exists(autojump_clock: MockClock) -> None:
    names = {name for name in USED.read_text().splitlines() if not name.startswith("#")}
    async with running_cluster("a", "b", "c", metrics="extensive") as cluster:
        leader, (gone, _) = await cluster.leader(), await cluster.followers()
        await leader.put(b"k")
        await trio.sleep(6)  # the members probe each other every 5 seconds
        found = await scrape_machine(leader)
        assert names - {name for name, _ in found.values} == set()
        peer = f"{gone.id:x}"
        assert found.of("etcd_network_peer_round_trip_time_seconds_count", peer) >= 1
        before = found.of("etcd_network_peer_sent_failures_total", peer)
        await cluster.stop(gone.name)
        await trio.sleep(6)
        found = await scrape_machine(leader)
        assert found.of("etcd_network_peer_sent_failures_total", peer) > before
        assert found.of("etcd_network_disconnected_peers_total", peer) == 1
        assert found.of("etcd_network_active_peers", peer) == 0


async def test_snapshots_between_members_are_counted(autojump_clock: MockClock) -> None:
    async with running_cluster("a", snapshot_count=60, snapshot_catchup_entries=40) as cluster:
        for _ in range(200):
            await cluster["a"].put(b"k")
        machine = cluster.add_machine("b")
        add = rpc_pb2.MemberAddRequest(peerURLs=[machine.peer_url])
        await cluster["a"].call("Cluster/MemberAdd", add)
        await cluster.join("b")
        sent, received = await scrape_machine(cluster["a"]), await scrape_machine(cluster["b"])
        assert sent.of("etcd_network_snapshot_send_success", f"{cluster['b'].id:x}") == 1
        assert received.of("etcd_network_snapshot_receive_success", f"{cluster['a'].id:x}") == 1
        assert received.of("etcd_network_snapshot_receive_inflights_total", f"{cluster['a'].id:x}") == 0
        assert received["etcd_snap_db_save_total_duration_seconds_count"] == 1
        assert sent["etcd_snap_fsync_duration_seconds_count"] >= 1


async def test_no_counter_decreases_after_a_snapshot_from_the_leader(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c", snapshot_count=20, snapshot_catchup_entries=10) as cluster:
        leader, (slow, _) = await cluster.leader(), await cluster.followers()
        operations = [
            {"request_put": {"key": b"a", "value": b"1"}},
            {"request_range": {"key": b"a"}},
            {"request_delete_range": {"key": b"k"}},
        ]
        await slow.put(b"k")
        await slow.call("KV/Txn", rpc_pb2.TxnRequest(success=operations))
        await slow.call("KV/Compact", rpc_pb2.CompactionRequest(revision=3, physical=True))
        await slow.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=600))
        await slow.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=1))
        before = await scrape_machine(slow)
        assert before["etcd_mvcc_txn_total"] == 1

        cluster.isolate(slow)
        await trio.sleep(30)  # the simulated time that the leader takes to drop its connections
        for _ in range(100):
            await leader.put(b"k")
        cluster.network.heal()
        await cluster.agree()

        after = await scrape_machine(slow)
        assert after.of("etcd_network_snapshot_receive_success", f"{leader.id:x}") >= 1
        counts = [key for key in before.values if before.types.get(key[0]) != "gauge"]
        assert [key for key in counts if after.values[key] < before.values[key]] == []
        for name in ("put_total", "delete_total", "txn_total", "range_total"):
            assert after[f"etcd_mvcc_{name}"] >= before[f"etcd_mvcc_{name}"] > 0
        size = "etcd_debugging_mvcc_total_put_size_in_bytes"
        assert after[size] >= before[size] > 0


@pytest.mark.parametrize("metrics", ["basic", "extensive"])
async def test_extensive_metrics_show_how_long_calls_take(metrics: str) -> None:
    async with running(metrics=metrics) as etcd:
        await etcd.put(b"k", b"v")
        found = await scrape(etcd)
        assert ("grpc_server_handling_seconds" in found.types) == (metrics == "extensive")
        if metrics == "extensive":
            assert found.of("grpc_server_handling_seconds_count", "Put") == 1
            assert found.of("etcd_server_request_duration_seconds_count", "Put", "true") == 1
        assert found.of("etcd_server_range_duration_seconds_count", "true") == 0
        await etcd.value(b"k")
        await etcd.refused("KV/Range", rpc_pb2.RangeRequest(key=b"k", revision=99))
        found = await scrape(etcd)
        assert found.of("etcd_server_range_duration_seconds_count", "true") == 1
        assert found.of("etcd_server_range_duration_seconds_count", "false") == 1


async def test_calls_that_are_refused_without_a_leader_are_counted(autojump_clock: MockClock) -> None:
    needs_leader = [("hasleader", b"true"), ("client-api-version", b"3.7")]
    async with running_cluster("a", "b") as cluster:
        machine = cluster["a"]
        await cluster.stop("b")
        await cluster.until(lambda: not machine.components.context.call_filter.has_leader())
        await machine.refused("KV/Put", rpc_pb2.PutRequest(key=b"k"), metadata=needs_leader)
        with pytest.raises(StatusError, match="no leader"):
            async with machine.open("Watch/Watch", metadata=needs_leader) as stream:
                await stream.receive()
        for path in ("/v3/kv/put", "/v3/watch"):
            url, headers = f"http://127.0.0.1:{machine.port}", [("Grpc-Metadata-hasleader", "true")]
            assert (await http.ask(machine.environment, url, path, "POST", b"{}", headers)).status == 503
        found = await scrape_machine(machine)
    for method, kind, messages in (("Put", "unary", 2), ("Watch", "stream", 0)):
        labels = method, "etcdserverpb.KV" if kind == "unary" else "etcdserverpb.Watch"
        assert found.of("grpc_server_started_total", *labels) == 2
        assert found.of("grpc_server_handled_total", *labels, "Unavailable") == 2
        assert found.of("grpc_server_msg_received_total", *labels) == messages
        assert found.of("etcd_server_client_requests_total", "3.7", kind) == 1


async def test_calls_are_counted_by_a_limited_number_of_client_versions() -> None:
    async with running() as etcd:
        for version in ("3.5", 'a"b', *map(str, range(20)), "3.5"):
            await etcd.call(
                "KV/Put", rpc_pb2.PutRequest(key=b"k"), metadata=[("client-api-version", version.encode())]
            )
        found = await scrape(etcd)
    assert found.of("etcd_server_client_requests_total", "3.5", "unary") == 2
    assert found.of("etcd_server_client_requests_total", "unknown", "unary") == 6


async def test_each_description_can_be_understood_alone() -> None:
    """Prometheus and Grafana show one at a time."""
    async with running(metrics="extensive") as etcd:
        await etcd.put(b"k", b"v")
        text = (await http.ask(etcd.environment, etcd.server.client_urls[0], "/metrics")).body
    descriptions = re.findall(r"^# HELP \S+ (.+)$", text, re.MULTILINE)
    assert len(descriptions) > 50
    assert [about for about in descriptions if re.search(r"\b(same|this scrape|it)\b", about, re.I)] == [
        "How long it took to apply requests."
    ]


def test_no_comment_looks_like_a_sample() -> None:
    sample = re.compile(rf"\b({'|'.join(METRICS)})\w*({{.*}})? +([-+.]?\d|NaN\b|[-+]?Inf\b)")
    assert sample.search("# HELP etcd_server_is_leader 1 if this member leads")
    assert [name for name, metric in METRICS.items() if sample.search(f"# HELP {name} {metric.about}")] == []


async def test_metrics_can_be_served_on_a_separate_address() -> None:
    from rusd.config import Url

    async with running(listen_metrics_urls=(Url("http", "127.0.0.1", 0),)) as etcd:
        found = await scrape(etcd, etcd.server.metrics_urls[0])
        assert found["etcd_server_has_leader"] == 1
