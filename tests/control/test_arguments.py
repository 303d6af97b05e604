"""Invalid arguments raise an error that explains the fix."""

import math
from typing import Any

import pytest

from tests.control.targets import Proxied


@pytest.mark.parametrize("wrong", ["1", None, True, -1, math.nan, 10**400], ids=lambda each: str(each)[:5])
def test_all_durations_are_validated_the_same_way(target: Any, wrong: Any) -> None:
    saved = target.checkpoint() if not isinstance(target, Proxied) else None
    with target.hold("write") as held:
        commands = [lambda seconds: target.delay("write", seconds), held.wait, held.release]
        if saved is not None:
            commands += [target.advance, target.lose_leader, lambda it: target.restore(saved, until_quiet=it)]
        for command in commands:
            with pytest.raises(ValueError, match=r"must be a (finite )?number of seconds"):
                command(wrong)


@pytest.mark.parametrize("wrong", [-1, "1", 1.5])
def test_a_revision_is_checked(target: Any, wrong: Any) -> None:
    with pytest.raises(ValueError, match=r"revision must be .* \(0 means the current revision\)"):
        target.compact(wrong)


def test_applied_must_be_a_bool(target: Any) -> None:
    with pytest.raises(ValueError, match="applied must be True or False, not 'no'"):
        target.fail("write", "no leader", applied="no")


def test_a_delay_can_be_infinite(target: Any) -> None:
    target.delay("write", math.inf)
    assert "delay by inf s" in target.timeline
