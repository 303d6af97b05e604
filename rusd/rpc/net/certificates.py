"""A server's certificate files, and the rules that client certificates must satisfy.

:mod:`rusd.rpc.x509` checks signatures, dates and key usage.  This module adds etcd's own checks: revoked
serial numbers, allowed names, and the address that a member connects from.
"""

import contextlib
import ipaddress
import json
import os
import re
from collections.abc import Sequence
from typing import Final

import trio

from rusd.base.logs import Logger
from rusd.base.values import frozen
from rusd.environment import Resolver, Threads
lazy from rusd.rpc.net import binding
lazy from rusd.rpc.net.openssl import Context
lazy from rusd.rpc.net.tls_files import make_context
lazy from rusd.rpc.x509.revocation import revoked_serials

CIPHER_SUITES: Final = {  # Go's name → OpenSSL's
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
}
"""The TLS 1.2 cipher suites."""

HTTP2_SUITES: Final = frozenset(
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
)
"""Every HTTP/2 client supports one of these TLS 1.2 suites (RFC 9113 §9.2.2), but possibly no others."""

TLS13_SUITES: Final = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
"""The TLS 1.3 cipher suites.  As in Go, all of them are always offered."""

_BROKEN_SUITES: Final = (
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
)
"""Insecure suites that are accepted in the configuration, because Go knows them, but never offered."""

_HOST_NAME: Final = r"\w[\w-]*(\.\w[\w-]*)*"


class RefusedError(Exception):
    """A certificate was rejected as invalid, or as unsuitable for this purpose."""


@frozen(kw_only=True)
class TlsSettings:
    """The TLS settings for either client or peer connections.

    The fields correspond to etcd's flags.  An empty string or list means that the flag was not given.
    ``self_signed`` means that rusd generated the certificates, so other members can't verify them.  If
    ``server_name`` is set, other servers' certificates must be valid for that name instead of their hosts.
    """

    cert_file: str = ""
    key_file: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    crl_file: str = ""
    allowed_names: Sequence[str] = ()
    allowed_hosts: Sequence[str] = ()
    cipher_suites: Sequence[str] = ()
    min_version: str = ""
    max_version: str = ""
    self_signed: bool = False
    skip_address_check: bool = False
    server_name: str = ""

    def check(self) -> None:
        """Raise :class:`ValueError` if the settings contradict each other."""
        if bool(self.cert_file) != bool(self.key_file):
            raise ValueError(
                f"KeyFile and CertFile must both be present[key: {self.key_file}, cert: {self.cert_file}]"
            )
        if bool(self.client_cert_file) != bool(self.client_key_file):
            raise ValueError(
                "ClientKeyFile and ClientCertFile must both be present or both absent: "
                f"key: {self.client_key_file}, cert: {self.client_cert_file}]"
            )
        if self.allowed_names and self.allowed_hosts:
            raise ValueError(
                "AllowedCNs and AllowedHostnames are mutually exclusive "
                f"(cns={json.dumps(self.allowed_names)}, hostnames={json.dumps(self.allowed_hosts)})"
            )
        for name in self.cipher_suites:
            if name not in (*CIPHER_SUITES, *TLS13_SUITES, *_BROKEN_SUITES):
                raise ValueError(
                    f'unexpected TLS cipher suite "{name}" (use one of: {", ".join(CIPHER_SUITES)})'
                )

    @property
    def has_certificate(self) -> bool:
        """Whether a server certificate is configured."""
        return bool(self.cert_file or self.key_file)


class LibraryError(OSError):
    """The installed ``cryptography`` lacks a function that TLS needs.  The certificates may be fine."""


class Credentials:
    """Provides the certificates for new connections, and reloads them when their files change.

    If the new files are unusable, for example because only the key has been replaced so far, new connections
    keep using the old certificates.
    """

    def __init__(self, settings: TlsSettings, threads: Threads, log: Logger, *, server_side: bool) -> None:
        self._settings = settings
        self._threads = threads
        self._log = log
        self._server_side = server_side
        self._context: Context | None = None
        self._seen: object = None  # the state of the files when the context was made
        self._reported: object = None  # the state of the files when loading them failed
        self._loading = trio.Lock()

    async def context(self) -> Context:
        """Return the context for a new connection.  Raises :class:`OSError`."""
        if self._context and not self._loading.locked() and self._seen == _state_of_files(self._settings):
            return self._context  # the common case
        async with self._loading:
            state = _state_of_files(self._settings)
            if self._context is None or self._seen != state:
                problems: list[str] = []
                try:
                    self._context = await self._threads.run(self._load, problems)
                except OSError as error:
                    if self._context is None:
                        raise
                    if state != self._reported:
                        self._log.warn(
                            "failed to load new certificates; using the previous ones", error=error
                        )
                        self._reported = state
                else:
                    self._seen = state
                    for problem in problems:
                        self._log.warn("failed to read a CA certificate", error=problem)
            return self._context

    def _load(self, problems: list[str]) -> Context:
        binding.check()
        return make_context(self._settings, self._server_side, problems, may_trust_none=self._context is None)


def _state_of_files(settings: TlsSettings) -> Sequence[object]:
    """Return a value that changes whenever a certificate or key file is modified or replaced."""
    files = (
        settings.cert_file,
        settings.key_file,
        settings.client_cert_file,
        settings.client_key_file,
        settings.trusted_ca_file,
    )
    states: list[object] = []
    for path in filter(None, files):
        try:
            found = os.stat(path)
        except OSError as error:
            states.append(error.errno)
        else:
            states.append((found.st_ino, found.st_mtime_ns, found.st_size))
    return states


