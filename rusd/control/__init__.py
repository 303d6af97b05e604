"""Steering a running server: errors and delays on demand, and time, quota, history and leadership.

===========  ===================================================================
faults       errors and delays that a server's calls meet
errors       etcd's errors by their text
methods      etcd's methods by their names
clock        a clock for leases that can be moved
server       everything else that can be done to a running server
proxy        the same before any etcd, as far as that is possible
http_proxy   the requests through the proxy that are not gRPC
stale_reads  earlier answers that the proxy repeats
api          the HTTP API of ``--control``
===========  ===================================================================

:mod:`rusd.testing` offers this to tests in Python.
"""

from rusd.control.clock import LeaseClock
from rusd.control.errors import find_error
from rusd.control.faults import ControlHooks, Faults, SeenCall
from rusd.control.server import Control

__all__ = ["Control", "ControlHooks", "Faults", "LeaseClock", "SeenCall", "find_error"]
