"""Lets tests inject errors and delays into a server, and control its time, quota, history and leadership.

===========  ===================================================================
faults       the entry point for fault injection.  Start reading here
plans        planned errors, delays and holds
interceptor  records each call, and injects outages and planned faults
calls        recorded calls with their client and keys; see also ``awaited_calls``
selection    filters that choose which calls a fault affects
arguments    argument validation
addresses    per-client addresses, and their ``connections``
outages      periods when clients can't use the server; see also ``leaderless``
logins       issued auth tokens, and test users
holds        blocks calls and events until the test releases them
handlers     fault injection for unary calls
streams      fault injection for streams and watch events; see also ``range_streams``
renewals     lease keep-alive streams
hints        warnings about faults that may have tested nothing
timeline     the record of calls, events, leases and actions, and its ``entries``
describing   formats the timeline as text and JSON; see also ``values``
page         the timeline in a browser, with each server's ``status``
kubernetes   decodes Kubernetes objects from keys and values
errors       looks up etcd's errors by message
methods      looks up etcd's methods by name
clock        a lease clock that tests can advance
server       all other commands for a running server
gofail       the HTTP interface for ``crash_points``, where a member crashes or sleeps
data         direct key access and checkpoints, on a ``backend`` such as ``server_backend``
leases       lease snapshots and filters; see also ``watches``
commands     the list of all commands, built from the types in ``declarations``
api          the HTTP API of ``--control``, with ``routes``, ``requests``, ``wire`` and ``handles``
===========  ===================================================================

:mod:`rusd.testing` offers these features to Python tests.  :mod:`rusd.testing.proxy` adds them to any etcd.
"""

from rusd.control.calls import SeenCall
from rusd.control.clock import LeaseClock
from rusd.control.errors import find_error
from rusd.control.faults import ControlHooks, Faults
from rusd.control.server import Control
from rusd.control.timeline import Timeline

__all__ = ["Control", "ControlHooks", "Faults", "LeaseClock", "SeenCall", "Timeline", "find_error"]
