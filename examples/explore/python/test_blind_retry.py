"""``applied``: a write that timed out may have been applied, so repeating it counts twice."""

import uuid
from base64 import b64encode
from contextlib import suppress

import etcd3gw
from etcd3gw.exceptions import Etcd3Exception


def increment(address):
    client = etcd3gw.client(address.host, address.port, api_path="/v3/")
    while True:
        with suppress(Etcd3Exception):
            (n,) = client.get("n")
            if client.replace("n", n, str(int(n) + 1)):
                return


def increment_repaired(address):
    """Write a receipt with the number.  A second attempt finds it, and changes nothing."""
    client = etcd3gw.client(address.host, address.port, api_path="/v3/")
    receipt = encoded(f"receipts/{uuid.uuid4()}")
    while True:
        with suppress(Etcd3Exception):
            (n,) = client.get("n")
            txn = {
                "compare": [
                    {"key": encoded("n"), "target": "VALUE", "value": encoded(n.decode())},
                    {"key": receipt, "target": "VERSION", "version": 0},
                ],
                "success": [
                    {"request_put": {"key": encoded("n"), "value": encoded(str(int(n) + 1))}},
                    {"request_put": {"key": receipt}},
                ],
                "failure": [{"request_range": {"key": receipt}}],
            }
            answer = client.transaction(txn)
            if answer.get("succeeded") or answer["responses"][0]["response_range"].get("kvs"):
                return


def encoded(text):
    return b64encode(text.encode()).decode()


def count_to_two(etcd, worker):
    etcd.put("n", "0")
    etcd.explore(worker, worker)
    n = int(etcd.get("n"))
    assert n == 2, f"Two increments gave {n}"


def test_bug(etcd):
    count_to_two(etcd, increment)


def test_repaired(etcd):
    count_to_two(etcd, increment_repaired)
