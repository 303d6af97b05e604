"""The explorer, which finds races and retry bugs in programs that use etcd.

The programs under test are called *actors*.  The explorer runs them many times, each time with a different
*schedule*: an ordering of their calls, plus the faults to inject.

A test calls :meth:`rusd.testing.Etcd.explore`.  pytest or :func:`run_test` repeats the test for each
schedule, and ``rusd explore`` does the same for commands.  See docs/explore.md and
docs/internals/explorer.md.

* :mod:`.schedules`: which orderings and faults to try.  Start reading here
* :mod:`.programs`: the threads and processes under test
* :mod:`.runs`: executes one schedule and records its :mod:`.history`
* :mod:`.rules`: finds bugs in a history
* :mod:`.findings`: drives the search, confirms failures and reports the result
* :mod:`.envtest`: a separate search for the test suites of Kubernetes operators
* :mod:`.frontends`: the command, the pytest plugin and :func:`run_test`

The docstrings of :mod:`.schedules`, :mod:`.runs` and :mod:`.rules.recovery` each have a theory of operation.
To understand why a service is or is not reported, read the following in order:

1. ``runs/faults.py`` or ``runs/outage_faults.py``, the fault's ``applies``: which calls it can hit, and
   whether it can hit an idle service.
2. ``runs/waiting.py``, ``decide``: when a service counts as idle, which is once it sleeps without making a
   call or only repeats its calls.
3. ``runs/wait_conditions.py``, ``apply_idle_rules`` and ``needs_more_time``: why the run continues after
   that.  The first asks the rules, and the second adds what the plan needs.
4. ``rules/recovery/``: what the service must resume, by when, and whether not doing so is a bug or a warning.
5. ``runs/outcome.py``, ``Mode.waits``: how long the problem must persist past that deadline.
   ``runs/judge.py`` applies this wait.
6. ``findings/checker.py``, ``_examine_failure`` and ``_examine_warnings``: the confirmation run, whose long
   wait either confirms the failure or lets the schedule pass.  ``findings/control.py`` compares the failure
   with a long fault-free run.
7. ``findings/table.py``, ``Tally.verdict``: the symbol shown for a table row that has no finding.

The exit status is 1 for a bug, and 2 if no verdict was possible.  Warnings leave it at 0.
"""

from rusd.base.lazy import hide_lazy_names
lazy from rusd.explore.fault_kinds import FAULTS
lazy from rusd.explore.findings.trace import Finding
lazy from rusd.explore.frontends.script import run_test
lazy from rusd.explore.options import ExploreError, ExploreWarning
lazy from rusd.explore.runs.trial import Run
lazy from rusd.explore.schedules.coverage import Coverage

__all__ = ["FAULTS", "Coverage", "ExploreError", "ExploreWarning", "Finding", "Run", "run_test"]

hide_lazy_names(__name__)
