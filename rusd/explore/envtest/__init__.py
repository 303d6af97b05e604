"""``rusd explore --envtest``: runs the unchanged tests of a Kubernetes operator under faults.

See docs/kubernetes.md, and docs/internals/architecture.md for the method.

* :mod:`.search`: which runs are made, and how a finding is confirmed.  Start reading here
* :mod:`.suite`: finds the test programs of the user's command, and runs one with a :mod:`.plan`
* :mod:`.etcd`: the program that envtest starts.  Its :mod:`.director` causes the faults
* :mod:`.history`: what each test has done, with its name and verdict from the :mod:`.output`
* :mod:`.rules`: what is wrong with a history, compared with the :mod:`.states` of runs without a fault
* :mod:`.result`: the table, and the :mod:`.story` of each finding
"""
