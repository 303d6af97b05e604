"""The sequence of states that a scenario takes a cluster through.

In the course of the sequence, each kind of data is added, changed, removed and emptied.
"""

from collections.abc import Mapping

import attrs

from ...members.security import PASSWORD, ROOT


@attrs.frozen
class StoredUser:
    """A user.  Without a ``password``, it can't log in."""

    password: str = ""
    roles: tuple[str, ...] = ()


@attrs.frozen
class Lease:
    """A lease that lasts longer than a scenario.  ``ttl`` is in seconds."""

    ttl: int
    keys: tuple[str, ...] = ()


@attrs.frozen
class Contents:
    """The state that all members must have.

    ``roles`` maps each role to its permission type for each range: ``a`` is a key, ``a/`` a prefix, and
    ``a+`` an open-ended range.  ``alarms`` are (member id, type) pairs.  ``learners`` maps learners, which
    are never started, to numbers that stand for their peer URLs.  If ``compacts`` is true, the history is
    compacted during the change to this state.
    """

    is_enabled: bool = False
    users: Mapping[str, StoredUser] = attrs.Factory(dict)
    roles: Mapping[str, Mapping[str, str]] = attrs.Factory(dict)
    leases: Mapping[int, Lease] = attrs.Factory(dict)
    alarms: tuple[tuple[int, str], ...] = ()
    learners: Mapping[str, tuple[int, ...]] = attrs.Factory(dict)
    is_downgrading: bool = False
    compacts: bool = False

    @property
    def is_corrupt(self) -> bool:
        return any(kind == "CORRUPT" for _, kind in self.alarms)

    def without(self, role: str, lease: int, *, alarms: tuple[tuple[int, str], ...]) -> Contents:
        """Return a copy with ``role`` and ``lease`` removed, and the alarms replaced.

        These changes exercise the data that a member derives from its state, such as a lease's keys.
        """
        return attrs.evolve(
            self,
            users={
                name: StoredUser(user.password, tuple(one for one in user.roles if one != role))
                for name, user in self.users.items()
            },
            roles={name: rights for name, rights in self.roles.items() if name != role},
            leases={number: one for number, one in self.leases.items() if number != lease},
            alarms=alarms,
            compacts=False,
        )


ROOT_USER = StoredUser(PASSWORD, (ROOT,))
_LARGE_ID = 2**62 + 1

EMPTY = Contents()
FILLED = Contents(
    is_enabled=True,
    users={
        ROOT: ROOT_USER,
        "ann": StoredUser("first", ("editor",)),
        "bob": StoredUser("first", ("guest", "reader")),
        "eve": StoredUser("first", (ROOT,)),
        "joe": StoredUser("first", ("former",)),
        "nopass": StoredUser("", ("reader",)),
    },
    roles={
        ROOT: {},
        "editor": {"a/": "READWRITE", "b": "READ"},
        "former": {"b": "READWRITE"},
        "guest": {"b": "WRITE"},
        "reader": {"a/": "READ"},
    },
    leases={
        1001: Lease(600, ("leased/a", "leased/b")),
        1002: Lease(700, ("leased/c",)),
        1003: Lease(800),
        _LARGE_ID: Lease(90_000, ("leased/freed", "leased/kept", "leased/moved")),
    },
    alarms=((1, "NOSPACE"), (_LARGE_ID, "NOSPACE")),
    learners={"moved": (0,), "removed": (1,)},
    compacts=True,
)
CHANGED = Contents(
    is_enabled=True,
    users={
        ROOT: ROOT_USER,
        "ann": StoredUser("first", ("editor",)),
        "bob": StoredUser("second", ("reader", "writer")),
        "eve": StoredUser("first", ("reader",)),
        "nopass": StoredUser("", ("writer",)),
    },
    roles={
        ROOT: {},
        "editor": {"a/": "READ", "c+": "WRITE"},
        "guest": {},
        "reader": {},
        "writer": {"b": "READWRITE"},
    },
    leases={
        1003: Lease(3000),
        1004: Lease(900, ("leased/moved",)),
        _LARGE_ID: Lease(90_000, ("leased/kept",)),
    },
    learners={"added": (4,), "moved": (2, 3)},
    is_downgrading=True,
    compacts=True,
)
DISABLED = Contents(
    users={ROOT: ROOT_USER, "ann": StoredUser("first"), "joe": StoredUser("second", ("editor",))},
    roles={ROOT: {}, "editor": {"a/": "READWRITE"}},
    leases={1004: Lease(900)},
    alarms=((1, "CORRUPT"), (1, "NOSPACE")),
    learners={"moved": (2,)},
)
STEPS = (
    (FILLED, FILLED.without("guest", 1001, alarms=((1, "NOSPACE"),))),
    (CHANGED, CHANGED.without("writer", _LARGE_ID, alarms=((2, "NOSPACE"),))),
    (DISABLED, attrs.evolve(DISABLED, is_enabled=True, alarms=((1, "CORRUPT"),))),
    (EMPTY, None),
)
"""The states to go through, in pairs.

A member typically gets the first state of a pair from a snapshot, and the second, if any, by applying log
entries.
"""
