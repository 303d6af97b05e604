"""The metadata of calls between members, which identifies the caller and the intended receiver.

A member refuses calls that are not meant for it, for example after a wrong entry in ``--initial-cluster``.
Members of different clusters must not reach each other's Raft, nor must a member that was removed.

The metadata keys match the headers of etcd's peer requests.
"""

from collections.abc import Callable, Sequence

from rusd.base.values import frozen
from rusd.member.formats import FIRST_FORMAT
from rusd.rpc.grpc import Call, Code, Metadata, StatusError
from rusd.version import ETCD_VERSION

_FROM = "x-server-from"
_TO = "x-raft-to"
_CLUSTER = "x-etcd-cluster-id"
_VERSION = "x-server-version"
_URLS = "x-peerurls"
_USES = "x-rusd-peer-format"
_READS = "x-rusd-reads-format"
_BLANK = "x-rusd-blank"
_NEWCOMER = "x-rusd-newcomer"
_WAY_BACK = "x-rusd-way-back"

REMOVED_TEXT = "the member has been permanently removed from the cluster"
MISMATCH_TEXT = "cluster ID mismatch"
OTHER_MEMBER_TEXT = "member ID mismatch"
INCOMPATIBLE_TEXT = "incompatible server version"
LOST_DATA_TEXT = "the member has already been bootstrapped, and has lost its data"
_REFUSALS = frozenset((REMOVED_TEXT, MISMATCH_TEXT, OTHER_MEMBER_TEXT, INCOMPATIBLE_TEXT, LOST_DATA_TEXT))

BLANK_METADATA = ((_BLANK, b"1"),)
"""Extra metadata that a *blank* member sends; see :class:`DataLoss`."""

NEWCOMER_METADATA = ((_NEWCOMER, b"1"),)
"""Extra metadata sent with a snapshot if the receiver has never started, and so can't have lost data."""


@frozen
class Identity:
    """A member's id, its cluster's id, and its peer URLs."""

    member_id: int
    cluster_id: int
    peer_urls: tuple[str, ...] = ()

    def metadata(
        self, to: int, uses: int = FIRST_FORMAT, reads: int = FIRST_FORMAT
    ) -> tuple[tuple[str, bytes], ...]:
        """Return the metadata for calls to the member ``to``.

        ``uses`` and ``reads`` are format versions (:mod:`rusd.member.formats`).

        The sender's id comes first, because the proxies of ``rusd chaos`` expect it in that position.
        """
        return (
            (_FROM, b"%x" % self.member_id),
            (_TO, b"%x" % to),
            (_CLUSTER, b"%x" % self.cluster_id),
            (_VERSION, ETCD_VERSION.encode()),
            (_USES, b"%d" % uses),
            (_READS, b"%d" % reads),
            (_URLS, ",".join(self.peer_urls).encode()),
        )


@frozen
class Caller:
    """The calling member's id, advertised peer URLs and format versions."""

    member_id: int
    peer_urls: Sequence[str]
    uses: int = FIRST_FORMAT
    reads: int = FIRST_FORMAT


def _nothing() -> None: ...


@frozen
class DataLoss:
    """Prevents members that have lost their data from taking part in Raft.

    A member that forgets entries which it has acknowledged could help to elect a leader that doesn't have
    them.  Such a member is *blank*: its log contains only the bootstrap entries that all founding members
    start with.  A member that starts for the first time is blank too, but must be accepted.  The other
    members can tell the two apart, because a member publishes its client URLs before it serves clients.
    However, a peer can't detect the loss if its own log ends before the entry that published those URLs.

    A member that has lost its data stays blank, because the leader rejects its responses and so never finds
    out which entries to send.  Nor does the member accept a snapshot from a peer that refuses its calls.

    ``is_blank()`` returns whether this member is blank.  ``has_started(member)`` returns whether another
    member has run before.  ``on_refused`` is called when a peer says that this member has lost its data.
    """

    is_blank: Callable[[], bool] = lambda: False
    has_started: Callable[[int], bool] = lambda _member: False
    on_refused: Callable[[], None] = _nothing


