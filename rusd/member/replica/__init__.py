"""Keep this member's copy of the data in sync with all other members.

This package connects Raft (:mod:`rusd.raft`) to the disk, the network, the data and the requests of clients.
**Start at** :mod:`~.write_loop`.  It explains when a write is durable, when it is answered, and what
continues while the disk hangs.  A client's write takes these steps:

1. ``Replica.propose`` and ``Core.propose`` append it to Raft's log in memory, and record the waiting caller.
   A follower forwards it to the leader instead.
2. The write loop sends the entry, writes and syncs it, and tells Raft.  Raft commits it.
3. The write loop calls ``Core.apply``, which applies the entry and answers the client.

Refer to the other modules as needed:

==============================  ======================================================================
:mod:`~.replica`                :class:`Replica`, which the rest of the server calls
:mod:`~.core`                   proposals and reads, without tasks or I/O
:mod:`~.applier`                applying committed entries, also without tasks or I/O
:mod:`~.writer`                 writing and syncing the log in a thread
:mod:`~.outbox`                 what the write loop sends, and to which members
:mod:`~.apply_loop`             when entries are applied, and how many at a time
:mod:`~.future`                 how a caller gets the result of a proposal or a read
:mod:`~.forwarding`             proposals on their way to the leader
:mod:`~.reads`                  reads that have to wait until the state is recent enough
:mod:`~.configuration_changes`  entries that add, promote or remove members
:mod:`~.leadership`             whether this member still leads, and how another member takes over
:mod:`~.snapshotter`            writing snapshots, so that old entries can be deleted
:mod:`~.transfers`              sending snapshots to other members, and receiving them
:mod:`~.peers`                  the interface to the network between members
:mod:`~.machine`                the interface to the state machine
:mod:`~.errors`                 the errors of proposals and reads
==============================  ======================================================================

You can skip the rest.  ``group_commit`` and ``streak`` are optimizations, and ``serial_queues`` has the crash
points for tests.  ``message_checks`` drops invalid messages.  ``raft_log_lines``, ``delays`` and
``timeout_causes`` produce etcd's log lines and error texts.

These words have the same meaning in all modules:

*replica*
    This member's copy of the data, together with the code that keeps the copy up to date.  In
    :mod:`rusd.raft`, the word means a whole member.
*entry*
    One item of the log, usually a write request.  The *index* of an entry is its position in the log.
*proposal*
    A request to append an entry to the log.
*member*
    One server of the cluster.  *Voters* elect the leader and count for majorities.  *Learners* only
    receive the log.
*configuration*
    The list of the voters and learners.  A configuration change is also an entry of the log.
*leader*
    The only member that may append proposals to the log.  The other members are *followers*.
*peer*
    Another member, as seen from this member.
*term*
    A number that grows with every election.  A term has one leader at most.
*durable*
    Written to the disk and *synced* (``fsync``), so that a power failure can't destroy the data.
*committed*
    An entry is committed when it is durable on a majority of the voters.  A committed entry is never lost.
    For entries of earlier terms, there is one more condition (see :mod:`rusd.raft`).
*applied*
    An entry is applied when this member has executed the entry's request on its own data.
*state machine*
    The part of the server that has the data and applies entries (:mod:`rusd.store.state`).  Its *state* is
    the data: keys, leases, users and members.
*linearizable read*
    A read that sees every write that was acknowledged before the read began.
*snapshot*
    A file with the complete state after the first N entries of the log.  N is the *index* of the snapshot.
    A member that has the snapshot does not need the first N entries any more.
*batch*
    Everything that is written to the log file together, with a single sync.
*pass*
    One run of the write loop.
*time slice*
    The time from when Trio resumes a task until that task waits again.  No other task runs in between, so
    a time slice must be short.
*tick*
    One heartbeat interval, 100 ms by default.  Raft measures time in ticks.
"""

from rusd.member.replica.core import Core
from rusd.member.replica.errors import (
    BadTransfereeError,
    ChangeRefusedError,
    ConnectionLostError,
    HandingOverError,
    LeaderChangedError,
    LeaderFailedError,
    LeaderlessError,
    NoLeaderError,
    NotLeaderError,
    ReplicaError,
    RequestTimeoutError,
    StoppedError,
    SupersededError,
    TooManyRequestsError,
    TransferTimeoutError,
)
from rusd.member.replica.forwarding import Forward
from rusd.member.replica.future import Callback
from rusd.member.replica.machine import Machine
from rusd.member.replica.peers import PeerError
from rusd.member.replica.replica import Replica
from rusd.member.replica.snapshotter import Snapshotter
from rusd.member.replica.transfers import SnapshotTransfers
from rusd.member.replica.writer import SyncPolicy
from rusd.member.storage import WalFailedError

__all__ = [
    "BadTransfereeError",
    "Callback",
    "ChangeRefusedError",
    "ConnectionLostError",
    "Core",
    "Forward",
    "HandingOverError",
    "LeaderChangedError",
    "LeaderFailedError",
    "LeaderlessError",
    "Machine",
    "NoLeaderError",
    "NotLeaderError",
    "PeerError",
    "Replica",
    "ReplicaError",
    "RequestTimeoutError",
    "SnapshotTransfers",
    "Snapshotter",
    "StoppedError",
    "SupersededError",
    "SyncPolicy",
    "TooManyRequestsError",
    "TransferTimeoutError",
    "WalFailedError",
]
