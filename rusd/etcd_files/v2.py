"""Detect whether data from etcd 3.5 or earlier contains v2 API keys.

These keys are not in the database.  Older ones are in the newest ``.snap`` file, as a JSON tree, and more
recent ones are in the log.
"""

import contextlib
import json
import posixpath

from google.protobuf.message import DecodeError

from etcdpb import etcd_log_pb2
lazy from rusd.environment import Disk
lazy from rusd.etcd_files.log import EtcdEntry

_KEYS = "1"
"""The directory in the v2 tree that holds client keys.  The members are in "0"."""


def writes_v2_key(entry: EtcdEntry) -> bool:
    """Return whether ``entry`` sets a v2 key.  Raises ``DecodeError``."""
    if not entry.is_v2:
        return False
    request = etcd_log_pb2.V2Request.FromString(entry.data)
    return request.method in {b"PUT", b"POST"} and request.path.startswith(f"/{_KEYS}/".encode())


def snapshot_has_v2_keys(disk: Disk, directory: str) -> bool:
    """Return whether the newest readable snapshot in ``directory`` has v2 keys.  Raises OSError."""
    for name in reversed(disk.list_directory(directory)):
        if name.endswith(".snap"):
            with contextlib.closing(disk.open(posixpath.join(directory, name))) as file:
                content = file.read_at(0, file.size())
            # As in etcd, a damaged file is skipped.
            with contextlib.suppress(DecodeError, ValueError, LookupError, TypeError, RecursionError):
                tree = json.loads(etcd_log_pb2.SnapshotFile.FromString(content).snapshot.data)
                return bool(tree["Root"]["Children"][_KEYS]["Children"])
    return False
