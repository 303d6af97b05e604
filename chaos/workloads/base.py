"""The workload interface."""

import random
from collections.abc import Awaitable, Callable

import attrs

from ..clients.session import Session
from ..members.security import Right

Play = Callable[[Session, random.Random], Awaitable[None]]
"""Runs one client until it is cancelled.

It must make all random choices with the given generator, so that a seed always produces the same requests.
"""


@attrs.frozen
class Workload:
    """A group of clients that all run the function ``play`` concurrently.

    ``clients`` is how many there are.  With access control, they log in as a user with the permissions in
    ``rights``.  ``needs_users`` says whether the workload requires access control.
    """

    name: str
    summary: str
    clients: int
    play: Play
    rights: tuple[Right, ...]
    needs_users: bool = False
