"""The rules: pure functions from the history of a run to what is wrong with it.  Sans-IO.

A false alarm costs more trust than a missed bug.  So a rule fails a run only with two pieces of evidence: the
mistake, and its harm.

* :mod:`.failure`: the table of the rules, and what they return
* :mod:`.endings`: actors that fail.  :mod:`.hangs`: actors that wait for ever
* :mod:`.retries`: calls that are repeated.  :mod:`.recovery`: services that don't come back
* :mod:`.busy_loops`: services that come back, but never pause again
* :mod:`.mistakes`: classic mistakes with keys.  :mod:`.harm`: whether they have changed the data
"""
