"""The files of a stopped member, for tests that read its log or add to it."""

from contextlib import closing, contextmanager

from rusd.base.steps import ENDLESS, finish
from rusd.environment import RealDisk
from rusd.member.storage import DataDir
from rusd.server.bootstrap.opening import open_steps


def open_member(config, environment, machine, log):
    """Open or create a member as a starting server does, but in one step."""
    return finish(open_steps(config, environment, machine, log, None, budget=ENDLESS))


@contextmanager
def stored_member(path, disk=None):
    """Open a stopped member, and sync what the block writes to its log.  The default disk is the real one."""
    with closing(DataDir(disk or RealDisk(fsync=False), str(path))) as directory:
        stored = directory.open_member()
        with closing(stored.wal):
            yield stored
            stored.wal.sync()
