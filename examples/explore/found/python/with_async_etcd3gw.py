"""Follows a key with async-etcd3gw (`watch`), or adds one to n under its lock (`lock`)."""

import asyncio
import os
import sys

from async_etcd3gw import AsyncEtcd3Client


async def main() -> None:
    host, port = os.environ["RUSD_ENDPOINT"].split(":")
    client = AsyncEtcd3Client(host=host, port=int(port), api_path="/v3/")
    if sys.argv[1] == "watch":
        events, _ = await client.watch("config/colour")
        async for event in events:
            print(event)
        sys.exit("the watch has ended")
    async with await client.lock("n"):
        (n,) = await client.get("n")
        await client.put("n", str(int(n) + 1))
    await client.close()


asyncio.run(main())
