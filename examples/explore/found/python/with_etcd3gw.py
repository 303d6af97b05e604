"""Follows a key with etcd3gw (`watch`), or adds one to n under its lock (`lock`)."""

import os
import sys

import etcd3gw

host, port = os.environ["RUSD_ENDPOINT"].split(":")
client = etcd3gw.client(host, int(port), api_path="/v3/")

if sys.argv[1] == "watch":
    events, _ = client.watch("config/colour")
    for event in events:
        print(event)
    sys.exit("the watch has ended")

with client.lock("n"):
    client.put("n", str(int(client.get("n")[0]) + 1))
