"""Sends the load of ../test_large_messages.py: ``large_messages.py CLIENT host port``.

Run it in the environment of that client, which is the only one that it imports.
"""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor, wait

VALUES = {f"large/{number}": bytes([number]) * 1_000_000 for number in range(40)}
TTL = 10
RENEWAL_SECONDS = 0.25


def send_from_threads(put_and_get, renew):
    """Run ``put_and_get`` for all values at once.  Call ``renew`` meanwhile, and once more at the end."""
    with ThreadPoolExecutor(len(VALUES)) as pool:
        calls = [pool.submit(put_and_get, key, value) for key, value in VALUES.items()]
        while wait(calls, RENEWAL_SECONDS).not_done:
            assert renew() == TTL, "the lease is lost"
    assert [call.result() for call in calls] == list(VALUES.values())
    assert renew() == TTL, "the lease is lost"


def with_etcd3(host, port):
    import etcd3

    def put_and_get(key, value):
        client.put(key, value)
        return client.get(key)[0]

    client = etcd3.client(host, port, grpc_options=[("grpc.enable_http_proxy", 0)])
    lease = client.lease(TTL)
    send_from_threads(put_and_get, lambda: lease.refresh()[0].TTL)


def with_etcd3gw(host, port):
    import etcd3gw

    def put_and_get(key, value):
        client.put(key, value)
        return client.get(key)[0]

    client = etcd3gw.client(host, port)
    send_from_threads(put_and_get, client.lease(TTL).refresh)


async def send_from_tasks(put_and_get, renew):
    """Do the same as :func:`send_from_threads`, with async functions."""
    calls = asyncio.gather(*(put_and_get(key, value) for key, value in VALUES.items()))
    while not (await asyncio.wait([calls], timeout=RENEWAL_SECONDS))[0]:
        assert await renew() == TTL, "the lease is lost"
    assert calls.result() == list(VALUES.values())
    assert await renew() == TTL, "the lease is lost"


async def with_aetcd(host, port):
    import aetcd

    async def put_and_get(key, value):
        await client.put(key.encode(), value)
        return (await client.get(key.encode())).value

    async def renew():
        return (await lease.refresh()).TTL

    async with aetcd.Client(host, port, options={"grpc.enable_http_proxy": 0}) as client:
        lease = await client.lease(TTL)
        await send_from_tasks(put_and_get, renew)


async def with_purerpc(host, port):
    import purerpc

    from etcdpb import rpc_grpc, rpc_pb2

    async def put_and_get(key, value):
        await kv.Put(rpc_pb2.PutRequest(key=key.encode(), value=value))
        return (await kv.Range(rpc_pb2.RangeRequest(key=key.encode()))).kvs[0].value

    async def one_renewal():
        yield rpc_pb2.LeaseKeepAliveRequest(ID=1)

    async def renew():
        (response,) = [each async for each in leases.LeaseKeepAlive(one_renewal())]
        return response.TTL

    async with purerpc.insecure_channel(host, port) as channel:
        kv, leases = rpc_grpc.KVStub(channel), rpc_grpc.LeaseStub(channel)
        await leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(ID=1, TTL=TTL))
        await send_from_tasks(put_and_get, renew)


if __name__ == "__main__":
    name, host, port = sys.argv[1:]
    if coroutine := globals()[f"with_{name}"](host, int(port)):
        asyncio.run(coroutine)
    print("ok large messages")
