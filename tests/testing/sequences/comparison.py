"""Plays scripts on this code and on a release, and finds the differences that are not intended.

:mod:`.scripts` generates a sequence of the kit's commands and clients' calls, and :mod:`.player` plays it.
The comparison covers the lists of calls, what ``wait_for_call`` returns and when, the clients' results, the
watches and the keys.  Each intended difference is a function that gives its reason.
"""

from __future__ import annotations

import json
import math
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs

from tests.support.release import LAST_RELEASE
from tests.testing.sequences.scripts import PUT, WATCH, Step

THIS_CODE = ("env", f"PYTHONPATH={Path(__file__).parents[3]}", sys.executable, "-P")

_UNKNOWN = ("gave up", "UNAVAILABLE")
"""The outcomes that don't tell what the server did with a call."""

Observations = list[dict[str, Any]]


def play(python: Sequence[str], scripts: Sequence[dict[str, Any]], setting: str = "") -> list[Observations]:
    """Play ``scripts`` in a process of the command ``python``, with ``setting`` in ``RUSD_WAIT_FOR_CALL``."""
    command = ["env", f"RUSD_WAIT_FOR_CALL={setting}", *python, str(Path(__file__).with_name("player.py"))]
    lines = "\n".join(map(json.dumps, scripts))
    output = subprocess.check_output(command, input=lines, text=True, timeout=100 + 10 * len(scripts))
    return [json.loads(line) for line in output.splitlines()]


class History:
    """What has happened to each call, according to the script's ``steps`` and the clients' ``outcomes``.

    ``outcomes`` are from the release, and ``new`` from this code.  The kit's lists are not used, because
    those are being tested.  A call is named after its step.
    """

    def __init__(
        self, size: int, steps: list[Step], outcomes: list[dict[str, str]], new: list[dict[str, str]]
    ) -> None:
        self.size, self.steps, self.final = size, steps, outcomes[-1]
        self.paused: list[set[int]] = []
        """The paused members after each step."""
        self.waiting: list[set[str]] = []
        """The calls that wait at a paused member after each step."""
        self.resumed: dict[str, int] = {}
        """The step at which the member of each waiting call was resumed."""
        self.unserved: list[set[str]] = []
        """The calls that a member may have refused or lost, after each step."""
        self.cut: set[str] = set()
        """The calls whose connection a "refused" outage closed while they waited."""
        self.disconnected: set[str] = set()
        """The calls whose connection a "refused" outage closed while their member was paused."""
        self.raced: set[str] = set()
        """The resumed calls whose outcomes may differ because of a change of leader."""
        self.cleared: defaultdict[int | None, set[str]] = defaultdict(set)
        """The waiting calls that were cleared from each list."""
        paused, waiting, unserved = set(), set(), set()
        for number, step in enumerate([*steps, {"do": "finish"}]):
            member = step.get("member")
            here = {key for key in waiting if member in (None, self.call(key)["member"])}
            match step["do"]:
                case "send":
                    if member in paused and outcomes[number][str(number)] != "UNAVAILABLE":
                        waiting.add(str(number))
                    if step["needs_leader"] and self.final[str(number)] in ("no leader", *_UNKNOWN):
                        unserved.add(str(number))
                    if step["is_malformed"]:
                        unserved.add("?")
                case "pause":
                    paused.add(member)
                case "resume":
                    paused.remove(member)
                    waiting -= here
                    self.resumed |= dict.fromkeys(here, number)
                    self.raced |= {key for key in here if self._has_raced(key, outcomes, new)}
                case "kill":
                    paused.discard(member)
                    waiting -= here
                    unserved |= here
                case "outage" if step["kind"] == "refused":
                    hit = {
                        key for key in outcomes[number] if self._is_selected(key, step, "member", "client")
                    }
                    self.disconnected |= {key for key in hit if self.call(key)["member"] in paused}
                    cut = here & hit
                    waiting -= cut
                    self.cut |= cut
                    unserved |= cut
                case "clear_calls":
                    for each in (None, *range(size)) if member is None else (member,):
                        self.cleared[each] |= here
            self.paused.append(set(paused))
            self.waiting.append(set(waiting))
            self.unserved.append(unserved - waiting)

    def call(self, key: str) -> Step:
        """Return the step that sent a call."""
        return self.steps[int(key)]

    def _has_raced(self, key: str, old: list[dict[str, str]], new: list[dict[str, str]]) -> bool:
        possible = {"ok", "watching", "pending", "leader changed", "request timed out"}
        if self.call(key)["needs_leader"]:
            if self.final[key] == "gave up":
                return True
            possible.add("no leader")
        pairs = ({one.get(key), other.get(key)} for one, other in zip(old, new, strict=True))
        return next((pair <= possible for pair in pairs if len(pair) > 1), False)

    def _is_selected(self, key: str, step: Step, *fields: str) -> bool:
        return all(step[name] in (None, self.call(key)[name]) for name in fields)

    def selected(self, wait: int, keys: set[str]) -> set[str]:
        """Return those of ``keys`` that the ``wait_for_call`` of the step ``wait`` selects."""
        wanted = self.steps[wait]
        found = {key for key in keys - {"?"} if self._is_selected(key, wanted, "member", "method", "client")}
        has_malformed = "?" in keys and wanted["method"] == PUT
        malformed = {str(number) for number, step in enumerate(self.steps) if step.get("is_malformed")}
        return found | ({"?"} if has_malformed and self.selected(wait, malformed) else set())


