"""A stream's requests are read ahead while a batch is handled, up to a limit."""

import pytest
import trio.testing

from rusd.api.services.request_batches import RequestBatches
from rusd.rpc.grpc import EndOfRequests


class Requests:
    def __init__(self, channel):
        self._channel = channel

    async def receive_rest(self, take):
        async for request in self._channel:
            if not take(request):
                return request
        raise EndOfRequests


@pytest.mark.parametrize(("count", "expected"), [(3, [[0], [1, 2, 3]]), (4, [[0], [1, 2, 3], [4]])])
async def test_requests_above_the_limit_wait_for_a_later_batch(count, expected):
    send, receive = trio.open_memory_channel(count)
    batches, may_finish = [], trio.Event()

    async def handle(batch):
        batches.append(batch)
        await may_finish.wait()

    async def serve():
        with pytest.raises(EndOfRequests):
            await RequestBatches(Requests(receive), 3, int).serve(0, handle)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await trio.testing.wait_all_tasks_blocked()
        for number in range(1, count + 1):
            send.send_nowait(str(number))
        await trio.testing.wait_all_tasks_blocked()
        may_finish.set()
        await trio.testing.wait_all_tasks_blocked()
        send.close()
    assert batches == expected
