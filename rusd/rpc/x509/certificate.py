"""Parses X.509 certificates (RFC 5280 §4.1).  Any certificate that Go can't parse is rejected here too."""

import datetime
import re
from collections.abc import Sequence
from typing import Final

import attrs

from rusd.base import der
from rusd.rpc.x509.names import URI, Constraints, Names, read_alternative_names
from rusd.rpc.x509.signatures import PublicKey, load_key, read_algorithm

_COMMON_NAME: Final = "2.5.4.3"
_SUBJECT_KEY_ID: Final = "2.5.29.14"
_KEY_USAGE: Final = "2.5.29.15"
_ALTERNATIVE_NAMES: Final = "2.5.29.17"
_BASIC_CONSTRAINTS: Final = "2.5.29.19"
_NAME_CONSTRAINTS: Final = "2.5.29.30"
_CRL_LOCATIONS: Final = "2.5.29.31"
_POLICIES: Final = "2.5.29.32"
_POLICY_MAPPINGS: Final = "2.5.29.33"
_AUTHORITY_KEY_ID: Final = "2.5.29.35"
_POLICY_CONSTRAINTS: Final = "2.5.29.36"
_EXTENDED_KEY_USAGE: Final = "2.5.29.37"
_INHIBIT_ANY_POLICY: Final = "2.5.29.54"
_AUTHORITY_ACCESS: Final = "1.3.6.1.5.5.7.1.1"

_NEVER_CRITICAL: Final = (_SUBJECT_KEY_ID, _AUTHORITY_KEY_ID, _AUTHORITY_ACCESS)
_SIGNS_CERTIFICATES: Final = 0x0400  # a bit in the first two bytes of the key usage
_ALL_KEY_USAGES: Final = 0xFF80

_STRING_TYPES: Final = {  # tag → encoding, and the characters that may occur
    0x0C: ("utf-8", re.compile(r".*", re.DOTALL)),
    0x12: ("ascii", re.compile(r"[0-9 ]*")),
    0x13: ("ascii", re.compile(r"[A-Za-z0-9 '()+,./:=?*&-]*")),
    0x14: ("latin-1", re.compile(r".*", re.DOTALL)),
    0x16: ("ascii", re.compile(r".*", re.DOTALL)),
    0x1E: ("utf-16-be", re.compile(r"[^\ufdd0-\ufdef\ufffe-\U0010ffff]*")),
}
_BMP_STRING: Final = 0x1E


@attrs.define
class Extensions:
    """The values of a certificate's extensions.  None means that the extension is absent."""

    is_ca: bool | None = None
    max_intermediates: int | None = None
    may_sign_certificates: bool = True
    usages: Sequence[str] = ()
    names: Names = attrs.Factory(dict)
    constraints: Constraints | None = None
    key_id: bytes = b""
    authority_key_id: bytes = b""
    policies: Sequence[str] = ()
    policy_mappings: Sequence[tuple[str, str]] = ()
    requires_policy_after: int | None = None
    inhibits_any_policy_after: int | None = None
    has_unknown_critical: bool = False


@attrs.frozen(kw_only=True, eq=False)
class ParsedCertificate:
    """A parsed but unverified certificate.

    ``bytes`` fields are DER-encoded, and times are in seconds since the Unix epoch.
    """

    data: bytes
    signed: bytes
    algorithm: bytes
    signature: bytes
    version: int
    serial: int
    issuer: bytes
    subject: bytes
    common_name: str
    not_before: float
    not_after: float
    key_info: bytes
    key: PublicKey | None
    extensions: Extensions


def parse(data: bytes) -> ParsedCertificate:
    """Parse a DER certificate.  Raises :class:`ValueError` if it is malformed."""
    try:
        return _parse(data)
    except ValueError as error:
        raise ValueError(f"x509: malformed certificate: {error}") from error


def _parse(data: bytes) -> ParsedCertificate:
    outer = der.Reader(data)
    parts = outer.enter()
    signed, algorithm, signature = parts.whole(), parts.whole(), parts.bits(whole_bytes=True)
    fields = der.Reader(signed).enter()
    version = 1 + (fields.enter(der.NESTED_FIELD).integer() if fields.has(der.NESTED_FIELD) else 0)
    serial = fields.integer()
    if outer or version not in (1, 2, 3):
        raise ValueError("unknown version, or trailing data")
    if serial < 0:
        raise ValueError("negative serial number")
    if fields.whole() != algorithm:
        raise ValueError("the inner and outer signature algorithms differ")
    issuer, validity, subject, key_info = fields.whole(), fields.enter(), fields.whole(), fields.whole()
    read_algorithm(algorithm)
    _common_name(issuer)
    for unique_id in (der.FIELD + 1, der.FIELD + 2):
        if fields.has(unique_id):
            fields.any()
    has_extensions = version == 3 and fields.has(der.NESTED_FIELD + 3)
    return ParsedCertificate(
        data=data,
        signed=signed,
        algorithm=algorithm,
        signature=signature,
        version=version,
        serial=serial,
        issuer=issuer,
        subject=subject,
        common_name=_common_name(subject),
        not_before=_time(validity),
        not_after=_time(validity),
        key_info=key_info,
        key=load_key(key_info),
        extensions=_extensions(fields.enter(der.NESTED_FIELD + 3).enter())
        if has_extensions
        else Extensions(),
    )


