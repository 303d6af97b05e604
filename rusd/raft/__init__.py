"""The Raft consensus algorithm: one log, replicated on several servers.  This package calls each server a
*replica*, and the other servers its *peers*.

Where to begin:

* One election and one write, line by line: ``docs/raft-walks.md``.
* What a follower does with a conflicting entry: ``Replication.take_entries`` in ``replication.py``.
* When a write is durable, when it is answered, and what continues while the disk hangs:
  ``rusd/member/replica/write_loop.py``.
* The main rules in three hours, from ``Node.step`` on: "Reading the code" in ``docs/raft.md``.
* All of Raft: begin at ``state.py``, and follow the chapters below.

The cluster keeps working while a majority of its servers is up.  Once an entry is
committed, it is never lost.  This package implements the algorithm as two texts describe
it, and cites them at every rule:

* **The paper**: Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*
  (extended version).  Its sections are cited as §5.2, its figures as figure 2.
* **The thesis**: Ongaro, *Consensus: Bridging Theory and Practice*.  Its sections are cited
  as thesis 6.4.

The package does no I/O.  It has no clock, socket, file or thread.  These belong to the
*caller*, which in the server is :mod:`rusd.member.replica`.  The caller passes in received
messages and clock ticks, and reports when a write to disk is complete.  It gets back a
:class:`Ready` object, which says what to send, write and apply.  A test can therefore run
a whole cluster in one thread.  Nodes, messages and all other values can be pickled and copied.

These words have the same meaning in all modules:

*replica*
    One member of the cluster; the paper says "server".  Its id is a positive integer.
*peer*
    Another replica, as seen by this one.
*durable*
    Written to disk and synced, so that it survives a crash.
*committed*
    Stored so safely that no later leader can replace it.  The leader decides when this is
    the case: a majority of the voters must have the entry on disk (§5.3), and one more rule
    applies to entries of earlier terms (§5.4.2).
*applied*
    Executed by the state machine of this replica.
*tick*
    The unit of time.  The caller decides how long a tick is, because the package has no
    clock.

Each rule of Raft is one method, so that a test can override it and show what goes wrong without it
(``docs/reference/raft-rules.md``).  That is why ``Node`` inherits all rules, from a chain of classes.  Each
class is a *chapter*, and extends the one before it.  Chapters 1 to 3 have figure 2's rules::

    1  State        "State", and what must be on disk before a response
    2  Elections    RequestVote, terms and roles (§5.1, §5.2, §5.4.1)
    3  Replication  AppendEntries and commitment (§5.3, §5.4.2); snapshots (§7)
    4  Membership   adding and removing replicas, one at a time (thesis 4.1)
    5  Reads        linearizable reads (§8)
    6  Transfer     handing leadership over (thesis 3.10)
    7  Extras       what the server needs besides Raft, which a student can skip

``Node`` connects the chapters to the caller.  ``Node.step`` compares a message's term with the replica's, and
passes the message to the method named ``on_…``.  ``Node.ready`` collects the work that results.

Look up the other modules as needed: ``rpcs`` (the messages), ``progress`` (``nextIndex`` and ``matchIndex``),
``log``, ``quorum`` (majorities), ``messages`` (the data types) and ``errors``.
"""

from rusd.base.compiling import pickle_like_python
from rusd.raft.errors import (
    ChangeRefused,
    ContractError,
    InvariantViolation,
    NoLeader,
    NotLeader,
    ProposalDropped,
    RaftError,
    TooManyUncommitted,
    TransferInProgress,
)
from rusd.raft.log import Log
from rusd.raft.membership import (
    FOUNDING_TERM,
    Change,
    ChangeKind,
    bootstrap,
    changed,
    decode_configuration,
    encode_configuration,
)
from rusd.raft.messages import (
    Configuration,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    ReadState,
    Ready,
    Reason,
    Refusal,
    Snapshot,
)
from rusd.raft.node import Node
from rusd.raft.progress import Flow, Progress
from rusd.raft.quorum import has_majority
from rusd.raft.state import NOBODY, Options, ReplicationLimits, Role

__all__ = [
    "FOUNDING_TERM",
    "NOBODY",
    "Change",
    "ChangeKind",
    "ChangeRefused",
    "Configuration",
    "ContractError",
    "Entry",
    "EntryType",
    "Flow",
    "HardState",
    "InvariantViolation",
    "Log",
    "Message",
    "MessageType",
    "NoLeader",
    "Node",
    "NotLeader",
    "Options",
    "Progress",
    "ProposalDropped",
    "RaftError",
    "ReadState",
    "Ready",
    "Reason",
    "Refusal",
    "ReplicationLimits",
    "Role",
    "Snapshot",
    "TooManyUncommitted",
    "TransferInProgress",
    "bootstrap",
    "changed",
    "decode_configuration",
    "encode_configuration",
    "has_majority",
]

pickle_like_python(Entry, Log, Message, Node, Progress, Ready)
