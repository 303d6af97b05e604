"""Learns which parts of a program's keys vary from run to run, such as a pod name.  Sans-IO."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from rusd.explore.schedules.keys import RANDOM, Masks

MAX_USES = 2000
"""The maximum number of key uses kept per run."""

_WORDS = re.compile(rb"([a-zA-Z0-9*]+)")


class Use(NamedTuple):
    """A key that an actor used in a call."""

    actor: str
    method: str
    key: bytes


def learn_masks(shorter: Sequence[Use], longer: Sequence[Use]) -> Masks:
    """Compare the keys used in two fault-free runs, and return a mask for each word that differs.

    The longer run may simply have used more keys.  But a key that appears only in the shorter run must have
    changed its name.
    """
    if len(longer) >= MAX_USES:  # truncated, so expect it to have only the other run's early keys
        # The order of the keys can vary, so a key that only comes after the cut would look random.
        shorter = shorter[: MAX_USES // 10]
    both = {each.key for each in shorter} & {each.key for each in longer}
    stable = [_split(key) for key in both]
    changed: defaultdict[tuple[str, str], list[bytes]] = defaultdict(list)
    for use in longer:
        if use.key not in both:
            changed[use.actor, use.method].append(use.key)
    masks: list[bytes] = []
    for use in shorter:
        if use.key in both:
            continue
        words = _split(use.key)
        alike = [key for key in changed[use.actor, use.method] if _split(key)[::2] == words[::2]]
        if alike:
            other = min(alike, key=lambda key: sum(map(bytes.__ne__, words, _split(key), strict=False)))
            masks += _masks_for(use.key, other, stable)
    return tuple(dict.fromkeys(masks))


def _masks_for(one: bytes, other: bytes, stable: Sequence[list[bytes]]) -> Iterator[bytes]:
    words, others = _split(one), _split(other)
    differing = [index for index in range(1, len(words), 2) if words[index] != others[index]]
    if len(differing) > 1 and len(differing) == len(words) // 2:
        return  # they have no word in common, so they are two different keys
    for index in differing:
        yield _mask(words, index, differing, b"+", stable)
    # A random name may happen to contain no digit, in which case it doesn't look random.
    raw, raw_others = _WORDS.split(one), _WORDS.split(other)
    for index in range(1, len(words), 2) if len(raw) == len(raw_others) == len(words) else ():
        is_id = words[index] == others[index] == b"*" and raw[index] != raw_others[index]
        if is_id and len(raw[index]) == len(raw_others[index]) and not raw[index].isdigit():
            yield _mask(words, index, differing, b"{%d}" % len(raw[index]), stable)


def _mask(
    words: list[bytes], index: int, differing: Sequence[int], length: bytes, stable: Sequence[list[bytes]]
) -> bytes:
    """Return a regular expression that matches the random word at position ``index`` of a key.

    It does not match the words that both runs had in that position, because those are not random.
    """
    before = b"".join(
        rb"(?:[a-zA-Z0-9*]+)" if position in differing or word == b"*" else re.escape(word)
        for position, word in enumerate(words[:index])
    )
    spared = sorted({each[index] for each in stable if each[:index] == words[:index] and each[index:]})
    exceptions = b"".join(b"(?!%s(?![a-zA-Z0-9]))" % re.escape(word) for word in spared)
    return b'^("?%s)%s[a-zA-Z0-9]%s(?![a-zA-Z0-9])' % (before, exceptions, length)


def _split(key: bytes) -> list[bytes]:
    """Split a key into alternating separators and words."""
    return _WORDS.split(RANDOM.sub(b"*", key))
