"""OpenSSL's handshake callbacks, for ALPN protocol selection and peer certificate verification.

The callbacks are created with :mod:`ctypes`.  cffi callbacks, which pyOpenSSL uses, need memory that is both
writable and executable, and systemd's ``MemoryDenyWriteExecute=yes`` forbids that.
"""

import ctypes
import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from rusd.rpc.net.binding import ffi, lib
from rusd.rpc.net.certificates import Certificate, RefusedError
from rusd.rpc.net.handshake_records import sent_certificates
from rusd.rpc.x509.chains import ExpiredError, UnknownAuthorityError

Verifier = Callable[[Sequence[bytes], str], Certificate]
"""A function that verifies a DER certificate chain, optionally for a host.  Raises :class:`RefusedError`."""

_PROTOCOLS: Final = {name: ffi.new("unsigned char[]", name) for name in (b"h2", b"http/1.1")}
_MAX_HANDSHAKE_BYTES: Final = 256 * 1024  # OpenSSL accepts up to 100 KiB of certificates

_step: Final = threading.local()
"""Thread-local state.  ``inspection`` refers to the handshake that this thread is currently running."""


class Inspection:
    """Verifies the peer's certificates during the handshake.

    Verifying them this early lets a TLS alert tell the peer why it was rejected.

    ``host`` is the expected server name.  It is empty on the server side.
    """

    def __init__(self, verifier: Verifier, host: str, ssl: Any) -> None:
        self._verifier = verifier
        self._host = host
        self._ssl = ssl
        self._received = bytearray()
        self._secret = b""
        self._refusal: Exception | None = None
        self.certificate: Certificate | None = None
        """The peer's certificate, once it has been verified."""

    def continue_handshake(self, data: bytes) -> int:
        """Advance the handshake, and return OpenSSL's result.  ``data`` is the input just fed to OpenSSL.

        Raises :class:`RefusedError` if the peer is rejected.
        """
        if self.certificate is None:
            self._received += data
            if len(self._received) > _MAX_HANDSHAKE_BYTES:
                raise RefusedError(f"tls: the handshake is larger than {_MAX_HANDSHAKE_BYTES} bytes")
        _step.inspection = self
        try:
            result: int = lib.SSL_do_handshake(self._ssl)
            if self._refusal is not None:
                lib.ERR_clear_error()
                raise self._refusal
        finally:
            _step.inspection = self._refusal = None  # the refusal makes a cycle through its traceback
        if result > 0 and self.certificate is None:
            raise RefusedError("tls: the other side didn't provide a certificate")
        return result

    def on_secret(self, line: bytes) -> None:
        """Save the peer's handshake secret from a key log line.  It is needed to decrypt its certificates."""
        if line.startswith(b"SERVER_HANDSHAKE_" if self._host else b"CLIENT_HANDSHAKE_"):
            self._secret = bytes.fromhex(line.split()[-1].decode())

    def on_verify(self, store: Any) -> bool:
        """Handle OpenSSL's verify callback for a certificate or an error.

        Returning False aborts the handshake.
        """
        if self.certificate is None and self._refusal is None:
            try:
                self.certificate = self._verifier(self._sent(store), self._host)
            except Exception as error:  # exceptions can't propagate through C
                self._refusal = error
            self._received, self._secret = bytearray(), b""
        lib.X509_STORE_CTX_set_error(store, self._verdict())
        return self._refusal is None

    def _sent(self, store: Any) -> Sequence[bytes]:
        suite = ffi.string(lib.SSL_CIPHER_get_name(lib.SSL_get_current_cipher(self._ssl))).decode()
        try:
            sent = sent_certificates(bytes(self._received), suite, self._secret)
        except ValueError as error:
            raise RefusedError(f"tls: failed to parse certificate: {error}") from error
        # We must verify the same certificate that OpenSSL uses to check possession of the private key.
        if not sent or sent[0] != _encode(lib.X509_STORE_CTX_get0_cert(store)):
            raise RefusedError("tls: failed to parse certificate: x509: malformed certificate: it is not DER")
        return sent

    def _verdict(self) -> Any:
        """Return the verification result that makes OpenSSL send the same alert as Go."""
        if self._refusal is None:
            return lib.X509_V_OK
        if not self._host and isinstance(self._refusal.__cause__, UnknownAuthorityError):
            return lib.X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        if not self._host and isinstance(self._refusal.__cause__, ExpiredError):
            return lib.X509_V_ERR_CERT_HAS_EXPIRED
        return lib.X509_V_ERR_CERT_REJECTED  # "bad certificate"


def install(context: Any, *, verifies: bool) -> Sequence[object]:
    """Install the callbacks on an ``SSL_CTX``.  Keep the returned objects alive as long as its connections.

    If ``verifies`` is true, each handshake needs an :class:`Inspection`.  Raises :class:`OSError`.
    """
    pointer, number = ctypes.c_void_p, ctypes.c_int
    try:
        select = ctypes.CFUNCTYPE(number, pointer, pointer, pointer, pointer, ctypes.c_uint, pointer)(_select)
        log_secret = ctypes.CFUNCTYPE(None, pointer, ctypes.c_char_p)(_on_secret)
        verify = ctypes.CFUNCTYPE(number, number, pointer)(_on_verify)
    except MemoryError:
        raise OSError(
            "TLS needs executable memory with this build of Python, but the system forbids it; "
            "under systemd, set MemoryDenyWriteExecute=no"
        ) from None
    lib.SSL_CTX_set_alpn_select_cb(context, _address(select), ffi.NULL)
    if verifies:
        lib.SSL_CTX_set_keylog_callback(context, _address(log_secret))
        mode = lib.SSL_VERIFY_PEER | lib.SSL_VERIFY_FAIL_IF_NO_PEER_CERT
        lib.SSL_CTX_set_verify(context, mode, _address(verify))
    return select, log_secret, verify


def _address(callback: Any) -> Any:
    return ffi.cast("void *", ctypes.cast(callback, ctypes.c_void_p).value)


def _select(_ssl: int, chosen: int, chosen_size: int, offer: int, offer_size: int, _argument: int) -> Any:
    """Choose one of the client's ALPN protocols.  As in Go, the handshake fails if none is supported."""
    names, position, offered = ctypes.string_at(offer, offer_size), 0, set()
    while position < offer_size:
        start, position = position + 1, position + 1 + names[position]
        offered.add(names[start:position])
    for name, buffer in _PROTOCOLS.items():
        if name in offered:
            ffi.cast("unsigned char **", chosen)[0] = buffer
            ffi.cast("unsigned char *", chosen_size)[0] = len(name)
            return lib.SSL_TLSEXT_ERR_OK
    return lib.SSL_TLSEXT_ERR_ALERT_FATAL


def _on_secret(_ssl: int, line: bytes) -> None:
    inspection: Inspection | None = getattr(_step, "inspection", None)
    if inspection is not None:  # None for new keys after the handshake
        inspection.on_secret(line)


def _on_verify(_is_valid: int, store: int) -> bool:
    inspection: Inspection | None = getattr(_step, "inspection", None)
    return inspection is not None and inspection.on_verify(ffi.cast("X509_STORE_CTX *", store))


def _encode(certificate: Any) -> bytes:
    """Encode an OpenSSL certificate as DER."""
    bio, start = lib.BIO_new(lib.BIO_s_mem()), ffi.new("char **")
    try:
        lib.i2d_X509_bio(bio, certificate)
        size = lib.BIO_get_mem_data(bio, start)
        return bytes(ffi.buffer(start[0], size))
    finally:
        lib.BIO_free(bio)
