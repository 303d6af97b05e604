"""Crash points (failpoints): named places in the code where a test can make a member crash or sleep.

Where etcd has an equivalent failpoint, the crash point has the same name.  Actions use the syntax of gofail,
the library that etcd's tests use: ``panic``, ``sleep(100)``, or ``2*off->1*sleep("1s")``.

The server calls :attr:`rusd.Environment.crash_point` at each point.  In a normal server, that hook is None.
"""

import contextlib
import os
import random
import re
import threading
import time
from collections.abc import Callable, Mapping
from difflib import get_close_matches
from functools import partial
from typing import NoReturn

import attrs
import trio

from rusd.base.durations import NANOSECONDS_PER_SECOND, parse_duration

POINTS: Mapping[str, str] = {
    "raftBeforeSave": "before a batch is written to the log, and at each heartbeat",
    "walBeforeSync": "after the batch is written, before the sync",
    "walAfterSync": "after the sync",
    "raftAfterSave": "after the batch is written and synced",
    "raftBeforeAdvance": "before Raft learns that the batch is durable",
    "raftBeforeLeaderSend": "before the leader sends messages",
    "raftAfterLeaderSend": "after the leader has sent messages",
    "raftBeforeFollowerSend": "before a non-leader sends messages",
    "raftAfterFollowerSend": "after a non-leader has sent messages",
    "raftDropHeartbeat": "when messages arrive from another member; the return action drops them",
    "beforeApplyOneEntryNormal": "before a request is applied",
    "afterApplyOneEntryNormal": "after a request is applied",
    "beforeApplyOneConfChange": "before a membership change is applied",
    "afterApplyOneConfChange": "after a membership change is applied",
    "beforeSendWatchResponse": "before a watch response with events is sent",
    "beforeAnswer": "before the response to an applied request is sent",
    "afterAnswer": "after such responses are sent over gRPC; the JSON gateway forwards them later",
    "beforeRangeStreamChunk": "before each chunk of a streamed range",
    "beforeServeHTTPLeaseRenew": "when the leader receives a lease renewal from another member",
    "beforeCheckpointInLeaseRenew": "before the leader renews a lease",
    "beforeLookupWhenLeaseTimeToLive": "before the leader looks up a lease's TTL for its own client",
    "beforeLookupWhenForwardLeaseTimeToLive": "before the leader looks up a lease's TTL for another member",
    "beforePublishing": "at startup, before the member publishes its name and URLs",
    "snapshotBeforeWrite": "before the member writes its own snapshot",
    "snapshotAfterChunk": "after each chunk of a local or received snapshot",
    "snapshotBeforeSync": "before the complete snapshot file is synced",
    "snapshotBeforeRename": "before the snapshot file is renamed to its final name",
    "snapshotBeforeDirSync": "after the rename, before the directory is synced",
    "raftBeforeWALSaveSnaphot": "before the snapshot is recorded in the log",
    "snapshotBeforeRelease": "before older snapshots and entries are deleted",
    "raftAfterWALRelease": "after older snapshots and entries are deleted",
    "defragOpenFileError": "when a defragmentation starts; the return action makes it fail",
    "defragBeforeCopy": "before a defragmentation writes its snapshot",
    "defragdbFail": "same as defragBeforeCopy; the return action makes the defragmentation fail",
    "defragBeforeRename": "before a defragmentation's snapshot file is renamed to its final name",
    "snapshotBeforeSend": "before the leader sends a snapshot",
    "snapshotAfterSend": "after the leader has sent a snapshot",
    "snapDBRenameBeforeDirSync": "before the directory with a received snapshot is synced",
    "snapDBDirSyncError": "same as snapDBRenameBeforeDirSync; the return action makes the sync fail",
    "raftBeforeSaveSnap": "before a received snapshot replaces the log",
    "raftAfterSaveSnap": "after a received snapshot has replaced the log",
    "raftBeforeApplySnap": "before Raft learns that the received snapshot is durable",
    "raftAfterApplySnap": "same as raftBeforeApplySnap",
    "applyBeforeOpenSnapshot": "before a received snapshot replaces the state",
    "applyAfterOpenSnapshot": "after a received snapshot has replaced the state",
    "compactBeforeCommitScheduledCompact": "before a compaction is applied",
    "compactAfterCommitScheduledCompact": "after a compaction is applied, before old revisions are removed",
    "compactAfterAcquiredBatchTxLock": "before each batch of old revisions is removed",
    "compactBeforeCommitBatch": "same as compactAfterAcquiredBatchTxLock",
    "compactAfterCommitBatch": "after each batch of old revisions is removed",
    "compactBeforeSetFinishedCompact": "after the last batch of old revisions is removed",
    "compactAfterSetFinishedCompact": "after the compaction has finished",
}
"""Maps each crash point's name to a description of when it is reached."""

