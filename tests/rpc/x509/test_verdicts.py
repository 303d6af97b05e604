"""The verdict on each odd chain.  The expected ones are etcd's, which tests/differential asks directly."""

import random
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa

from rusd.base import pem
from rusd.rpc.net.certificates import RefusedError, TlsSettings
from rusd.rpc.net.tls_files import make_context
from tests.differential import chains
from tests.differential.chains import CAS, LEAF, MIDDLE, ODDITIES, ROOT, SENT, Plan, dns, email, ip, uri

MALFORMED, UNKNOWN, POLICIES = "x509: malformed certificate", "unknown authority", "invalid policies"
OUTSIDE, EXCLUDED, ODD = "is not permitted by any", "is excluded by", "cannot be matched"

REFUSALS = [  # the reason, the places in the chain (None for all), and the oddities; all others are accepted
    (MALFORMED, None, ["underscore in a printable string", "UTF-32 name", "IA5 name that is not ASCII"]),
    (MALFORMED, None, ["address with a mask", "DNS name that is not ASCII", "negative serial number"]),
    (MALFORMED, None, [f"URI {each!r}" for each in chains.URIS[chains.URIS.index("x://a b") :]]),
    (
        MALFORMED,
        None,
        [each for each in ODDITIES if each.startswith(("critical", "junk in", "permits a mal"))],
    ),
    (MALFORMED, None, ["negative path length", "empty constraints", "a policy twice", "repeated extension"]),
    (MALFORMED, None, ["extension with a huge number", "secp256k1", "unreadable stranger is sent"]),
    (UNKNOWN, None, ["issuer in upper case", "issuer in another string type", "self-signed", "not sent"]),
    (UNKNOWN, None, ["root is not trusted", "no basic constraints", "CA only by its key usage"]),
    (UNKNOWN, CAS, ["only for encipherment", "only for signatures", "no CA", "explicitly no CA", "Ed448"]),
    (UNKNOWN, SENT, ["damaged signature", *(each for each in ODDITIES if each.startswith("signed by"))]),
    (UNKNOWN, SENT, ["signed with sha1", "signed with sha224", "signed with RSA and SHA-1"]),
    (UNKNOWN, SENT, ["signed with PSS, salt 48", "signed with PSS, without the leading zero"]),
    (UNKNOWN, [MIDDLE], ["version 1", "version 2"]),
    ("valid for no host", [LEAF], ["no alternative names", "address only as common name"]),
    ("valid for no host", [LEAF], ["version 1", "version 2"]),
    (", not 127.0.0.1", None, ["another address", "only localhost"]),
    ("unhandled critical", None, ["only a critical directory name", "Netscape's critical type"]),
    ("unhandled critical", None, ["unknown critical extension"]),
    ("incompatible key usage", None, ["for clients", "for mail", "for an unknown purpose"]),
    ("too many intermediates", [ROOT], ["path length 0"]),
    ("has expired or is not yet valid", None, ["expired", "not yet valid"]),
    ("unsupported type of public key", [LEAF], ["Ed448"]),
    (OUTSIDE, None, [f"permits {ranges}" for ranges, is_valid in chains.RANGES.items() if not is_valid]),
    (POLICIES, SENT, ["requires a policy after 0"]),
    (
        POLICIES,
        [MIDDLE],
        ["requires a policy after 1", "requires and inhibits any policy", "maps any policy"],
    ),
    (POLICIES, [MIDDLE], ["maps a required policy"]),  # a documented difference from etcd
]


@pytest.fixture
def check(tmp_path):
    """Return a function that verifies a server's chain.  The ``reason`` is empty for a valid one."""

    def check(plan, reason):
        chain = plan.finish([])
        (tmp_path / "ca").write_text(chain.trusted)
        verify = make_context(TlsSettings(trusted_ca_file=str(tmp_path / "ca")), False, []).verifier
        sent = [block.data for block in pem.blocks(chain.sent.encode())]
        if reason:
            with pytest.raises(RefusedError, match=reason):
                verify(sent, "127.0.0.1")
        else:
            assert verify(sent, "127.0.0.1").serials == [draft.serial for draft in plan.sent]

    return check


def changed(*changes):
    """Return a chain with one certificate for each change, from the leaf to the root."""
    plan = Plan("a", len(changes) - 2, random.Random(1))
    for change, draft in zip(changes, plan.path, strict=True):
        if change is not None:
            change(plan, draft)
    return plan


@pytest.mark.parametrize("place", chains.ANYWHERE)
def test_each_oddity_is_accepted_or_refused_as_in_etcd(check, place):
    reasons = {each: why for why, where, listed in REFUSALS for each in listed if place in (where or [place])}
    constraints = {f"{verb} {pair}" for verb in ("permits", "excludes") for pair in chains.NAME_PAIRS}
    for oddity, (places, change) in ODDITIES.items():
        if place in places and oddity not in constraints:
            print(oddity)  # the last line of the output names the oddity that failed
            changes = (change if each == place else None for each in chains.ANYWHERE)
            check(changed(*changes), reasons.get(oddity))


