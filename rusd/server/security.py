"""Sets up TLS for client and peer connections from the server's flags."""

import os
import re
from collections.abc import Sequence
from datetime import UTC, datetime

import attrs

from rusd.base.values import frozen
from rusd.config.config import FLAGS
from rusd.environment import RealDisk
from rusd.member.storage.datadir import make_durably
from rusd.rpc.net.certificates import HTTP2_SUITES, TlsSettings, read_file
from rusd.rpc.net.self_signed import CERTIFICATE_FILE, KEY_FILE, make_certificate
from rusd.rpc.net.tls import TlsDialer, TlsListener
from rusd.server.listeners import StartError
lazy from rusd.base import pem
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config, Url
lazy from rusd.environment import Environment
lazy from rusd.rpc.x509.certificate import parse


@frozen
class Security:
    """A server's TLS listeners and its dialer.  A listener is None if no URL of that kind uses TLS.

    As in etcd, ``metrics`` is stricter than ``clients`` in one respect: a client's certificate must be valid
    for the address that it connects from.
    """

    clients: TlsListener | None
    metrics: TlsListener | None
    peers: TlsListener | None
    dialer: TlsDialer


async def prepare(
    config: Config, environment: Environment, log: Logger, directory: str, *, peer_server_name: str = ""
) -> Security:
    """Load the certificates, and generate them for ``--auto-tls`` and ``--peer-auto-tls``.

    Generated certificates are stored in ``directory``.  If ``peer_server_name`` is set, peer certificates
    must be valid for that name instead of the peer's host.  Raises :class:`StartError` if a file is unusable.
    """
    client_urls = (*config.listen_client_urls, *config.listen_client_http_urls)
    clients, peers = _client_settings(config), _peer_settings(config)
    for settings in (clients, peers):
        try:  # etcd finds a conflict between the two allowlists only if there is a certificate
            (settings if settings.has_certificate else attrs.evolve(settings, allowed_hosts=())).check()
        except ValueError as error:
            raise StartError(str(error)) from error
    # Certificates are real files, even if the environment's disk is in memory.
    disk = RealDisk(fsync=not (config.unsafe_no_fsync or config.in_memory))
    generator = _CertificateGenerator(environment, disk, log, config.self_signed_cert_validity)
    if config.peer_auto_tls:
        hosts = (*config.listen_peer_urls, *config.initial_advertise_peer_urls)
        peers = await generator.make(peers, os.path.join(directory, "fixtures", "peer"), hosts, "peer")
    if config.auto_tls:
        hosts = (*client_urls, *config.advertise_client_urls)
        clients = await generator.make(
            clients, os.path.join(directory, "fixtures", "client"), hosts, "client"
        )
    _warn_about_plain_urls(config.listen_peer_urls, peers, log, "peer")
    _warn_about_plain_urls(client_urls, clients, log, "client")
    _warn_about_unused_rules(config, peers, log, "peer")
    _warn_about_unused_rules(config, clients, log, "client")
    _check_urls(config, client_urls, clients, peers)

    async def listener(
        urls: Sequence[Url], settings: TlsSettings, endpoint: str, *, check_address: bool
    ) -> TlsListener | None:
        if not any(url.is_tls for url in urls):
            return None
        made = TlsListener(settings, environment, log, endpoint=endpoint, check_address=check_address)
        try:
            await made.load()
        except OSError as error:
            raise StartError(str(error.strerror or error)) from error
        log.info(
            f"starting with {endpoint} TLS",
            cert=settings.cert_file,
            key=settings.key_file,
            trusted_ca=settings.trusted_ca_file,
            client_cert_auth=settings.client_cert_auth,
            crl_file=settings.crl_file,
            cipher_suites=list(settings.cipher_suites),
        )
        return made

    return Security(
        clients=await listener(client_urls, clients, "client", check_address=False),
        metrics=await listener(config.listen_metrics_urls, clients, "client", check_address=True),
        peers=await listener(config.listen_peer_urls, peers, "peer", check_address=True),
        dialer=TlsDialer(attrs.evolve(peers, server_name=peer_server_name), environment, log),
    )


def _client_settings(config: Config) -> TlsSettings:
    return TlsSettings(
        cert_file=config.cert_file,
        key_file=config.key_file,
        client_cert_file=config.client_cert_file,
        client_key_file=config.client_key_file,
        trusted_ca_file=config.trusted_ca_file,
        client_cert_auth=config.client_cert_auth,
        crl_file=config.client_crl_file,
        allowed_names=config.client_cert_allowed_cn,
        allowed_hosts=config.client_cert_allowed_hostname,
        cipher_suites=config.cipher_suites,
        min_version=config.tls_min_version,
        max_version=config.tls_max_version,
    )


def _peer_settings(config: Config) -> TlsSettings:
    return TlsSettings(
        cert_file=config.peer_cert_file,
        key_file=config.peer_key_file,
        client_cert_file=config.peer_client_cert_file,
        client_key_file=config.peer_client_key_file,
        trusted_ca_file=config.peer_trusted_ca_file,
        client_cert_auth=config.peer_client_cert_auth,
        crl_file=config.peer_crl_file,
        allowed_names=config.peer_cert_allowed_cn,
        allowed_hosts=config.peer_cert_allowed_hostname,
        cipher_suites=config.cipher_suites,
        min_version=config.tls_min_version,
        max_version=config.tls_max_version,
        skip_address_check=config.peer_skip_client_san_verification,
    )


