"""Chaos tests for etcd and rusd: break a real cluster, then check all its answers.

``docs/chaos.md`` explains how to use it.  It works with rusd and with any etcd binary,
because it uses only processes, ports and etcd's API.

Start reading with ``run``:

``run``
    One complete run: start a cluster, send requests, play faults, let it recover.
``cluster``, ``server``, ``etcd``
    The members of the cluster, and how to find their programs.  :mod:`rusd.testing.process` runs them.
``security``, ``certificates``
    Mutual TLS and access control.
``proxy``, ``links``, ``sender``
    The network between the members.  All their traffic passes through proxies of this tool.
``syscalls``
    Slow and failing disks.
``power``, ``file_calls``, ``damage``, ``clocks/``
    Power cuts, damaged files and wrong clocks.
``client``, ``session``, ``watching``
    Clients and watchers that record what they send and receive.
``workloads/``
    What the clients do.
``faults/``
    What is done to the cluster, and when.
``history``
    The record of everything that has happened, in memory and as a file.
``model``
    A simple model of etcd's key-value store.
``checkers/``
    The checks that compare the history with the model.
``application``, ``wire``, ``calls``
    The program of a user that works with the cluster while faults happen, and the record of its calls.
``usage``, ``repeats``
    What these calls show: whether they met a fault, and which writes were sent again.
``shrink``
    The search for the smallest set of faults that still fails.
``progress``, ``words``, ``last_words``
    What a run prints.
``report``, ``overview``, ``timeline``, ``drawing``, ``lives``, ``shown``, ``recording``
    The HTML page with the result, and the film.

To extend it:

* A fault is a class in ``faults/``.  Its method ``plan`` makes all random choices, so that the same seed
  always leads to the same faults.  Its method ``play`` starts the fault, waits, and ends it in a ``finally``
  block.  A row in ``faults/preview.py`` describes its plan.
* A workload is an async function in ``workloads/``.  It takes a client session and a random number generator.
* A check is a function that takes the history of a run and returns the errors that it finds.  Add it to the
  list in ``checkers/judge.py``.
"""