def read_file(path: str) -> bytes:
    """Return a file's contents.  On failure, the :class:`OSError` message includes the path."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise OSError(error.errno, f"open {path}: {(error.strerror or str(error)).lower()}") from None


# -- the peer's certificate --------------------------------------------------------------------


@frozen
class Certificate:
    """The names in a verified certificate, and the serial numbers of all certificates in the peer's chain."""

    common_name: str
    dns_names: Sequence[str]
    ip_addresses: Sequence[str]
    serials: Sequence[int] = ()

    def matches_host(self, host: str) -> bool:
        """Return whether the certificate is valid for ``host``, which is a name or an IP address."""
        try:
            return format_address(host.strip("[]")) in self.ip_addresses
        except ValueError:
            return host.isascii() and any(_matches(name.lower(), host.lower()) for name in self.dns_names)

    def check_host(self, host: str) -> None:
        """Raise :class:`RefusedError` unless the certificate is valid for the server ``host``."""
        if not self.matches_host(host):
            valid = (
                ", ".join([*self.dns_names, *self.ip_addresses]) or "no host (it has no alternative names)"
            )
            raise RefusedError(
                f"tls: failed to verify certificate: x509: certificate is valid for {valid}, not {host}"
            )

    def check_names(self, settings: TlsSettings) -> None:
        """Raise :class:`RefusedError` unless the certificate has one of the allowed names."""
        if settings.allowed_names:
            allowed = self.common_name in settings.allowed_names
        else:
            allowed = not settings.allowed_hosts or any(map(self.matches_host, settings.allowed_hosts))
        if not allowed:
            raise RefusedError("client certificate authentication failed")

    async def check_address(self, peer: str, resolver: Resolver) -> None:
        """Raise :class:`RefusedError` unless the certificate is valid for the remote address ``peer``.

        It is valid if it lists the peer's IP address, if a reverse lookup of that address yields one of its
        DNS names, or if one of those names resolves to the address.  A certificate with neither IP addresses
        nor DNS names is always valid, and so is any certificate on a unix socket.
        """
        host = peer.rpartition(":")[0].strip("[]")
        if not host or not (self.ip_addresses or self.dns_names) or self.matches_host(host):
            return
        with contextlib.suppress(ValueError):
            host = format_address(host)
        if not self.dns_names:
            valid = ", ".join(self.ip_addresses)
            raise RefusedError(f"x509: certificate is valid for {valid}, not {host}")
        problem = ""
        try:
            if any(_is_listed(name.rstrip("."), self.dns_names) for name in await resolver.names(host)):
                return
        except OSError as error:
            problem = f" (lookup {host}: {error.strerror or error})"
        for name in self.dns_names:
            if name.startswith("*."):
                continue
            try:
                if host in await resolver.addresses(name):
                    return
            except OSError as error:
                problem = f" (lookup {name}: {error.strerror or error})"
        listed = " ".join(f'"{name}"' for name in self.dns_names)
        raise RefusedError(f'tls: "{host}" does not match any of DNSNames [{listed}]{problem}')


def format_address(address: str | bytes) -> str:
    """Return an IP address in canonical form.  Raises :class:`ValueError`.

    The IPv4-mapped addresses that a dual-stack listener reports are converted to IPv4:

    >>> format_address("::ffff:127.0.0.1")
    '127.0.0.1'
    """
    parsed = ipaddress.ip_address(address)
    return str(getattr(parsed, "ipv4_mapped", None) or parsed)


def _matches(pattern: str, host: str) -> bool:
    """Compare a host with a DNS name in a certificate, whose first label may be ``*``."""
    if not (re.fullmatch(rf"(\*\.)?{_HOST_NAME}", pattern) and re.fullmatch(rf"{_HOST_NAME}\.?", host)):
        return pattern == host and host not in ("", ".")
    host = host.removesuffix(".")
    return pattern in (host, "*." + host.partition(".")[2])


def _is_listed(name: str, dns_names: Sequence[str]) -> bool:
    """Return whether ``name``, the result of a reverse lookup, matches one of ``dns_names``.

    As in etcd, the wildcard in ``*.example.com`` matches any number of labels here.
    """
    return any(
        name.endswith(listed.removeprefix("*")) if listed.startswith("*.") else name == listed
        for listed in dns_names
    )


# -- revoked certificates ----------------------------------------------------------------------


class RevocationList:
    """Checks certificates against all CRLs in the file ``path``, which is reread for each connection.

    As in etcd, only the serial numbers matter.  A CRL applies even if it has expired or is from another CA.
    """

    def __init__(self, path: str, threads: Threads) -> None:
        self._path = path
        self._threads = threads
        self._parsed: tuple[bytes | None, frozenset[int]] = None, frozenset()  # file contents, serials

    async def check(self, certificate: Certificate) -> None:
        """Raise :class:`RefusedError` if any certificate in the peer's chain is revoked.

        Raises :class:`OSError` if the CRL file can't be read.
        """
        await self._threads.run(self._check, certificate.serials)

    def _check(self, serials: Sequence[int]) -> None:
        revoked = self._read()
        for serial in serials:
            if serial in revoked:
                raise RefusedError(f"transport: certificate serial {serial:x} revoked")

    def _read(self) -> frozenset[int]:
        data = read_file(self._path)
        known, serials = self._parsed
        if data != known:
            try:
                serials = revoked_serials(data)
            except ValueError as error:
                raise OSError(f"{self._path}: no usable revocation list: {error}") from error
            self._parsed = data, serials
        return serials
