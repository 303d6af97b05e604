"""The command ``rusd run``, which gives any other command an etcd (docs/run.md).

Four processes take part:

* ``rusd run`` itself starts the others, waits, and cleans up (:mod:`~rusd.testing.run.command`).
* The user's command stays in the caller's process group, so that pipelines and job control work as usual.
* The *keeper* runs the cluster in a session of its own, where Ctrl-C doesn't reach it.  It also cleans up if
  ``rusd run`` is killed (:mod:`~rusd.testing.run.keeper`).
* The *witness* tells which signals the command has got already (:mod:`~rusd.testing.run.signals`).

Only the keeper imports the server.  The first process has no threads, so it can fork safely.
"""
