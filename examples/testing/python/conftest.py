"""The two fixtures that the recipes use.  Change ``start`` so that it starts your program."""

import time
from contextlib import ExitStack

import pytest
from client import Client


@pytest.fixture
def start():
    """A function that runs a program until the test ends.  It takes a server, a cluster or an address."""
    with ExitStack() as stack:

        def start(kind, address, **options):
            client = Client(address.env)
            stack.callback(client.close)
            program = kind(client, **options)
            program.start()
            stack.callback(program.stop)
            return program

        yield start


@pytest.fixture
def eventually():
    """A function that polls until a condition is true, and fails the test after 5 s."""

    def eventually(condition):
        __tracebackhide__ = True
        deadline = time.monotonic() + 5
        while not condition():
            assert time.monotonic() < deadline, "the condition is still false after 5 s"
            time.sleep(0.01)

    return eventually
