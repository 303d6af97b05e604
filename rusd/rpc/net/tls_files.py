"""Builds an OpenSSL context from certificate, key and CA files.  Imported only when TLS is used."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_der_private_key
from OpenSSL import SSL, crypto

from rusd.base import pem
from rusd.rpc.net.binding import lib
from rusd.rpc.net.certificates import (
    CIPHER_SUITES,
    TLS13_SUITES,
    Certificate,
    RefusedError,
    TlsSettings,
    format_address,
    read_file,
)
from rusd.rpc.net.openssl import Context
from rusd.rpc.x509 import chains
from rusd.rpc.x509.certificate import ParsedCertificate, parse
from rusd.rpc.x509.names import DNS, IP

_DEFAULT_CIPHERS: Final = ":".join(
    f"ECDHE-{key}-{cipher}"
    for cipher in ("AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305", "AES128-SHA", "AES256-SHA")
    for key in ("ECDSA", "RSA")
)
"""The TLS 1.2 suites that Go offers by default.  The signatures and groups below also match Go's."""
_SIGNATURES: Final = b"ed25519:" + b":".join(
    b"ECDSA+SHA%d:rsa_pss_rsae_sha%d:RSA+SHA%d" % (bits, bits, bits) for bits in (256, 384, 512)
)
_GROUPS: Final = (
    # A client sends key shares for the groups marked "*".  A server requests a different key share only to
    # upgrade to a group before the "/".
    b"*X25519MLKEM768:SecP256r1MLKEM768:SecP384r1MLKEM1024/*X25519:P-256:P-384:P-521",
    b"X25519:P-256:P-384:P-521",  # before OpenSSL 3.5
)
_NO_COMPRESSED_CERTIFICATES: Final = 1 << 34  # SSL_OP_NO_RX_CERTIFICATE_COMPRESSION, not in pyOpenSSL
_SECURITY_LEVEL: Final = "@SECLEVEL=1"  # Go also accepts 1024-bit RSA keys
_VERSIONS: Final = {"TLS1.2": SSL.TLS1_2_VERSION, "TLS1.3": SSL.TLS1_3_VERSION}
_LARGEST_RSA_BITS: Final = 8192  # as in Go, because larger keys are slow to verify
_USABLE_KEYS: Final = "use RSA with two primes, ECDSA with P-256, P-384 or P-521, or Ed25519"

_SYSTEM_FILES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_SYSTEM_FOLDERS: Final = "/etc/ssl/certs:/etc/pki/tls/certs"


def make_context(
    settings: TlsSettings, server_side: bool, problems: list[str], *, may_trust_none: bool = False
) -> Context:
    """Build the TLS context for incoming (``server_side``) or outgoing connections.

    Raises :class:`OSError`, naming the file, if one is unusable.  Non-fatal problems are appended to
    ``problems``.  If ``may_trust_none`` is true, an empty CA file is non-fatal, because etcd starts with such
    a file.
    """
    context = _configure(settings)
    if settings.client_cert_file and not server_side:
        _load_pair(context, settings.client_cert_file, settings.client_key_file)
    elif server_side or settings.has_certificate:
        _load_pair(context, settings.cert_file, settings.key_file)
    verifies = (
        (settings.trusted_ca_file or settings.client_cert_auth) if server_side else not settings.self_signed
    )
    if not verifies:
        return Context(context, None)
    path = settings.trusted_ca_file
    roots = chains.Pool(_read_authorities(path, problems, may_trust_none) if path else _system_authorities())
    if server_side and path:  # a client with several certificates chooses one by these names
        for root in roots.one_for_each_subject():
            with contextlib.suppress(crypto.Error):
                _pass_certificate(lib.SSL_CTX_add_client_CA, context, root.data)
    usage = chains.Usage.CLIENT if server_side else chains.Usage.SERVER
    return Context(context, partial(_verify_chain, settings, roots, usage))


def _configure(settings: TlsSettings) -> SSL.Context:
    context = SSL.Context(SSL.TLS_METHOD)
    ciphers = [CIPHER_SUITES[name] for name in settings.cipher_suites if name in CIPHER_SUITES]
    lowest = "TLS1.3" if settings.cipher_suites and not ciphers else settings.min_version
    context.set_min_proto_version(_VERSIONS.get(lowest, SSL.TLS1_2_VERSION))
    context.set_max_proto_version(_VERSIONS.get(settings.max_version, SSL.TLS1_3_VERSION))
    context.set_cipher_list(":".join([*(ciphers or [_DEFAULT_CIPHERS]), _SECURITY_LEVEL]).encode())
    lib.SSL_CTX_set_ciphersuites(_pointer(context), ":".join(TLS13_SUITES).encode())  # the fastest first
    lib.SSL_CTX_set1_sigalgs_list(_pointer(context), _SIGNATURES)
    if hasattr(lib, "SSL_CTX_set1_curves_list"):  # missing in older releases of cryptography
        for groups in _GROUPS:
            if lib.SSL_CTX_set1_curves_list(_pointer(context), groups):
                break
            lib.ERR_clear_error()
    context.set_options(_NO_COMPRESSED_CERTIFICATES)
    # Disable session resumption, so that certificates are verified on every connection.
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_options(
        SSL.OP_NO_TICKET | SSL.OP_NO_RENEGOTIATION | SSL.OP_NO_COMPRESSION | SSL.OP_CIPHER_SERVER_PREFERENCE
    )
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)  # 34 KB less for each idle connection
    lib.SSL_CTX_clear_mode(_pointer(context), lib.SSL_MODE_ENABLE_PARTIAL_WRITE)  # one call for many records
    return context


def _pointer(context: Any) -> Any:
    return context._context


