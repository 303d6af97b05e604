"""Generates and writes certificates, for ``--auto-tls`` and for the test certificate authority.

Import this module lazily, because importing ``cryptography`` is slow.
"""

import datetime
import ipaddress
import os
from collections.abc import Iterable
from typing import Self

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

_REPLACE = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
_KEY_USAGES = (
    "digital_signature",
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    "key_cert_sign",
    "crl_sign",
    "encipher_only",
    "decipher_only",
)


@attrs.frozen
class Identity:
    """A name and a private key: the subject of a certificate, or its issuer."""

    name: x509.Name
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def generate(cls, attribute: x509.ObjectIdentifier, text: str) -> Self:
        """Generate a key, and a distinguished name with a single attribute.

        ``attribute`` is the attribute's type, and ``text`` is its value.  If ``text`` is empty, so is the
        name.
        """
        name = x509.Name([x509.NameAttribute(attribute, text)] if text else [])
        # etcd uses the P-521 curve, but gRPC for C++, Python and Ruby rejects it.
        return cls(name, ec.generate_private_key(ec.SECP256R1()))

    def sign(
        self,
        subject: Identity,
        begin: datetime.datetime,
        end: datetime.datetime,
        extensions: Iterable[x509.ExtensionType],
    ) -> x509.Certificate:
        """Issue a certificate for ``subject``.  A self-signed certificate is marked as a CA."""
        key = subject.key.public_key()
        builder = x509.CertificateBuilder(
            self.name, subject.name, key, x509.random_serial_number(), begin, end
        )
        constraints = x509.BasicConstraints(ca=subject is self, path_length=None)
        # Python 3.13 and later refuse certificates without key identifiers.
        subject_id = x509.SubjectKeyIdentifier.from_public_key(key)
        issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        for extension in (*extensions, constraints, subject_id, issuer_id):
            is_only_name = not subject.name and isinstance(extension, x509.SubjectAlternativeName)
            is_critical = is_only_name or isinstance(extension, x509.KeyUsage | x509.BasicConstraints)
            builder = builder.add_extension(extension, is_critical)
        return builder.sign(self.key, hashes.SHA256())


def key_usage(*allowed: str) -> x509.KeyUsage:
    """Return the extension that allows only the named usages, such as ``"crl_sign"``."""
    return x509.KeyUsage(**(dict.fromkeys(_KEY_USAGES, False) | dict.fromkeys(allowed, True)))


def host_names(hosts: Iterable[str]) -> x509.SubjectAlternativeName:
    """Return the extension that lists ``hosts``, which are names and IP addresses."""
    return x509.SubjectAlternativeName(list(map(_host_name, hosts)))


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def write_certificate(path: str | os.PathLike[str], certificate: x509.Certificate) -> None:
    """Write a certificate as a PEM file."""
    with open(os.open(path, _REPLACE, 0o644), "wb") as file:
        file.write(certificate.public_bytes(serialization.Encoding.PEM))


def write_key(
    path: str | os.PathLike[str],
    key: ec.EllipticCurvePrivateKey,
    form: serialization.PrivateFormat = serialization.PrivateFormat.PKCS8,
) -> None:
    """Write a private key as a PEM file that only its owner can read."""
    with open(os.open(path, _REPLACE, 0o600), "wb") as file:
        os.fchmod(file.fileno(), 0o600)  # an existing file would keep its old permissions
        file.write(key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()))
