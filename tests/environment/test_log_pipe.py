"""A log whose reader has stopped reading."""

import json
import os
import socket

import pytest

from rusd.base.logs import make_logger
from rusd.environment import LogOutputs
from rusd.testing import ManualClock

ENDS = {
    "pipe": os.pipe,
    "terminal": os.openpty,
    "socket": lambda: [end.detach() for end in socket.socketpair()],
}


@pytest.mark.parametrize("kind", ENDS)
def test_unread_lines_are_queued_and_then_dropped_and_counted(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if kind == "terminal" and not os.path.exists("/proc/self/fd"):
        pytest.skip("needs /proc")
    near, far = ENDS[kind]()
    with open(near, "rb") as reader, open(far, "w", encoding="utf-8") as writer, LogOutputs() as outputs:
        monkeypatch.setattr("sys.stderr", writer)
        log = make_logger(outputs, ManualClock())
        for number in range(100):
            log.info("filler", number=number, text="x" * 20_000)
        assert os.get_blocking(far)
        seen = [json.loads(reader.readline()) for _ in range(50)]
        while "count" not in seen[-1]:
            if seen[-1]["msg"] == "next" or len(seen) == 50:
                log.fatal("next")  # this level is not sampled
            seen.append(json.loads(reader.readline()))
    assert [each["number"] for each in seen if "number" in each] == list(range(100 - seen[-1]["count"]))
