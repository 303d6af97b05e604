"""A work queue: each job gets done, even if a worker dies in the middle of it.

A worker claims a job with a key that belongs to its lease.  When the job is done, the worker deletes the job
and the claim in one transaction.  If the worker dies, only the claim disappears, and another worker takes the
job.  So a job can be started twice, but only one worker can finish it.

Start a server with ``scripts/serve``, then run this program.
"""

import sys
from typing import Any

import purerpc
import trio
from follow import end_of
from session import open_session

from etcdpb import kv_pb2, rpc_grpc, rpc_pb2

JOBS = b"queue/jobs/"
CLAIMS = b"queue/claims/"


class Queue:
    """The jobs, as a worker with this lease sees them."""

    def __init__(self, channel: Any, lease: int) -> None:
        self._kv = rpc_grpc.KVStub(channel)
        self._lease = lease

    async def add(self, name: bytes, text: bytes) -> None:
        """Add a job.  Jobs are done in the order in which they were added."""
        await self._kv.Put(rpc_pb2.PutRequest(key=JOBS + name, value=text))

    async def take(self) -> kv_pb2.KeyValue | None:
        """Claim the oldest free job.  Return None if there is none."""
        oldest_first = rpc_pb2.RangeRequest(
            key=JOBS,
            range_end=end_of(JOBS),
            sort_target=rpc_pb2.RangeRequest.CREATE,
            sort_order=rpc_pb2.RangeRequest.ASCEND,
        )
        for job in (await self._kv.Range(oldest_first)).kvs:
            claim = CLAIMS + job.key.removeprefix(JOBS)
            txn = rpc_pb2.TxnRequest(
                compare=[
                    rpc_pb2.Compare(key=claim, target=rpc_pb2.Compare.CREATE, create_revision=0),
                    rpc_pb2.Compare(key=job.key, target=rpc_pb2.Compare.MOD, mod_revision=job.mod_revision),
                ],
                success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=claim, lease=self._lease))],
            )
            if (await self._kv.Txn(txn)).succeeded:
                return job
        return None

    async def is_empty(self) -> bool:
        """Return whether all jobs are done."""
        jobs = rpc_pb2.RangeRequest(key=JOBS, range_end=end_of(JOBS), count_only=True)
        return not (await self._kv.Range(jobs)).count

    async def finish(self, job: kv_pb2.KeyValue) -> bool:
        """Remove a job.  Return False if the claim was lost, and another worker may do the job again."""
        claim = CLAIMS + job.key.removeprefix(JOBS)
        txn = rpc_pb2.TxnRequest(
            compare=[rpc_pb2.Compare(key=claim, target=rpc_pb2.Compare.LEASE, lease=self._lease)],
            success=[
                rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
                for key in (job.key, claim)
            ],
        )
        return bool((await self._kv.Txn(txn)).succeeded)


async def work(host: str, port: int, name: str) -> None:
    """Do jobs until none is left."""
    async with purerpc.insecure_channel(host, port) as channel, open_session(channel) as lease:
        queue = Queue(channel, lease)
        while (job := await queue.take()) or not await queue.is_empty():
            if job is None:
                # Other workers have claimed the rest.  If one of them dies, its job is free again.
                await trio.sleep(0.05)
                continue
            await trio.sleep(0.01)  # the work
            if await queue.finish(job):
                print(f"{name} finished: {job.value.decode()}")


async def main(host: str, port: int) -> None:
    """Let a worker die in the middle of a job, and let two others finish all jobs."""
    async with purerpc.insecure_channel(host, port) as channel, open_session(channel) as lease:
        queue = Queue(channel, lease)
        for number in range(1, 6):
            await queue.add(b"%d" % number, b"job %d" % number)
        lost = await queue.take()
        assert lost is not None
        print("a worker dies while working on:", lost.value.decode())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work, host, port, "ann")
        nursery.start_soon(work, host, port, "ben")


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else "localhost:2379").rpartition(":")
    trio.run(main, host, int(port))
