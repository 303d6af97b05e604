"""Follows a key with etcd-client-py, which wraps Rust's etcd-client."""

import asyncio
import os
import sys

from etcd_client import Client


async def main() -> None:
    async with Client([os.environ["ETCDCTL_ENDPOINTS"]]).connect() as etcd:
        async for event in etcd.watch(b"config/colour"):
            print(event)
    sys.exit("the watch has ended")


asyncio.run(main())
