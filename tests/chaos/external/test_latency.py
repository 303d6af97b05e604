"""A slow member shows that a fault had an effect, and a busy machine does not."""

import attrs
import pytest
import trio

from chaos.clients.client import Client
from chaos.external.latency import Latencies, Period, Probe
from tests.chaos.external.test_runs import one_fault, played, running_slowly, settings_for

BEFORE, DURING = Period(0, 3), Period(3, 6)
THROTTLED = [400, 1, 1]
HICCUP = [900, *[1] * 29]


def slow_member(reads=(1, 1, 1), writes=(5, 5, 5), *, before=(1, 5), own_delay=1, bottleneck=None):
    """Return what counts as slow.  A member's latency is in ms, and a list of them repeats."""
    latencies = Latencies(len(reads))
    for tick in range(60):
        latencies.note_own_delay(tick / 10, own_delay / 1000)
        for probe, usual, members in zip(Probe, before, (reads, writes), strict=True):
            for position, one in enumerate(members):
                if pattern := [usual] if tick < 30 else one if isinstance(one, list) else [one]:
                    latencies.note(position, probe, tick / 10, pattern[tick % len(pattern)] / 1000)
    found = latencies.find_slowdown(BEFORE, DURING, bottleneck)
    return found and (found.position, found.probe)


def test_a_throttled_member_stands_out_even_if_it_delays_all_writes() -> None:
    assert slow_member((1, THROTTLED, 1), (200, 200, 200)) == (1, Probe.READ)


def test_a_busy_moment_before_the_fault_does_not_hide_a_slow_member() -> None:
    assert slow_member((11, 232, 11), before=(61, 60), own_delay=6) == (1, Probe.READ)


def test_a_slow_disk_or_link_shows_in_the_writes() -> None:
    assert slow_member(writes=(5, 5, 100)) == (2, Probe.WRITE)
    assert slow_member(writes=(100, 100, 100), bottleneck=1) == (1, Probe.WRITE)


NO_EFFECT = {
    "one hiccup": {"reads": (HICCUP, 1, 1)},
    "a small rise": {"reads": (15, 1, 1)},
    "it was slow before": {"reads": (100, 1, 1), "before": (50, 5)},
    "busy CPUs": {"reads": (60, 20, 15), "writes": (250, 250, 250), "bottleneck": 0},
    "a busy disk that all members share": {"writes": (100, 100, 100)},
    "the tool is slow": {"reads": (60,), "writes": (200,), "own_delay": 20, "bottleneck": 0},
    "nothing to compare with": {"reads": (100, [], [])},
}


@pytest.mark.parametrize("case", NO_EFFECT.values(), ids=NO_EFFECT)
def test_other_delays_are_not_an_effect(case) -> None:
    assert slow_member(**case) is None


@attrs.define
class Delays:
    """Delays all calls by ``during`` seconds, and by ``after`` once it is healed."""

    during: float
    after: float = 0.0
    blocks: bool = False
    """Whether the effect lasts only while --break runs."""
    current: float = 0.0
    name = "delay"
    needs = frozenset()

    async def play(self, invocation) -> None:
        self.current = self.during
        if self.blocks:
            await trio.sleep(3)
            self.current = 0.0
        await invocation.hold()
        self.current = self.after


@pytest.mark.parametrize(
    ("fault", "untested"),
    [
        (Delays(0.1), ""),
        (Delays(0.1, blocks=True), ""),
        (Delays(0.1, after=0.1), "a was still slow 5 s after --heal"),
        (Delays(0), "no script had a visible effect"),
    ],
)
async def test_a_run_passes_if_a_member_is_slow_and_then_fast_again(
    fault, untested, tmp_path, autojump_clock, monkeypatch
) -> None:
    call = Client.call

    async def delayed(*arguments, **keywords):
        await trio.sleep(fault.current)
        return await call(*arguments, **keywords)

    monkeypatch.setattr(Client, "call", delayed)
    async with running_slowly("a") as cluster:
        history, verdict = await played(attrs.evolve(one_fault(cluster, fault), hold=2), tmp_path)
    assert verdict.word == ("NOT TESTED" if untested else "PASS")
    assert verdict.untested.startswith(untested)
    assert all("a was slow: its reads took 100 ms" in one.detail for one in history.faults)


@pytest.mark.parametrize(
    ("names", "word"), [("a", "NOT TESTED"), pytest.param("abc", "PASS", marks=pytest.mark.full)]
)
async def test_slow_writes_at_the_leader_count_only_if_the_script_also_slows_a_follower(
    names, word, tmp_path, autojump_clock, monkeypatch
) -> None:
    call, slow, was_leader = Client.call, set(), []

    class SlowDisk:
        name, needs = "disk", frozenset()

        async def play(self, invocation) -> None:
            member = invocation.variables["MEMBER"]
            was_leader.append(member == invocation.variables["LEADER"])
            slow.update(range(3) if was_leader[-1] else [int(member) - 1])
            await invocation.hold()
            slow.clear()

    async def delayed(client, path, *arguments, **keywords):
        await trio.sleep(0.04 if "Put" in str(path) and client.member in slow else 0)
        return await call(client, path, *arguments, **keywords)

    monkeypatch.setattr(Client, "call", delayed)
    async with running_slowly(*names) as cluster:
        leader = await cluster.leader()
        leader_first = sorted(names, key=lambda name: cluster[name] is not leader)
        settings = settings_for(cluster, SlowDisk(), names=leader_first, duration=14)
        _, verdict = await played(attrs.evolve(settings, workloads=[], rate=1), tmp_path)
    assert was_leader[0]
    assert verdict.word == word
    assert verdict.passed or "a busy disk could explain" in verdict.untested
