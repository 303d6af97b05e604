"""Fixtures for tests that run against a server, a cluster and the proxy."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from etcdpb import rpc_pb2
from tests.control.targets import TARGETS, JsonClient, started
from tests.testing.clients import Client


@pytest.fixture(scope="module", params=TARGETS)
def running_target(request: pytest.FixtureRequest) -> Iterator[Any]:
    with started(request.param) as target:
        yield target


@pytest.fixture
def other(running_target: Any) -> Iterator[Client]:
    """A client named "other"."""
    with Client(running_target.address_for("other").endpoint) as client:
        yield client


@pytest.fixture
def target(running_target: Any, other: Client) -> Iterator[Any]:
    """A server, a cluster or the proxy, with no keys and no recorded calls."""
    everything = rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    other.call("KV/DeleteRange", everything, rpc_pb2.DeleteRangeResponse)
    running_target.break_watches()
    running_target.clear_faults()  # there may have been no watch
    running_target.clear_calls()
    yield running_target
    running_target.clear_faults()


@pytest.fixture(params=[Client, JsonClient], ids=["grpc", "json"])
def worker(request: pytest.FixtureRequest, target: Any) -> Iterator[Any]:
    """A client named "worker"."""
    with request.param(target.address_for("worker").endpoints[-1]) as client:
        yield client


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool
