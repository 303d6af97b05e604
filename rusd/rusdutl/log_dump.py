"""``rusdutl wal dump``: print rusd's write-ahead log in human-readable form.

This also works while a server is writing the log.  It then shows the segments that existed when the dump
started.
"""

import contextlib
import os
from collections.abc import Iterator

from google.protobuf import text_format
from google.protobuf.message import DecodeError
lazy from google.protobuf.message import Message

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.printable import printable
from rusd.base.words import cut
from rusd.environment.read_only import HeldFiles
from rusd.etcd_files.errors import RefusedError
from rusd.member.storage.record import decode_contents, decode_entries, read_prefix
from rusd.member.storage.recovery import is_own_log, scan
from rusd.member.storage.segment import read_batches
from rusd.raft import Entry, EntryType, HardState, decode_configuration
from rusd.store.mvcc.requests import as_message
from rusd.store.state import proposal

MAX_REQUEST_CHARACTERS = 200
"""The maximum number of characters to show for each request."""


def dump(directory: str) -> Iterator[str]:
    """Yield lines describing the log in ``directory``, which is a data directory or a ``--wal-dir``.

    Raises :class:`RefusedError`, :class:`~rusd.member.storage.StorageError` and :class:`OSError`.
    """
    logs = os.path.join(directory, "member", "wal")
    if not os.path.isdir(logs):
        logs = directory
    with contextlib.closing(HeldFiles(logs, ".wal")) as disk:
        yield from _dump(disk, logs)


def _dump(disk: HeldFiles, logs: str) -> Iterator[str]:
    if not is_own_log(disk, logs):
        raise RefusedError(f"{logs}: no rusd log found; pass a member's --data-dir or --wal-dir")
    log = scan(disk, logs, is_live=True)
    identity = rusd_pb2.Identity.FromString(log.identity)
    yield f"member {identity.member_id:x} of cluster {identity.cluster_id:x}"
    state = HardState()
    for segment in log.segments:
        path = os.path.join(logs, segment.name)
        yield f"file {segment.name}"
        with contextlib.closing(disk.open(path)) as file:
            if segment is log.segments[-1]:
                file.write_at(log.last_batch_at, log.last_batch)  # as recovery would, but in memory
            for _, payload in read_batches(file, path, 0, log.ends[segment.sequence]):
                contents, prefix = decode_contents(payload), read_prefix(payload, 0)
                yield from _changes(state, contents.hard_state)
                state = contents.hard_state
                if contents.marker is not None:
                    yield f"  snapshot of everything up to entry {contents.marker.index}"
                for entry in decode_entries(payload, prefix):
                    try:
                        text = describe(entry)
                    except (ValueError, DecodeError) as error:
                        text = printable(f"unreadable: {error}")
                    yield f"  entry {entry.index}, term {entry.term}: {text}"


def _changes(before: HardState, after: HardState) -> Iterator[str]:
    """Yield a line for each change to Raft's persistent state: the term, the vote and the commit index."""
    if after.term != before.term:
        yield f"  term {after.term} begins"
    if after.vote and (after.term, after.vote) != (before.term, before.vote):
        yield f"  voted for member {after.vote:x} in term {after.term}"
    if after.commit != before.commit:
        yield f"  committed up to entry {after.commit}"


def describe(entry: Entry) -> str:
    """Describe a log entry in one line of printable characters."""
    return printable(_describe(entry))


def _describe(entry: Entry) -> str:
    if entry.type == EntryType.CONFIGURATION:
        configuration, change = decode_configuration(entry.data)
        decoded = rusd_pb2.ConfigurationChange.FromString(change)
        kind = rusd_pb2.ConfigurationChange.Type.Name(decoded.type).lower().replace("_", " ")
        voters = " ".join(f"{voter:x}" for voter in sorted(configuration.voters))
        return f"{kind} {decoded.member.id:x} {' '.join(decoded.member.peer_urls)} (voters now: {voters})"
    if not entry.data:
        return "a leader begins its term"
    decoded_entry = proposal.decode(entry.data)
    name = decoded_entry.kind.name.lower().replace("_", " ")
    if decoded_entry.identity is not None:
        name = f"{decoded_entry.identity.user}: {name}"
    text = f"{name} {_describe_request(as_message(decoded_entry.request))}".rstrip()
    return cut(text, MAX_REQUEST_CHARACTERS)


def _describe_request(request: Message) -> str:
    match request:
        case rpc_pb2.PutRequest(key=key, value=value, lease=lease):
            shown = f"{_text(key)} = {_text(value[:MAX_REQUEST_CHARACTERS])}"
            return f"{shown} (lease {lease:x})" if lease else shown
        case rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl):
            return f"{lease:x} for {ttl} s"
        case rpc_pb2.LeaseRevokeRequest(ID=lease):
            return f"{lease:x}"
        case rusd_pb2.MemberAttributes(id=member, name=name, client_urls=urls):
            return f"of {member:x}: name {name}, clients use {' '.join(urls)}"
        case rpc_pb2.AuthUserAddRequest(name=name) | rpc_pb2.AuthUserChangePasswordRequest(name=name):
            return str(name)  # omit the password hash
        case rusd_pb2.TokenGrant(user=user):
            return str(user)  # omit the token's random part, which would let a reader of the dump log in
        case rusd_pb2.ClusterVersion(version=version):
            return str(version)
    try:
        return text_format.MessageToString(request, as_one_line=True, as_utf8=True)
    except RecursionError:
        return f"nested too deeply to show, {request.ByteSize()} bytes"


def _text(value: bytes) -> str:
    """Return ``value`` as text if it is printable, else as an escaped string."""
    text = value.decode(errors="replace")
    return text if text.isprintable() and "\ufffd" not in text else repr(value)[1:]
