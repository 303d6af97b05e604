"""An OpenSSL connection that works on in-memory buffers.  Imported only when TLS is used.

OpenSSL implements the protocol, and checks that the peer holds its certificate's private key.  It is given no
trusted CAs.  Instead, a caller-supplied function verifies the certificates (:mod:`rusd.rpc.x509`).

This module, :mod:`~rusd.rpc.net.callbacks` and :mod:`~rusd.rpc.net.tls_files` bypass pyOpenSSL and call some
C functions directly, for two reasons.  pyOpenSSL's verify callback can't choose the alert.  It is also
slower: sending and receiving 300 bytes takes 10.6 µs with pyOpenSSL, 4.9 µs with :mod:`ssl`, and 2.7 µs with
the C functions.
"""

import errno
import ipaddress
from typing import Any, Final

from OpenSSL import SSL

from rusd.rpc.net.binding import ffi, lib
from rusd.rpc.net.callbacks import Inspection, Verifier, install
from rusd.rpc.net.certificates import Certificate

_ssl_read: Final = lib.SSL_read
_ssl_write: Final = lib.SSL_write
_bio_read: Final = lib.BIO_read
_bio_write: Final = lib.BIO_write
_bio_size: Final = lib.BIO_get_mem_data

_BUFFER_BYTES: Final = 80 * 1024  # more than a channel encrypts before each send
_RECORD_OVERHEAD_BYTES: Final = 29  # the maximum per-record overhead of common ciphers

_REASONS: Final = {
    "peer did not return a certificate": "tls: client didn't provide a certificate",
    "no shared cipher": "tls: no cipher suite supported by both client and server",
    "unsupported protocol": "tls: client offered only unsupported versions",
    "no application protocol": "tls: client requested unsupported application protocols",
    "bad decrypt": "local error: tls: bad record MAC",
    "decryption failed or bad record mac": "local error: tls: bad record MAC",
    "http request": "tls: first record does not look like a TLS handshake",
    "wrong version number": "tls: first record does not look like a TLS handshake",
}
_ALERTS: Final = {
    "certificate expired": "expired certificate",
    "certificate unknown": "unknown certificate",
    "unknown ca": "unknown certificate authority",
    "protocol version": "protocol version not supported",
}


class Context:
    """The TLS state shared by a listener's or dialer's connections.

    ``verifier`` verifies peer certificates.  If it is None, any peer is accepted.
    """

    def __init__(self, settings: SSL.Context, verifier: Verifier | None) -> None:
        self.settings = settings
        self.verifier = verifier
        pointers: Any = settings
        self._callbacks = install(pointers._context, verifies=verifier is not None)
        # One buffer is enough, because only the event loop uses it, and copies the data out immediately.
        self.buffer: Any = ffi.new("char[]", _BUFFER_BYTES)
        self.view: Any = ffi.buffer(self.buffer)
        self.unused_pointer: Any = ffi.new("char **")


