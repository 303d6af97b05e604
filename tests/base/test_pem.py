"""PEM files as templates and editors leave them."""

import pytest

from rusd.base import pem

HI = "-----BEGIN X-----\naGk=\n-----END X-----\n"


@pytest.mark.parametrize(
    ("text", "count"),
    [
        (HI + HI, 2),
        (HI.rstrip(), 1),
        (HI.replace("\n", "\r\n"), 1),
        (HI.replace("\n", "\n\n"), 1),
        (HI.replace("\n", " \t\n"), 1),
        (HI.replace("aGk=", "  a G\n\tk="), 1),
        (HI.replace("aGk=", "Comment: one\n\naGk="), 1),
        ("Subject: ä\n" + HI + "\0junk", 1),
        ("-----BEGIN X-----\ncut\n" + HI, 1),
        (HI + HI.rstrip() + HI, 1),
        (HI.replace("aGk=", "aG?k=") + HI, 1),
        (HI.replace("aGk=", "aGk"), 0),
        (HI.replace("END X", "END Y"), 0),
        (" " + HI, 0),
        (HI.replace("\n", " "), 0),
    ],
)
def test_the_same_blocks_are_found_as_in_go(text: str, count: int) -> None:
    assert [(block.label, block.data) for block in pem.blocks(text.encode())] == [("X", b"hi")] * count