def _pass_certificate(function: Callable[[Any, Any], int], context: SSL.Context, data: bytes) -> None:
    """Call an OpenSSL C function with a DER certificate.  Raises :class:`OpenSSL.crypto.Error`.

    pyOpenSSL's methods would require parsing it with ``cryptography``, whose parser is stricter than Go's.
    """
    certificate: Any = crypto.load_certificate(crypto.FILETYPE_ASN1, data)
    if not function(_pointer(context), certificate._x509):
        lib.ERR_clear_error()
        raise crypto.Error("its key is too small, or its signature too weak")


def _add_to_chain(context: Any, certificate: Any) -> int:
    if not lib.SSL_CTX_add_extra_chain_cert(context, certificate):
        return 0
    return int(lib.X509_up_ref(certificate))  # the context has taken over the caller's reference


# -- our own certificate -----------------------------------------------------------------------


def _load_pair(context: SSL.Context, cert_file: str, key_file: str) -> None:
    certificates = [block.data for block in pem.blocks(read_file(cert_file)) if block.label == "CERTIFICATE"]
    keys = [block for block in pem.blocks(read_file(key_file)) if f" {block.label}".endswith(" PRIVATE KEY")]
    if not certificates:
        raise OSError(f"{cert_file}: tls: failed to find any certificate in PEM format")
    if not keys:
        raise OSError(f"{key_file}: tls: failed to find any private key in PEM format")
    try:
        _pass_certificate(lib.SSL_CTX_use_certificate, context, certificates[0])
        for data in certificates[1:]:
            _pass_certificate(_add_to_chain, context, data)
    except crypto.Error as error:
        raise OSError(f"{cert_file}: a certificate is damaged or can't be used: {error}") from error
    try:
        # Testing the primes of an RSA key would delay startup by up to a second.
        key: Any = load_der_private_key(keys[0].data, None, unsafe_skip_rsa_key_validation=True)
        if not _is_usable(key):
            raise TypeError(type(key))
        context.use_privatekey(key)
        context.check_privatekey()
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        is_encrypted = keys[0].has_headers or keys[0].label.startswith("ENCRYPTED")
        advice = "remove its password, for example with `openssl pkey`" if is_encrypted else _USABLE_KEYS
        raise OSError(f"{key_file}: tls: failed to parse private key; {advice}") from error
    except SSL.Error as mismatch:
        raise OSError(f"{cert_file} and {key_file}: tls: private key does not match public key") from mismatch


def _is_usable(key: object) -> bool:
    """Return whether Go's TLS can verify signatures made with this private key."""
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1 | ec.SECP521R1)
    return isinstance(key, rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey)


# -- the peer's certificates -------------------------------------------------------------------


def _read_authorities(path: str, problems: list[str], may_trust_none: bool) -> Sequence[ParsedCertificate]:
    """Return the certificates in a CA file.  As in etcd, PEM block labels are ignored."""
    found, ignored = [], ""
    for number, block in enumerate(pem.blocks(read_file(path)), 1):
        try:
            found.append(parse(block.data))
        except ValueError as error:
            ignored = f"block {number} is ignored: {error}"
            problems.append(f"{path}: {ignored}")
    if not found:
        reason = f"{path}: no CA certificate in PEM format"
        if ignored:
            raise OSError(f"{reason} ({ignored})")
        if not may_trust_none:
            raise OSError(reason)
        problems.append(f"{reason}, so every certificate is refused")
    return found


def _system_authorities() -> Iterator[ParsedCertificate]:
    """Yield the system's CA certificates.

    As in Go, they come from the first readable bundle file and from the certificate directories.
    """
    bundles = [os.environ["SSL_CERT_FILE"]] if os.environ.get("SSL_CERT_FILE") else _SYSTEM_FILES
    paths = [path for path in bundles if os.access(path, os.R_OK)][:1]
    for folder in (os.environ.get("SSL_CERT_DIR") or _SYSTEM_FOLDERS).split(":"):
        with contextlib.suppress(OSError):
            paths += [os.path.join(folder, name) for name in sorted(os.listdir(folder))]
    blocks: dict[pem.Block, None] = {}
    for path in dict.fromkeys(map(os.path.realpath, paths)):
        with contextlib.suppress(OSError):
            blocks.update(dict.fromkeys(pem.blocks(read_file(path))))
    for block in blocks:
        if block.label == "CERTIFICATE" and not block.has_headers:
            with contextlib.suppress(ValueError):
                yield parse(block.data)


def _verify_chain(
    settings: TlsSettings, roots: chains.Pool, usage: chains.Usage, sent: Sequence[bytes], host: str
) -> Certificate:
    """Verify the certificate chain ``sent``, and return the leaf's names.  Raises :class:`RefusedError`."""
    try:
        parsed = [parse(data) for data in sent]
        if not parsed or parsed[0].key is None:
            raise ValueError("x509: the certificate has an unsupported type of public key")
        if any(
            isinstance(each.key, rsa.RSAPublicKey) and each.key.key_size > _LARGEST_RSA_BITS
            for each in parsed
        ):
            raise ValueError(f"x509: a certificate has an RSA key larger than {_LARGEST_RSA_BITS} bits")
        # Use the real clock, because certificates come from outside any simulation.
        chains.verify(parsed, roots, usage, time.time())
    except ValueError as error:
        raise RefusedError(f"tls: failed to verify certificate: {error}") from error
    names = parsed[0].extensions.names
    certificate = Certificate(
        parsed[0].common_name,
        dns_names=[name.decode() for name in names.get(DNS, ())],
        ip_addresses=[format_address(packed) for packed in names.get(IP, ())],
        serials=[each.serial for each in parsed],
    )
    if host:
        certificate.check_host(host)
    certificate.check_names(settings)
    return certificate
