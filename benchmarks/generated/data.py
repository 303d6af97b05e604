"""The keys of a load, and which of them each client uses."""

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from benchmarks.generated.choices import Load
from benchmarks.generated.script import PREFIX, Call, Stage
from etcdpb import rpc_pb2

FOLDERS = 200
CROWD = 1_000
WRITERS = 16

WORK = 200_000
"""About how many small keys a load reads or sends.  A server then needs 0.1 s to a few seconds."""

MAX_CALLS = 1_000
MAX_FOLDER_KEYS = 100


def key(number: int) -> bytes:
    """Return a key, as the load generator names it."""
    return b"%s%08d" % (PREFIX, number)


def between(keys: range) -> dict[str, Any]:
    """Return the fields of a request for consecutive keys."""
    return {"key": key(keys.start), "range_end": key(keys.stop)}


class Data:
    """The data of ``load``.  With ``is_tenth``, it has a tenth of the keys and changes, but the same calls.

    Keys are known by their numbers.  They are created first, which ends at :attr:`old_revision`.  Then the
    later changes rewrite every key :attr:`passes` times, and the first key of each folder once more.
    """

    def __init__(self, load: Load, *, is_tenth: bool) -> None:
        self.load = load
        full_size = 20_000 if "many-keys" in load else 2_000
        self.keys = range(full_size // 10 if is_tenth else full_size)
        self.passes = 20_000 // full_size if "long-history" in load else 0
        self.value = random.Random(0).randbytes(2_000 if "large-values" in load else 50)
        self.txn_puts = 100 if "large-txns" in load else 5
        self.clients = CROWD if "crowd" in load else FOLDERS if "many-clients" in load else 1
        self.old_revision = 1 + len(self.keys) // self.txn_puts
        self._folder_keys = len(self.keys) // FOLDERS
        self._full_folder_keys = full_size // FOLDERS

    def changes(self, keys: range) -> int:
        """Return the number of later changes of ``keys``, which are whole folders or a folder's first key."""
        return self.passes * len(keys) + len(keys[:: self._folder_keys])

    def changed_keys(self, keys: range) -> int:
        """Return how many of ``keys`` have a later change."""
        return len(keys) if self.passes else self.changes(keys)

    def last_changes(self) -> Stage:
        """Return the calls that rewrite the first key of each folder."""
        return self.writers(self.keys[:: self._folder_keys])

    # -- who uses which keys ----------------------------------------------------------

    def folder(self, number: int) -> range:
        """Return the keys of a folder.  After the last folder, the first follows again."""
        first = number % FOLDERS * self._folder_keys
        return range(first, first + self._folder_keys)

    def range_of(self, client: int, turn: int = 0, *, has_values: bool = True) -> range:
        """Return the keys for a client's call number ``turn``.

        A shared range is as large as :data:`WORK` allows, because every client receives it.
        """
        if "one-range" not in self.load:
            return self.folder(client + turn * self.clients)
        return range(self._shared_folders(has_values) * self._folder_keys)

    def key_of(self, client: int, turn: int) -> int:
        """Return the key for a client's call number ``turn``."""
        keys = self.range_of(client, turn)
        return keys[turn % len(keys)]

    def turns(self, keys_per_call: int = 1, *, has_values: bool = True) -> range:
        """Return the numbers of each client's calls."""
        calls = min(MAX_CALLS, WORK // (keys_per_call * self._weight(has_values)))
        return range(max(1, calls // self.clients))

    def range_turns(self, *, has_values: bool = True) -> range:
        """Return the numbers of each client's calls, if each call reads :meth:`range_of`."""
        folders = self._shared_folders(has_values) if "one-range" in self.load else 1
        return self.turns(folders * self._full_folder_keys, has_values=has_values)

    def _shared_folders(self, has_values: bool) -> int:
        folders = WORK // (self.clients * MAX_FOLDER_KEYS * self._weight(has_values))
        return max(1, min(FOLDERS, folders))

    def _weight(self, has_values: bool) -> int:
        """Return roughly how many small keys over gRPC cost etcd as much as one key of this load."""
        return (4 if has_values and "large-values" in self.load else 1) * (4 if "json" in self.load else 1)

    # -- building stages --------------------------------------------------------------

    def each(self, turns: range, calls: Callable[[int, int], Iterable[Call]]) -> Stage:
        """Return a stage in which each client makes ``calls(client, turn)`` for each turn."""
        return [[call for turn in turns for call in calls(client, turn)] for client in range(self.clients)]

    def put_all(self, keys: Sequence[int], **fields: Any) -> Call:
        """Return a transaction that puts ``keys``."""
        puts = [{"request_put": {"key": key(number), "value": self.value, **fields}} for number in keys]
        return Call("KV/Txn", [rpc_pb2.TxnRequest(success=puts)], 0, rpc_pb2.TxnResponse(succeeded=True))

    def writers(self, keys: Sequence[int], **fields: Any) -> Stage:
        """Return a stage that puts ``keys``.  A key may occur again after all the others."""
        size = min(self.txn_puts, len(set(keys)))
        txns = [self.put_all(keys[first : first + size], **fields) for first in range(0, len(keys), size)]
        return [txns[writer::WRITERS] for writer in range(min(WRITERS, len(txns)))]
