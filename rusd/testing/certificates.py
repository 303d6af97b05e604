"""A certificate authority (CA) for tests and examples, which issues good certificates and bad ones.

The private keys have no password.  Only their owner can read the files.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from pathlib import Path

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from rusd.rpc.net.issuing import Identity, host_names, key_usage, write_certificate, write_key

SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
_VALID_DAYS = (-1, 365)  # from yesterday, because the clocks of other machines may be behind


@attrs.frozen
class Issued:
    """A certificate and its private key, in PEM files."""

    cert: Path
    key: Path
    certificate: x509.Certificate


class Authority:
    """A CA, whose certificate is in the file :attr:`cert`.

    Its files in ``folder`` are named after ``file``, or else after its common name ``name``.
    """

    def __init__(self, folder: Path, name: str = "ca", *, file: str = "") -> None:
        self._folder = folder
        self._identity = Identity.generate(NameOID.COMMON_NAME, name)
        usage = key_usage("key_cert_sign", "crl_sign")  # Python 3.13 and later refuse a CA without one
        self.cert = self._certify(self._identity, _VALID_DAYS, [usage], file or name).cert

    def issue(
        self,
        name: str,
        *,
        hosts: Sequence[str] = ("localhost", "127.0.0.1"),
        usages: Sequence[x509.ObjectIdentifier] = (SERVER, CLIENT),
        days: tuple[float, float] = _VALID_DAYS,
        file: str = "",
    ) -> Issued:
        """Issue a certificate with the common name ``name``, valid from and to ``days`` from now.

        An empty name is left out.  The files are ``NAME.crt`` and ``NAME.key``, or named after ``file``.
        A member of a cluster needs both usages, because it is also a client of the other members.
        """
        extensions = [x509.ExtendedKeyUsage(usages), *([host_names(hosts)] if hosts else [])]
        return self._certify(Identity.generate(NameOID.COMMON_NAME, name), days, extensions, file or name)

    def revoke(self, *revoked: Issued, pem: bool = False, days: tuple[float, float] = (-1, 1)) -> Path:
        """Write a list of revoked certificates, and return its file."""
        builder = x509.CertificateRevocationListBuilder(self._identity.name, _in(days[0]), _in(days[1]))
        for issued in revoked:
            entry = x509.RevokedCertificateBuilder(issued.certificate.serial_number, _in(0))
            builder = builder.add_revoked_certificate(entry.build())
        encoding = serialization.Encoding.PEM if pem else serialization.Encoding.DER
        path = self._folder / ("revoked.pem" if pem else "revoked.der")
        path.write_bytes(builder.sign(self._identity.key, hashes.SHA256()).public_bytes(encoding))
        return path

    def _certify(
        self,
        subject: Identity,
        days: tuple[float, float],
        extensions: Sequence[x509.ExtensionType],
        file: str,
    ) -> Issued:
        certificate = self._identity.sign(subject, _in(days[0]), _in(days[1]), extensions)
        issued = Issued(self._folder / f"{file}.crt", self._folder / f"{file}.key", certificate)
        write_key(issued.key, subject.key)
        write_certificate(issued.cert, certificate)
        return issued


def write_certificates(folder: Path, client: str) -> None:
    """Write ``ca``, ``server`` and ``client`` as ``.crt`` and ``.key``.  ``client`` is the latter's name."""
    authority = Authority(folder, "rusd test CA", file="ca")
    authority.issue("localhost", hosts=["localhost", "127.0.0.1", "::1"], usages=[SERVER], file="server")
    authority.issue(client, hosts=[], usages=[CLIENT], file="client")


def _in(days: float) -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
