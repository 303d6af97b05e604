"""Encodes the header that starts every response: cluster id, member id, revision and term."""

from collections.abc import Callable
from typing import Final

from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint, varint_field, varint_heads

_HEADER: Final = tag(1, LENGTH_DELIMITED)  # field 1 of all responses
_CLUSTER_ID: Final = tag(1, VARINT)
_MEMBER_ID: Final = tag(2, VARINT)
_REVISION: Final = tag(3, VARINT)
_RAFT_TERM: Final = tag(4, VARINT)


class HeaderWriter:
    """Encodes the ``ResponseHeader``, which is field 1 of every response message.

    ``revision`` and ``term`` are callbacks that return the current revision and Raft term.
    """

    def __init__(
        self, cluster_id: int, member_id: int, revision: Callable[[], int], term: Callable[[], int]
    ) -> None:
        self.cluster_id = cluster_id
        self.member_id = member_id
        self._identity = varint_field(_CLUSTER_ID, cluster_id) + varint_field(_MEMBER_ID, member_id)
        self._revision = revision
        self._term = term
        self._last_term = -1
        self._encoded_term = b""
        self._heads: list[bytes] = []  # precomputed prefixes, which halve the encoding time

    def at(self, revision: int) -> bytes:
        """Return a header with ``revision``, omitting that field if it is 0."""
        term = self._term()
        if term != self._last_term:
            self._last_term, self._encoded_term = term, varint_field(_RAFT_TERM, term)
            self._heads = varint_heads(self._up_to_term)
        if not revision:
            return self._up_to_term(0) + self._encoded_term
        encoded = varint(revision)
        return self._heads[len(encoded)] + encoded + self._encoded_term

    def _up_to_term(self, revision: int) -> bytes:
        """Return a header without its last field, the term."""
        body = self._identity + varint_field(_REVISION, revision)
        return _HEADER + varint(len(body) + len(self._encoded_term)) + body

    def now(self) -> bytes:
        """Return a header with the current revision."""
        return self.at(self._revision())


def revision_only(revision: int) -> bytes:
    """Return the header for a response nested in a Txn, which contains only the revision."""
    return length_delimited(_HEADER, varint_field(_REVISION, revision))
