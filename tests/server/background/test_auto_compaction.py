"""Automatic compaction: its two schedules, alone and in a server with a manual clock."""

import pytest

from etcdpb.rpc_pb2 import CORRUPT, AlarmRequest, CompactionRequest, RangeRequest
from rusd.config import Retention
from rusd.server.background.auto_compaction import PeriodicSchedule, RevisionSchedule, make_schedule
from tests.support.inprocess import Etcd, running

MINUTE = 60.0
HOUR = 3600.0


def due_at(schedule: PeriodicSchedule, minutes: int, revision_of: object) -> dict[int, int]:
    """Return the minutes at which a schedule compacts, with the revisions that it compacts to.

    ``revision_of`` returns the store's revision at a given minute.
    """
    found = {}
    step = round(schedule.interval / MINUTE)
    for minute in range(0, minutes, step):
        schedule.sample(revision_of(minute))  # type: ignore[operator]
        now = (minute + step) * MINUTE
        target = schedule.due(now, revision_of(minute + step))  # type: ignore[operator]
        if target:
            found[minute + step] = target
            schedule.done(now, target)
    return found


# -- schedules -----------------------------------------------------------------------------------


def test_an_hour_is_kept_and_sampled_every_six_minutes() -> None:
    schedule = PeriodicSchedule(HOUR, 0.0)
    assert schedule.interval == 6 * MINUTE
    # The first compaction comes after one hour, to the revision at the beginning of that hour.
    assert due_at(schedule, 200, lambda minute: minute + 1) == {60: 1, 120: 55, 180: 115}


def test_a_longer_period_is_compacted_every_hour() -> None:
    schedule = PeriodicSchedule(3 * HOUR, 0.0)
    assert schedule.interval == 6 * MINUTE
    assert due_at(schedule, 310, lambda minute: minute + 1) == {180: 1, 240: 55, 300: 115}


def test_a_short_period_is_compacted_once_per_period() -> None:
    schedule = PeriodicSchedule(10 * MINUTE, 0.0)
    assert schedule.interval == MINUTE
    assert due_at(schedule, 31, lambda minute: minute + 1) == {10: 1, 20: 10, 30: 20}


def test_an_unchanged_store_is_not_compacted_twice() -> None:
    assert due_at(PeriodicSchedule(HOUR, 0.0), 400, lambda _minute: 5) == {60: 5}


def test_a_failed_compaction_is_retried_at_the_next_check() -> None:
    schedule = PeriodicSchedule(10 * MINUTE, 0.0)
    for minute in range(10):
        schedule.sample(minute + 1)
    assert schedule.due(10 * MINUTE, 11) == 1
    schedule.sample(11)
    assert schedule.due(11 * MINUTE, 12) == 1


@pytest.mark.parametrize("period", [0.3, 0.7, 1.1, 90.0, 5400.0, 86400.0])
def test_samples_cover_one_period_despite_rounding(period: float) -> None:
    schedule = PeriodicSchedule(period, 0.0)
    samples_per_period = round(period / schedule.interval)
    for revision in range(1, 3 * samples_per_period):
        schedule.sample(revision)
        assert schedule.due(10 * period, revision + 1) == max(1, revision - samples_per_period)


def test_a_number_of_revisions_is_kept() -> None:
    schedule = RevisionSchedule(100)
    assert schedule.interval == 300.0
    assert schedule.due(0.0, 100) == 0
    assert schedule.due(0.0, 101) == 1
    assert schedule.due(0.0, 250) == 150
    schedule.done(0.0, 150)
    assert schedule.due(0.0, 250) == 0
    assert schedule.due(0.0, 251) == 151


def test_without_retention_there_is_no_schedule() -> None:
    assert make_schedule("periodic", Retention(), 0.0) is None
    assert make_schedule("revision", Retention(), 0.0) is None
    assert isinstance(make_schedule("periodic", Retention(seconds=5.0), 0.0), PeriodicSchedule)
    assert isinstance(make_schedule("revision", Retention(revisions=5), 0.0), RevisionSchedule)


# -- in a server -------------------------------------------------------------------------------------


async def compacted_below(etcd: Etcd, revision: int) -> bool:
    """Return whether ``revision`` is the oldest one that can be read."""
    await etcd.get(b"k", revision=revision)
    refused = await etcd.refused("KV/Range", RangeRequest(key=b"k", revision=revision - 1))
    return refused == ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")


async def test_revisions_beyond_the_retention_are_compacted_every_five_minutes() -> None:
    async with running(auto_compaction_mode="revision", auto_compaction_retention="10") as etcd:
        for _ in range(30):
            await etcd.put(b"k")
        await etcd.pass_time(299)
        await etcd.get(b"k", revision=2)
        await etcd.pass_time(2)
        assert await compacted_below(etcd, 21)
        for _ in range(5):
            await etcd.put(b"k")
        await etcd.pass_time(301)
        assert await compacted_below(etcd, 26)


async def test_history_older_than_the_period_is_compacted() -> None:
    async with running(auto_compaction_mode="periodic", auto_compaction_retention="10m") as etcd:
        for _ in range(10):
            await etcd.put(b"k")  # one per minute
            await etcd.pass_time(MINUTE)
        await etcd.get(b"k", revision=2)  # the store was at 1 when the period began
        for _ in range(10):
            await etcd.put(b"k")
            await etcd.pass_time(MINUTE)
        assert await compacted_below(etcd, 10)  # the revision after nine minutes; an extra tenth is kept


async def test_a_compaction_by_a_client_does_no_harm() -> None:
    async with running(auto_compaction_mode="revision", auto_compaction_retention="10") as etcd:
        for _ in range(30):
            await etcd.put(b"k")
        await etcd.call("KV/Compact", CompactionRequest(revision=25))
        await etcd.pass_time(301)
        for _ in range(20):
            await etcd.put(b"k")
        await etcd.pass_time(301)
        assert await compacted_below(etcd, 41)
        assert etcd.events() == []


async def test_the_server_skips_compactions_while_the_data_is_corrupt() -> None:
    async with running(auto_compaction_mode="revision", auto_compaction_retention="10") as etcd:
        for _ in range(30):
            await etcd.put(b"k")
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=CORRUPT)
        await etcd.call("Maintenance/Alarm", alarm)
        await etcd.pass_time(301)
        await etcd.get(b"k", revision=2)
        alarm.action = AlarmRequest.DEACTIVATE
        await etcd.call("Maintenance/Alarm", alarm)
        await etcd.pass_time(301)
        assert await compacted_below(etcd, 21)


async def test_without_the_flag_nothing_is_compacted() -> None:
    async with running() as etcd:
        for _ in range(30):
            await etcd.put(b"k")
        for _ in range(5):
            await etcd.pass_time(HOUR)
        await etcd.get(b"k", revision=2)
