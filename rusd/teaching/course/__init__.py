"""Write your own Raft: a course in seven stages, and an extra one.  ``docs/course.md`` is its manual.

A learner's file imports its names from this package.  The modules:

============  ===========================================================================
interface     the entries, the messages and the host
solution      a Raft that passes all stages; ``mistakes`` has its variants with a bug
loading       runs a learner's file, and turns its exceptions and endless loops into errors
importing     imports the modules next to that file
foreign       runs a learner's program in another language, with the same interface
console       captures what that file prints or logs
world         the servers, their disks and the network, advanced one step at a time
rules         checks the safety properties; ``progress`` checks liveness
membership    tracks which servers count towards a majority as the members change
copies        checks what was saved, by starting a copy of a server from its disk
situations    the scripted scenarios and the random runs; ``stages`` says which belong to a stage
searching     tries short sequences of steps after those runs; ``outside`` detects similar states
grader        runs a stage, and shrinks a failure
cost          counts messages, entries and saves, and compares them with the solution's
tracing       prints a run's trace, using ``inspection`` and ``wording``
animation     converts a trace into an animated web page
command       ``rusd course``
============  ===========================================================================
"""

from rusd.teaching.course.interface import (
    ELECTION_TICKS,
    HEARTBEAT_TICKS,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Host,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
    Snapshot,
    configuration_of,
    members_of,
)

__all__ = [
    "ELECTION_TICKS",
    "HEARTBEAT_TICKS",
    "AppendEntries",
    "AppendEntriesReply",
    "Entry",
    "Host",
    "InstallSnapshot",
    "InstallSnapshotReply",
    "Message",
    "RequestVote",
    "RequestVoteReply",
    "Snapshot",
    "configuration_of",
    "members_of",
]
