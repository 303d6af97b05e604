"""Show how python-etcd3 reports a write that times out: ``timed_out.py http://HOST:PORT KEY``.

Each line on standard input starts the next step: the write, and a check of whether it was applied.
"""

import sys

import etcd3

host, _, port = sys.argv[1].removeprefix("http://").rpartition(":")
key = sys.argv[2]
client = etcd3.client(host, int(port), timeout=60)
client.get(key)
print("connected", flush=True)
input()
try:
    client.put(key, "1")
    print("no error", flush=True)
except etcd3.exceptions.ConnectionFailedError as error:
    cause = error.__context__
    print(f"ConnectionFailedError: {cause.code().name}: {cause.details()}", flush=True)
input()
print(client.get(key)[0].decode())
