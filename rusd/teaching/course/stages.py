"""The seven stages: their situations, their pages and their hints."""

from __future__ import annotations

import re
from collections.abc import Mapping
from importlib.resources import files

import attrs

from rusd.teaching.course import situations as scripts
from rusd.teaching.course.progress import Topic
from rusd.teaching.course.situations import Situation
from rusd.teaching.course.world import Kind

_HINTS = "\n## Hints\n"


@attrs.frozen
class Stage:
    """``situations`` has the number of servers and the script, by name.  ``seeds`` random runs follow."""

    number: int
    name: str
    title: str
    topics: Topic
    seeds: int
    situations: Mapping[str, tuple[int, Situation]]

    @property
    def file(self) -> str:
        """The name of the page."""
        return f"{self.number}-{self.name}.md"

    def page(self) -> str:
        """Return the page, which says how to get the hints instead of showing them."""
        count = len(self.hints())
        return (
            f"{read(self.file).partition(_HINTS)[0]}{_HINTS}\n"
            f"`rusd course hint {self.number}` prints the first of {count} hints, "
            f"`rusd course hint {self.number} 2` the second.\n"
        )

    def hints(self) -> list[str]:
        """Return the hints."""
        items = re.split(r"^- ", read(self.file).partition(_HINTS)[2], flags=re.MULTILINE)
        return [" ".join(item.split()) for item in items[1:]]


def read(file: str) -> str:
    """Return a file of the folder ``pages``."""
    return (files(__package__) / "pages" / file).read_text(encoding="utf-8")


_FIGURE_2 = Topic.WRITES | Topic.CRASHES | Topic.FIGURE_8

STAGES = (
    Stage(
        1,
        "elections",
        "Elections",
        Topic.ELECTIONS,
        60,
        {
            "first-election": (3, scripts.first_election),
            "split-vote": (3, scripts.split_vote),
            "lost-leader": (3, scripts.lost_leader),
            "late-request": (3, scripts.late_request),
            "late-vote": (3, scripts.late_vote),
            "minority": (5, scripts.minority),
            "all-candidates": (3, scripts.all_candidates),
            "late-no": (3, scripts.late_no),
        },
    ),
    Stage(
        2,
        "replication",
        "Replication",
        Topic.WRITES,
        80,
        {
            "first-commands": (3, scripts.first_commands),
            "missed-entry": (3, scripts.missed_entry),
            "old-leader": (3, scripts.old_leader),
            "conflict": (3, scripts.conflict),
            "longer-log": (3, scripts.longer_log),
            "extra-entry": (5, scripts.extra_entry),
            "late-append": (3, scripts.late_append),
            "late-reply": (3, scripts.late_reply),
            "second-reign": (5, scripts.second_reign),
            "figure-7": (5, scripts.figure_7),
            "long-agreement": (3, scripts.long_agreement),
        },
    ),
    Stage(
        3,
        "crashes",
        "Crashes and the disk",
        Topic.WRITES | Topic.CRASHES,
        60,
        {
            "forgotten-vote": (3, scripts.forgotten_vote),
            "vote-and-sync": (3, scripts.vote_and_sync(1)),
            "vote-and-second-sync": (3, scripts.vote_and_sync(2)),
            "forgotten-candidacy": (3, scripts.forgotten_candidacy),
            "follower-restarts": (3, scripts.forgotten_entry(2)),
            "leader-restarts": (3, scripts.forgotten_entry(1)),
            "reply-and-sync": (3, scripts.forgotten_entry(2, in_save=True)),
            "forgotten-term": (5, scripts.forgotten_term),
            "power-failure": (3, scripts.power_failure),
        },
    ),
    Stage(
        4,
        "figure-8",
        "The commit rule of figure 8",
        _FIGURE_2,
        50,
        {
            "figure-8-small": (3, scripts.figure_8()),
            "figure-8": (5, scripts.figure_8()),
            "figure-8-newer-entry": (3, scripts.figure_8(newer_entry=True)),
            "figure-8-many-entries": (3, scripts.figure_8(scripts.MORE_THAN_A_BATCH)),
        },
    ),
    Stage(
        5,
        "repair",
        "Fast repair of logs",
        _FIGURE_2,
        10,
        {
            "short-log": (3, scripts.far_behind(has_conflicts=False)),
            "long-conflict": (3, scripts.far_behind(has_conflicts=True)),
        },
    ),
    Stage(
        6,
        "snapshots",
        "Snapshots",
        _FIGURE_2 | Topic.SNAPSHOTS,
        110,
        {
            "needs-snapshot": (3, scripts.needs_snapshot),
            "only-snapshots": (3, scripts.only_snapshots),
            "lost-snapshot-reply": (3, scripts.slow_snapshot(Kind.LOSE)),
            "late-snapshot-reply": (3, scripts.slow_snapshot(Kind.DELAY)),
            "repeated-snapshot": (3, scripts.repeated_snapshot),
            "overtaken-snapshot": (3, scripts.overtaken_snapshot),
            "leftovers-after-leaders-snapshot": (3, scripts.leftovers_after_snapshot(3)),
            "leftovers-after-own-snapshot": (3, scripts.leftovers_after_snapshot(1)),
            "unheard-follower": (3, scripts.unheard_follower),
            "unheard-since-election": (3, scripts.unheard_since_election),
            "late-snapshot": (3, scripts.late_snapshot),
            "entries-after-snapshot": (3, scripts.entries_after_snapshot),
            "empty-log": (3, scripts.empty_log),
            "append-behind-snapshot": (3, scripts.append_behind_snapshot),
            "snapshot-and-sync": (3, scripts.snapshot_and_sync),
            "compaction": (3, scripts.compaction),
        },
    ),
    Stage(
        7,
        "reads",
        "Linearizable reads",
        _FIGURE_2 | Topic.SNAPSHOTS | Topic.READS,
        170,
        {
            "deposed-reader": (3, scripts.deposed_reader),
            "first-read": (3, scripts.first_read),
            "late-refusal": (3, scripts.late_refusal),
            "second-life": (3, scripts.second_life),
            "second-term": (3, scripts.second_term),
        },
    ),
)
