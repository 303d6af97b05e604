"""OpenSSL's C functions, as the ``cryptography`` package exposes them.  Imported only when TLS is used.

That package keeps only the functions that pyOpenSSL uses, and rusd calls a few others.  So a later release
may lack one.  :func:`check` reports that when the server starts, instead of during a client's handshake.
"""

import shlex
import sys
from typing import Any, Final

import cryptography
from cryptography.hazmat.bindings.openssl.binding import Binding

from rusd.rpc.net.certificates import LibraryError

lib: Final[Any] = Binding().lib
ffi: Final[Any] = Binding().ffi

NEEDED: Final = """
    BIO_free BIO_get_mem_data BIO_new BIO_read BIO_s_mem BIO_write ERR_clear_error ERR_get_error
    ERR_reason_error_string SSL_CIPHER_get_name SSL_CTX_add_client_CA SSL_CTX_add_extra_chain_cert
    SSL_CTX_clear_mode SSL_CTX_set1_sigalgs_list SSL_CTX_set_alpn_select_cb SSL_CTX_set_ciphersuites
    SSL_CTX_set_keylog_callback SSL_CTX_set_verify SSL_CTX_use_certificate SSL_ERROR_WANT_READ
    SSL_ERROR_ZERO_RETURN SSL_MODE_ENABLE_PARTIAL_WRITE SSL_TLSEXT_ERR_ALERT_FATAL SSL_TLSEXT_ERR_OK
    SSL_VERIFY_FAIL_IF_NO_PEER_CERT SSL_VERIFY_PEER SSL_do_handshake SSL_get_current_cipher SSL_get_error
    SSL_read SSL_shutdown SSL_write X509_STORE_CTX_get0_cert X509_STORE_CTX_set_error
    X509_V_ERR_CERT_HAS_EXPIRED X509_V_ERR_CERT_REJECTED X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
    X509_V_OK X509_up_ref i2d_X509_bio
""".split()  # noqa: SIM905

_KNOWN_TO_WORK: Final = "cryptography<52"


def check() -> None:
    """Raise :class:`LibraryError` if OpenSSL's binding lacks a function or a constant that rusd needs."""
    if missing := [name for name in NEEDED if not hasattr(lib, name)]:
        command = shlex.join([sys.executable, "-m", "pip", "install", _KNOWN_TO_WORK, "pyOpenSSL"])
        raise LibraryError(
            f"cryptography {cryptography.__version__} lacks {', '.join(missing)}, which rusd needs for TLS; "
            f"upgrade rusd, or run: {command}"
        )
