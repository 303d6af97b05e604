"""Leader election: of several workers, exactly one does the work, and another takes over when it stops.

Start a server with ``scripts/serve``, then run this program.  It runs three workers.  Each one leads once and
then steps down.
"""

import sys

import purerpc
import trio
from session import open_session

from etcdpb import v3election_grpc, v3election_pb2

ELECTION = b"elections/report-writer"


async def work(host: str, port: int, name: str) -> None:
    """Wait until this worker is the leader, work, and step down."""
    # If the lease is lost, for example because the network fails, open_session cancels the work in time.
    # If Campaign or Resign fails, it revokes the lease, so that the call does no harm if it is applied later.
    async with purerpc.insecure_channel(host, port) as channel, open_session(channel) as lease:
        election = v3election_grpc.ElectionStub(channel)
        campaign = v3election_pb2.CampaignRequest(name=ELECTION, lease=lease, value=name.encode())
        won = await election.Campaign(campaign)  # returns as soon as this worker is the leader
        print(name, "leads")
        await trio.sleep(0.1)  # the work
        print(name, "steps down")
        await election.Resign(v3election_pb2.ResignRequest(leader=won.leader))


async def main(host: str, port: int) -> None:
    """Let three workers compete."""
    async with trio.open_nursery() as nursery:
        for name in ("ann", "ben", "cem"):
            nursery.start_soon(work, host, port, name)


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else "localhost:2379").rpartition(":")
    trio.run(main, host, int(port))