_FAILING = frozenset({"raftDropHeartbeat", "defragOpenFileError", "defragdbFail", "snapDBDirSyncError"})
"""The points where the ``return`` action raises an :class:`OSError`.  Elsewhere it does nothing."""

_AFTER_SYNC = ("raftAfterSave", "raftBeforeAdvance")
"""The points where ``crash_at`` and ``sleep_at`` trigger only after a log write.

The server also passes these points for heartbeats, which are ignored.
"""

PANIC_STATUS = 2
"""The exit status of a process that dies at a crash point, as after a panic in Go."""

MAX_SLEEP_SECONDS = 24 * 60 * 60

_TERM = re.compile(
    r"(?:(?P<percent>\d{1,3}(?:\.\d*)?)%)?(?:(?P<times>\d{1,18})\*)?(?P<action>off|return|sleep|panic|print)"
    r'(?:\((?P<value>"[^"]*"|\d{1,18}|true|false|)\))?(?:->(?=.)|\Z)',
    re.ASCII,
)


@attrs.define
class _Term:
    """One action in a gofail expression.

    ``share`` is the probability that it fires.  ``times`` is how many more times it can fire, or None for no
    limit.
    """

    action: str
    seconds: float
    share: float
    times: int | None
    value: str = ""


@attrs.define
class Setting:
    """A crash point's configuration: the gofail expression ``text``, parsed into ``terms``.

    ``count`` is how many times a term has fired.  ``is_gofail`` is false if the setting came from
    ``crash_at`` or ``sleep_at``.
    """

    text: str
    terms: list[_Term]
    count: int = 0
    is_gofail: bool = True
    is_due: bool = True  # false while it waits for the next sync


class CrashPoints:
    """One member's crash point settings.  All methods are thread-safe.

    ``die(point)`` and ``sleep(seconds)`` are called in the thread that reached the point.  By default,
    ``die`` exits the process and ``sleep`` blocks that thread.  :meth:`reach` returns the result of
    ``sleep``.  If ``pause`` is given, it replaces ``sleep`` for points that were set with :meth:`sleep_at`.
    """

    def __init__(
        self,
        die: Callable[[str], None] | None = None,
        sleep: Callable[[float], float | None] = time.sleep,
        pause: Callable[[float], None] | None = None,
    ) -> None:
        self._die = die or _end_process
        self._sleep = sleep
        self._pause = pause or sleep
        self._random = random.Random()
        self._settings: dict[str, Setting] = {}
        self.lock = threading.RLock()
        """Holding this lock prevents other threads from starting an action."""

    def reach(self, point: str) -> float | None:
        """Run the action that is configured for ``point``.  This is the environment's ``crash_point`` hook.

        Raises :class:`OSError` if the operation at that point should fail.
        """
        if point == "walAfterSync":
            for waiting in filter(None, map(self._settings.get, _AFTER_SYNC)):
                waiting.is_due = True
        if point not in self._settings:
            return None
        with self.lock:
            setting = self._settings.get(point)
            if setting is None or (term := self._choose(point, setting)) is None:
                return None
        if term.action == "sleep":
            return self._sleep(term.seconds) if setting.is_gofail else self._pause(term.seconds)
        if term.action == "panic":
            self._die(point)
        elif term.action == "print":
            _say(f"failpoint print: {point}", descriptor=1)  # as in gofail, so that it stays out of the log
        elif term.action == "return" and point in _FAILING:
            raise OSError(term.value or f"failpoint return: {point}")
        return None

    def crash_at(self, point: str, skip: int = 0) -> None:
        """Crash at ``point``, after passing it ``skip`` times.

        Raises :class:`ValueError` for invalid arguments.
        """
        self._plan(point, f"{_skipping(skip)}1*panic")

    def sleep_at(self, point: str, seconds: float, skip: int = 0, times: int | None = 1) -> None:
        """Pause the member for ``seconds`` when it reaches ``point``, after passing it ``skip`` times.

        ``times`` limits the number of pauses, and None means no limit.  Raises :class:`ValueError` for
        invalid arguments.
        """
        if times is not None and (type(times) is not int or times < 1):
            raise ValueError(f"times must be at least 1, not {times!r} (for no limit, pass times=None)")
        _check_sleep(seconds)
        count = "" if times is None else f"{times}*"
        self._plan(point, f'{_skipping(skip)}{count}sleep("{abs(seconds):.6f}s")')

    def enable(self, terms: Mapping[str, str]) -> None:
        """Set several crash points from a mapping of names to gofail expressions.

        If any entry is invalid, raises :class:`ValueError` and changes nothing.
        """
        settings = {check_point(point): _parse(text.strip()) for point, text in terms.items()}
        with self.lock:
            self._settings.update(settings)

    def disable(self, point: str) -> None:
        """Remove the action that is set for ``point``, if any."""
        with self.lock:
            self._settings.pop(point, None)

    def clear(self) -> None:
        """Disable all crash points."""
        with self.lock:
            self._settings.clear()

    def setting(self, point: str) -> Setting | None:
        """Return the setting for ``point``, or None if there is none."""
        return self._settings.get(point)

    def describe(self) -> list[str]:
        """Describe each action that can still fire, such as "crash at walBeforeSync"."""
        verbs = {"panic": "crash", "sleep": "sleep", "return": "fail"}
        return [
            f"{verbs[term.action]}{f' {term.seconds:g} s' if term.seconds else ''} at {point}"
            for point, setting in list(self._settings.items())
            for term in setting.terms
            if term.times != 0 and term.action in verbs
        ]

    def _plan(self, point: str, text: str) -> None:
        setting = attrs.evolve(_parse(text), is_gofail=False, is_due=check_point(point) not in _AFTER_SYNC)
        with self.lock:
            self._settings[point] = setting

    def _choose(self, point: str, setting: Setting) -> _Term | None:
        if not setting.is_due:
            return None
        setting.is_due = setting.is_gofail or point not in _AFTER_SYNC
        for term in setting.terms:
            if term.times != 0 and self._random.random() < term.share:
                if term.times is not None:
                    term.times -= 1
                setting.count += 1
                return term
        return None


