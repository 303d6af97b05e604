"""Programs that make no call: those that only send requests, and those that can't start."""

import contextlib
import itertools
import pickle
import queue
import socket
import ssl

import pytest

from rusd.explore import ExploreError, run_test
from rusd.explore.findings.summary import describe_result
from tests.explore.programs import EtcdError, get, put
from tests.explore.simulated import pause, result_of


def wait_forever(_=None):
    while True:
        pause(0.5)


def test_a_run_does_not_wait_for_a_silent_service_if_another_one_makes_calls():
    def serve(address):
        with contextlib.suppress(EtcdError):
            get(address, "k")
        wait_forever()

    result = result_of(services=[serve, wait_forever], faults="lost")
    assert (result.findings, list(result.steady_states)) == ([], ["a"])
    assert [row.sign for row in result.rows()] == ["✓"]
    assert "b makes no call to etcd" in describe_result(result)


def test_an_actor_that_only_sends_requests_may_fail_with_an_injected_error():
    results = queue.Queue()

    def serve(address):
        try:
            results.put(put(address, "k", 1))
        except EtcdError as error:
            results.put(error)
        wait_forever()

    def ask(_):
        while results.empty():
            pause(0.1)
        if error := results.get():
            raise error

    result = result_of(ask, services=[serve], faults="lost")
    assert (result.findings, [row.sign for row in result.rows()]) == ([], ["✓"])


def test_a_service_that_keeps_failing_is_reported_with_its_output_and_no_address_advice():
    starts = itertools.count(1)

    def die(_):
        print(f"no such module, start {next(starts)}")
        raise OSError

    with pytest.raises(
        ExploreError, match=r"(\d) times with OSError\n  a  \| no such module, start \1\n"
    ) as caught:
        result_of(services=[die])
    assert "address" not in str(caught.value)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)


def handshake(address):
    with socket.create_connection((address.host, address.port)) as plain:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(plain, server_hostname=address.host).close()


@pytest.mark.parametrize(
    ("tls", "connect", "message"),
    [
        (False, handshake, "a uses TLS.* --tls"),
        (True, handshake, "a fails the TLS handshake .* ETCDCTL_CACERT"),
        (True, lambda address: get(address, "k"), "a connects without TLS"),
    ],
)
def test_a_failed_tls_handshake_is_explained(tls, connect, message):
    with pytest.raises(ExploreError, match=message):
        run_test(lambda etcd: etcd.explore(services=[connect], patience=0.2), tls=tls, remember=False)
