"""Self-signed certificates, for ``--auto-tls`` and ``--peer-auto-tls``.

They provide encryption but no authentication, unless the client has been given the file ``cert.pem``.
"""

import datetime
import os
from collections.abc import Iterable

lazy from cryptography.hazmat.primitives.serialization import PrivateFormat
lazy from cryptography.x509 import ExtendedKeyUsage
lazy from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

lazy from rusd.rpc.net import issuing

CERTIFICATE_FILE = "cert.pem"
KEY_FILE = "key.pem"

_DAYS_PER_YEAR = 365


def make_certificate(folder: str, hosts: Iterable[str], now: float, years: int) -> bool:
    """Write a certificate for ``hosts`` and its private key to ``folder``, unless they already exist.

    ``hosts`` are names and IP addresses.  ``now`` is in seconds since the Unix epoch.  Returns whether new
    files were created.  Raises :class:`OSError`.
    """
    certificate_path, key_path = os.path.join(folder, CERTIFICATE_FILE), os.path.join(folder, KEY_FILE)
    if os.path.exists(certificate_path) and os.path.exists(key_path):
        return False
    own = issuing.Identity.generate(NameOID.ORGANIZATION_NAME, "etcd")
    begin = datetime.datetime.fromtimestamp(now, datetime.UTC)
    extensions = (
        issuing.key_usage("digital_signature", "key_encipherment", "crl_sign"),
        ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]),
        issuing.host_names(hosts),
    )
    certificate = own.sign(own, begin, begin + datetime.timedelta(days=years * _DAYS_PER_YEAR), extensions)
    os.makedirs(folder, mode=0o700, exist_ok=True)
    # Write the key first.  The certificate counts as present only once both files exist.
    issuing.write_key(key_path, own.key, PrivateFormat.TraditionalOpenSSL)
    issuing.write_certificate(certificate_path, certificate)
    return True
