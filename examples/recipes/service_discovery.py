"""Service discovery: clients always know which instances of a service are running.

Each instance stores its address under a lease.  When it stops or dies, the lease ends, and the address
disappears.  Clients follow the list.  Start a server with ``scripts/serve``, then run this program.
"""

import sys
from collections.abc import Mapping

import purerpc
import trio
from follow import CONNECTION_ERRORS, follow
from session import LeaseLostError, open_session

from etcdpb import rpc_grpc, rpc_pb2

SERVICE = b"services/billing/"


async def serve_billing(host: str, port: int, name: str, address: str) -> None:
    """Be an instance of the service until cancelled.  Register again whenever the lease is lost."""
    while True:
        try:
            async with purerpc.insecure_channel(host, port) as channel, open_session(channel) as lease:
                put = rpc_pb2.PutRequest(key=SERVICE + name.encode(), value=address.encode(), lease=lease)
                await rpc_grpc.KVStub(channel).Put(put)
                await trio.sleep_forever()  # a real service answers its clients in another task
        except* (LeaseLostError, *CONNECTION_ERRORS):
            await trio.sleep(1)


async def main(host: str, port: int) -> None:
    """Start two instances and stop the first one, while a client follows."""
    changes, news = trio.open_memory_channel[int](10)

    def changed(instances: Mapping[bytes, bytes]) -> None:
        print("instances:", ", ".join(address.decode() for address in instances.values()) or "none")
        changes.send_nowait(len(instances))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow, host, port, SERVICE, changed)
        first = trio.CancelScope()

        async def serve_first() -> None:
            with first:
                await serve_billing(host, port, "a", "10.0.0.1:8000")

        nursery.start_soon(serve_first)
        nursery.start_soon(serve_billing, host, port, "b", "10.0.0.2:8000")
        while await news.receive() < 2:
            pass
        first.cancel()
        while await news.receive() > 1:
            pass
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else "localhost:2379").rpartition(":")
    trio.run(main, host, int(port))
