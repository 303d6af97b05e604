"""Executes one schedule: holds the programs' calls, releases them one at a time, and injects faults.

Start reading in :mod:`.run_loop`.

Terms
-----

* A *client* is one of the user's programs, as the server sees it.  It is either an *actor*, which should exit
  by itself, or a *service*, which keeps running.  Where the difference doesn't matter, both are called
  actors.  Each start of a program begins a new *incarnation*.
* A *move* is something that can happen next, such as releasing a held call or delivering a watch event.  A
  *step* is a move that was made, with or without a fault.
* Services are *idle* when they are only waiting or following their *steady state*, which is what they keep
  doing when there are no faults.  Each fault injected into idle services begins a new *fault window*.

Theory of operation
-------------------

The explorer can't control the programs' threads, but it does control the server.  Each program has its own
address, and the server holds its calls and watch events.  Choosing which one to release next fixes the order
in which the programs interact.  The hard part is knowing when to choose, because a program that has not made
a call may be computing, sleeping or waiting for another program.  So the run loop repeats three phases:

1. **Settle.**  Sample the threads until every program has made a call, exited or started waiting
   (:mod:`.settling`).  Then record what the previous step changed.
2. **Decide.**  List the possible moves, apply the rules, and work out the run's state (:mod:`.waiting`).
3. **Move.**  Let the scheduler pick a move and possibly a fault, and execute it (:mod:`.steps`,
   :mod:`.faults`).

The state is not stored.  It is recomputed from a snapshot (:mod:`.facts`) on every pass::

    state      meaning                                     what the run loop does
    EXPECTING  a move that the plan needs is missing       waits briefly for it
    READY      some move can lead to something new         makes a move
    BLOCKED    every actor is waiting or polling           serves the polls, or waits
    ORPHANED   the same, and an exited program has leases  offers a move that expires those leases
    IDLE       only idle services are left, or nothing     waits while a rule or the plan needs time,
                                                           offers each service's idle move, then ends
    STUCK      the actors waited for the whole patience    expires a blocking lease, or reports a hang
    STALLED    the actors run but make no progress         ends without a verdict
    TOO_LONG   the step limit is reached                   ends without a verdict
    EXCUSED    IDLE, STUCK or STALLED, but a rule or       keeps serving the programs
               a starting service needs more time

A failure reported by a rule ends the run in any state.  A warning does not.

Invariants
----------

* At most one step is in progress, so its reads and writes can be attributed to it.  Calls that are not moves,
  such as background renewals and calls outside ``prefix``, are let through in the meantime.
* Every scheduler choice becomes exactly one step of the execution, so the search can retrace the choices.
* The history is append-only, and the rules only read it.
* The judge keeps the first failure, and the run makes no move after it.
* The leases of a running incarnation don't age while the explorer holds its call or event (:mod:`.leases`),
  unless the run's mode sets ``real_time_leases``.

Example
-------

Actors ``a`` and ``b`` each read a counter and write it back incremented.  The schedule has one deviation: run
``b``'s read instead of ``a``'s write::

    held after settling   state    move
    a: get, b: get        READY    a reads 0
    a: put, b: get        READY    b reads 0   (the deviation)
    a: put, b: put        READY    b writes 1  (by default, the same actor continues)
    a: put                READY    a writes 1
    nothing               IDLE     none: both actors have exited, so the run ends

``etcd.explore`` then returns, and the test's check finds 1 where it expected 2.
"""
