"""Turns the commands that a reader has typed at the prompt into a lesson."""

from collections.abc import Iterator, Sequence

from rusd.raft import Node
from rusd.teaching.events.rules import RULES
from rusd.teaching.learn import commands
from rusd.teaching.learn.cluster import Cluster
from rusd.teaching.learn.lesson import EXPECT, WITHOUT

TITLE = "A game at the prompt"


def as_lesson(lines: Sequence[str], cluster: Cluster, node_class: type[Node]) -> str:
    """Return a script that replays the commands in ``lines`` and expects to end in the state of ``cluster``.

    If ``node_class`` breaks a rule, that becomes the lesson's rule, and the expectations go in the "Without
    the rule" ending.
    """
    first = max(at for at, line in enumerate(lines) if commands.starts_cluster(line))
    paragraphs = [f"    {line}" for line in lines[first:]]  # one per command, so that each gets a diagram
    rule = next((each for each in RULES.values() if each.breaks == node_class.__name__), None)
    if rule is not None:
        header = f"Rule: {rule.text}\nSource: {rule.source or 'rusd'}\nMethod: {rule.method}"
        paragraphs = [f"{header}\nMutant: {rule.breaks}", *paragraphs, WITHOUT]
    expected = "\n".join(f"    {EXPECT} {condition}" for condition in _conditions(cluster))
    return "\n\n".join([TITLE, *paragraphs, expected]) + "\n"


def _conditions(cluster: Cluster) -> Iterator[str]:
    leaders = cluster.leaders()
    if not leaders:
        yield "no server leads"
    for server in leaders:
        yield f"{server.name} leads term {cluster.running(server.name).term}"
    if cluster.violations:
        yield "a promise is broken"
