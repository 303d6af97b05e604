"""A server, a cluster and the proxy in front of a real etcd, each with its timeline page."""

from contextlib import ExitStack

import pytest

from rusd.testing import Cluster, Etcd
from rusd.testing.real_etcd import RealEtcd
from tests.support.client import Client
from tests.support.tools import etcd_binary

SERVERS = {
    "server": lambda: Etcd(frozen_time=True, bcrypt_cost=4),
    "cluster": lambda: Cluster(3, frozen_time=True),
    "real cluster": lambda: Cluster(
        3, etcd_binary=str(etcd_binary()), heartbeat_interval=50, election_timeout=500
    ),
    "proxy": lambda: RealEtcd(str(etcd_binary("etcd"))),
}


@pytest.fixture
def kind():
    return "server"


@pytest.fixture
def server(kind):
    with SERVERS[kind]() as server:
        yield server


@pytest.fixture
def connect(server):
    """Return a new client, which has a name if one is given."""
    first = server[0] if isinstance(server, Cluster) else server
    with ExitStack() as stack:
        yield lambda name=None: stack.enter_context(
            Client(server.address_for(name).endpoint if name else first.endpoint)
        )
