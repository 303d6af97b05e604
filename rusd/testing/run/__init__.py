"""The ``rusd run`` command, which runs any other command with a temporary etcd (docs/run.md).

Four processes are involved:

* ``rusd run`` itself starts the others, waits, and cleans up (:mod:`~rusd.testing.run.command`).
* The user's command stays in the caller's process group, so that pipelines and job control work as usual.
* The *supervisor* runs the cluster in its own session, where Ctrl-C doesn't reach it.  It also cleans up if
  ``rusd run`` is killed (:mod:`~rusd.testing.run.supervisor`).
* The *witness* detects which signals the command has already received (:mod:`~rusd.testing.run.signals`).

Only the supervisor imports the server.  The first process has no threads, so it can fork safely.
"""
