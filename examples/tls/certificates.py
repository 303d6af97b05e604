"""Make a certificate authority (CA), and certificates that it signs.

Each certificate is a pair of files: NAME.crt is public, and NAME.key must stay secret.
All are valid for a year.
"""

from collections.abc import Sequence
from pathlib import Path

from rusd.testing import certificates
from rusd.testing.certificates import CLIENT, SERVER


class Authority:
    """A CA.  Servers and clients trust a certificate if it is signed by a CA that they know."""

    def __init__(self, folder: Path) -> None:
        self._signer = certificates.Authority(folder, "example CA", file="ca")

    def issue(self, name: str, hosts: Sequence[str] = ()) -> None:
        """Write NAME.crt and NAME.key.

        A server's certificate lists its ``hosts``, which are names and IP addresses.  Clients check that they
        have reached one of these.  For etcd, the ``name`` in a client's certificate can be a user.
        """
        # A member of a cluster is a server for the other members, and also their client.
        usages = [CLIENT, SERVER] if hosts else [CLIENT]
        self._signer.issue(name, hosts=hosts, usages=usages)
