"""Compare purerpc's server with rusd's gRPC engine, using a servicer that responds to Put immediately.

usage: python -m benchmarks.engines
"""

import multiprocessing
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import anyio
import attrs
import purerpc.server
import trio

import rusd
from benchmarks.generator import build
from etcdpb import rpc_grpc, rpc_pb2
from rusd.base.logs import make_logger
from rusd.rpc.grpc import Registry
from rusd.rpc.grpc.purerpc_adapter import add_service
from rusd.rpc.net import ConnectionLimits, Flusher, Server

HOST = "127.0.0.1"
ALTERNATIONS = 5


class FixedResponse(rpc_grpc.KVServicer):
    """A KV service that stores nothing."""

    async def Put(self, request: Any) -> rpc_pb2.PutResponse:  # noqa: N802 - the name in etcd's API
        """Respond immediately."""
        return rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(revision=1))


async def serve_with_purerpc(report: Connection) -> None:
    """Do what ``purerpc.Server.serve_async`` does, but listen only on the loopback interface."""
    service = FixedResponse().service
    listener = await anyio.create_tcp_listener(local_host=HOST)
    report.send(listener.extra(anyio.abc.SocketAttribute.local_port))
    await listener.serve(purerpc.server.ConnectionHandler({service.name: service}, purerpc.Server()))


async def serve_with_rusd(report: Connection) -> None:
    """Serve the same servicer through the adapter."""
    registry, environment = Registry(), rusd.real_environment()
    add_service(registry, FixedResponse().service)
    listener = await environment.transport.listen(HOST, 0)
    report.send(listener.address[1])
    log = make_logger(environment.log_sink, environment.clock, level="error")
    await Server(registry, None, environment, log, ConnectionLimits(), Flusher()).serve(listener)


@attrs.frozen
class _Target:
    address: str
    cpu_seconds: Callable[[], float] = time.process_time  # only the rate is shown


def main() -> None:
    """Print the median calls per second of each server, with 64 clients."""
    rates: dict[str, list[float]] = {"purerpc": [], "rusd": []}
    with tempfile.TemporaryDirectory() as folder:
        generator = build(Path(folder))
        for _ in range(ALTERNATIONS):
            for name, serve in (("purerpc", serve_with_purerpc), ("rusd", serve_with_rusd)):
                port, report = multiprocessing.Pipe()
                process = multiprocessing.Process(target=trio.run, args=(serve, report))
                process.start()
                try:
                    report.close()  # so that recv() fails if the server does
                    target = _Target(f"{HOST}:{port.recv()}")
                    rates[name].append(generator.run(target, "put", connections=64, seconds="2s").rate)
                finally:
                    process.kill()
                    process.join()
    for name, found in rates.items():
        print(f"{name}: {statistics.median(found):,.0f} calls per second")


if __name__ == "__main__":
    if sys.argv[1:]:
        sys.exit(__doc__)
    main()
