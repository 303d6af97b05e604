"""The source address and timeouts of calls to other members."""

import sys
from contextlib import closing

import pytest

import rusd
from rusd.base.logs import make_logger
from rusd.config.gates import parse_gates
from rusd.environment import SocketTransport
from rusd.server.bootstrap.peer_calls import peer_environment, peer_timing
from rusd.testing import ListSink, local_config, make_environment


def chosen_address(urls, gates="SetMemberLocalAddr=true"):
    sink = ListSink()
    environment = make_environment(transport=SocketTransport())
    config = rusd.Config(initial_advertise_peer_urls=urls, feature_gates=parse_gates(gates))
    found = peer_environment(config, environment, make_logger(sink, environment.clock))
    lines = sink.events("setting member local address")
    assert (found.transport is not environment.transport) == bool(lines)
    return lines[0]["LocalAddr"] if lines else None


@pytest.mark.parametrize(
    ("urls", "expected"),
    [
        ("http://10.1.2.3:2380", "10.1.2.3"),
        ("http://127.0.0.1:2380,http://name:2380,http://10.1.2.3:2380", "10.1.2.3"),
        ("http://[fd00::1]:2380", "fd00::1"),
        ("http://0.0.0.0:2380,http://[::1]:2380,http://localhost:2380", None),
    ],
)
def test_the_first_advertised_address_of_a_real_network_is_chosen(urls, expected):
    assert chosen_address(urls) == expected
    assert chosen_address(urls, gates="") is None


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")
async def test_connections_come_from_the_local_address():
    transport = SocketTransport(local_address="127.0.0.7")
    with (
        closing(await transport.listen("127.0.0.1", 0)) as listener,
        closing(await transport.connect(*listener.address)),
        closing(await listener.accept()) as accepted,
    ):
        assert accepted.peer.startswith("127.0.0.7:")


def test_the_connect_timeout_is_one_second_more_than_the_election_timeout():
    assert peer_timing(local_config(election_timeout=10_000)).connect_timeout == 11
