"""After each step of an operator's script, a rusd cluster is available if an etcd cluster is.

A script is a list of steps, and a step's commands run without a pause.  The first member is the initial
leader.  Each step ends with the expected state: ``up``, ``down``, or ``only rusd`` if only rusd is up.
"""

import pytest

from tests.support.members import member_processes
from tests.support.scripts import Operator, has_logged, make_leader
from tests.support.waiting import eventually

UP_SECONDS, DOWN_SECONDS = 60, 6
LAX = "--strict-reconfig-check=false"

SCRIPTS = {
    "the leader dies during a replacement": (
        "a b c",
        ["kill c, remove c: up", "add d, kill a: down", "start d: up", "start a: up"],
    ),
    "the leader dies when the new member is ready": (
        "a b c",
        ["remove c, add d, start d, ready d, kill a: up"],
    ),
    "the new member is added first": (
        "a b c",
        ["add d: up", "remove c, kill a: down", "start d: up"],
    ),
    "a dead member is removed after a new one has joined": (
        "a b c",
        ["add d, start d, ready d, kill c: up", "remove c, kill a: up"],
    ),
    "the leader removes itself while a new member waits": (
        "a b c",
        ["add d: up", "remove a: up", "kill b: down", "start d: up"],
    ),
    "one grows to three": (
        "a",
        ["add b: only rusd", "start b: up", "add c, kill a: down", "start c: up"],
    ),
    "three grow to five": (
        f"a b c {LAX}",
        ["add d, add e: up", "kill a, kill b: down", "start d, start e: up"],
    ),
    "a fourth member is never started": (
        "a b c",
        ["add d: up", "kill c: only rusd", "start c: up", "remove d, kill a: up"],
    ),
    "all machines go down during a replacement": (
        "a b c",
        ["remove c, add d: up", "kill a, kill b: down", "start b, listening b, start d: up"],
    ),
    "a learner replaces a member": (
        "a b c",
        ["remove c, learner d, start d: up", "ready d, promote d, kill a: up"],
    ),
    "a member is removed before its successor runs": (
        f"a b {LAX}",
        ["add c: up", "remove b: only rusd", "start c: up", "kill a: down"],
    ),
    "five shrink to one": (
        "a b c d e",
        ["kill d, kill e: up", "remove e, remove d, kill c: up", "remove c, remove a: up"],
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["etcd", "rusd"])
@pytest.mark.parametrize("title", SCRIPTS)
def test_a_cluster_serves_whenever_an_etcd_cluster_does(tmp_path, title, kind):
    beginning, steps = SCRIPTS[title]
    founders = [word for word in beginning.split() if word != LAX]
    with member_processes(tmp_path, founders, *[LAX] * (LAX in beginning)) as members:
        members.start(**dict.fromkeys(founders, kind))
        make_leader(members, founders[0])
        operator = Operator(members)
        commands = {
            "add": operator.add,
            "learner": lambda name: operator.add(name, learner=True),
            "promote": operator.promote,
            "remove": operator.remove,
            "start": lambda name: members.launch(**{name: kind}),
            "ready": lambda name: members[name].wait_until_ready(),
            "listening": lambda name: eventually(lambda: has_logged(members[name], "now serving peer"), name),
            "kill": lambda name: members[name].kill(),
        }
        for step in steps:
            line, result = step.split(": ")
            for command, name in map(str.split, line.split(", ")):
                commands[command](name)
            is_up = result == "up" or (result, kind) == ("only rusd", "rusd")
            assert operator.serves(UP_SECONDS if is_up else DOWN_SECONDS) == is_up, step
