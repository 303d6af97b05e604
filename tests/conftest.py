"""Settings for all tests."""

import gc
import os
import signal

import pytest
from hypothesis import HealthCheck, settings

pytest_plugins = [
    f"tests.support.{name}"
    for name in ("hangs", "slow", "folder_times", "full", "systems", "tools", "browser")
]

YOUNG_OBJECTS = 30_000
"""The number of new objects between collections.  With the default of 700, they take 10% of the time."""

# A shell starts background jobs with SIGINT ignored.  The programs that the tests start would inherit that,
# and could not be interrupted.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # under nohup; children would inherit that
    signal.signal(signal.SIGHUP, lambda *_: None)

# Without this, a program that a test starts while a grpcio channel is open sometimes crashes before it runs:
# https://github.com/grpc/grpc/issues/43055
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "false"
os.environ.pop("RUSD_ETCD_BINARY", None)  # these are the tests of rusd
os.environ.pop("RUSD_MAX_CALLS", None)  # a test that needs it sets it

# By default, Hypothesis fails a test if one example takes longer than 200 ms, or if its inputs take long to
# generate.  Both happen to correct code on a busy machine.  Each run tries the same examples, so that no
# test fails by chance.  To try others, pass --hypothesis-profile=default.
settings.register_profile(
    "any speed", settings(), deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("any speed")


def pytest_collection():
    gc.disable()  # imports make many objects and little garbage


def pytest_collection_finish():
    """Hide the modules and tests from the garbage collector, whose pauses would otherwise last a second."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
    gc.enable()


@pytest.fixture
def no_collector():
    """Disable the garbage collector, so that a reference cycle stays for the test to find."""
    gc.collect()
    gc.freeze()  # so that gc.get_objects() leaves out what earlier tests created
    gc.disable()
    yield
    gc.enable()