@pytest.mark.parametrize(
    ("constraint", "inside", "outside"),
    [
        (dns("a.test"), [dns("a.test"), dns("x.A.test"), dns("*.a.test")], [dns("xa.test"), dns("x.test")]),
        (dns(".A.test"), [dns("x.y.a.test")], [dns("a.test"), dns("*.b.test")]),
        (dns(""), [dns("b.test")], []),
        (email("a.test"), [email("u@A.test"), email("u@x.a.test")], [email("a.test@b.test")]),
        (
            email("u@a.test"),
            [email("u@A.test"), email('"u"@a.test')],
            [email("U@a.test"), email("u@x.a.test")],
        ),
        (
            uri("a.test"),
            [uri("spiffe://a.test/x"), uri("x://u@x.a.test:1")],
            [uri("x://a.test@b.test/a.test")],
        ),
        (ip("126.0.0.0", "254.0.0.0"), [ip("126.0.0.0"), ip("127.255.255.255")], []),
    ],
)
def test_a_ca_may_permit_or_exclude_names(check, constraint, inside, outside):
    for name in (*inside, *outside):
        check(changed(None, chains.constrained(constraint, name)), "" if name in inside else OUTSIDE)
        excludes = chains.constrained(constraint, name, excluded=True)
        check(changed(None, None, excludes), EXCLUDED if name in inside else "")


@pytest.mark.parametrize(
    ("constraint", "name", "if_permitted", "if_excluded"),
    [
        (dns("a.test"), dns("*.test"), OUTSIDE, EXCLUDED),
        (dns("a.test"), email("u@a.test"), "", ""),
        (ip("127.0.0.0", "255.0.0.0"), ip("7f00::1"), OUTSIDE, EXCLUDED),
        (ip("10.0.0.0", "255.0.0.0"), ip("11.0.0.0"), OUTSIDE, ""),
        (ip("::", "::"), ip("::ffff:10.0.0.1"), OUTSIDE, ""),
        (chains.DIRECTORY, b"", "unhandled critical", "unhandled critical"),
        *((dns("a.test"), name, ODD, ODD) for name in (dns("a.test."), email("a.test"), email("u@a..test"))),
        *((uri("a.test"), uri(name), ODD, ODD) for name in ("urn:x", "x://10.0.0.1", "x://[::1]:1")),
        *((each, b"", MALFORMED, MALFORMED) for each in (email("u@@a..b"), uri("10.0.0.1"), ip("10.0.0.0"))),
    ],
)
def test_constraints_are_strict_about_unclear_names(check, constraint, name, if_permitted, if_excluded):
    check(changed(None, chains.constrained(constraint, name), None), if_permitted)
    check(changed(None, chains.constrained(constraint, name, excluded=True), None), if_excluded)


ONE, OTHER, ANY = map(chains.policies, (chains.POLICY, chains.OTHER_POLICY, chains.ANY_POLICY))
MAPS_ONE = chains.extension(
    chains.MAPPINGS, chains.sequence(chains.sequence(chains.POLICY, chains.OTHER_POLICY))
)
SELF_ISSUED = ODDITIES["subject of its issuer"][1]


def requires(after, *more):
    return chains.both(chains.requires_policy(after), *more)


def inhibits(after):
    return chains.extension(chains.INHIBIT, chains.integer(after), chains.TRUE)


def with_rsa_key(bits, exponent=65537):
    key = rsa.RSAPublicNumbers(exponent, 2 ** (bits - 1) + 1).public_key()
    return chains.field(key=SimpleNamespace(public_key=lambda: key, private_bytes=lambda *_: b""))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ([ONE, ANY, requires(0, ONE), None], ""),
        ([ANY, ONE, requires(0, ANY), None], ""),
        ([ONE, OTHER, requires(0, ANY), None], POLICIES),
        ([ONE, None, requires(0, ONE), None], POLICIES),
        ([None, None, requires(3), None], ""),
        ([None, requires(9), requires(2), None], POLICIES),
        ([None, SELF_ISSUED, requires(2), None], ""),
        ([SELF_ISSUED, requires(1), None], POLICIES),
        ([ANY, ANY, requires(0, ANY, inhibits(2)), None], ""),
        ([ONE, ANY, requires(0, ANY, inhibits(1)), None], ""),
        ([ANY, chains.both(ANY, inhibits(9)), requires(0, ANY, inhibits(1)), None], POLICIES),
        ([ONE, chains.both(ANY, SELF_ISSUED), requires(0, ANY, inhibits(0)), None], ""),
        ([ONE, chains.both(OTHER, MAPS_ONE), requires(0, ANY), None], POLICIES),
        (
            [None, chains.extension(chains.CRL, chains.sequence(chains.sequence(b"\xa0\2\5\0"))), None],
            MALFORMED,
        ),
        ([ODDITIES["damaged signature"][1], None], 'possibly because of .* authority certificate "a ca 0"'),
        ([None, None, None, ODDITIES["path length 1"][1]], "too many intermediates"),
        ([with_rsa_key(8192), None], ""),
        ([with_rsa_key(8193), None], "larger than 8192"),
        ([with_rsa_key(1023), None], "unsupported type of public key"),
        ([with_rsa_key(2048, 2**31 + 1), None], "unsupported type of public key"),
        *(
            ([chains.both(chains.WITH_RSA, chains.field(function=function, salt_bytes=salt)), None], "")
            for function in (hashes.SHA256, hashes.SHA384, hashes.SHA512)
            for salt in (None, function.digest_size)
        ),
    ],
)
def test_policies_path_lengths_and_keys_are_checked_at_their_limits(check, changes, reason):
    check(changed(*changes), reason)
