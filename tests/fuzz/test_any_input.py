"""Run each target under hypothesis for a few seconds.  ``campaign.py`` runs them for longer."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.fuzz.targets import TARGETS

EXAMPLES = {"requests": 1000}

# Half of the bytes are small, since small ones choose the common instructions.
inputs = st.one_of(
    st.binary(max_size=300),
    st.lists(st.one_of(st.integers(0, 31), st.integers(0, 255)), min_size=4, max_size=400).map(bytes),
)


@pytest.mark.full
@pytest.mark.parametrize("name", list(TARGETS))
def test_no_input_breaks_the_target(name: str) -> None:
    target = TARGETS[name].run

    @settings(
        max_examples=EXAMPLES.get(name, 600),
        derandomize=True,
        database=None,
        suppress_health_check=list(HealthCheck),
    )
    @given(inputs)
    def check(data: bytes) -> None:
        target(data)

    check()
