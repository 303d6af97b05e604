# mypy: ignore-errors
"""Prints each error that aetcd passes on.  See visibility.py."""

import asyncio
import os

import aetcd


async def follow(client: aetcd.Client) -> None:
    """Watch a key until the library ends the watch."""
    try:
        async for _ in await client.watch(b"watched"):
            pass
    finally:
        print("error in watch")


async def main() -> None:
    """Read, write and renew once a second."""
    host, port = os.environ["RUSD_ENDPOINT"].split(",")[0].split(":")
    user, _, password = os.environ.get("ETCDCTL_USER", "").partition(":")
    client = aetcd.Client(host, int(port), username=user or None, password=password or None, timeout=5)
    lease = await client.lease(10)
    _following = asyncio.create_task(follow(client))  # noqa: RUF006 - the variable lives forever
    calls = {
        "read": lambda: client.get(b"key"),
        "write": lambda: client.put(b"key", b"1"),
        "lease": lease.refresh,
    }
    while True:
        for what, call in calls.items():
            try:
                if getattr(await call(), "TTL", 1) <= 0:
                    print("error in lease")
            except Exception as error:
                print("error in", what, error)
        await asyncio.sleep(1)


asyncio.run(main())
