"""Which results are plotted."""

from benchmarks.plot import select
from benchmarks.readings import Better, Series


def series(row: str, measure: str = "calls") -> Series:
    return Series("Calls", row, measure, "/s", Better.HIGHER, {"etcd": [1.0], "rusd": [2.0]})


def test_calls_of_real_clients_are_preferred_and_everything_else_is_left_out() -> None:
    real = series("PUT 1x1, deadline and token")
    leader = series("cluster: GET 64x1 through the leader")
    others = [series("PUT 1x1"), series("PUT 1x1", "p99"), series("lease grant 1x1"), series("idle")]
    for order in ([*others, real, leader], [real, leader, *others]):
        assert select(order) == {
            "PUT": {"1x1": {"calls": real}},
            "cluster: GET": {"64x1 through the leader": {"calls": leader}},
        }
