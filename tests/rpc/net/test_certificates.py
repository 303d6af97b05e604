"""The requirements for a client's certificate."""

import base64
from collections.abc import Sequence

import pytest

from rusd.rpc.net.certificates import Certificate, RefusedError, RevocationList
from rusd.testing import InlineThreads
from tests.differential.chains import element, integer, name, oid, sequence


class Names:
    """A resolver that knows one host."""

    async def address(self, host: str) -> str:
        return (await self.addresses(host))[0]

    async def addresses(self, host: str) -> Sequence[str]:
        if host != "a.example":
            raise OSError(2, "no such host")
        return ["10.0.0.1"]

    async def names(self, address: str) -> Sequence[str]:
        return ["node.b.example."] if address == "10.0.0.2" else []


@pytest.mark.parametrize(
    ("dns_names", "host", "matches"),
    [
        (["a.example"], "A.example", True),
        (["a.example"], "b.a.example", False),
        (["*.example"], "a.example", True),
        (["*.example"], "b.a.example", False),
        (["*.example"], "example", False),
        (["a.*.c"], "a.b.c", False),
        (["10.0.0.9"], "10.0.0.9", False),
        (["x"], "10.0.0.1", True),
        (["x"], "[::1]", True),
        (["x"], "::ffff:10.0.0.1", True),
        (["a.example"], "a.example.", True),
        (["a.example."], "a.example", False),
        (["a.example."], "a.example.", True),
        (["*"], "a", False),
        (["*.example"], ".example", False),
        (["*.example"], "*.example", True),
        ([""], "", False),
    ],
)
def test_hosts_are_compared_as_in_go(dns_names: list[str], host: str, matches: bool) -> None:
    assert Certificate("", dns_names, ["10.0.0.1", "::1"]).matches_host(host) == matches


@pytest.mark.parametrize(
    ("dns_names", "ip_addresses", "peer", "reason"),
    [
        ([], [], "10.9.9.9:1", ""),
        ([], ["10.0.0.1"], "10.0.0.1:1", ""),
        ([], ["10.0.0.1"], "[::ffff:10.0.0.1]:1", ""),
        (["a.example"], [], "[::ffff:10.0.0.1]:1", ""),
        ([], ["::1"], "[::1]:1", ""),
        ([], ["10.0.0.1"], "@", ""),
        ([], ["10.0.0.1"], "10.0.0.3:1", "valid for 10.0.0.1, not 10.0.0.3"),
        (["a.example"], ["10.0.0.9"], "10.0.0.1:1", ""),
        (["*.b.example"], [], "10.0.0.2:1", ""),
        (["*.example"], [], "10.0.0.2:1", ""),
        (["*.c.example"], [], "10.0.0.2:1", '"10.0.0.2" does not match any of DNSNames ["*.c.example"]'),
        (["a.example"], [], "10.0.0.3:1", '"10.0.0.3" does not match any of DNSNames ["a.example"]'),
        (["other"], [], "10.0.0.3:1", "(lookup other: no such host)"),
    ],
)
async def test_a_member_must_call_from_an_address_of_its_certificate(
    dns_names: list[str], ip_addresses: list[str], peer: str, reason: str
) -> None:
    certificate = Certificate("", dns_names, ip_addresses)
    if not reason:
        await certificate.check_address(peer, Names())
        return
    with pytest.raises(RefusedError) as caught:
        await certificate.check_address(peer, Names())
    assert reason in str(caught.value)


def in_der(*serials: int) -> bytes:
    """Return a revocation list.  It has no signature, because none is checked."""
    algorithm, time = sequence(oid("1.2.840.10045.4.3.2")), element(0x17, b"260101000000Z")
    entries = sequence(*(sequence(integer(serial), time) for serial in serials))
    signed = sequence(integer(1), algorithm, sequence(name("ca")), time, time, entries)
    return sequence(signed, algorithm, element(3, b"\0"))


def in_pem(*serials: int) -> bytes:
    return b"-----BEGIN X509 CRL-----\n%b-----END X509 CRL-----\n" % base64.encodebytes(in_der(*serials))


@pytest.mark.parametrize(
    "content",
    [
        in_der(1, 9) + b"\n",
        in_der(1) + in_der(9),
        in_der(1) + in_pem(9),
        in_pem(9) + in_pem(1),
        in_pem(1) + b"comment\n" + in_pem() + in_pem(9),
    ],
    ids=["one", "two in DER", "mixed", "first", "last"],
)
async def test_each_list_in_a_file_counts(content: bytes, tmp_path) -> None:
    path = tmp_path / "crl"
    revoked = RevocationList(str(path), InlineThreads())
    path.write_bytes(in_der(2))
    await revoked.check(Certificate("", [], [], [9]))
    path.write_bytes(content)

    await revoked.check(Certificate("", [], [], [2]))
    with pytest.raises(RefusedError, match="serial 9 revoked"):
        await revoked.check(Certificate("", [], [], [2, 9]))


@pytest.mark.parametrize(
    "content",
    [
        b"",
        in_der(1) + in_der(9)[:-5],
        in_der(1) + b"\n" + in_der(9),
        in_pem(1) + in_der(9),
        in_pem(1) + in_pem(9)[:-40],
        in_pem(1) + in_pem(9).replace(b"M", b"?"),
        in_pem(1) + b"  " + in_pem(9),
        in_pem(1) + in_pem(9).rstrip() + in_pem(3),
    ],
    ids=range(8),
)
async def test_a_damaged_list_is_not_skipped(content: bytes, tmp_path) -> None:
    (tmp_path / "crl").write_bytes(content)

    with pytest.raises(OSError, match="no usable revocation list"):
        await RevocationList(str(tmp_path / "crl"), InlineThreads()).check(Certificate("", [], [], [2]))


async def test_the_sign_of_a_revoked_serial_number_does_not_count(tmp_path) -> None:
    (tmp_path / "crl").write_bytes(in_der(-9))

    with pytest.raises((RefusedError, OSError)):  # old releases of cryptography refuse the whole list
        await RevocationList(str(tmp_path / "crl"), InlineThreads()).check(Certificate("", [], [], [9]))
