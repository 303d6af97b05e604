"""``rusd course serve``: three real servers running a learner's Raft, in the lab.

A server never sees the learner's log.  Its own log has only the entries that the learner's Raft has applied,
and it stores, applies and watches them as usual.  So the server needs no special code for the course.

* ``host``: the disk, the network and the state machine that one learner's Raft is given
* ``bridge``: a server's node, which delegates all decisions to that Raft
* ``view``: the learner's Raft as the page shows it
* ``cluster``: the lab whose members run that Raft
* ``command``: the command, and its errors
"""

from rusd.teaching.course.serving.command import main

__all__ = ["main"]
