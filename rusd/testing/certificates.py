"""A certificate authority (CA) for tests and examples, which issues good certificates and bad ones.

The private keys have no password.  Only their owner can read the files.
"""

import datetime
from collections.abc import Sequence
from pathlib import Path

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from rusd.rpc.net.issuing import Identity, host_names, key_usage, write_certificate, write_key

SERVER = ExtendedKeyUsageOID.SERVER_AUTH
"""The usage that lets a certificate identify a server, for :meth:`Authority.issue`."""
CLIENT = ExtendedKeyUsageOID.CLIENT_AUTH
"""The usage that lets a certificate identify a client, for :meth:`Authority.issue`."""
_VALID_DAYS = (-1, 365)  # from yesterday, because other machines' clocks may be behind


@attrs.frozen
class Issued:
    """A certificate and its private key, in PEM files.

    Attributes:
        cert: The path of the certificate.
        key: The path of the private key.  It has no password, and only its owner can read it.
        certificate: The certificate, as a ``cryptography`` object.
    """

    cert: Path
    key: Path
    certificate: x509.Certificate


class Authority:
    """A new CA.  It writes its own certificate and key immediately, overwriting files with the same names.

    Its certificate is valid from yesterday until 365 days from now.

    Args:
        folder: An existing folder for all its files.
        name: Its common name.
        file: The name of its own files, without ``.crt`` and ``.key``.  Defaults to ``name``.

    Attributes:
        cert: The path of its certificate, which servers and clients must trust.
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
        """Write a new certificate and its private key into the CA's folder.  Existing files are overwritten.

        Args:
            name: The common name.  If it is empty, the certificate has no common name, and ``file`` is
                required.
            hosts: The host names and IP addresses that the certificate is valid for.  May be empty, as for a
                client.
            usages: :data:`SERVER`, :data:`CLIENT` or both.  A cluster member needs both, because it is also a
                client of the other members.
            days: The start and end of its validity period, in days from now.  The default is ``(-1, 365)``.
            file: The name of the files, without ``.crt`` and ``.key``.  Defaults to ``name``.

        Returns:
            An :class:`Issued` with the paths of the files.

        Raises:
            ValueError: The name is longer than 64 bytes, or a host is not ASCII.

        Example:
            from rusd.testing.certificates import Authority

            def test_an_expired_certificate(tmp_path):
                expired = Authority(tmp_path).issue("server", days=(-2, -1))
                assert expired.cert == tmp_path / "server.crt"
        """
        extensions = [x509.ExtendedKeyUsage(usages), *([host_names(hosts)] if hosts else [])]
        return self._certify(Identity.generate(NameOID.COMMON_NAME, name), days, extensions, file or name)

    def revoke(self, *revoked: Issued, pem: bool = False, days: tuple[float, float] = (-1, 1)) -> Path:
        """Write a certificate revocation list, and return its path."""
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
    """Write ``.crt`` and ``.key`` files named ``ca``, ``server`` and ``client`` into ``folder``.

    The ``client`` argument is the client certificate's common name.
    """
    authority = Authority(folder, "rusd test CA", file="ca")
    authority.issue("localhost", hosts=["localhost", "127.0.0.1", "::1"], usages=[SERVER], file="server")
    authority.issue(client, hosts=[], usages=[CLIENT], file="client")


def _in(days: float) -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
