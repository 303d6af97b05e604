"""Follows a key with aetcd."""

import asyncio
import os
import sys

import aetcd


async def main() -> None:
    host, port = os.environ["RUSD_ENDPOINT"].split(":")
    async with aetcd.Client(host, int(port)) as client:
        async for event in await client.watch(b"config/colour"):
            print(event)
    sys.exit("the watch has ended")


asyncio.run(main())
