"""The types that :mod:`rusd.control.commands` uses to declare commands."""

import enum

import attrs

from rusd.base.values import frozen


class Target(enum.Flag):
    """What a command can be sent to: a server, a cluster member, a cluster or the proxy."""

    SERVER = enum.auto()  # `rusd --control`
    MEMBER = enum.auto()  # one member of `rusd cluster`
    CLUSTER = enum.auto()
    PROXY = enum.auto()  # `rusd fault-proxy`

    RUSD = SERVER | MEMBER | CLUSTER
    ALL = RUSD | PROXY


class Kind(enum.Enum):
    """The type of an argument or result.  Each value describes the JSON representation."""

    NOTHING = "nothing"
    BOOLEAN = "boolean"
    INTEGER = "integer"
    REVISION = "revision"
    NUMBER = "number"
    SECONDS = "seconds"
    TEXT = "string"
    BYTES = "string or base64"
    PREFIXES = "list of strings or base64"
    CLIENT = "name"
    LEASE_ID = "lease id"
    HOLD = "hold id"
    DELAY = "delay id"
    FAILURE = "failure id"
    OUTAGE = "outage id"
    CHECKPOINT = "checkpoint id"

    # Only results have these kinds.
    VALUE = "string or base64, or null"
    ITEMS = "object of keys and values"
    TEXTS = "object of strings"
    ADDRESS = "address"
    CALL = "call"
    HELD_CALL = "call, or nothing for events"
    CALLS = "list of calls"
    LEASES = "list of leases"
    WATCHES = "list of watches"


class _Required(enum.Enum):
    REQUIRED = enum.auto()


REQUIRED = _Required.REQUIRED


@frozen
class Argument:
    """A command's argument.  In Node and Java, arguments with defaults are passed as options."""

    name: str
    kind: Kind
    about: str
    default: object = REQUIRED
    is_leading: bool = False  # positional in Node and Java, even though it has a default
    allows_null: bool = False  # implied if the default is None
    aliases: tuple[str, ...] = ()  # other names in JSON

    @property
    def is_required(self) -> bool:
        """Whether the argument has no default."""
        return self.default is REQUIRED

    @property
    def is_nullable(self) -> bool:
        """Whether the argument can be null."""
        return self.allows_null or self.default is None


@frozen
class Command:
    """The declaration of a control command.

    ``about`` is its documentation, with command and argument names in backquotes.  ``by`` says which object
    implements the command, in a method called ``name`` that takes ``arguments`` as keywords:

    * "faults", "data": :class:`~.faults.Faults` or :class:`~.data.Data`.  Every target has both, and a
      cluster sends data commands to its leader.  "faults.a.b" refers to a nested attribute instead.
    * "handles": :class:`~.handles.Handles`, which looks up objects by id.
    * "target": the target itself, which is :class:`~.server.Control`, the proxy's ``ProxyControl``,
      :class:`rusd.testing.Member` or :class:`rusd.testing.Cluster`.
    """

    name: str
    about: str
    arguments: tuple[Argument, ...] = attrs.field(default=(), converter=tuple[Argument, ...])
    result: Kind = Kind.NOTHING
    by: str = "target"
    targets: Target = Target.ALL
    changes_members: bool = False  # whether a helper must read the cluster's addresses again

    @property
    def path(self) -> str:
        """The route, such as ``/hold-events``."""
        return "/" + self.name.replace("_", "-")

    @property
    def has_bytes_in_result(self) -> bool:
        """Whether the result contains keys or values."""
        return self.result in (Kind.VALUE, Kind.ITEMS, Kind.LEASES, Kind.WATCHES)

    @property
    def accepts_base64(self) -> bool:
        """Whether the command takes or returns keys or values, and therefore has a ``base64`` argument."""
        kinds = {argument.kind for argument in self.arguments}
        return self.has_bytes_in_result or not kinds.isdisjoint((Kind.BYTES, Kind.PREFIXES))
