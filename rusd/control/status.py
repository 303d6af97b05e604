"""What the timeline page shows about a server and its test, beyond the calls and the data."""

from collections.abc import Sequence
from typing import Literal, NamedTuple


class Status(NamedTuple):
    """The state of a server, a cluster member or the proxy.

    ``is_cut_off`` is true if a link to another member is cut.  ``faults`` describes the active faults that
    :class:`~.faults.Faults` doesn't manage and that ``clear_faults`` ends, such as planned crashes.
    """

    name: str = ""
    state: Literal["running", "leader", "paused", "stopped", "removed"] = "running"
    is_cut_off: bool = False
    faults: Sequence[str] = ()


class FailureDetails(NamedTuple):
    """Why a test has failed, and its ``file:line``.  The message may contain values and secrets."""

    message: str = ""
    location: str = ""
