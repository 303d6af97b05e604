"""The command ``rusdutl``: work on the files of a server that isn't running.

``snapshot``, ``hashkv`` and ``version`` are as in etcd's ``etcdutl``.  ``migrate`` and ``wal dump`` are its
own.  There is no ``defrag``.

=============  =========================================================================
``command``    the command line
``output``     the output formats (``--write-out``)
``database``   opens a snapshot or the database of a real etcd
``members``    creates the data directory of a member from a state, and reads the state back
``restore``    ``snapshot restore``
``migration``  ``migrate``, between the data directories of rusd and of a real etcd
``etcd_log``   the write-ahead log of a real etcd, as far as ``migrate`` needs it
``log_dump``   ``wal dump``
=============  =========================================================================
"""
