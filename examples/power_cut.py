"""Repeatedly cut a server's power, and check that no acknowledged write is lost.

The server uses a simulated disk.  Its ``crash`` method returns the disk as it is after a power cut:
it has only the data that was synced.  Run it with ``python examples/power_cut.py``.
"""

import trio

import rusd
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.rpc.net import connect
from rusd.testing import MemoryDisk, local_config, make_environment


async def main() -> None:
    disk = MemoryDisk()
    acknowledged = 0
    for run in range(3):
        environment = make_environment(disk=disk, seed=run)
        log = make_logger(environment.log_sink, environment.clock)
        async with rusd.serve(local_config(data_dir="/data"), environment) as server:
            host, _, port = server.client_urls[0].removeprefix("http://").rpartition(":")
            async with connect(environment, host, int(port), log) as client:
                all_keys = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
                answer = await client.unary("/etcdserverpb.KV/Range", all_keys.SerializeToString())
                count = rpc_pb2.RangeResponse.FromString(answer).count
                print(f"run {run}: {acknowledged} writes were acknowledged, {count} keys are there")
                assert count >= acknowledged
                for number in range(100):
                    put = rpc_pb2.PutRequest(key=b"%d-%d" % (run, number), value=b"v")
                    await client.unary("/etcdserverpb.KV/Put", put.SerializeToString())
                    acknowledged += 1
                disk = disk.crash()


if __name__ == "__main__":
    trio.run(main)
