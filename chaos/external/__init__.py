"""A run on a cluster that this tool did not start: ``rusd chaos --endpoints``.

``run``
    The order of the run: workloads, one fault after the other, the last look, and cleaning up.
``health``
    Which members answer, and who leads.
``remote``
    The only source of clients, which are all confined.  The checks before a run.
``scripts``
    The commands of the user that begin and end a fault.
"""
