"""Checkpoints of much data."""

from unittest.mock import patch

import pytest
import trio

from rusd.control.data import Checkpoint, Exclusion, restore_once
from rusd.control.server_backend import ServerBackend
from rusd.server.server import serve
from rusd.store.mvcc.requests import WideTxn
from rusd.testing import local_config, make_environment
from rusd.testing.garbage import free_data


async def test_a_large_restore_is_built_and_decoded_in_steps_but_is_one_revision() -> None:
    saved = Checkpoint({b"%d" % number: (b"v", 0) for number in range(5000)}, {}, Exclusion())
    async with serve(local_config(), make_environment()) as server, trio.open_nursery() as nursery:
        context = server.components.context
        backend = ServerBackend(context, server.components.services.lease)
        with patch.object(context.replica, "propose", wraps=context.replica.propose) as propose:
            nursery.start_soon(restore_once, backend, saved)
            iterations = 0
            while not propose.called:
                iterations += 1
                await trio.lowlevel.checkpoint()
        assert iterations >= 10
        assert isinstance(propose.call_args.args[1], WideTxn)
    assert (context.machine.store.key_count, context.machine.store.current_revision) == (5000, 2)


async def test_a_restore_that_outlasts_its_server_does_not_take_the_freed_store_for_empty() -> None:
    async with serve(local_config(), make_environment()) as server:
        backend = ServerBackend(server.components.context, server.components.services.lease)
        await restore_once(backend, Checkpoint({b"k": (b"v", 0)}, {}, Exclusion()))
    await free_data(server)
    with pytest.raises(ValueError, match="server stopped"):
        await restore_once(backend, Checkpoint({}, {}, Exclusion()))