@attrs.frozen
class Difference:
    """A difference in ``what`` a test sees after ``step``.  For a wait, that is the step that began it."""

    step: int
    what: str
    old: Any
    new: Any
    key: str = ""
    """The call, for an outcome or a stored key."""

    def __str__(self) -> str:
        return f"step {self.step}, {self.what} {self.key}: {self.old} in the release, but {self.new} now"


def differences(old: Observations, new: Observations) -> Iterator[Difference]:
    """Yield each difference between two plays of one script."""
    for step, (before, now) in enumerate(zip(old, new, strict=True)):
        for what in before:
            if what == "waits":
                for wait, result in before[what].items():
                    if result != now[what][wait]:
                        yield Difference(int(wait), "wait", result, now[what][wait])
            elif what == "outcomes":
                for key, outcome in before[what].items():
                    if outcome != now[what][key]:
                        yield Difference(step, "outcome", outcome, now[what][key], key)
            elif what == "stored":
                for key in sorted(set(before[what]) ^ set(now[what])):
                    yield Difference(step, "stored", key in before[what], key in now[what], key)
            elif before[what] != now[what]:
                yield Difference(step, what, before[what], now[what])


# -- the intended differences


def more_calls_are_listed(it: Difference, history: History) -> bool:
    """Calls are listed when they arrive, also if they wait or are refused, to explain a client's hang."""
    if not it.what.startswith("calls"):
        return False
    extra = (history.waiting[it.step] | history.unserved[it.step]) - set(it.old)
    listed = _without(it.new, extra)
    is_in_order = _without(listed, history.resumed) == _without(it.old, history.resumed)
    return is_in_order and sorted(listed) == sorted(it.old)


def waits_end_sooner_for_lost_calls(it: Difference, history: History) -> bool:
    """A wait returns the same call, but doesn't spend a second on one that an outage or its client ended."""
    if it.what != "wait" or it.new["call"] is None or it.new["call"] != it.old["call"]:
        return False
    abandoned = {
        key
        for key, step in history.resumed.items()
        if history.final[key] == "gave up" and step <= it.new["step"]
    }
    return 0 < it.old["step"] - it.new["step"] <= 2 and bool(
        history.selected(it.step, abandoned | history.cut)
    )


def closed_watches_end_during_a_pause(it: Difference, history: History) -> bool:
    """A paused member sees that a stream has closed, so that a failover doesn't look like a leaked watch."""
    if it.what != "watches" or not set(it.new) < set(it.old):
        return False
    return all(history.call(key)["member"] in history.paused[it.step] for key in set(it.old) - set(it.new))


def outages_close_connections_during_a_pause(it: Difference, history: History) -> bool:
    """A "refused" outage closes a paused member's connections at once, because it simulates the network."""
    return it.what == "outcome" and it.new == "UNAVAILABLE" and it.key in history.disconnected