class Session:
    """The TLS state of one connection.  Clients pass the server's ``host`` and the ALPN ``protocol``.

    The methods raise :class:`OSError` if the peer violates the protocol or sends an alert.
    """

    def __init__(self, context: Context, host: str = "", protocol: str = "") -> None:
        connection = self.connection = SSL.Connection(context.settings)
        pointers: Any = connection
        self._ssl = pointers._ssl
        self._incoming = pointers._into_ssl
        self._outgoing = pointers._from_ssl
        self._buffer, self._view, self._unused_pointer = context.buffer, context.view, context.unused_pointer
        self.has_input = False
        """Whether received data is buffered for :meth:`decrypt`."""
        self.has_output = False
        """Whether :meth:`decrypt` produced data to send, which :meth:`take_output` returns."""
        self.has_ended = False
        """Whether the peer has ended the stream with a close_notify alert."""
        self.certificate: Certificate | None = None
        """The peer's verified certificate, once the handshake is complete."""
        self._context = context  # OpenSSL points to its callbacks as long as the connection lives
        self._inspection = None if context.verifier is None else Inspection(context.verifier, host, self._ssl)
        if not host:
            connection.set_accept_state()
            return
        connection.set_connect_state()
        if protocol:
            connection.set_alpn_protos([protocol.encode()])
        if _is_server_name(host):
            connection.set_tlsext_host_name(host.rstrip(".").encode())

    @property
    def server_name(self) -> str:
        """The host name that the client requested with SNI."""
        return (self.connection.get_servername() or b"").decode(errors="replace")

    def handshake(self, data: bytes) -> bool:
        """Advance the handshake with received ``data``, and return whether it is complete.

        This may be called from a worker thread.  Raises :class:`RefusedError` for a bad certificate.
        """
        inspection = self._inspection
        if data:
            _bio_write(self._incoming, data, len(data))
        lib.ERR_clear_error()
        result = (
            lib.SSL_do_handshake(self._ssl) if inspection is None else inspection.continue_handshake(data)
        )
        if result <= 0:
            self._check(result)
            if self.has_ended:
                raise EOFError
            return False
        if inspection is not None:
            self.certificate = inspection.certificate
        self.has_input = _bio_size(self._incoming, self._unused_pointer) > 0
        return True

    def decrypt(self, data: bytes) -> bytes:
        """Feed in received ``data``, and return all available plaintext."""
        size = len(data)
        if size:
            _bio_write(self._incoming, data, size)
        self.has_input = False
        count: int = _ssl_read(self._ssl, self._buffer, _BUFFER_BYTES)
        if (
            count > 0
            and size - count <= _RECORD_OVERHEAD_BYTES
            and not _bio_size(self._incoming, self._unused_pointer)
        ):
            text: bytes = self._view[:count]  # fast path: a single record that needs no reply
            return text
        parts = []
        while count > 0:
            parts.append(self._view[:count])
            count = _ssl_read(self._ssl, self._buffer, _BUFFER_BYTES)
        self._check(count)
        self.has_output = _bio_size(self._outgoing, self._unused_pointer) > 0
        return b"".join(parts)

    def encrypt(self, text: bytes) -> None:
        """Encrypt ``text``, which must not be empty.  Get the result with :meth:`take_output`."""
        count: int = _ssl_write(self._ssl, text, len(text))
        if count <= 0:
            self._check(count)
            raise OSError(errno.EPIPE, "the TLS connection is closed")

    def take_output(self) -> bytes:
        """Return the bytes to send."""
        self.has_output = False
        count: int = _bio_read(self._outgoing, self._buffer, _BUFFER_BYTES)
        if count <= 0:
            return b""
        data: bytes = self._view[:count]
        return data if count < _BUFFER_BYTES else data + self.take_output()

    def end(self) -> None:
        """Queue the close_notify alert, which shows the peer that an attacker didn't truncate the stream."""
        lib.SSL_shutdown(self._ssl)
        lib.ERR_clear_error()

    def _check(self, result: int) -> None:
        """Raise the error for an OpenSSL ``result``, unless it means "more data needed" or end of stream."""
        code = lib.SSL_get_error(self._ssl, result)
        if code == lib.SSL_ERROR_ZERO_RETURN:
            self.has_ended = True
        elif code != lib.SSL_ERROR_WANT_READ:
            raise OSError(_take_reason())


def _take_reason() -> str:
    """Pop OpenSSL's error and return it in Go's wording, which is what users search for."""
    codes = list(iter(lib.ERR_get_error, 0))
    text = lib.ERR_reason_error_string(codes[0]) if codes else ffi.NULL
    reason: str = "the connection failed" if text == ffi.NULL else ffi.string(text).decode()
    _, is_alert, alert = reason.partition(" alert ")
    if is_alert:
        return f"remote error: tls: {_ALERTS.get(alert, alert)}"
    return _REASONS.get(reason, f"tls: {reason}")


def _is_server_name(host: str) -> bool:
    """Return whether ``host`` is allowed as an SNI server name (RFC 6066 §3)."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return 0 < len(host.rstrip(".").encode()) < 256
    return False
