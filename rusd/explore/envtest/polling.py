"""Finds the writes made by a polling controller.  Sans-IO.

Such a controller writes while the test is running, for example after the test marks a database as ready in a
fake cloud.  The write falls outside any window, so it may be failed only after a goroutine dump proves that
the controller sent it.  Each dump costs a run, so this module picks the few writes that are worth one.
"""

from collections.abc import Collection, Iterable, Iterator

from rusd.explore.envtest.history import KubeHistory, KubeStep, Writer
from rusd.explore.envtest.plan import QUIET_SECONDS, WritePosition
from rusd.explore.envtest.signature import Verb, WriteSignature

MAX_DUMPS = 4
"""The maximum number of goroutine dumps for one batch of ambiguous writes in a package.

Each dump costs a run.  If a polling controller makes more kinds of writes than this, the remaining ones are
not failed.
"""


def unknown_writes(tests: Iterable[KubeHistory]) -> list[WritePosition]:
    """Return the positions of the writes whose author is unknown, skipping writes that make no progress."""
    positions = (
        WritePosition(test.name, number, step.signature)
        for test in tests
        for number, phase in enumerate(test.phases[1:], 1)
        for step in phase
        if step.is_write and step.writer is Writer.UNKNOWN and not step.is_idle
    )
    return list(dict.fromkeys(positions))


def failed_positions(tests: Iterable[KubeHistory]) -> set[WritePosition]:
    """Return the positions of the writes that a fault hit."""
    return {
        WritePosition(test.name, number, step.signature)
        for test in tests
        for number, phase in enumerate(test.phases)
        for step in phase
        if step.fault
    }


def doubtful_inputs(tests: Iterable[KubeHistory], cached: Collection[str]) -> list[WritePosition]:
    """Return the writes that were attributed to the test, but may have come from a polling controller.

    A write is included only if all of the tests' writes with the same signature are in doubt.  Example: a
    controller polls a volume's free space, and then enlarges the claim that the test created.
    """
    doubtful: list[WritePosition] = []
    by_test: set[WriteSignature] = set()
    for test in tests:
        for number, (write, may_be_polled) in enumerate(_inputs(test, cached)):
            if may_be_polled:
                doubtful.append(WritePosition(test.name, number, write.signature))
            else:
                by_test.add(write.signature)
    return [each for each in doubtful if each.signature not in by_test]


def _inputs(test: KubeHistory, cached: Collection[str]) -> Iterator[tuple[KubeStep, bool]]:
    """Yield each write attributed to the test, and whether a polling controller may have made it."""
    earlier: list[KubeStep] = []
    for number, (write, *_) in enumerate(test.phases[1:]):
        has_work = any(each.resource in cached for each in earlier)
        is_late = write.time > test.resumed_at(number) + QUIET_SECONDS
        cleans_up = write.verb is Verb.DELETE and any(each.key == write.key for each in earlier)
        yield write, has_work and is_late and not cleans_up
        earlier.append(write)


def first_of_each_signature(positions: Iterable[WritePosition]) -> list[WritePosition]:
    """Return the first position for each signature, preserving their order."""
    first: dict[WriteSignature, WritePosition] = {}
    for position in positions:
        first.setdefault(position.signature, position)
    return list(first.values())