def _common_name(name: bytes) -> str:
    """Check all parts of a distinguished name, and return the last common name."""
    common_name = ""
    for part in der.Reader(name).enter().each(der.SET):
        for attribute in part.each():
            kind, (tag, content) = attribute.short_oid(), attribute.any()
            if tag not in _STRING_TYPES:
                raise ValueError(f"a name has the unsupported string type {tag}")
            encoding, allowed = _STRING_TYPES[tag]
            text = content.decode(encoding)
            if not allowed.fullmatch(text):
                raise ValueError(f"the name {text!r} has a character that its string type does not allow")
            if kind == _COMMON_NAME:
                common_name = text.removesuffix("\0") if tag == _BMP_STRING else text
    return common_name


def _time(validity: der.Reader) -> float:
    tag, text = validity.any()
    if tag == der.UTC_TIME:
        text = (b"19" if text >= b"50" else b"20") + text
        text = re.sub(rb"^(\d{12})(?=\D)", rb"\g<1>00", text)  # the seconds may be missing
    if tag not in (der.UTC_TIME, der.GENERALIZED_TIME) or not re.fullmatch(
        rb"\d{14}(Z|[+-](?!0000)\d{4})", text
    ):
        raise ValueError(f"the time {text!r} is malformed")
    return datetime.datetime.fromisoformat(f"{text[:8].decode()}T{text[8:].decode()}").timestamp()


def _extensions(elements: der.Reader) -> Extensions:
    found, seen = Extensions(), set()
    for fields in elements.each():
        oid, is_critical, value = fields.short_oid(), fields.boolean(), fields.content(der.OCTET_STRING)
        if oid in seen:
            raise ValueError(f"the extension {oid} occurs twice")
        if is_critical and oid in _NEVER_CRITICAL:
            raise ValueError(f"the extension {oid} must not be critical")
        seen.add(oid)
        is_known = (
            _read_rule(found, oid, value) or _read_policy(found, oid, value) or _read_hint(found, oid, value)
        )
        found.has_unknown_critical |= is_critical and not is_known
    return found


def _read_rule(found: Extensions, oid: str, value: bytes) -> bool:
    """Parse an extension that specifies names, key usages or CA constraints, and store it in ``found``.

    Returns False for any other extension, and for one that relies on unsupported types of names.
    """
    content = der.Reader(value)
    if oid == _KEY_USAGE:
        usages = int.from_bytes(content.bits()[:2].ljust(2, b"\0")) & _ALL_KEY_USAGES
        found.may_sign_certificates = not usages or bool(usages & _SIGNS_CERTIFICATES)
    elif oid == _EXTENDED_KEY_USAGE:
        listed, purposes = content.enter(), []
        while listed:
            purposes.append(listed.short_oid())
        found.usages = purposes
    elif oid == _BASIC_CONSTRAINTS:
        fields = content.enter()
        found.is_ca = fields.boolean()
        found.max_intermediates = _count(fields, der.INTEGER)
    elif oid == _ALTERNATIVE_NAMES:
        found.names = read_alternative_names(value)
        return bool(found.names)
    elif oid == _NAME_CONSTRAINTS:
        found.constraints = Constraints.read(value)
        return not found.constraints.has_unknown_kinds
    else:
        return False
    return True


def _read_policy(found: Extensions, oid: str, value: bytes) -> bool:
    """Parse a policy extension into ``found``.  Return False if it is another kind."""
    content = der.Reader(value)
    if oid == _POLICIES:
        found.policies = [policy.oid() for policy in content.enter().each()]
        if len(set(found.policies)) < len(found.policies):
            raise ValueError("a policy occurs twice")
    elif oid == _POLICY_MAPPINGS:
        found.policy_mappings = [(pair.oid(), pair.oid()) for pair in content.enter().each()]
    elif oid == _POLICY_CONSTRAINTS:
        fields = content.enter()
        found.requires_policy_after = _count(fields, der.FIELD)
        _count(fields, der.FIELD + 1)
    elif oid == _INHIBIT_ANY_POLICY:
        der.Reader(value).integer()
        found.inhibits_any_policy_after = _count(content, der.INTEGER)
    else:
        return False
    return True


def _read_hint(found: Extensions, oid: str, value: bytes) -> bool:
    """Parse an extension that helps to locate the issuer or its CRLs.  Return False if it is another kind."""
    content = der.Reader(value)
    if oid == _SUBJECT_KEY_ID:
        found.key_id = content.content(der.OCTET_STRING)
    elif oid == _AUTHORITY_KEY_ID:
        fields = content.enter()
        found.authority_key_id = fields.content(der.FIELD) if fields.has(der.FIELD) else b""
    elif oid == _CRL_LOCATIONS:
        for point in content.enter().each():
            if point.has(der.NESTED_FIELD):
                locations = point.enter(der.NESTED_FIELD).enter(der.NESTED_FIELD)
                while locations.has(URI):
                    locations.any()
    elif oid == _AUTHORITY_ACCESS:
        for access in content.enter().each():
            access.short_oid()
            if access.has(URI):
                access.any()
    else:
        return False
    return True


def _count(fields: der.Reader, tag: int) -> int | None:
    """Read an optional certificate count, such as a path length constraint."""
    if not fields.has(tag):
        return None
    count = fields.integer(tag)
    if not 0 <= count < 2**63:
        raise ValueError(f"a constraint has the invalid length {count}")
    return count
