"""A learner's Raft in another language, which runs as a process.  ``pages/protocol.md`` has the protocol.

* ``process``: starts the program, exchanges lines with it, and kills it if it misbehaves
* ``encoding``: entries, snapshots and messages as JSON
* ``adapter``: wraps the program as a Python class, so that one grader handles all languages
* ``languages``: the skeletons and solutions in ``go`` and ``rust``, and how they are built
* ``stacks``: finds the learner's code in the stack dump of a stuck or crashed program
"""
