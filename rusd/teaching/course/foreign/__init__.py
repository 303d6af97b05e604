"""A learner's Raft in another language, which runs as a process.  ``pages/protocol.md`` has the protocol.

* ``process``: starts the program, exchanges lines with it, and ends it if it misbehaves
* ``encoding``: entries, snapshots and messages as JSON
* ``adapter``: gives the program the interface of a class in Python, so that there is one grader
* ``languages``: the skeletons and solutions in ``go`` and ``rust``, and how they are built
"""
