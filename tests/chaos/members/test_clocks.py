"""A member's clocks are skewed as requested, and the lease check allows for the skew."""

import time
from pathlib import Path

import pytest

from chaos.checkers.judge import judge
from chaos.history import Fault, Skew
from chaos.members.clocks import Clocks
from chaos.members.clocks.sitecustomize import SkewedClock
from tests.chaos.checkers.test_lease_and_lock_checkers import LEASE, leased


def test_clocks_jump_run_fast_and_never_go_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    monkeypatch.setattr(time, "time", lambda: now + 1000)
    clocks, inside = Clocks(tmp_path), SkewedClock(tmp_path / "clock")

    def after(seconds: float) -> tuple[float, float]:
        nonlocal now
        now += seconds
        return inside.monotonic(), inside.time()

    clocks.skew(5, rate=2.0, jump=10.0)
    assert not clocks.has_obeyed
    assert after(0)[0] == 100
    assert clocks.has_obeyed
    assert after(1) == (112, 1112)
    assert after(9) == (125, 1125)
    clocks.skew(5, wall_jump=-60.0)
    assert after(1) == (126, 1066)
    assert after(5) == (131, 1131)
    clocks.skew(5, jump=10.0)
    assert after(6) == (137, 1137)  # The member was paused until the skew was over.
    assert not clocks.has_obeyed


@pytest.mark.parametrize(
    ("skew", "lived", "passes"),
    [
        (Skew(0, 0, 3), 6, False),  # only the wall clock was wrong
        (Skew(0, 0, 3, jump=3), 6, True),
        (Skew(0, 0, 3, jump=3), 3, False),
        (Skew(0, 0, 3, rate=2), 6, True),
        (Skew(0, 0, 3, rate=1.1), 6, False),
        (Skew(0, 50, 53, jump=3), 6, False),
        (Skew(0, 0, 16, rate=0.5), 25, True),
        (Skew(0, 0, 16, rate=0.9), 25, False),
    ],
)
def test_a_lease_may_be_off_by_as_much_as_the_clock(skew: Skew, lived: float, passes: bool) -> None:
    model = leased(ttl=10)
    model.expire(LEASE, after=lived)
    history = model.history()
    history.records += [skew, Fault("clock", skew.begun, skew.ended)]
    assert judge(history).passed == passes
