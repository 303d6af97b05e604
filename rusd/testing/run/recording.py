"""Makes an ``etcd`` started under ``rusd run --verbose`` report its last writes when it exits."""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import trio

from rusd.control.faults import Faults
from rusd.control.objects import object_lines
from rusd.environment import Hooks, RealClock
from rusd.rpc.grpc import Method


class Recorder(Hooks):
    """Hooks that record a server's writes, and report the most recent ones when it exits.

    The report is a line of JSON that is appended to the file ``path``.  It contains the server's working
    folder and the writes.  ``last`` is the maximum number of writes to include.
    """

    def __init__(self, path: str, last: int) -> None:
        self._path = path
        self._last = last
        self._faults = Faults(RealClock(), max_calls=0)  # the report needs only the timeline

    def wrap_handler(self, method: Method) -> Callable[..., Any]:
        """Wrap a handler so that its calls are recorded, if the method can write.

        Other methods are not recorded, because a test that polls would push the writes out of the timeline.
        """
        can_write = method.path.endswith(("KV/Put", "KV/DeleteRange", "KV/Txn"))
        return self._faults.wrap(method, method.handler) if can_write else method.handler

    def begin_serving(self, nursery: trio.Nursery) -> None:
        """Start a task that writes the report when ``nursery`` is cancelled."""
        self._faults.begin_serving(nursery)
        nursery.start_soon(self._report_at_end, name="report the last writes")

    async def _report_at_end(self) -> None:
        with suppress(OSError), open(self._path, "ab", buffering=0) as file:  # noqa: ASYNC230 - once
            folder = os.getcwd()
            try:
                await trio.sleep_forever()
            finally:
                if lines := object_lines(self._faults.timeline.entries(), last=self._last):
                    file.write(json.dumps([folder, lines]).encode() + b"\n")
