"""Restoring a server from a backup, which rolls its revision back."""

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster, Etcd
from tests.control.targets import JsonClient, Proxied, Watches, in_loop
from tests.testing.clients import Client


def test_a_restore_rolls_back_the_data_but_keeps_addresses_holds_and_time(pool):
    with Etcd(frozen_time=True) as etcd:
        control, worker = etcd.control, etcd.address_for("worker")
        with Client(worker.endpoint) as client:
            client.put(b"old", b"v", lease := client.grant(60))
            backup = in_loop(etcd, control.back_up)
            client.put(b"new", b"v", client.grant(60))
            client.call(
                "Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease), rpc_pb2.LeaseRevokeResponse
            )
            etcd.compact()
            held, now = etcd.hold("KV/Put"), etcd.lease_clock.monotonic()
            with Watches(client, b"a/") as watches:
                in_loop(etcd, control.restore_backup, backup)
                with pytest.raises(grpc.RpcError):
                    watches.next()
        assert etcd.items() == {b"old": b"v"}
        assert etcd.checkpoint().leases == {lease: 60}
        assert etcd.lease_clock.monotonic() == now
        with held:
            pool.submit(JsonClient(worker.endpoint).put, b"k", b"v")
            assert held.wait().client == "worker"
        assert in_loop(etcd, control.compact) == 3

        in_loop(etcd, control.restore_backup, backup)
        etcd.advance(61)
        assert etcd.items() == {}
        assert etcd.put("k", "v") == 4


def test_a_cluster_and_the_proxy_refuse_backups():
    with Cluster(1) as cluster, Proxied(cluster[0].url) as proxy:
        for target in (cluster[0], proxy):
            with pytest.raises(ValueError, match=r"only rusd\.testing\.Etcd"):
                in_loop(target, target.control.back_up)


def test_a_checkpoint_is_not_a_backup():
    with Etcd() as etcd, pytest.raises(ValueError, match=r"needs the result of back_up\(\)"):
        in_loop(etcd, etcd.control.restore_backup, etcd.checkpoint())
