"""What the comparison with etcd in tests/differential/test_chains.py doesn't show."""

import contextlib
import random
import time

import attrs
import pytest

from rusd.rpc.x509.certificate import parse
from rusd.rpc.x509.chains import ChainError, Pool, Usage, verify
from tests.differential.chains import Plan


def test_no_changed_bit_goes_unnoticed() -> None:
    plan = Plan("a", 1, random.Random(1))
    leaf, intermediate, root = (draft.encode() for draft in plan.path)
    roots = Pool([parse(root)])
    verify([parse(leaf), parse(intermediate)], roots, Usage.CLIENT, time.time())
    chance, accepted = random.Random(1), []

    for position in range(len(leaf) + len(intermediate)):
        data = bytearray(leaf + intermediate)
        data[position] ^= 1 << chance.randrange(8)
        with contextlib.suppress(ValueError):
            sent = [parse(bytes(data[: len(leaf)])), parse(bytes(data[len(leaf) :]))]
            verify(sent, roots, Usage.CLIENT, time.time())
            accepted.append(position)

    assert not accepted


def test_a_signature_must_consist_of_whole_bytes() -> None:
    plan = Plan("a", 0, random.Random(1))
    while (leaf := plan.leaf.encode())[-1] & 1:  # the unused bit must be zero
        pass
    start = len(leaf) - len(parse(leaf).signature)

    with pytest.raises(ValueError, match="bit string"):
        parse(leaf[: start - 1] + b"\1" + leaf[start:])


def test_the_search_for_a_chain_has_a_limit() -> None:
    """Each of these CAs has signed all others, so there are 20! ways to link them."""
    plan = Plan("a", 0, random.Random(1))
    twins = [
        attrs.evolve(
            plan.root, extensions=plan.root.extensions | {"2.5.29.17": b"\x30\x03\x82\x01%c" % letter}
        )
        for letter in range(ord("a"), ord("a") + 20)
    ]
    sent = [parse(draft.encode()) for draft in (plan.leaf, *twins)]

    with pytest.raises(ChainError, match="limit reached"):
        verify(sent, Pool([]), Usage.CLIENT, time.time())
