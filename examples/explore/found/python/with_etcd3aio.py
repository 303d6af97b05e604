"""Follows a key with etcd3aio."""

import asyncio
import os
import sys

from etcd3aio import Etcd3Client


async def main() -> None:
    async with Etcd3Client([os.environ["RUSD_ENDPOINT"]]) as client:
        assert client.watch is not None
        async for response in client.watch.watch("config/colour"):
            if response.canceled:
                break
            print(response.events)
    sys.exit("the watch has ended")


asyncio.run(main())
