"""Decides whether a write came from the test or from the controller.

Both share one process and one login, so nothing in a request tells them apart.  However, the test is blocked
during a window (see :mod:`.windows`), so every write in a window is the controller's.  Outside a window, the
author is a guess.
"""

from collections.abc import Sequence

from rusd.explore.envtest.history import KubeStep, Writer
from rusd.explore.envtest.phases import CurrentTest
from rusd.explore.envtest.plan import SuitePlan
from rusd.explore.envtest.signature import WriteSignature
from rusd.explore.envtest.windows import Windows


class Authors:
    """Infers who made a write from its timing, the earlier writes, and the fault-free run."""

    def __init__(self, plan: SuitePlan, test: CurrentTest, windows: Windows) -> None:
        self._plan, self._test, self._windows = plan, test, windows
        self._made_by_tests: set[WriteSignature] = set()
        self._status_fields: set[tuple[str, str]] = set()  # (resource, field) written by a controller

    def writer_of(self, write: KubeStep) -> Writer:
        """Return the author of a write that is about to be applied."""
        if self._windows.is_open:
            return Writer.CONTROLLER
        return Writer.TEST if self._is_by_test(write) else Writer.UNKNOWN

    def note(self, write: KubeStep) -> None:
        """Record an applied write, to help identify the authors of later writes."""
        if write.writer is Writer.TEST:
            self._made_by_tests.add(write.signature)
        elif write.writer is Writer.CONTROLLER:
            status = [each for each in write.fields if each.startswith("status")]
            self._status_fields |= {(write.resource, each) for each in status}

    @property
    def _usual_inputs(self) -> Sequence[WriteSignature]:
        return self._plan.inputs.get(self._test.name, ())

    def _is_by_test(self, write: KubeStep) -> bool:
        if not self._test.name:
            return False
        if self._test.is_endless(write):  # such a loop outlasts each window
            return False
        if write.signature in self._plan.reactions:
            return self._is_next_input(write)
        if write.signature in self._usual_inputs:
            return True
        if self._looks_like_timer(write):
            return False
        return self._windows.is_controller_idle or self._begins_like_earlier_test(write)

    def _is_next_input(self, write: KubeStep) -> bool:
        """Return whether the controller is idle and ``write`` matches the test's next expected write.

        This decides the author of a write that either the test or the controller could have made.  Example:
        both update a Pod's status, because the test stands in for the kubelet.
        """
        number = self._test.phase.number
        return self._windows.is_controller_idle and write.signature in self._usual_inputs[number : number + 1]

    def _looks_like_timer(self, write: KubeStep) -> bool:
        """Return whether a write may come from an idle controller that was woken by a timer.

        Example: a heartbeat updates the same status fields as before.  Or a controller polls a cloud API, and
        creates a child object long after the test's write.
        """
        if write.fields and all((write.resource, each) in self._status_fields for each in write.fields):
            return True
        is_typical = write.signature.changes_status or write.signature.creates_owned_object
        return is_typical and self._windows.has_closed_long_ago

    def _begins_like_earlier_test(self, write: KubeStep) -> bool:
        """Return whether the current test has not written yet, and an earlier test made this same write.

        Such a write is probably the current test's first, even though the controller may still be busy with
        the previous test.  Example: each test starts by creating a namespace.
        """
        return self._test.phase.number == 0 and write.signature in self._made_by_tests
