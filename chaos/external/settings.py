"""The settings of a run on the user's cluster."""

import re
from collections.abc import Sequence

import attrs

from rusd.config import Url
from rusd.environment import Environment

from ..clients.client import Credentials
from ..workloads import Workload
from .scripts import ExternalFault

_LONG_PASSWORD = 8


@attrs.frozen
class Settings:
    """The settings of a run.  Times are in seconds.

    Without a ``duration``, each fault hits each member once, and then the leader.  ``hold`` is how long a
    fault lasts, and ``recovery`` is how long the members may take to respond afterwards.  ``members`` is the
    number of members that the user expects, or 0.  All of the run's keys start with ``prefix``.
    """

    urls: Sequence[Url]
    credentials: Credentials
    environment: Environment
    faults: Sequence[ExternalFault]
    workloads: Sequence[Workload]
    seed: int
    duration: float | None = None
    members: int = 0
    prefix: str = "rusd-chaos/"
    rate: float = 60.0
    hold: float = 5.0
    recovery: float = 60.0
    command: str = ""
    """The ``rusd chaos`` command line that repeats this run."""
    allowed: Sequence[str] = ()
    """The known etcd bugs that the user accepts."""


def without_password(text: str, credentials: Credentials) -> str:
    """Mask the password in ``text``.

    A short password such as "etcd" may also be an ordinary word, so it is masked only after the user name and
    a colon, or after the word "password".
    """
    if not credentials.password:
        return text
    signs = rf"(?:{re.escape(credentials.user)}:|(?i:password)[=: ]+)['\"]?"
    before = signs if len(credentials.password) < _LONG_PASSWORD else ""
    return re.sub(f"({before}){re.escape(credentials.password)}", r"\1***", text)
