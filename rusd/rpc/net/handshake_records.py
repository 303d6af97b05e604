"""Extracts the certificates from raw TLS handshake records, exactly as they were sent.  Sans-IO.

Until the handshake completes, OpenSSL shows a server only the certificates that it could link into a chain.
It also normalizes non-DER encodings, which Go rejects.  Its message callback would provide the original
bytes, but can't be turned off after the handshake, so it would slow down every request.
"""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

_HANDSHAKE: Final = 22  # record types
_ENCRYPTED: Final = 23
_CERTIFICATE: Final = 11  # a handshake message type
_NONCE_BYTES: Final = 12

_SUITES: Final[dict[str, tuple[type[AESGCM | ChaCha20Poly1305], int, hashes.HashAlgorithm]]] = {
    "TLS_AES_128_GCM_SHA256": (AESGCM, 16, hashes.SHA256()),
    "TLS_AES_256_GCM_SHA384": (AESGCM, 32, hashes.SHA384()),
    "TLS_CHACHA20_POLY1305_SHA256": (ChaCha20Poly1305, 32, hashes.SHA256()),
}
"""The cipher, key length in bytes, and hash function of each TLS 1.3 suite."""


def sent_certificates(received: bytes, suite: str, secret: bytes) -> Sequence[bytes]:
    """Extract the peer's certificates from all bytes ``received`` so far.  Raises :class:`ValueError`.

    In TLS 1.3 they are encrypted with the cipher ``suite``, and ``secret`` is the sender's handshake traffic
    secret.
    """
    is_tls13 = suite in _SUITES
    if is_tls13:
        messages = b"".join(_decrypt(received, suite, secret))
    else:
        messages = b"".join(content for head, content in _split(received, 3, 2) if head[0] == _HANDSHAKE)
    body = next((body for head, body in _split(messages, 1, 3) if head[0] == _CERTIFICATE), b"")
    if not body:
        raise ValueError("the handshake has no certificate")
    position = (1 + body[0] if is_tls13 else 0) + 3  # skip the context and the list's length
    certificates = []
    while position < len(body):
        certificate, position = _vector(body, position, 3)
        certificates.append(certificate)
        if is_tls13:
            _, position = _vector(body, position, 2)  # its extensions
    return certificates


def _vector(data: bytes, position: int, length_bytes: int) -> tuple[bytes, int]:
    """Read a length-prefixed byte string at ``position``.  Return it and the position after it."""
    start = position + length_bytes
    end = start + int.from_bytes(data[position:start])
    if end > len(data):
        raise ValueError("the handshake is truncated")
    return data[start:end], end


def _split(data: bytes, type_bytes: int, length_bytes: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the header and body of each complete record or message."""
    position = 0
    with contextlib.suppress(ValueError):
        while True:
            head = data[position : position + type_bytes + length_bytes]
            content, position = _vector(data, position + type_bytes, length_bytes)
            yield head, content


def _decrypt(received: bytes, suite: str, secret: bytes) -> Iterator[bytes]:
    """Decrypt the handshake records, and yield the message fragments in them (RFC 8446 §5.2, §7.3)."""
    algorithm, key_bytes, function = _SUITES[suite]
    cipher = algorithm(_derive(secret, b"tls13 key", key_bytes, function))
    first_nonce = int.from_bytes(_derive(secret, b"tls13 iv", _NONCE_BYTES, function))
    number = 0
    for head, content in _split(received, 3, 2):
        if head[0] != _ENCRYPTED:
            continue
        try:
            text = cipher.decrypt((first_nonce ^ number).to_bytes(_NONCE_BYTES), content, head).rstrip(b"\0")
        except InvalidTag:  # data from before or after the handshake, which uses different keys
            continue
        number += 1
        if text and text[-1] == _HANDSHAKE:
            yield text[:-1]


def _derive(secret: bytes, label: bytes, size: int, function: hashes.HashAlgorithm) -> bytes:
    return HKDFExpand(function, size, size.to_bytes(2) + bytes([len(label)]) + label + b"\0").derive(secret)
