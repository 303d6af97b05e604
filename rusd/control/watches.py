"""Snapshots of open watches, for tests and for the timeline page."""

from rusd.base.values import frozen


@frozen
class Watch:
    """A snapshot of an open watch, as returned by :meth:`Member.watches`."""

    id: int
    """The number of the call that created the watch.  Unlike etcd's watch id, it is unique in a cluster."""
    key: bytes
    """The watched key, or the first key of the watched range."""
    range_end: bytes
    """The exclusive end of the watched range, as in etcd's request.  It is empty for a single key."""
    client: str
    """The client's name (see :meth:`Member.address_for`), or "" if it used the server's own address."""
    events: int
    """The number of events that the watch has received."""
