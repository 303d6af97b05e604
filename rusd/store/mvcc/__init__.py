"""The multi-version store: keys, values and their history.  It is sans-IO and deterministic.

==================  ================================================================
``store``           :class:`Store`: reads, transactions, compaction, pins
``transaction``     :class:`WriteTransaction`: buffers unpublished changes
``ranges``          evaluates Range requests
``page_counts``     avoids recounting the keys for each page of a listing
``operations``      evaluates Put, DeleteRange and Txn requests
``requests``        decodes the requests
``nesting``         parses transactions that are too deep or too wide for protobuf
``record``          one change to one key, with its encoded ``KeyValue``
``index``           the changes to each key, in a ``SortedDict``
``keys``            bulk updates of a sorted collection of keys
``history``         all changes in revision order
``compaction``      removes old changes in slices
``garbage``         decides how urgent that removal is
``hashing``         etcd's HashKV
``snapshot``        writes the history as chunks, and loads it
``errors``          why requests are refused
==================  ================================================================

Modules import only from those to the right: store > transaction, compaction, hashing, snapshot > ranges >
index, history > keys > record.
"""

from rusd.store.mvcc.compaction import Compaction
from rusd.store.mvcc.errors import (
    CompactedError,
    FutureRevisionError,
    KeyNotFoundError,
    MvccError,
    SnapshotFormatError,
)
from rusd.store.mvcc.hashing import HashKv, HashKvJob
from rusd.store.mvcc.operations import DeleteResult, PutResult, TxnResult, apply_put, delete_steps, txn_steps
from rusd.store.mvcc.ranges import RangeResult, evaluate, evaluate_steps
from rusd.store.mvcc.record import Record
from rusd.store.mvcc.requests import RangeRequest
from rusd.store.mvcc.snapshot import Dump, Loader
from rusd.store.mvcc.store import Store
from rusd.store.mvcc.transaction import Changes, WriteTransaction

__all__ = [
    "Changes",
    "CompactedError",
    "Compaction",
    "DeleteResult",
    "Dump",
    "FutureRevisionError",
    "HashKv",
    "HashKvJob",
    "KeyNotFoundError",
    "Loader",
    "MvccError",
    "PutResult",
    "RangeRequest",
    "RangeResult",
    "Record",
    "SnapshotFormatError",
    "Store",
    "TxnResult",
    "WriteTransaction",
    "apply_put",
    "delete_steps",
    "evaluate",
    "evaluate_steps",
    "txn_steps",
]
