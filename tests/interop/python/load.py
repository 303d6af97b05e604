"""Makes many calls on one grpcio channel: ``load.py host:port``.  ../test_load.py describes the commands."""

import asyncio
import base64
import json
import sys
from collections import Counter
from contextlib import suppress
from typing import Any

import grpc


async def finish(call: Any, kind: str, request: bytes) -> int:
    """Drive a call until it ends, and return its status code."""
    with suppress(grpc.RpcError, asyncio.CancelledError, asyncio.InvalidStateError):
        if kind == "call":
            await call
        elif kind == "abandon":
            await call.wait_for_connection()
            call.cancel()
        else:
            await call.write(request)
            async for _ in call:
                if kind == "converse":
                    await call.write(request)
    code = await call.code()
    if code is grpc.StatusCode.UNKNOWN:
        print(await call.details(), file=sys.stderr)  # pytest shows it if the test fails
    return int(code.value[0])


async def main(target: str) -> None:
    """Execute the commands from standard input."""
    options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
    calls: list[tuple[Any, asyncio.Task[int]]] = []
    async with grpc.aio.insecure_channel(target, options) as channel:
        while line := await asyncio.to_thread(sys.stdin.readline):
            order = json.loads(line)
            codes: Counter[int] = Counter()
            if order["do"] == "cancel":
                for call, _ in calls:
                    call.cancel()
            elif order["do"] == "wait":
                codes.update([await task for _, task in calls])
                calls.clear()
            else:
                request = base64.b64decode(order["request"])
                for _ in range(order["count"]):
                    if order["do"] == "call":
                        call = channel.unary_unary(order["path"])(request, timeout=order["seconds"])
                    else:
                        call = channel.stream_stream(order["path"])(timeout=order["seconds"])
                    calls.append((call, asyncio.create_task(finish(call, order["do"], request))))
            print(json.dumps(codes), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
