"""Random runs that check the guarantees of etcd's API.  They can find bugs that etcd has too."""

import pytest

from tests.support.task_order import seed_task_order

FEW, MANY = 2, 20


@pytest.fixture(
    params=[
        pytest.param(seed, marks=pytest.mark.full if seed < FEW else pytest.mark.long) for seed in range(MANY)
    ]
)
def seed(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> int:
    seed_task_order(request.param, monkeypatch)
    return int(request.param)
