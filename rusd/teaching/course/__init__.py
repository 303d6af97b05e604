"""Write your own Raft: a course in seven stages, and an extra one.  ``docs/course.md`` is its manual.

A learner's file imports the names of this package.  The modules:

============  ===========================================================================
interface     the entries, the messages and the host
solution      a Raft that passes all stages; ``mistakes`` has its variants with a bug
loading       runs a learner's file, and turns its exceptions and endless loops into errors
importing     gives that file the modules beside it
foreign       runs a learner's program in another language, with the same interface
console       catches what that file prints or logs
world         the servers, their disks and the network, moved by single steps
promises      what must never happen; ``progress`` has what must happen in time
roster        which servers count for a majority, when the members change
copies        checks a promise about the disk at once, with a server that starts from this disk
situations    the scripted and the random runs; ``stages`` says which belong to a stage
searching     tries short sequences of steps from their states; ``outside`` says which look the same
grader        runs a stage, and shrinks a failure
cost          counts messages, entries and saves, beside those of the solution
story         tells a run in the terminal, with ``inspection`` and ``wording``; ``film`` shows it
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
