"""A run on a cluster that this tool did not start: ``rusd chaos --endpoints``.

``preconditions`` decides whether it is safe to break a member, and ``checkers/proof`` whether the run may
pass.  Both require positive evidence, not just the absence of errors.

``run``, ``settings``
    The phases of the run: workloads, faults, the final check, and cleanup.
``fault_runner``
    Injects the faults, one at a time.
``membership``, ``health``, ``outages``, ``latency``
    Which members are behind the addresses, which of them respond, and how fast.
``status``, ``metrics``, ``space``
    Polls the members for the leader, their connections to each other, and the free space.
``remote``
    Creates all clients, each confined to the run's key prefix, and runs the preflight checks.
``scripts``, ``script_runner``
    The user's commands that start and end a fault, and the supervisor process that runs them.
"""
