"""The solution explains its rules, and no comment gives a mistake away."""

import ast
import re
from importlib.resources import files

import pytest

from rusd.teaching.course import mistakes

VARIANTS = {number: mistakes.source(number) for number in range(1, len(mistakes.MISTAKES) + 1)}

PROMISES = {
    "which hold for all messages": "if message.term < self.currentTerm:",
    "Become a follower in a later term": r"self.role = FOLLOWER\s+self.currentTerm",
    "that it is alive": r"self.reset_election_timer\(\)\s+def handle_append_entries",
    "everything from its": r"self.base :\],",
    "apply the entries up to it": r"self.lastApplied \+= 1",
    "Committed entries always do": "return index < self.base or",
    "finds a committed entry from this term": r"is_ready = .*self.term_at\(self.commitIndex\)",
    "committed or not": "if members := members_of",
    "whenever the log changes": r"= new\s+self.persist\(\)\s+self.update_members",
    "a majority has answered recently": r"is_majority\(self.heard",
}
"""The comments that spell out a rule, each with a pattern for the code that follows that rule."""


@pytest.mark.parametrize(
    "rule",
    [
        "self.host.save(",
        "self.term_at(stored) == self.currentTerm",
        "min(request.leaderCommit, match)",
        "if not self.has(entry.index, entry.term)",
        "if self.term_at(self.last_index) != self.currentTerm",
    ],
)
@pytest.mark.parametrize("with_members", [False, True])
def test_the_solution_gives_a_reason_at_a_rule_that_is_easy_to_get_wrong(
    rule: str, with_members: bool
) -> None:
    assert re.search(
        rf"# Why: .*\n( *# .*\n)*.*{re.escape(rule)}", mistakes.source(with_members=with_members)
    )


def test_each_mistake_changes_the_code() -> None:
    def code(source: str) -> str:
        return ast.dump(ast.parse(re.sub(r'""".*?"""', "pass", source, flags=re.DOTALL)))

    sources = [mistakes.source(), mistakes.source(with_members=True), *VARIANTS.values()]
    assert len(set(map(code, sources))) == len(sources)


def test_no_mistake_and_no_skeleton_has_a_line_of_the_reasons() -> None:
    reasons = "".join(re.findall(r"# Why: .*\n(?: *# .*\n)*", mistakes.source(with_members=True)))
    skeleton = (files("rusd.teaching.course") / "pages" / "raft.py.txt").read_text(encoding="utf-8")
    assert reasons
    for line in reasons.splitlines():
        assert not [name for name, text in (VARIANTS | {0: skeleton}).items() if line.strip() in text], line


@pytest.mark.parametrize(("comment", "code"), PROMISES.items(), ids=PROMISES)
def test_no_comment_promises_what_a_mistake_has_removed(comment: str, code: str) -> None:
    solution = mistakes.source(with_members=True)
    assert comment in solution
    assert re.search(code, solution)
    assert [
        number for number, text in VARIANTS.items() if comment in text and not re.search(code, text)
    ] == []
