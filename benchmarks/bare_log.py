"""A server that does only what every durable write needs: receive, write, sync and respond.

usage: python bare_log.py FILE

Standard input must be a connected socket, and FILE must exist.  :mod:`benchmarks.limits` runs this.
"""

import os
import sys


def main(path: str) -> None:
    """Overwrite the file with the requests, one after the other, until the client closes the socket."""
    connection, log = sys.stdin.fileno(), os.open(path, os.O_WRONLY)
    sync = getattr(os, "fdatasync", os.fsync)  # macOS has no fdatasync
    while request := os.read(connection, 4096):
        os.write(log, request)
        sync(log)
        os.write(connection, b"+")


if __name__ == "__main__":
    main(sys.argv[1])
