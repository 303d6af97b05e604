"""Data directories that real programs have left.  Only the zeros at the end of each log were cut off.

From etcd 3.4.23, with the default name and peer URL, and stopped with SIGTERM unless it was killed:

=================  ========================================================================================
``never-written``  no request
``stopped``        ``k`` is ``v`` at revision 5.  Afterwards leases, a compaction at 3, requests without an
                   effect, a learner that comes and goes, and a restart
``auth``           ``k`` is ``v``, snapshots, access control (``root``, password ``r``), and a denied put
``v2``             a key of the v2 API
``killed``         a put that isn't in the database
``two-members``    a learner was added
=================  ========================================================================================

``restored-a`` and ``restored-b`` are from ``etcdutl`` 3.7.4, with a snapshot of ``stopped`` and the members
``a=http://127.0.0.1:1,b=http://127.0.0.1:2``.  ``restored-by-3.4`` is ``a`` from ``etcdctl`` 3.4.23.

``killed-after-txn`` is from etcd 3.5.1.  It was killed after it had acknowledged a transaction that puts
``k`` with ``prev_kv``, from a user who may only write.  ``v2-snapshot`` is just a snapshot file of 3.5.1,
with a key of the v2 API.

``last-of-three`` is the leader ``a`` of etcd 3.7.4, with a shortened database.  ``k`` is ``v``.  The other
two were killed before a put of ``uncommitted``.
"""

import posixpath
import zipfile
from pathlib import Path

from rusd.environment import Disk

HASH_KV = 2_394_091_107
"""What etcd has shown for ``stopped``."""


def files_of(name: str) -> dict[str, bytes]:
    """Return the files of a directory by their relative paths."""
    with zipfile.ZipFile(Path(__file__).with_suffix(".zip")) as archive:
        paths = (path.partition("/") for path in archive.namelist())
        return {rest: archive.read(f"{top}/{rest}") for top, _, rest in paths if top == name}


def put_files(disk: Disk, directory: object, files: dict[str, bytes]) -> None:
    """Write ``files`` below ``directory``, durably."""
    for name, content in files.items():
        path = posixpath.join(str(directory), name)
        disk.make_directory(posixpath.dirname(path))
        file = disk.open(path, create=True)
        file.write_at(0, content)
        file.sync()
        file.close()
        disk.sync_directory(posixpath.dirname(path))


def everything_in(directory: Path) -> dict[str, object]:
    """Return what shows any change below ``directory``."""
    return {
        str(path): (path.stat().st_mtime_ns, path.is_file() and path.read_bytes())
        for path in (directory, *directory.rglob("*"))
    }
