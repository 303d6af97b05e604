"""The contents of an in-memory file, which can be copied without copying its bytes."""

import threading


class Blocks:
    """A growable byte array, stored in copy-on-write blocks.

    A test server's disk is copied at each restart and backup.  Copying 100 MB would block the event loop, and
    the other tests' servers in it, for about half a second.

    It is thread-safe, because a backup can be made while a worker thread writes the log.
    """

    __slots__ = ("_block_bytes", "_blocks", "_lock", "_shared", "size")

    def __init__(self, block_bytes: int = 256 * 1024) -> None:
        self._block_bytes = block_bytes
        self._blocks: list[bytearray] = []  # all but the last one are full
        self._shared: set[int] = set()  # the numbers of the blocks that a copy may use too
        self._lock = threading.RLock()
        self.size = 0

    def __reduce__(self) -> tuple[type[Blocks], tuple[int], bytes]:
        """Leave out the lock, so that a disk can be pickled and deep-copied."""
        return Blocks, (self._block_bytes,), self.read(0, self.size)

    def __setstate__(self, data: bytes) -> None:
        self.write(0, data)

    def copy(self) -> Blocks:
        """Return an independent copy."""
        with self._lock:
            copy = Blocks(self._block_bytes)
            copy._blocks, copy.size = self._blocks.copy(), self.size
            self._shared = set(range(len(self._blocks)))
            copy._shared = self._shared.copy()
            return copy

    def read(self, offset: int, length: int) -> bytes:
        """Return ``length`` bytes from ``offset`` on, or fewer at the end."""
        with self._lock:
            end = min(offset + length, self.size)
            parts = []
            while offset < end:
                number, start = divmod(offset, self._block_bytes)
                parts.append(self._blocks[number][start : start + end - offset])
                offset += self._block_bytes - start
            return b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """Overwrite or append ``data``.  A gap before ``offset`` is filled with zeros."""
        with self._lock:
            if offset > self.size:
                self.resize(offset)
            done = 0
            while done < len(data):
                number, start = divmod(offset + done, self._block_bytes)
                part = data[done : done + self._block_bytes - start]
                self._writable(number)[start : start + len(part)] = part
                done += len(part)
            self.size = max(self.size, offset + done)

    def resize(self, size: int) -> None:
        """Cut off the end, or append zeros."""
        with self._lock:
            if size >= self.size:
                self.write(self.size, bytes(size - self.size))
                return
            self.size = size
            number, length = divmod(size, self._block_bytes)
            del self._blocks[number + 1 :]
            del self._writable(number)[length:]

    def _writable(self, number: int) -> bytearray:
        if number == len(self._blocks):
            self._blocks.append(bytearray())
        if number in self._shared:
            self._shared.remove(number)
            self._blocks[number] = self._blocks[number].copy()
        return self._blocks[number]
