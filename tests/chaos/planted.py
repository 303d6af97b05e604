"""rusd with a planted bug: ``python planted.py BUG FLAGS``.  The bugs work in the compiled build too."""

import contextlib
import os
import sys
import threading
import time

import google_crc32c


def skipped_checksum() -> None:
    """Make every checksum 0, so that comparing them finds nothing."""
    google_crc32c.value = lambda _data: 0
    google_crc32c.extend = lambda _checksum, _data: 0


def lease_on_wall_clock() -> None:
    """Make leases expire by the wall clock."""
    import attrs

    from rusd.environment import RealClock
    from rusd.server import process

    class WallClock(RealClock):
        monotonic = staticmethod(time.time)

        async def sleep_until(self, deadline: float) -> None:
            await RealClock().sleep_until(time.monotonic() + deadline - time.time())

    correct = process.real_environment
    process.real_environment = lambda **options: attrs.evolve(correct(**options), lease_clock=WallClock())


def respond_before_sync() -> None:
    """Sync the log a little later in a thread, while the member continues and responds."""
    sync = os.fdatasync

    def sync_and_close(fd: int) -> None:
        with contextlib.suppress(OSError):
            sync(fd)
        os.close(fd)

    def sync_later(fd: int) -> None:
        if not os.readlink(f"/proc/self/fd/{fd}").endswith(".wal"):
            sync(fd)
        elif time.monotonic() >= due[0]:  # otherwise the thread that is waiting also syncs this batch
            due[0] = time.monotonic() + 0.1
            threading.Timer(0.1, sync_and_close, [os.dup(fd)]).start()

    due = [0.0]
    os.fdatasync = sync_later


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    from rusd.cli import main

    main(["rusd", *sys.argv[2:]])