def _check_urls(config: Config, client_urls: Sequence[Url], clients: TlsSettings, peers: TlsSettings) -> None:
    """Raise :class:`StartError` if an https URL is missing a certificate or a required cipher suite."""
    for url in config.listen_peer_urls:
        if url.is_tls and not peers.has_certificate:
            raise StartError(
                f"cannot listen on TLS for {url.authority}: KeyFile and CertFile are not presented (set "
                "--peer-cert-file and --peer-key-file, or --peer-auto-tls)"
            )
    for url in client_urls:
        if url.is_tls and not clients.has_certificate:
            raise StartError(
                f"TLS key/cert (--cert-file, --key-file) must be provided for client url {url} "
                "with HTTPS scheme"
            )
    is_missing_http2_suite = config.cipher_suites and not HTTP2_SUITES & set(config.cipher_suites)
    if is_missing_http2_suite and any(url.is_tls for url in client_urls):
        needed = " or ".join(sorted(HTTP2_SUITES, reverse=True))
        raise StartError(
            "http2: TLSConfig.CipherSuites is missing an HTTP/2-required AES_128_GCM_SHA256 cipher "
            f"(need at least one of {needed})"
        )
    if any(url.is_tls for url in config.listen_metrics_urls) and not clients.has_certificate:
        raise StartError(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
        )


class _CertificateGenerator:
    """Generates self-signed certificates for servers that have none."""

    def __init__(self, environment: Environment, disk: RealDisk, log: Logger, years: int) -> None:
        self._environment = environment
        self._disk = disk
        self._log = log
        self._years = years

    async def make(
        self, settings: TlsSettings, folder: str, urls: Sequence[Url], endpoint: str
    ) -> TlsSettings:
        """Return settings that use a certificate in ``folder``, valid for the hosts in ``urls``."""
        if settings.has_certificate:
            self._log.warn(f"ignoring {endpoint} auto TLS since certs given")
            return settings
        if self._years == 0:
            raise StartError("--self-signed-cert-validity must be greater than 0")
        hosts = _certificate_hosts(urls)
        now = self._environment.clock.time()
        cert_file = os.path.join(folder, CERTIFICATE_FILE)
        try:
            if not self._disk.exists(folder):  # this may also create the data directory
                await self._environment.threads.run(make_durably, self._disk, folder)
            made = await self._environment.threads.run(make_certificate, folder, hosts, now, self._years)
        except OSError as error:
            raise StartError(f"cannot write a certificate to {folder}: {error}") from error
        if made:
            self._log.warn("automatically generate certificates", folder=folder, years=self._years)
        elif (end := await self._environment.threads.run(_expiry_time, cert_file)) and end < now:
            # As in etcd, the certificate is not replaced, because clients may have pinned it.
            self._log.warn(
                f"the generated {endpoint} certificate has expired; delete it and restart to get a new one",
                cert=cert_file,
                not_after=f"{datetime.fromtimestamp(end, UTC):%Y-%m-%dT%H:%M:%SZ}",
            )
        if settings.client_cert_auth or settings.trusted_ca_file:
            self._log.warn(
                f"a {endpoint} certificate was generated; the other side's certificate is not checked"
            )
        return TlsSettings(
            cert_file=cert_file,
            key_file=os.path.join(folder, KEY_FILE),
            cipher_suites=settings.cipher_suites,
            min_version=settings.min_version,
            max_version=settings.max_version,
            self_signed=True,
        )


def _certificate_hosts(urls: Sequence[Url]) -> list[str]:
    """Return the names and addresses that a generated certificate for ``urls`` is valid for.

    As in etcd, ``unixs://etcd.sock`` adds the name ``etcd.sock``, because Go's client verifies that name.
    """
    hosts = [url.host for url in urls if not url.is_unix] or ["localhost"]
    names = (re.match(r"([\w-]+(?:\.[\w-]+)*)(?:[:/]|$)", url.host, re.ASCII) for url in urls if url.is_unix)
    hosts += [name[1] for name in names if name]
    return list(dict.fromkeys(hosts))


def _expiry_time(path: str) -> float | None:
    """Return a certificate file's expiry time, or None if it is unreadable.  Loading it reports the error."""
    try:
        blocks = pem.blocks(read_file(path))
        return next((parse(block.data).not_after for block in blocks if block.label == "CERTIFICATE"), None)
    except OSError, ValueError:
        return None


def _warn_about_unused_rules(config: Config, settings: TlsSettings, log: Logger, kind: str) -> None:
    """Warn about allowlists and CRLs that have no effect, because client certificates are not requested.

    This is not an error, because etcd starts with such settings too.
    """
    if settings.trusted_ca_file or settings.client_cert_auth:
        return
    prefix = "peer-" if kind == "peer" else ""
    advice = f"set --{prefix}trusted-ca-file"
    if settings.self_signed:
        advice += f", and --{prefix}cert-file and --{prefix}key-file instead of --{prefix}auto-tls"
    for flag in (f"{kind}-cert-allowed-hostname", f"{kind}-cert-allowed-cn", f"{kind}-crl-file"):
        if getattr(config, FLAGS[flag].attribute):
            log.warn(
                f"--{flag} does not restrict access, because no {kind} is asked for a certificate",
                advice=advice,
            )


def _warn_about_plain_urls(urls: Sequence[Url], settings: TlsSettings, log: Logger, kind: str) -> None:
    for url in urls:
        if url.is_tls:
            continue
        if settings.has_certificate:
            log.warn(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files",
                **{f"{kind}_url": str(url)},
            )
        if settings.client_cert_auth:
            log.warn(
                "scheme is http or unix while client cert auth is enabled; "
                "ignoring client cert auth for this URL",
                **{f"{kind}_url": str(url)},
            )
