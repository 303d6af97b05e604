# mypy: ignore-errors
"""What Patroni's main loop does with etcd: read the cluster and, as a `member`, announce itself."""

import inspect
import os
import sys
import time

from patroni.dcs.etcd3 import Etcd3

config = {
    "hosts": os.environ["RUSD_ENDPOINT"].split(","),
    "use_proxies": True,
    "namespace": "/service/",
    "scope": "demo",
    "name": "node1",
    "ttl": 20,
    "retry_timeout": 3,
    "loop_wait": 1,
}
if "ETCDCTL_USER" in os.environ:
    config["username"], config["password"] = os.environ["ETCDCTL_USER"].split(":", 1)
if "mpp" in inspect.signature(Etcd3).parameters:
    from patroni.postgresql.mpp import get_mpp

    dcs = Etcd3(config, get_mpp({}))
else:
    dcs = Etcd3(config)

while True:
    try:
        leader = dcs.get_cluster().leader
        print("leader:", leader and leader.name)
        if sys.argv[1] == "member":
            print("announced:", dcs.touch_member({"state": "running", "role": "replica"}))
    except Exception as error:
        print(repr(error))
    time.sleep(config["loop_wait"])
