"""The fault proxy with stale reads, to test whether the checks notice outdated values.

``rusd chaos --stale-reads`` puts it in front of the client port of one member, and the result must be FAIL.
"""

import random

import attrs
import trio

from rusd.base.logs import make_logger
from rusd.config import Url
from rusd.environment import Environment
from rusd.testing.proxy.grpc_proxy import Proxy

from .client import Address, Silence


async def serve_stale_reads(
    environment: Environment,
    target: Address,
    rng: random.Random,
    share: float = 0.1,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run a proxy for ``target`` that answers some linearizable reads with stale data, until cancelled.

    ``share`` is the fraction of reads that are affected.  ``task_status`` receives the proxy's port.
    """
    log = make_logger(Silence(), environment.clock)
    listener = await environment.transport.listen("127.0.0.1", 0)
    async with trio.open_nursery() as nursery:
        upstream = Url("http", target.host, target.port)
        proxy = Proxy([upstream], attrs.evolve(environment, random=rng), log, nursery)
        proxy.stale_reads.begin(share)
        await nursery.start(proxy.serve, listener)
        task_status.started(listener.address[1])
