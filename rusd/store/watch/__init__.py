"""Watches (sans-IO): each watcher receives every change that it asked for, exactly once and in order.

* :mod:`rusd.store.watch.hub`: finds the watchers that match a new revision.  Start here.
* :mod:`rusd.store.watch.stream`: one client's watchers; takes requests and produces responses
* :mod:`rusd.store.watch.watcher`: one watch and its position in the history
* :mod:`rusd.store.watch.publication`: new revisions that have not been sent yet, shared by all streams
* :mod:`rusd.store.watch.outgoing`: sends one stream's part of these revisions in slices
* :mod:`rusd.store.watch.batching`: merges these revisions into fewer responses for a slow stream
* :mod:`rusd.store.watch.catchup`: reads the history for watchers that are behind
* :mod:`rusd.store.watch.index`: finds one watcher's changes in the history
* :mod:`rusd.store.watch.responder`: turns changes into responses, and advances the watchers
* :mod:`rusd.store.watch.excerpts`: caches encoded events for other watchers
* :mod:`rusd.store.watch.matching`: looks up watchers by key
* :mod:`rusd.store.watch.intervals`: the interval tree that this lookup uses for ranges
* :mod:`rusd.store.watch.encoding`: serializes events and responses
* :mod:`rusd.store.watch.budget`: limits the memory used by watchers
* :mod:`rusd.store.watch.history`: the interface to the store

This package has no tasks, sockets or clocks.  The Watch service (:mod:`rusd.api.services.watch`) owns the
streams.  It asks a stream for responses when the client is ready for them, and it decides when periodic
progress notifications are due.

Theory of operation
-------------------

A slow client must not delay writes or use unlimited memory.  So a watcher has no event queue, only a position
in the store's history.  The server can drop unsent events, because it can read them from the history again.
If they have been compacted by then, the watch fails instead of skipping them.

An event normally travels from a write to the wire in four steps:

1. **Publish.**  The state machine applies the write, and :meth:`WatchHub.publish` is called before any other
   task runs.  The hub looks up the matching live watchers.  Each match is a *delivery*: a watcher and its
   changes.  All deliveries for a revision form one *publication*.  No response is encoded yet.
2. **Wake.**  Each affected stream adds the publication to its pending list and calls its ``wake`` callback,
   which puts the stream in the service's queue.
3. **Pull.**  After the entries are applied, the service calls :meth:`WatchStream.pull` on each queued stream
   that is writable.  The stream's responder encodes the deliveries and advances the watchers.  The last
   stream to take its deliveries frees the publication.
4. **Send.**  The service passes the responses to the gRPC layer.  If the client stops reading, the stream
   stays unwritable even after a flush, and the service stops pulling until there is room again.

States
------

A watcher's position is ``next``, the first revision that it has not been sent.  A live watcher also tracks
``last_hit``, the latest revision that matched it, and has unsent events if ``last_hit >= next``.  A ``LIVE``
watcher gets its events from publications, and a ``CATCHING_UP`` watcher reads them from the history::

    from          to            when
    -----------   -----------   ---------------------------------------------------------------------
    (new)         LIVE          it starts after the current revision
    (new)         CATCHING_UP   it needs past revisions
    LIVE          CATCHING_UP   its stream dropped publications that it needs, or a snapshot
                                replaced the store
    CATCHING_UP   LIVE          it has read the history up to the current revision
    CATCHING_UP   OVERTAKEN     a compaction removed changes that it needs; the client is notified
    any           CANCELLED     the client or the server cancels it, or the stream closes

An ``OVERTAKEN`` watcher gets no more events, but its id stays in use.  ``CANCELLED`` is final.

Invariants
----------

Tests call :meth:`WatchHub.check`, which calls the other ``check()`` methods named here.

1. A watcher has at most one source of events.  It is in the hub's lookup table if and only if it is ``LIVE``,
   and no stream lists a ``CANCELLED`` watcher (``WatchHub.check``).  Every watcher that reads the history is
   ``CATCHING_UP`` (``CatchUp.check``).
2. A stream's pending publications are in revision order, without duplicates, and still contain its
   deliveries.  The other pending items are where the stream's table says (``WatchStream.check``).
3. No wake-up is lost: if a stream has output, its ``woken`` flag is set (``WatchStream.check``).
4. A publication is kept only while a stream needs it, and each list of publications stays within its limits
   unless it has just one (``Recent.check``, ``Reserve.check``).  The excerpts (``Excerpts.check``) and the
   progress notifications queued behind events (``WatchStream.check``) are bounded too.
5. A catch-up never reads before a watcher's position (``CatchUp.check``).  The blocks that it reads are in
   order, and don't overlap (``HistoryIndex.check``).
6. Every revision is published, so the hub is at the store's revision (``WatchHub.check``).
   :meth:`WatchHub.publish` raises :class:`ValueError` if a revision was skipped.
7. No event is missed.  A watcher becomes ``LIVE`` only when it needs no past revision (``WatchHub.go_live``).
   From then on, its unsent events are pending, unless its stream has fallen behind (``WatchStream.check``).
8. A progress notification never overtakes an event, because it waits in the same pending list, behind all
   revisions that it covers (``WatchStream.check``).

A part of "exactly once" is also checked outside tests.  Only ``Responder._advance`` moves ``next``, and every
response with events passes through it.  It refuses a response that begins before ``next``, and a live
delivery whose predecessor was not sent.  The stream then ends with an error, and the client resumes its
watches.  This guard compares only the revisions at which responses begin and end.  So it doesn't notice an
event that the catch-up skips or the hub fails to match, or one that is missing or repeated inside a response.

Example
-------

The store is at revision 10, and a client watches the key ``a``.  The watcher starts ``LIVE``, with ``next =
11``.

1. Revision 11 puts ``b``.  No watcher matches, so there is no publication and the watcher is untouched.
2. Revision 12 puts ``a``.  The hub sets ``last_hit`` to 12, and wakes the stream.  ``pull``
   returns one response, sets ``next = 13``, and frees the publication.
3. The client stops reading, and the stream becomes unwritable.  Revisions 13 to 500 put large values into
   ``a``.  ``last_hit`` rises to 500, while ``next`` stays at 13.  The publications exceed the hub's limit,
   so the stream keeps only the first 130, and drops those from revision 143 on.
4. The client resumes reading, and gets the revisions up to 142.  ``pull`` then switches the watcher to
   ``CATCHING_UP``, and each call reads one slice of the history, starting at revision 143.
5. The call that finishes revision 500 makes the watcher ``LIVE`` again, with ``next = 501``.

If the store had been compacted at revision 200 during step 3, the watcher would become ``OVERTAKEN`` in step
4, and the client would receive a ``canceled`` response with ``compact_revision = 200``.
"""

from rusd.store.watch.history import History
from rusd.store.watch.hub import WatchHub
from rusd.store.watch.stream import WatchStream

__all__ = [
    "History",
    "WatchHub",
    "WatchStream",
]
