"""Compare periodic progress notifications: which watchers get them, and with which revision."""

from etcdpb import rpc_pb2
from tests.differential.conftest import Pair
from tests.support.client import WatchStream

EVERY_200_MS = "--watch-progress-notify-interval=200ms"


def test_idle_watchers_that_asked_for_it_get_progress_notifications(pair: Pair) -> None:
    with pair(EVERY_200_MS) as lockstep:
        last = []
        for side in lockstep.sides:
            side.client.put(b"k", b"1")
            with side.client.watch() as watch:
                asked = watch.create(b"k", progress_notify=True).watch_id
                watch.create(b"k")
                # A watcher that waits for a later revision gets no notifications.
                watch.create(b"k", progress_notify=True, start_revision=1000)
                wait_for_notices(watch, 3)
                assert {notice.watch_id for notice in notices(watch)} == {asked}

                revision = side.client.put(b"elsewhere", b"1").header.revision
                wait_for_revision(watch, revision)
                last.append(notices(watch)[-1].header)
        assert last[0] == last[1]


def notices(watch: WatchStream) -> list[rpc_pb2.WatchResponse]:
    """Return the responses that only have a revision."""
    return [one for one in watch.responses if not one.created and not one.events]


def wait_for_notices(watch: WatchStream, count: int) -> None:
    """Wait for ``count`` progress notifications."""
    watch.wait(lambda: len(notices(watch)) >= count, f"{count} notices")


def wait_for_revision(watch: WatchStream, revision: int) -> None:
    """Wait for a progress notification with ``revision``."""
    watch.wait(lambda: notices(watch)[-1].header.revision == revision, f"a notice of {revision}")
