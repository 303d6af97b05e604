"""A server that is stopped and started again within its process."""

import socket

import pytest
import trio

from rusd.base.logs import make_logger
from rusd.server.restarts import serve_restartable
from rusd.testing import local_config, make_environment
from tests.support.calls import connected


async def test_a_server_keeps_its_port_and_its_data_in_memory_however_it_is_restarted():
    environment = make_environment()
    log = make_logger(environment.log_sink, environment.clock)

    async def kill_and_start():
        await running.kill()
        for url in (*first.client_urls, *first.peer_urls):
            with socket.socket() as client, pytest.raises(ConnectionRefusedError):
                client.connect(("127.0.0.1", int(url.rpartition(":")[2])))
        await running.drain()  # there is nothing to wait for
        await running.start()

    async def kill_while_starting():
        await running.kill()
        with trio.move_on_after(0):
            await running.start()
        await kill_and_start()

    with trio.fail_after(100):
        async with serve_restartable(local_config(), environment, log) as running:
            first = running.server
            for revision, restart in enumerate((running.restart, kill_and_start, kill_while_starting) * 2, 2):
                before = running.components
                await restart()
                assert running.components is not before
                async with connected(first, environment) as etcd:
                    assert await etcd.put(b"k") == revision
            await running.kill()  # the block can end while the server is down
