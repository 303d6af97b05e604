"""Running several calls at the same time."""

from functools import partial
from typing import Any

import pytest
import trio

from rusd.base.tasks.together import first, gather, wait_any, with_background


async def result_after(seconds: float, result: int | None) -> int | None:
    await trio.sleep(seconds)
    return result


async def test_results_are_in_the_order_of_the_calls(autojump_clock: Any) -> None:
    start = trio.current_time()
    assert await gather(partial(result_after, seconds, seconds) for seconds in (3, 1, 2)) == [3, 1, 2]
    assert trio.current_time() - start == 3
    assert await gather([]) == []


async def test_first_returns_the_first_result_and_cancels_the_others(autojump_clock: Any) -> None:
    start = trio.current_time()
    assert await first([partial(result_after, 1, None), partial(result_after, 2, 0), trio.sleep_forever]) == 0
    assert trio.current_time() - start == 2
    assert await first([partial(result_after, 1, None)]) is None


async def test_wait_any_returns_when_the_first_call_does(autojump_clock: Any) -> None:
    start = trio.current_time()
    await wait_any(trio.sleep_forever, partial(trio.sleep, 2), partial(trio.sleep, 1))
    assert trio.current_time() - start == 1


async def test_background_work_is_cancelled_when_the_work_is_done(autojump_clock: Any) -> None:
    assert await with_background(trio.sleep_forever, partial(result_after, 1, 5)) == 5

    async def fail() -> None:
        raise KeyError("key")

    with pytest.raises(KeyError):
        await with_background(trio.sleep_forever, fail)
