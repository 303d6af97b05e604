"""Generate certificate chains: each is a plain chain with a few of many possible oddities.

This module encodes the certificates itself, because libraries refuse to write most of the odd ones.
"""

import datetime
import functools
import ipaddress
import random
import ssl
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import attrs
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa

# -- encoding ----------------------------------------------------------------------------------


def element(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    size = len(content).to_bytes(4).lstrip(b"\0")
    return bytes([tag, *([len(content)] if len(content) < 128 else [0x80 + len(size), *size])]) + content


def sequence(*parts: bytes) -> bytes:
    return element(0x30, *parts)


def integer(value: int, tag: int = 2) -> bytes:
    return element(tag, value.to_bytes(value.bit_length() // 8 + 1, signed=True))


def oid(text: str) -> bytes:
    first, second, *rest = map(int, text.split("."))
    content = []
    for number in (40 * first + second, *rest):
        digits = [number >> shift & 0x7F for shift in range(0, max(number.bit_length(), 1), 7)]
        content += [digit | 0x80 for digit in digits[:0:-1]] + digits[:1]
    return element(6, bytes(content))


def name(text: str | bytes, tag: int = 0x0C, kind: str = "2.5.4.3") -> bytes:
    """Return one part of a distinguished name."""
    return element(0x31, sequence(oid(kind), element(tag, text.encode() if isinstance(text, str) else text)))


def dns(text: str) -> bytes:
    return element(0x82, text.encode())


def email(text: str) -> bytes:
    return element(0x81, text.encode())


def uri(text: str) -> bytes:
    return element(0x86, text.encode())


def ip(*addresses: str) -> bytes:
    return element(0x87, *(ipaddress.ip_address(address).packed for address in addresses))


TRUE, FALSE, NULL = b"\x01\x01\xff", b"\x01\x01\x00", b"\x05\x00"
KEY_ID, KEY_USAGE, NAMES, BASIC, CONSTRAINTS, CRL, POLICIES, MAPPINGS, AUTHORITY_ID, REQUIRED, USAGES = (
    f"2.5.29.{number}" for number in (14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37)
)
INHIBIT, ACCESS, NETSCAPE = "2.5.29.54", "1.3.6.1.5.5.7.1.1", "2.16.840.1.113730.1.1"
SERVER, CLIENT, MAIL = (oid(f"1.3.6.1.5.5.7.3.{number}") for number in (1, 2, 4))
POLICY, OTHER_POLICY, ANY_POLICY = oid("1.2.3.1"), oid("1.2.3.2"), oid("2.5.29.32.0")
LOOPBACK = ip("127.0.0.1")
HASHES = {  # the OID suffixes of the hash function, and of its use with RSA and with ECDSA
    hashes.SHA1: (0, 5, "1"),
    hashes.SHA224: (4, 14, "3.1"),
    hashes.SHA256: (1, 11, "3.2"),
    hashes.SHA384: (2, 12, "3.3"),
    hashes.SHA512: (3, 13, "3.4"),
}


def new_key(curve: ec.EllipticCurve | None = None) -> Any:
    return ec.generate_private_key(curve or ec.SECP256R1())


@functools.cache
def rsa_key(bits: int, _level: int) -> Any:
    return rsa.generate_private_key(65537, bits)


@attrs.define(eq=False)
class Draft:
    """A certificate before it is signed.  Fields that are None are derived from the ``issuer``."""

    subject: bytes
    issuer: Draft | None
    extensions: dict[str, bytes]
    critical: dict[str, bytes] = attrs.Factory(dict)
    key: Any = attrs.Factory(new_key)
    key_id: bytes = b""
    version: int = 3
    serial: int = 1000
    days: tuple[int, int] = (-2, 2)
    function: Any = hashes.SHA256
    salt_bytes: int | None = None  # for RSA-PSS
    issuer_name: bytes | None = None
    signer: Any = None
    repeated: bytes = b""
    is_damaged: bool = False
    lacks_leading_zero: bool = False  # in an RSA-PSS signature

    def encode(self) -> bytes:
        issuer = self.issuer or self
        algorithm, sign = self._signature(self.signer or issuer.key)
        ids = {KEY_ID: element(4, self.key_id)} if self.key_id else {}
        ids |= {AUTHORITY_ID: sequence(element(0x80, issuer.key_id))} if issuer.key_id else {}
        extensions = [
            sequence(oid(kind), self.critical.get(kind, b""), element(4, value))
            for kind, value in (ids | self.extensions).items()
            if value
        ]
        signed = sequence(
            element(0xA0, integer(self.version - 1)) if self.version > 1 else b"",
            integer(self.serial),
            algorithm,
            sequence(issuer.subject if self.issuer_name is None else self.issuer_name),
            sequence(*map(_time, self.days)),
            sequence(self.subject),
            self.key.public_key().public_bytes(
                serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
            ),
            element(0xA3, sequence(*extensions, self.repeated)) if self.version > 1 and extensions else b"",
        )
        signature = sign(signed + b"x" * self.is_damaged)
        if self.lacks_leading_zero and oid("1.2.840.113549.1.1.10") in algorithm:
            while signature[0]:
                signature = sign(signed + b"x" * self.is_damaged)
            signature = signature[1:]
        return sequence(signed, algorithm, element(3, b"\0", signature))

    def _signature(self, key: Any) -> tuple[bytes, Callable[[bytes], bytes]]:
        function, (number, with_rsa, with_ecdsa) = self.function(), HASHES[self.function]
        if isinstance(key, ec.EllipticCurvePrivateKey):
            return sequence(oid(f"1.2.840.10045.4.{with_ecdsa}")), lambda data: key.sign(
                data, ec.ECDSA(function)
            )
        if not isinstance(key, rsa.RSAPrivateKey):
            return sequence(
                oid("1.3.101.113" if isinstance(key, ed448.Ed448PrivateKey) else "1.3.101.112")
            ), key.sign
        scheme: Any = padding.PKCS1v15()
        algorithm = sequence(oid(f"1.2.840.113549.1.1.{with_rsa}"), NULL)
        if self.salt_bytes is not None and number:
            scheme = padding.PSS(padding.MGF1(function), self.salt_bytes)
            named = sequence(oid(f"2.16.840.1.101.3.4.2.{number}"), NULL)
            mask = sequence(oid("1.2.840.113549.1.1.8"), named)
            parameters = element(0xA0, named), element(0xA1, mask), element(0xA2, integer(self.salt_bytes))
            algorithm = sequence(oid("1.2.840.113549.1.1.10"), sequence(*parameters))
        return algorithm, lambda data: key.sign(data, scheme, function)


def _time(days: int) -> bytes:
    time = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
    if time.year < 2050:
        return element(0x17, f"{time:%y%m%d%H%M%SZ}".encode())
    return element(0x18, f"{time:%Y%m%d%H%M%SZ}".encode())


# -- chains ------------------------------------------------------------------------------------


@attrs.frozen
class Chain:
    """What one side sends, with the leaf first, and what the other side trusts.  The texts are in PEM."""

    description: str
    oddities: Sequence[str]
    sent: str
    key: str
    trusted: str


class Plan:
    """A chain before it is signed.  ``path`` leads from the leaf to the root."""

    def __init__(self, label: str, intermediates: int, chance: random.Random) -> None:
        self.label, self.chance = label, chance
        self.path: list[Draft] = []
        for level in range(intermediates + 1):
            self.path.insert(0, self.authority(f"{level}", self.path[0] if self.path else None))
        leaf = Draft(name(f"{label} leaf"), self.path[0], {NAMES: sequence(LOOPBACK)})
        self.path.insert(0, leaf)
        if chance.random() < 0.5:
            for draft in self.path:
                draft.key_id = chance.randbytes(20)
        self.leaf, self.root = leaf, self.path[-1]
        self.sent, self.trusted = self.path[:-1], [self.root]
        self.last_steps: list[Callable[[], object]] = []

    def authority(self, suffix: str, issuer: Draft | None = None) -> Draft:
        return Draft(name(f"{self.label} ca {suffix}"), issuer, {BASIC: sequence(TRUE)}, {BASIC: TRUE})

    def add_twin(self, draft: Draft, *, first: bool, **changes: Any) -> None:
        """Insert a modified copy of a CA before or after it, once all other oddities are applied."""

        def add() -> None:
            listed = self.trusted if draft is self.root else self.sent
            listed.insert(
                (listed is self.sent) if first else len(listed), attrs.evolve(draft, serial=7, **changes)
            )

        self.last_steps.append(add)

    def finish(self, oddities: Sequence[tuple[str, int]]) -> Chain:
        for step in self.last_steps:
            step()
        encoded = {draft: ssl.DER_cert_to_PEM_cert(draft.encode()) for draft in (*self.sent, *self.trusted)}
        key = self.leaf.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        listed = ", ".join(f"{oddity} (at {level})" for oddity, level in oddities)
        return Chain(
            f"{self.label}: {len(self.path)} certificates, {listed}",
            [oddity for oddity, _ in oddities],
            sent="".join(encoded[draft] for draft in self.sent),
            key=key.decode(),
            trusted="".join(encoded[draft] for draft in self.trusted),
        )


Change = Callable[[Plan, Draft], object]

LEAF, MIDDLE, ROOT = "leaf", "intermediate", "root"
ANYWHERE, CAS = (LEAF, MIDDLE, ROOT), (MIDDLE, ROOT)
SENT = (LEAF, MIDDLE)  # etcd doesn't start if it can't read one of its roots


def field(**values: Any) -> Change:
    return lambda _, draft: [setattr(draft, key, value) for key, value in values.items()]


def extension(kind: str, value: bytes, critical: bytes = b"") -> Change:
    return lambda _, draft: (draft.extensions.update({kind: value}), draft.critical.update({kind: critical}))


def named(part: bytes) -> Change:
    return lambda _, draft: setattr(draft, "subject", draft.subject + part)


def keyed(make: Callable[[int], Any]) -> Change:
    return lambda plan, draft: setattr(draft, "key", make(plan.path.index(draft)))


def both(*changes: Change) -> Change:
    return lambda plan, draft: [change(plan, draft) for change in changes]


def at_issuer(change: Change) -> Change:
    return lambda plan, draft: change(plan, draft.issuer or draft)


def at_leaf(change: Change) -> Change:
    return lambda plan, _: change(plan, plan.leaf)


def everywhere(change: Change) -> Change:
    return lambda plan, _: [change(plan, draft) for draft in plan.path]


def twin(*, first: bool, **changes: Callable[[Plan], Any]) -> Change:
    return lambda plan, draft: plan.add_twin(
        draft, first=first, **{key: make(plan) for key, make in changes.items()}
    )


def constrained(constraint: bytes, *names: bytes, excluded: bool = False, critical: bytes = TRUE) -> Change:
    value = sequence(element(0xA1 if excluded else 0xA0, sequence(constraint)))
    return both(
        extension(CONSTRAINTS, value, critical), at_leaf(extension(NAMES, sequence(LOOPBACK, *names)))
    )


def permits_ranges(*ranges: str) -> Change:
    interfaces = map(ipaddress.ip_interface, ranges)
    subtrees = (sequence(ip(str(each.ip), str(each.netmask))) for each in interfaces)
    return extension(CONSTRAINTS, sequence(element(0xA0, *subtrees)), TRUE)


def policies(*listed: bytes) -> Change:
    return extension(POLICIES, sequence(*map(sequence, listed)))


def requires_policy(after: int) -> Change:
    return extension(REQUIRED, sequence(integer(after, 0x80)), TRUE)


def forge_issuer(plan: Plan, draft: Draft) -> None:
    """Sign with another key, and send a self-signed CA with that key and the real CA's name and key id."""
    assert draft.issuer is not None
    draft.signer = new_key()
    plan.sent.append(attrs.evolve(draft.issuer, key=draft.signer, issuer=None))


def respell_issuer(spell: Callable[[str], bytes]) -> Change:
    def change(plan: Plan, draft: Draft) -> None:
        assert draft.issuer is not None
        draft.issuer.subject, draft.issuer_name = name(f"{plan.label} x"), spell(f"{plan.label} x")

    return change


def sign_each_other(plan: Plan, draft: Draft) -> None:
    other = plan.authority("loop", draft)
    plan.sent.append(other)
    plan.add_twin(draft, first=False, issuer=other)


WITH_RSA = at_issuer(keyed(lambda level: rsa_key(2048, level)))
DIRECTORY = element(0xA4, sequence(name("elsewhere")))
NAME_PAIRS = [  # a constraint, and a name of the leaf
    *(
        (dns("a.test"), dns(each))
        for each in ("a.test", "x.A.test", "xa.test", "*.test", "*.a.test", "a.test.")
    ),
    *((dns(".a.test"), dns(each)) for each in ("a.test", "x.a.test")),
    (dns(""), dns("b.test")),
    (dns("a.test"), email("b@b.test")),
    (dns("a.test"), uri("urn:x")),
    (dns("a.test"), email("no mailbox")),
    *((email("a.test"), email(each)) for each in ("u@a.test", "u@x.a.test", "u@b.test")),
    *((email("u@a.test"), email(each)) for each in ("u@A.test", "U@a.test", '"u"@a.test')),
    *(
        (uri("a.test"), uri(each))
        for each in ("spiffe://a.test/x", "x://u@x.a.test:1", "x://b.test", "x://10.0.0.1")
    ),
    (ip("127.0.0.0", "255.0.0.0"), b""),
    (ip("10.0.0.0", "255.0.0.0"), b""),
    (ip("127.0.0.0", "255.0.0.0"), ip("::1")),
    (ip("::", "::"), ip("::ffff:10.0.0.1")),
    (DIRECTORY, b""),
]
RANGES = {  # with host bits, and whether Go finds 127.0.0.1 in them
    ("127.0.0.5/8",): True,
    ("127.0.0.5/8", "192.168.0.0/16"): True,
    ("10.0.0.0/8", "127.0.0.1/8"): True,
    ("10.0.0.0/8", "127.0.0.5/8"): False,
    ("127.0.0.0/32", "127.0.0.5/8"): False,
    ("10.0.0.0/8", "127.0.0.0/8", "127.0.0.0/32"): True,
}
URIS = [
    *("spiffe://a/b?%#c", "urn:a:%", "a/b", "//a", "x://[::1]:1/", "x:/a b", "", "x://a:/"),
    *("x://a b", "x://a:b", "x://a..b", "x://a/%zz", ":a", "1:a", "x://a/\n", "x://[a]", "x://a.", "x://a#%"),
]

ODDITIES: dict[str, tuple[Sequence[str], Change]] = {
    "nothing": ([LEAF], field()),
    # Names
    "subject of its issuer": (SENT, lambda _, draft: setattr(draft, "subject", draft.issuer.subject)),
    "one subject for all": ([LEAF], lambda plan, _: everywhere(field(subject=name(plan.label)))(plan, _)),
    "empty subject": ([LEAF], field(subject=b"")),
    "long common name": (ANYWHERE, named(name("n" * 100))),
    "long country": (ANYWHERE, named(name("USA", 0x13, "2.5.4.6"))),
    "star in a printable string": (ANYWHERE, named(name("*.a&b", 0x13))),
    "underscore in a printable string": (SENT, named(name("a_b", 0x13))),
    "Latin-1 name": (ANYWHERE, named(name(b"\xe4", 0x14))),
    "UTF-16 name": (ANYWHERE, named(name(b"\0a", 0x1E))),
    "UTF-32 name": (SENT, named(name(b"\0\0\0a", 0x1C))),
    "IA5 name that is not ASCII": (SENT, named(name("ä", 0x16))),
    "issuer in upper case": (SENT, respell_issuer(lambda text: name(text.upper()))),
    "issuer in another string type": (SENT, respell_issuer(lambda text: name(text, 0x13))),
    "no alternative names": ([LEAF], extension(NAMES, b"")),
    "address only as common name": ([LEAF], both(extension(NAMES, b""), field(subject=name("127.0.0.1")))),
    "another address": ([LEAF], extension(NAMES, sequence(ip("10.1.2.3")))),
    "address in IPv6": ([LEAF], extension(NAMES, sequence(ip("::ffff:127.0.0.1")))),
    "address with a mask": (SENT, extension(NAMES, sequence(LOOPBACK, ip("10.0.0.0", "255.0.0.0")))),
    "only localhost": ([LEAF], extension(NAMES, sequence(dns("localhost")))),
    "odd DNS names": (ANYWHERE, extension(NAMES, sequence(LOOPBACK, dns("a b"), dns(""), dns("a_b.")))),
    "DNS name that is not ASCII": (SENT, extension(NAMES, sequence(LOOPBACK, dns("ä.test")))),
    "only a critical directory name": (ANYWHERE, extension(NAMES, sequence(DIRECTORY), TRUE)),
    **{f"URI {each!r}": ([LEAF], extension(NAMES, sequence(LOOPBACK, uri(each)))) for each in URIS},
    # Key ids and serial numbers
    "no key id": (ANYWHERE, extension(KEY_ID, b"")),
    "no id of the issuer's key": (ANYWHERE, extension(AUTHORITY_ID, b"")),
    "another id of the issuer's key": (
        ANYWHERE,
        both(at_issuer(field(key_id=b"new")), extension(AUTHORITY_ID, sequence(element(0x80, b"old")))),
    ),
    "another serial number of the issuer": (
        ANYWHERE,
        extension(AUTHORITY_ID, sequence(element(0xA1, DIRECTORY), integer(5, 0x82))),
    ),
    "one key id for all": ([LEAF], everywhere(field(key_id=b"same"))),
    "critical key id": (SENT, extension(KEY_ID, element(4, b"id"), TRUE)),
    "critical id of the issuer's key": (SENT, extension(AUTHORITY_ID, sequence(), TRUE)),
    "serial number 0": (ANYWHERE, field(serial=0)),
    "long serial number": (ANYWHERE, field(serial=2**200)),
    "negative serial number": (SENT, field(serial=-5)),
    # Usages
    "only for encipherment": (ANYWHERE, extension(KEY_USAGE, element(3, b"\x04\x30"), TRUE)),
    "only for signatures": (ANYWHERE, extension(KEY_USAGE, element(3, b"\x07\x80"), TRUE)),
    "only for certificates": (ANYWHERE, extension(KEY_USAGE, element(3, b"\x02\x04"), TRUE)),
    "empty key usage": (CAS, extension(KEY_USAGE, element(3, b"\0\0"))),
    "for servers": (ANYWHERE, extension(USAGES, sequence(SERVER))),
    "for clients": (ANYWHERE, extension(USAGES, sequence(CLIENT))),
    "for both": (ANYWHERE, extension(USAGES, sequence(SERVER, CLIENT), TRUE)),
    "for mail": (ANYWHERE, extension(USAGES, sequence(MAIL))),
    "for anything": (ANYWHERE, extension(USAGES, sequence(oid("2.5.29.37.0")))),
    "for an unknown purpose": (ANYWHERE, extension(USAGES, sequence(oid("1.2.3")))),
    "empty list of purposes": (ANYWHERE, extension(USAGES, sequence())),
    "Netscape's server": (ANYWHERE, extension(NETSCAPE, element(3, b"\x06\x40"))),
    "Netscape's critical type": (ANYWHERE, extension(NETSCAPE, element(3, b"\x06\xc0"), TRUE)),
    # Constraints
    "a CA": ([LEAF], extension(BASIC, sequence(TRUE), TRUE)),
    "no CA": (ANYWHERE, extension(BASIC, sequence())),
    "explicitly no CA": (ANYWHERE, extension(BASIC, sequence(FALSE), FALSE)),
    "no basic constraints": (CAS, extension(BASIC, b"")),
    "CA only by its key usage": (
        CAS,
        both(extension(BASIC, b""), extension(KEY_USAGE, element(3, b"\x02\x04"))),
    ),
    **{f"path length {n}": (ANYWHERE, extension(BASIC, sequence(TRUE, integer(n)))) for n in (0, 1)},
    "negative path length": ([MIDDLE], extension(BASIC, sequence(TRUE, integer(-1)))),
    **{f"version {number}": (ANYWHERE, field(version=number)) for number in (1, 2)},
    **{f"permits {pair}": (CAS, constrained(*pair)) for pair in NAME_PAIRS},
    **{f"excludes {pair}": (CAS, constrained(*pair, excluded=True)) for pair in NAME_PAIRS},
    **{f"permits {ranges}": (CAS, permits_ranges(*ranges)) for ranges in RANGES},
    "permits a directory, not critical": (CAS, constrained(DIRECTORY, critical=b"")),
    "permits a malformed domain": ([MIDDLE], constrained(dns("a..test"))),
    "permits a malformed network": ([MIDDLE], constrained(ip("127.0.0.1", "255.0.0.255"))),
    "empty constraints": ([MIDDLE], extension(CONSTRAINTS, sequence())),
    "common name outside of the constraints": (
        CAS,
        both(constrained(dns("a.test")), at_leaf(field(subject=name("b.test")))),
    ),
    # Policies
    "a policy": (ANYWHERE, policies(POLICY)),
    "another policy": (ANYWHERE, policies(OTHER_POLICY)),
    "a policy twice": (SENT, policies(POLICY, POLICY)),
    **{f"requires a policy after {n}": (ANYWHERE, requires_policy(n)) for n in (0, 1, 2)},
    "requires the policy of all": (CAS, both(everywhere(policies(POLICY)), requires_policy(0))),
    "requires any policy": (CAS, both(everywhere(policies(ANY_POLICY)), requires_policy(0))),
    "requires and inhibits any policy": (
        CAS,
        both(everywhere(policies(ANY_POLICY)), requires_policy(0), extension(INHIBIT, integer(0), TRUE)),
    ),
    "maps any policy": (
        CAS,
        both(everywhere(policies(POLICY)), extension(MAPPINGS, sequence(sequence(POLICY, ANY_POLICY)))),
    ),
    "maps a policy": (
        CAS,
        both(
            everywhere(policies(POLICY)),
            at_leaf(policies(OTHER_POLICY)),
            extension(MAPPINGS, sequence(sequence(POLICY, OTHER_POLICY)), TRUE),
        ),
    ),
    "maps a required policy": (
        CAS,
        both(
            everywhere(policies(POLICY)),
            at_leaf(policies(OTHER_POLICY)),
            extension(MAPPINGS, sequence(sequence(POLICY, OTHER_POLICY)), TRUE),
            requires_policy(0),
        ),
    ),
    # Other extensions
    "unknown extension": (ANYWHERE, extension("1.2.3.4", b"junk")),
    "unknown critical extension": (ANYWHERE, extension("1.2.3.4", NULL, TRUE)),
    "extension with a huge number": (SENT, extension(f"2.25.{2**100}", NULL)),
    "repeated extension": (SENT, field(repeated=2 * sequence(oid("1.2.3.5"), element(4, NULL)))),
    "location of a CRL": (
        ANYWHERE,
        extension(CRL, sequence(sequence(element(0xA0, element(0xA0, uri("file:///crl"))))), TRUE),
    ),
    "critical location of the issuer": (SENT, extension(ACCESS, sequence(), TRUE)),
    **{
        f"junk in {kind}": ([MIDDLE], extension(kind, NULL))
        for kind in (KEY_USAGE, NAMES, CRL, USAGES, MAPPINGS, ACCESS)
    },
    # Validity
    "expired": (ANYWHERE, field(days=(-9, -1))),
    "not yet valid": (ANYWHERE, field(days=(1, 9))),
    "valid for a century": (ANYWHERE, field(days=(-10_000, 36_500))),
    # Keys and signatures
    **{f"RSA {n}": (ANYWHERE, keyed(functools.partial(rsa_key, n))) for n in (1024, 2048)},
    "P-224": (CAS, keyed(lambda _: new_key(ec.SECP224R1()))),
    "P-384": (ANYWHERE, keyed(lambda _: new_key(ec.SECP384R1()))),
    "P-521": (ANYWHERE, keyed(lambda _: new_key(ec.SECP521R1()))),
    "secp256k1": ([MIDDLE], keyed(lambda _: new_key(ec.SECP256K1()))),
    "Ed25519": (ANYWHERE, keyed(lambda _: ed25519.Ed25519PrivateKey.generate())),
    "Ed448": (ANYWHERE, keyed(lambda _: ed448.Ed448PrivateKey.generate())),
    **{f"signed with {each.name}": (ANYWHERE, field(function=each)) for each in HASHES},
    "signed with RSA and SHA-1": (ANYWHERE, both(WITH_RSA, field(function=hashes.SHA1))),
    **{f"signed with PSS, salt {n}": (SENT, both(WITH_RSA, field(salt_bytes=n))) for n in (32, 48)},
    "signed with PSS, without the leading zero": (
        SENT,
        both(WITH_RSA, field(salt_bytes=32, lacks_leading_zero=True)),
    ),
    "damaged signature": (ANYWHERE, field(is_damaged=True)),
    "signed by another key": (ANYWHERE, lambda _, draft: setattr(draft, "signer", new_key())),
    "signed by another key, with its key id": (
        SENT,
        both(at_issuer(field(key_id=b"id")), lambda _, draft: setattr(draft, "signer", new_key())),
    ),
    "signed by itself under the CA's name": (SENT, lambda _, draft: setattr(draft, "signer", draft.key)),
    "signed by a forged CA": (SENT, both(at_issuer(field(key_id=b"id")), forge_issuer)),
    "self-signed": (SENT, field(issuer=None)),
    # What is sent, and in which order
    "root is sent": ([ROOT], lambda plan, draft: plan.sent.append(draft)),
    "sent twice": (SENT, lambda plan, draft: plan.sent.append(draft)),
    "not sent": ([MIDDLE], lambda plan, draft: draft in plan.sent and plan.sent.remove(draft)),
    "reversed": ([MIDDLE], lambda plan, _: setattr(plan, "sent", [plan.leaf, *plan.sent[:0:-1]])),
    "stranger is sent": ([LEAF], lambda plan, _: plan.sent.insert(1, plan.authority("stranger"))),
    "unreadable stranger is sent": (
        [LEAF],
        lambda plan, _: plan.sent.append(attrs.evolve(plan.authority("stranger"), serial=-1)),
    ),
    "CAs have signed each other": ([MIDDLE], sign_each_other),
    **{
        f"{text} twin comes {'first' if first else 'last'}": (CAS, twin(first=first, **changes))
        for first in (True, False)
        for text, changes in {
            "rekeyed": {"key": lambda _: new_key()},
            "expired": {"days": lambda _: (-9, -1)},
            "cross-signed": {"issuer": lambda plan: plan.authority("unknown")},
            "restricted": {"extensions": lambda _: {BASIC: sequence(TRUE), USAGES: sequence(MAIL)}},
        }.items()
    },
    # What is trusted
    "trusted too": (SENT, lambda plan, draft: plan.trusted.append(draft)),
    "trusted alone": (SENT, lambda plan, draft: setattr(plan, "trusted", [draft])),
    "trusted and self-signed": (
        [LEAF],
        both(field(issuer=None), lambda plan, draft: plan.trusted.append(draft)),
    ),
    "root is not trusted": ([ROOT], lambda plan, _: setattr(plan, "trusted", [plan.authority("other")])),
}


def generate(count: int, seed: int) -> Iterator[Chain]:
    """Yield ``count`` chains.  Up to half of them have a single oddity, and the others several."""
    chance = random.Random(seed)
    singles = [(oddity, place) for oddity, (places, _) in ODDITIES.items() for place in places]
    chance.shuffle(singles)
    for number in range(count):
        is_single = number < min(len(singles), count // 2)
        wanted = [singles[number]] if is_single else chance.sample(singles, chance.randint(2, 3))
        if _would_stop_etcd(wanted):
            wanted = wanted[:1]
        fewest = any(place == MIDDLE for _, place in wanted)
        plan = Plan(f"c{number}", max(fewest, chance.choice([0, 0, 1, 2])), chance)
        applied = []
        for oddity, place in sorted(wanted, key=lambda each: each[0].endswith("self-signed")):
            last = len(plan.path) - 1
            level = 0 if place == LEAF else last if place == ROOT else chance.randrange(1, last)
            ODDITIES[oddity][1](plan, plan.path[level])
            applied.append((oddity, level))
        yield plan.finish(applied)


def _would_stop_etcd(wanted: Sequence[tuple[str, str]]) -> bool:
    """Return whether a certificate that may be unreadable could end up in the trusted CA file."""
    others = [oddity for oddity, _ in wanted if not oddity.startswith("trusted")]
    return len(others) < len(wanted) and any(ROOT not in ODDITIES[oddity][0] for oddity in others)
