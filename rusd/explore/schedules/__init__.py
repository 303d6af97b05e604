"""Decides which schedules to run, and in what order.  Sans-IO.  Start reading in :mod:`.schedule`.

Theory of operation
-------------------

There are far too many orderings and faults to try them all, so the search is bounded.  The *default schedule*
injects no faults, and serves each actor until it exits or has to wait.  Every other schedule is a list of
*deviations* from it, each of which either injects a fault or makes a different move.  ``depth`` limits the
length of that list.

The search knows nothing about the programs in advance, and can't snapshot them.  It discovers schedules by
running others.  A run returns an *execution*, which lists the moves that were possible at each step.  Each
alternative that was possible after the run's last deviation is an *opening*, and appending an opening gives a
child schedule.  The schedules thus form a tree with the default schedule at its root.
:meth:`.Deviation.may_follow` prunes most combinations with costly faults, such as outages.

A schedule goes through these states::

    queued --+--> running --+--> passed        its children are queued
             |              +--> failed        no children, except for the default schedule
             |              +--> inconclusive  no verdict, for example because a client timed out
             |              +--> unrepeated    the program made different calls this time
             +--> skipped                      equivalent to a passing run; its children are queued
             +--> dropped                      the budget ran out, or the queue was full

An inconclusive or unrepeated run still has children if it took all of its deviations.  There are two ways of
walking the tree:

* :mod:`.search` goes breadth-first, so the first failure is already small.  From two deviations up, it skips
  the schedules that :mod:`.equivalence` can predict.
* :mod:`.survey` is for services without a check, which are expensive to start.  It goes best-first, as
  :mod:`.ranking` decides, packs several schedules into one run, and requeues those that the run did not
  reach.

Both report their progress through :mod:`.coverage` and :mod:`.targets`.

Invariants
----------

* The scheduler is deterministic: its choices depend only on the actors' order, the deviations and the moves
  offered.  This lets the search recover a run's openings from its execution.
* Deviations refer to moves by name, never by position, and names mask the random parts of keys
  (:mod:`.names`, :mod:`.keys`).  This keeps a replay token valid in another run.
* A schedule has children only if all of its deviations were taken.  A child adds exactly one deviation, after
  the last of them, so every schedule has a single parent.
* No queued schedule has more than ``depth`` deviations.
* Coverage is ``complete`` only if every schedule passed or was skipped.

Example
-------

Actors ``a`` and ``b`` each read a counter and write it back incremented.  Faults are off, and ``3f2`` stands
for the hash of the counter's key.  The default run has two openings, because ``b``'s read could replace
either of ``a``'s calls::

    replay token                 order of calls              counter
    default                      a get, a put, b get, b put  2
    a.range.3f2.1=b.range.3f2.1  b get, b put, a get, a put  2
    a.put.3f2.1=b.range.3f2.1    a get, b get, b put, a put  1

The second schedule passes, so its children are queued for depth 2.  The third loses an update and fails the
test's check.  With faults enabled, the default run would have more openings, such as ``a.put.3f2.1=lost``.
"""
