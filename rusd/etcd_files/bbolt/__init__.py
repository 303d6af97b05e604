"""Reads and writes the file format of bbolt, the key-value database that etcd uses.  Sans-IO.

A file holds *buckets*, each a B+ tree of keys and values.  The file consists of equal-sized pages:

* Pages 0 and 1 are **meta pages**, which point to the root tree.  A bbolt transaction writes one of them
  last, and the valid one with the higher transaction id is current.
* **Leaf pages** hold keys and values.  The root tree maps each bucket's name to the root of that bucket's
  tree.  A small bucket is stored inline in the value instead.
* **Branch pages** hold the first key of each child page.

An entry that is too long for one page overflows into the following pages.

:class:`Database` reads such a file, and :class:`Writer` writes a new one.  :mod:`rusd.etcd_files.backend`
interprets etcd's buckets.
"""

from rusd.etcd_files.bbolt.pages import PAGE_BYTES, DatabaseError
from rusd.etcd_files.bbolt.reader import Database
from rusd.etcd_files.bbolt.writer import Writer

__all__ = ["PAGE_BYTES", "Database", "DatabaseError", "Writer"]