def cleared_calls_are_listed_again(it: Difference, history: History) -> bool:
    """A waiting call that was cleared is listed again when it is served, as in 0.9.0."""
    if not it.what.startswith("calls"):
        return False
    member = it.what.rpartition(" ")[2]
    cleared = history.cleared[int(member) if member.isdigit() else None]
    again = {key for key in cleared if history.resumed.get(key, it.step + 1) <= it.step}
    added = again - set(it.old)
    return all(it.new.count(key) <= 1 for key in added) and _without(it.new, added) == it.old


def cut_calls_are_lost(it: Difference, history: History) -> bool:
    """A "refused" outage drops waiting calls, as on etcd.  So they write nothing, and use up no fault."""
    if it.what == "stored" and it.key in history.cut:
        return not it.new
    methods = {history.call(key)["method"] for key in history.cut}
    has_fault = any(step["do"] in ("fail", "hold") and step["method"] in methods for step in history.steps)
    if it.key:
        return has_fault and history.call(it.key)["method"] in methods
    return has_fault and (it.what == "unmet faults" or (it.what == "error" and it.old == "TimeoutError"))


def waiting_streams_outlast_an_outage(it: Difference, history: History) -> bool:
    """A "no leader" outage hits a stream from a pause only when that is served, as in 0.9.0."""
    watches = {key for key in history.resumed if history.call(key)["method"] == WATCH}
    spared = {key for key in watches if history.final[key] == "no leader"}
    if not any(step.get("kind") in ("no leader", "cut off") for step in history.steps):
        return False
    if it.what == "wait":
        return bool(history.selected(it.step, spared))
    if it.what == "watches":
        return set(it.old) ^ set(it.new) <= spared
    return it.key in spared or (it.what == "unmet faults" and bool(spared) and it.new is None)


def resumed_calls_race_with_raft(it: Difference, history: History) -> bool:
    """As on etcd, a resumed member may serve a call before or after it has learned who the leader is."""
    if it.what == "wait" and it.old["call"] == it.new["call"]:
        first, last = sorted((it.old["step"], it.new["step"]))
        if history.resumed.get(it.new["call"], math.inf) <= first and last - first <= 2:
            return True  # it also waits up to a second for its call to complete
    if history.size < 3 and all(step["do"] != "lose_leader" for step in history.steps):
        return False
    if it.what == "wait":
        first = min(it.old["step"], it.new["step"])
        return any(history.resumed[key] <= first for key in history.selected(it.step, history.raced))
    if it.what == "watches":
        return set(it.old) ^ set(it.new) <= history.raced
    is_abandoned = it.key in history.resumed and history.final[it.key] == "gave up"
    return it.key in history.raced or (it.what == "stored" and is_abandoned)


def _without(keys: list[str], unwanted: Any) -> list[str]:
    return [key for key in keys if key not in unwanted]


Reason = Callable[[Difference, History], bool]

SETTINGS = {"06f48161": "served", "d2d91e08": "arrived", LAST_RELEASE: ""}
"""The releases to compare with, and the value of ``RUSD_WAIT_FOR_CALL`` that their tests need."""

INTENDED: dict[str, tuple[Reason, ...]] = {
    "06f48161": (
        more_calls_are_listed,
        waits_end_sooner_for_lost_calls,
        closed_watches_end_during_a_pause,
        outages_close_connections_during_a_pause,
        resumed_calls_race_with_raft,
    ),
    "d2d91e08": (
        waits_end_sooner_for_lost_calls,
        cleared_calls_are_listed_again,
        cut_calls_are_lost,
        waiting_streams_outlast_an_outage,
        resumed_calls_race_with_raft,
    ),
    LAST_RELEASE: (resumed_calls_race_with_raft,),
}
"""The intended differences from each release.  Each function's docstring gives the reason."""


def compare(
    release: str, script: dict[str, Any], old: Observations, new: Observations
) -> Iterator[tuple[Difference, Reason | None]]:
    """Yield each difference from ``release``, with its reason if it is intended."""
    outcomes = ([each["outcomes"] for each in observations] for observations in (old, new))
    history = History(script["size"], script["steps"], *outcomes)
    for each in differences(old, new):
        yield each, next((reason for reason in INTENDED[release] if reason(each, history)), None)
