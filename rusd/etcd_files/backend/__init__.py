"""Converts between rusd's state and etcd's database format.  Sans-IO.

etcd keeps its data in a bbolt file (:mod:`rusd.etcd_files.bbolt`), and a snapshot is a copy of that file.
This package knows what is in its buckets:

===================  ===========================================================================
``key``              all changes to keys: revision → ``mvccpb.KeyValue``
``lease``            id → ``leasepb.Lease``
``auth``             whether access control is enabled, and its revision
``authUsers``        name → ``authpb.User``
``authRoles``        name → ``authpb.Role``
``alarm``            ``AlarmMember`` → nothing
``members``          id in hexadecimal → the member in JSON
``members_removed``  id in hexadecimal → ``removed``
``cluster``          the cluster version, and any enabled downgrade
``meta``             the log position, the format version, and the last compaction
===================  ===========================================================================

:func:`write_steps` writes the file, :class:`Contents` does so for a stream, and :func:`load` reads it.
"""

from rusd.etcd_files.backend.reading import Backend, import_database, load
from rusd.etcd_files.backend.status import Status, examine
from rusd.etcd_files.backend.writing import Contents, write_steps

__all__ = ["Backend", "Contents", "Status", "examine", "import_database", "load", "write_steps"]
