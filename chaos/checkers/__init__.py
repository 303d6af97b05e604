"""The checks that decide whether a history is correct.

Start reading with ``judge``, which runs all of them:

``log``
    The list of all changes, from the watchers of all keys, and the gaps that compactions have left in it.
``durability``, ``ledger``
    Lost writes: whether the cluster reused a revision, or reverted keys to an older state.
``replay``
    Linearizability: compares every response with the model, in revision order.
``linearize``, ``orders``, ``search_notes``
    Linearizability without relying on revisions: searches for a possible order, and says what it covered.
``watch``
    Whether watchers received all their events, in order and only once.
``lease``, ``lock``
    Leases that end too early or too late, and writes without the lock.
``past``
    Reads of old revisions.
``proof``, ``responses``, ``usage``
    Whether a run without violations has tested enough to pass.
``windows``
    Applies the checks to a long history, a few minutes at a time.
``unfinished``
    Prevents false alarms when the tool itself was killed, or was starved of CPU time.
``limits``
    The properties that a run can't check, for example on the user's own cluster.
``totals``
    Counters, lists and accounts.
``hashes``, ``election``
    Whether all members have the same data, and whether each term has one leader.
``verdict``, ``run_verdict``
    The results: one violation, and the verdict on a whole run.

In these modules, a limit without a stated source is an estimate.
"""
