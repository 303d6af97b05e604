"""Channels and listeners in memory, without a network around them."""

import errno

from rusd.environment.memory_network import BUFFER_BYTES, MemoryChannel, Pipe


def channel_pair(first="127.0.0.1:1", second="127.0.0.1:2", *, buffer_bytes=BUFFER_BYTES):
    """Return a pair of connected channels with the addresses ``first`` and ``second``."""
    there, back = Pipe(buffer_bytes), Pipe(buffer_bytes)
    return MemoryChannel(back, there, second), MemoryChannel(there, back, first)


def fail_next_accept(listener):
    """Make a memory listener's next attempt to accept fail, as if no file descriptor were left."""
    try_accept = listener.try_accept

    def fail():
        listener.try_accept = try_accept
        raise OSError(errno.EMFILE, "Too many open files")

    listener.try_accept = fail
