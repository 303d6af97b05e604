"""The keys and signatures that Go accepts in certificates.  ``cryptography`` does the actual verification."""

from typing import Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_der_public_key

from rusd.base import der

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey

_RSA: Final = "1.2.840.113549.1.1.1"
_MGF1: Final = "1.2.840.113549.1.1.8"
_RSA_PSS: Final = "1.2.840.113549.1.1.10"
_ELLIPTIC_CURVE: Final = "1.2.840.10045.2.1"
_ED25519: Final = "1.3.101.112"
_CURVES: Final = ("secp224r1", "secp256r1", "secp384r1", "secp521r1")
_SMALLEST_RSA_BITS: Final = 1024
_NULL: Final = b"\x05\x00"


def _with_sha2(prefix: str, first: int) -> dict[str, hashes.HashAlgorithm]:
    """Map three consecutive OIDs to SHA-256, SHA-384 and SHA-512.

    The OIDs all start with ``prefix``, and their last components count up from ``first``.
    """
    functions = (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())
    return {f"{prefix}.{number}": function for number, function in enumerate(functions, first)}


_HASHES: Final = _with_sha2("2.16.840.1.101.3.4.2", 1)
_RSA_HASHES: Final = _with_sha2("1.2.840.113549.1.1", 11)
_ECDSA_HASHES: Final = _with_sha2("1.2.840.10045.4.3", 2)


def read_algorithm(identifier: bytes) -> str:
    """Return the OID from a DER AlgorithmIdentifier.  Raises :class:`ValueError`."""
    fields = der.Reader(identifier).enter()
    name = fields.short_oid()
    if fields:
        fields.any()  # its parameters
    return name


def load_key(key_info: bytes) -> PublicKey | None:
    """Load the key from a SubjectPublicKeyInfo.  Return None if Go can't verify signatures with it.

    Raises :class:`ValueError` if Go can't parse it at all.
    """
    if read_algorithm(der.Reader(key_info).enter().whole()) not in (_RSA, _ELLIPTIC_CURVE, _ED25519):
        return None
    try:
        key = load_der_public_key(key_info)
    except UnsupportedAlgorithm as error:
        raise ValueError("unsupported public key") from error
    if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name not in _CURVES:
        raise ValueError("unsupported elliptic curve")
    if (
        not isinstance(key, PublicKey)
        or key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo) != key_info
    ):
        raise ValueError("unsupported public key encoding")  # for example, a compressed point
    if isinstance(key, rsa.RSAPublicKey) and (
        key.key_size < _SMALLEST_RSA_BITS or key.public_numbers().e >= 2**31
    ):
        return None
    return key


def verify_signature(key: PublicKey | None, algorithm: bytes, signed: bytes, signature: bytes) -> None:
    """Raise :class:`ValueError` unless ``signature`` is valid for ``key``.  ``algorithm`` is DER-encoded."""
    fields = der.Reader(algorithm).enter()
    name = fields.oid()
    try:
        if isinstance(key, rsa.RSAPublicKey) and len(signature) != (key.key_size + 7) // 8:
            raise InvalidSignature  # OpenSSL would add missing leading zeros for PSS
        if isinstance(key, rsa.RSAPublicKey) and name in _RSA_HASHES:
            key.verify(signature, signed, padding.PKCS1v15(), _RSA_HASHES[name])
        elif isinstance(key, rsa.RSAPublicKey) and name == _RSA_PSS:
            function = _hash_of_pss(fields.enter())
            key.verify(signature, signed, padding.PSS(padding.MGF1(function), function.digest_size), function)
        elif isinstance(key, ec.EllipticCurvePublicKey) and name in _ECDSA_HASHES:
            key.verify(signature, signed, ec.ECDSA(_ECDSA_HASHES[name]))
        elif isinstance(key, ed25519.Ed25519PublicKey) and name == _ED25519 and not fields:
            key.verify(signature, signed)
        else:
            raise ValueError(
                f"the signature algorithm {name} is insecure, is unsupported, or does not match the key"
            )
    except InvalidSignature:
        raise ValueError("the signature does not match the key") from None


def _hash_of_pss(parameters: der.Reader) -> hashes.HashAlgorithm:
    """Return the hash function of an RSA-PSS signature.

    The mask generation function must use the same hash, and the salt must be as long as its digest.
    """
    function = _hash(parameters.enter(der.NESTED_FIELD))
    mask = parameters.enter(der.NESTED_FIELD + 1).enter()
    salt_bytes = parameters.enter(der.NESTED_FIELD + 2).integer()
    trailer = parameters.enter(der.NESTED_FIELD + 3).integer() if parameters else 1
    if (
        mask.oid() != _MGF1
        or _hash(mask) is not function
        or (salt_bytes, trailer) != (function.digest_size, 1)
    ):
        raise ValueError("unsupported RSA-PSS parameters")
    return function


def _hash(elements: der.Reader) -> hashes.HashAlgorithm:
    fields = elements.enter()
    name = fields.oid()
    if name not in _HASHES or fields.rest() not in (b"", _NULL):
        raise ValueError(f"unsupported hash function {name}")
    return _HASHES[name]
