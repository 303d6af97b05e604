"""The rules, on runs that were recorded with controller-runtime 0.22 and Kubernetes 1.34.

Each folder in ``recorded`` has runs of one controller.  A run is ``fault_free``, or is named after its fault.
Fields that the explorer doesn't read are left out.
"""

from pathlib import Path

import pytest

from rusd.explore.envtest.history import KubeHistory, KubeStep
from rusd.explore.envtest.output import Report
from rusd.explore.envtest.plan import KubeFault
from rusd.explore.envtest.rules import judge
from rusd.explore.envtest.suite import read_run

RECORDED = Path(__file__).parent / "recorded"


def verdict(run):
    folder = RECORDED / run
    runs = map(read_run, [folder, *sorted(folder.parent.glob("plain*"))])
    test, *fault_free = (test for each in runs for test in each.tests.values())
    assert any(step.fault for step in test.steps)
    return judge(test, fault_free, KubeFault(folder.name))


@pytest.mark.parametrize(
    ("run", "rule", "words"),
    [
        ("timestamp/lag.echo", "endless-writes", "a write to status.conditions[0].lastTransitionTime"),
        ("fight/lag.echo", "endless-writes", "a write to metadata.annotations.backup"),
        ("surplus/lag", "surplus", "Pods, but never more than"),
        ("orphan/lag", "wrong-delete", "deletes Secret"),
        ("half-done/timeout.lost", "unfinished", "annotations.checksum of Deployment"),
    ],
)
def test_a_recorded_bug_violates_its_rule(run, rule, words):
    found = verdict(run)
    assert (found.failure.kind, found.needs_pause) == (rule, False)
    assert words in found.failure.headline


@pytest.mark.parametrize("run", ["heartbeat/lag.echo", "expectations/lag", "expectations/timeout.applied"])
def test_a_correct_controller_that_looks_buggy_violates_no_rule(run):
    assert verdict(run) is None


def test_a_pod_requested_by_an_unrecognized_test_write_is_not_a_surplus():
    def write(writer, words, name="shop"):
        verb, resource = words.split()
        content = {"kind": resource, "metadata": {"name": name}}
        old = content | {"spec": 1} if verb == "update" else None
        return KubeStep(0, verb, resource, name, old, content, writer, KubeFault.LAG, is_stale=True)

    def history(updater):
        first, second = (write("controller", "create pods", f"{updater}-{number}") for number in (1, 2))
        return KubeHistory(
            "", Report(), [write("test", "create apps"), first, write(updater, "update apps"), second]
        )

    assert judge(history("controller"), [history("test")], KubeFault.LAG) is None