class RefusedError(StatusError):
    """Raised when the caller is not allowed to call this member.  ``fields`` are extra fields to log."""

    def __init__(self, code: Code, message: str, fields: dict[str, object]) -> None:
        super().__init__(code, message)
        self.fields = fields


def identify(
    call: Call,
    identity: Identity,
    is_removed: Callable[[int], bool],
    data_loss: DataLoss,
    reads: int = FIRST_FORMAT,
) -> Caller:
    """Identify the member that made ``call``.  ``reads`` is the newest format this member can read.

    Raises :class:`RefusedError` if the call must be rejected.
    """
    metadata = call.metadata
    sender = _number(metadata, _FROM)
    cluster, to = _number(metadata, _CLUSTER), _number(metadata, _TO)
    fields: dict[str, object] = {
        "local_member_id": f"{identity.member_id:x}",
        "remote_peer_id": f"{sender:x}",
        "remote_addr": call.peer,
    }
    uses = _version(metadata, _USES)
    if not FIRST_FORMAT <= uses <= reads or not sender:
        if uses > reads:
            fields["advice"] = (
                f"the cluster uses format {uses}, and this rusd reads up to {reads}; upgrade it"
            )
        raise RefusedError(Code.FAILED_PRECONDITION, INCOMPATIBLE_TEXT, fields)
    if cluster != identity.cluster_id:
        fields |= {
            "local_member_cluster_id": f"{identity.cluster_id:x}",
            "remote_peer_cluster_id": f"{cluster:x}",
        }
        raise RefusedError(Code.FAILED_PRECONDITION, MISMATCH_TEXT, fields)
    if is_removed(sender):
        raise RefusedError(Code.PERMISSION_DENIED, REMOVED_TEXT, fields)
    if to != identity.member_id or sender == to:
        raise RefusedError(
            Code.FAILED_PRECONDITION, OTHER_MEMBER_TEXT, fields | {"remote_peer_id_header": f"{to:x}"}
        )
    if _BLANK in metadata and data_loss.has_started(sender):
        raise RefusedError(Code.PERMISSION_DENIED, LOST_DATA_TEXT, fields)
    urls = metadata.get(_URLS, b"") or b""
    peer_urls = [url for url in urls.decode("latin-1").split(",") if url]
    return Caller(sender, peer_urls, uses, max(uses, _version(metadata, _READS)))


def way_back_metadata(*, for_entries: bool) -> tuple[tuple[str, bytes], ...]:
    """Return metadata that offers to receive entries (or other messages) as responses to the call."""
    return ((_WAY_BACK, b"entries" if for_entries else b"heartbeats"),)


def offered_way_back(call: Call) -> bool | None:
    """Return which messages the caller has offered to receive as responses to ``call``.

    True means entries, False means the other messages, and None means that the caller made no offer.
    """
    offer = call.metadata.get(_WAY_BACK)
    return None if offer is None else offer == b"entries"


def is_for_newcomer(call: Call) -> bool:
    """Return whether ``call`` has :data:`NEWCOMER_METADATA`."""
    return _NEWCOMER in call.metadata


def is_refusal(error: StatusError) -> bool:
    """Return whether ``error`` means that a peer rejected this member's identity."""
    return error.code in (Code.FAILED_PRECONDITION, Code.PERMISSION_DENIED) and error.message in _REFUSALS


def says_removed(error: StatusError) -> bool:
    """Return whether ``error`` means that this member was removed from the cluster."""
    return error.code is Code.PERMISSION_DENIED and error.message == REMOVED_TEXT


def says_lost_data(error: StatusError) -> bool:
    """Return whether ``error`` means that this member has lost its data."""
    return error.code is Code.PERMISSION_DENIED and error.message == LOST_DATA_TEXT


def _number(metadata: Metadata, name: str) -> int:
    """Parse a hexadecimal id.  Return 0, which is never a member id, if it is missing or malformed."""
    value = metadata.get(name) or b""
    try:
        return int(value, 16) if len(value) <= 16 else 0
    except ValueError:
        return 0


def _version(metadata: Metadata, name: str) -> int:
    """Parse a decimal format version.  Return 0 if it is missing or malformed."""
    value = metadata.get(name) or b""
    return int(value) if value.isdigit() and len(value) <= 3 and not value.startswith(b"0") else 0
