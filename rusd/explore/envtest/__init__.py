"""``rusd explore --envtest``: runs a Kubernetes operator's unmodified tests while injecting faults.

See docs/kubernetes.md for usage, and docs/internals/explorer.md for the method.

* :mod:`.search` chooses the runs.  Start with its theory of operation, which defines the terms.
* :mod:`.suite_under_test` derives the plans and rounds from a fault-free run.
* :mod:`.review` confirms failures, using extra runs from the :mod:`.runner`.
* :mod:`.polling` finds the writes that a controller makes while the test is not blocked.
* :mod:`.suite` discovers the test programs that the user's command starts, and runs one with a :mod:`.plan`
  and the :mod:`.arguments` that select its tests.  :mod:`.sources` warns about likely problems beforehand,
  and :mod:`.errors` extracts the reason if the tests can't run.
* :mod:`.etcd` is the program that envtest starts.  Its :mod:`.interceptor` injects the faults.
* :mod:`.history` records what each test did, with its name, verdict and message from the :mod:`.output`.
  Writes are matched across runs by their :mod:`.signature`.
* :mod:`.rules` detect controller bugs by comparing a run with the :mod:`.states` of fault-free runs, unless
  the controller may be waiting for a real :mod:`.cluster`.  :mod:`.echoes` recognizes write loops,
  :mod:`.causes` finds the root cause, and :mod:`.flaky` detects races in the tests themselves.
* :mod:`.result` holds the result table, and the :mod:`.trace` of each finding.
"""