def points_of_process() -> CrashPoints:
    """Create the crash points for a server that runs in its own process.  Call this in its event loop."""
    return CrashPoints(sleep=_sleep_alone, pause=partial(_pause_process, trio.lowlevel.current_trio_token()))


def _sleep_alone(seconds: float) -> float | None:
    """Sleep in the current worker thread, without ever blocking the event loop.

    If called in the event loop, return ``seconds`` instead, so that the caller can do the waiting.
    """
    if trio.lowlevel.in_trio_task():
        return seconds
    time.sleep(seconds)
    return None


def _pause_process(loop: trio.lowlevel.TrioToken, seconds: float) -> None:
    if not trio.lowlevel.in_trio_task():
        loop.run_sync_soon(time.sleep, seconds)
    time.sleep(seconds)


def crash_points() -> dict[str, str]:
    """Return :data:`POINTS`.  This implements a control API command."""
    return dict(POINTS)


def check_point(point: str) -> str:
    """Return ``point`` if it exists.  Otherwise raise :class:`ValueError`, suggesting similar names."""
    if point not in POINTS:
        similar = get_close_matches(str(point), POINTS, n=3, cutoff=0.4) or POINTS
        raise ValueError(f"there is no crash point {point!r}; similar ones are: {', '.join(similar)}")
    return point


def parse_list(text: str) -> dict[str, str]:
    """Parse ``POINT=TERMS;POINT=TERMS`` into a dict.  Raises :class:`ValueError` if it is malformed."""
    terms = {}
    for part in filter(str.strip, text.split(";")):
        point, equals, terms[point.strip()] = part.partition("=")
        if not equals:
            raise ValueError(f"expected POINT=TERMS, for example walBeforeSync=panic, not {part!r}")
    return terms


def _parse(text: str) -> Setting:
    terms: list[_Term] = []
    at = 0
    while at < len(text) or not terms:
        match = _TERM.match(text, at)
        if match is None:
            raise ValueError(
                f'cannot parse {text!r}: expected panic, sleep(MILLISECONDS), sleep("1.5s"), print, '
                "return or off; an action can have a prefix such as 50.0% or 3*, and -> chains actions"
            )
        seconds = _seconds(match["value"] or "") if match["action"] == "sleep" else 0.0
        times = None if match["times"] is None else int(match["times"])
        share, value = float(match["percent"] or 100) / 100, (match["value"] or "").strip('"')
        terms.append(_Term(match["action"], seconds, share, times, value))
        at = match.end()
    return Setting(text, terms)


def _seconds(value: str) -> float:
    if value.isdigit():
        return _check_sleep(int(value) / 1000)
    if not value.startswith('"'):
        raise ValueError('sleep needs a duration, such as sleep(100) for 100 ms, or sleep("1.5s")')
    return _check_sleep(parse_duration(value[1:-1]) / NANOSECONDS_PER_SECOND)


def _check_sleep(seconds: float) -> float:
    if not 0 <= seconds <= MAX_SLEEP_SECONDS:
        raise ValueError(f"a sleep must last 0 to {MAX_SLEEP_SECONDS} seconds, not {seconds:g}")
    return seconds


def _skipping(skip: int) -> str:
    if type(skip) is not int or skip < 0:
        raise ValueError(f"skip must be a non-negative integer, not {skip!r}")
    return f"{skip}*off->" if skip else ""


def _end_process(point: str) -> NoReturn:
    _say(f"panic: failpoint panic: {point}")
    os._exit(PANIC_STATUS)  # without any clean-up, as in a crash


def _say(line: str, descriptor: int = 2) -> None:
    with contextlib.suppress(OSError):
        os.write(descriptor, f"{line}\n".encode())
