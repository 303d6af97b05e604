"""One of several replicas publishes the time before which logs may be removed.

The program exits at any error, and its supervisor starts it again.
"""

import base64
import contextlib
import http.client
import json
import os
import sys
import time
import urllib.request

ETCD = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
FAILURES = (OSError, ValueError, http.client.HTTPException)
RETENTION_SECONDS = 7 * 24 * 3600


def encode(text):
    return base64.b64encode(text.encode()).decode()


def post(path, body):
    with urllib.request.urlopen(f"{ETCD}/v3/{path}", json.dumps(body).encode(), 8) as response:
        answer = json.load(response)
    if "error" in answer:
        raise ConnectionError(answer["error"])
    return answer.get("result", answer)


def serve(name, lease):
    key, me = encode("retention/owner"), encode(f"{name} {lease}")
    claim = {
        "compare": [{"key": key, "target": "CREATE", "result": "EQUAL", "create_revision": 0}],
        "success": [{"request_put": {"key": key, "value": me, "lease": lease}}],
    }
    mine = {"key": key, "target": "VALUE", "result": "EQUAL", "value": me}
    leading = False
    while True:
        if not leading and post("kv/txn", claim).get("succeeded"):
            leading = True
            print(f"{name} leads", flush=True)
        if leading:
            mark = encode(str(int(time.time()) - RETENTION_SECONDS))
            write = {"request_put": {"key": encode("retention/watermark"), "value": mark}}
            if not post("kv/txn", {"compare": [mine], "success": [write]}).get("succeeded"):
                raise ConnectionError("no longer the owner")
        time.sleep(2)
        if int(post("lease/keepalive", {"ID": lease}).get("TTL", 0)) <= 0:
            raise ConnectionError("the lease has expired")


def main(name):
    lease = None
    try:
        lease = post("lease/grant", {"TTL": 10})["ID"]
        serve(name, lease)
    except FAILURES as error:
        print(f"{name} stops: {error}", file=sys.stderr, flush=True)
    if lease is not None:
        # This only speeds up the handover. If it fails, the lease runs out.
        with contextlib.suppress(*FAILURES):
            post("lease/revoke", {"ID": lease})
    time.sleep(3)  # Stay below the supervisor's limit for restarts.
    sys.exit(1)


if __name__ == "__main__":
    main(sys.argv[1])
