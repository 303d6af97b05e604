"""The port ranges from which servers pick a free port."""

import itertools

import pytest

from rusd.environment.system.ports import PORTS
from rusd.testing.ports import share_of_ports


def share(worker, workers):
    return share_of_ports({"PYTEST_XDIST_WORKER": worker, "PYTEST_XDIST_WORKER_COUNT": workers})


def test_pytest_workers_never_choose_the_same_port():
    shares = [share(f"gw{number}", "4") for number in range(4)]
    assert list(itertools.chain(*shares)) == list(range(*PORTS))


@pytest.mark.parametrize(("worker", "workers"), [("gw4", "4"), ("gw999", "1000"), ("gw0", "0"), ("main", "")])
def test_any_process_has_enough_ports(worker, workers):
    assert len(share(worker, workers)) > 500
