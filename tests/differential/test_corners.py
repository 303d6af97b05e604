"""Requests that crash a real etcd.  The generator avoids them, so they are tested on rusd only."""

from pathlib import Path

from etcdpb import rpc_pb2
from tests.differential.steps import FROM_KEY
from tests.support.client import Client
from tests.support.processes import Server


def test_a_key_deleted_and_put_in_one_revision_survives_its_compaction(tmp_path: Path) -> None:
    """A delete with range_end 0x00 bypasses the duplicate-key check, so a put of the same key may follow.

    When that revision is compacted, etcd 3.6 and 3.7 keep the tombstone and drop the put.  The next read of
    the key panics.
    """
    delete = rpc_pb2.DeleteRangeRequest(key=FROM_KEY, range_end=FROM_KEY)
    operations = [
        rpc_pb2.RequestOp(request_delete_range=delete),
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", value=b"2")),
    ]
    with Server("rusd", tmp_path, sync=False) as server, Client(server.target) as client:
        for key in (b"a", b"k", b"z"):
            client.put(key, b"1")
        assert client.ok("KV/Txn", rpc_pb2.TxnRequest(success=operations)).header.revision == 5
        client.ok("KV/Compact", rpc_pb2.CompactionRequest(revision=5, physical=True))
        [found] = client.get(FROM_KEY, FROM_KEY).kvs
        assert (found.key, found.value, found.create_revision, found.version) == (b"k", b"2", 5, 1)
        assert client.get(b"k", revision=5).kvs == [found]

        assert client.put(b"k", b"3", prev_kv=True).prev_kv == found
        client.ok("KV/Compact", rpc_pb2.CompactionRequest(revision=6, physical=True))
        [found] = client.get(FROM_KEY, FROM_KEY).kvs
        assert (found.value, found.create_revision, found.version) == (b"3", 5, 2)

        with client.watch() as watch:
            watch.create(FROM_KEY, FROM_KEY, start_revision=6)
            [event] = watch.wait_for_events(1)
            assert event.kv == found
