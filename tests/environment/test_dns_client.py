"""Lookups that follow the rules of Go's resolver, against a name server on loopback."""

import contextlib
import socket
import socketserver
import threading
from functools import partial

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest

from rusd.environment.dns_client import DnsSettings, names_of, read_settings, servers_of
from rusd.testing.ports import free_ports

NEVER = 120.0
SILENT, JUNK, LAME, OTHER_CLASS = "silent", "junk", "lame", "other class"
RECORD, FOUND = ("SRV", "0 0 2380 north.test."), [("north.test", 2380)]


def respond(zone, question):
    """``zone`` maps a name to the type and the texts of its records, or to a way to fail."""
    name = question.question[0].name
    entry = zone.get(str(name), dns.rcode.NXDOMAIN)
    response = dns.message.make_response(question, recursion_available=entry != LAME)
    response.use_edns(False)
    if isinstance(entry, tuple):
        response.answer.append(dns.rrset.from_text(name, 60, "IN", *entry))
    elif entry == OTHER_CLASS:
        response.answer.append(dns.rrset.from_text(name, 60, "CH", "SRV", r"\# 1 00"))
    elif isinstance(entry, int):
        response.set_rcode(entry)
    return entry, response


def over_udp(zone, request, client, _server):
    packet, sock = request
    entry, response = respond(zone, dns.message.from_wire(packet))
    if len(response.to_wire(max_size=65535)) > 1232:
        response.answer.clear()
        response.flags |= dns.flags.TC
    if entry == JUNK:
        sock.sendto(b"junk", client)
    if entry != SILENT:
        sock.sendto(response.to_wire(), client)


def over_tcp(zone, sock, _client, _server):
    question, _ = dns.query.receive_tcp(sock)
    dns.query.send_tcp(sock, respond(zone, question)[1].to_wire(max_size=65535))


@pytest.fixture
def name_server():
    """A function that serves a zone, and returns the address."""
    with contextlib.ExitStack() as stack:

        def start(zone):
            address = ("127.0.0.1", *free_ports(1))
            for kind, handle in ((socketserver.UDPServer, over_udp), (socketserver.TCPServer, over_tcp)):
                server = stack.enter_context(kind(address, partial(handle, zone)))
                threading.Thread(target=server.serve_forever, args=(0.005,)).start()
                stack.callback(server.shutdown)
            return address

        yield start


@pytest.mark.parametrize(
    "failure",
    [dns.rcode.NXDOMAIN, dns.rcode.SERVFAIL, dns.rcode.REFUSED, ("TXT", "a"), LAME, JUNK, OTHER_CLASS],
    ids=str,
)
def test_a_search_domain_that_fails_is_skipped(name_server, failure) -> None:
    server = name_server({"db.bad.": failure, "db.good.": RECORD, "db.": ("SRV", "0 0 1 other.test.")})
    settings = DnsSettings([server], search=["bad", "a..b", "x" * 64, "good"], timeout=NEVER)

    assert servers_of("db", settings) == FOUND


@pytest.mark.parametrize("failure", [dns.rcode.SERVFAIL, dns.rcode.REFUSED, LAME], ids=str)
def test_the_next_server_is_asked_if_one_fails(name_server, failure) -> None:
    servers = [name_server({"db.": failure}), name_server({"db.": RECORD})]

    assert servers_of("db", DnsSettings(servers, timeout=NEVER)) == FOUND


def test_a_name_that_does_not_exist_is_not_retried(name_server) -> None:
    servers = [name_server({}), name_server({"db.": RECORD})]

    with pytest.raises(OSError, match=r"^no such host$"):
        servers_of("db", DnsSettings(servers, timeout=NEVER))


def test_the_error_names_a_server_that_does_not_answer(name_server) -> None:
    with pytest.raises(OSError, match=r"name server 127\.0\.0\.1: i/o timeout"):
        servers_of("db", DnsSettings([name_server({"db.": SILENT})], timeout=0.01))


def test_a_large_response_is_fetched_over_tcp(name_server) -> None:
    server = name_server({"db.": ("SRV", *(f"0 0 {port} north.test." for port in range(100)))})

    assert len(servers_of("db", DnsSettings([server], timeout=NEVER))) == 100


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (None, {}),
        (b"", {}),
        (b"nameserver\nnameserver ns.test\nnameserver https://ns.test\n; nameserver 10.0.0.1\n", {}),
        (b"# \xff\xfe\r\nnameserver\t10.0.0.1 # a\r\nsortlist x\n", {"servers": [("10.0.0.1", 53)]}),
        (b"nameserver fe80::1%eth0\n" * 4, {"servers": [("fe80::1%eth0", 53)] * 3}),
        (b"search a\nsearch b . c.\ndomain\n", {"search": ["b", "c."]}),
        (b"search a\ndomain b c\n", {"search": ["b"]}),
        (b"search .\n", {}),
        (b"options ndots:99 timeout:0 attempts:x\n", {"ndots": 15, "timeout": 1, "attempts": 1}),
        (b"options ndots:3x edns0\noptions use-vc timeout:2\n", {"ndots": 3, "timeout": 2, "tcp_only": True}),
    ],
)
def test_resolv_conf_is_read_as_in_go(text, wanted, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "north.lab.test")
    if text is not None:
        (tmp_path / "resolv.conf").write_bytes(text)
    default = DnsSettings([("127.0.0.1", 53), ("::1", 53)], search=["lab.test"])

    assert read_settings(str(tmp_path)) == default._replace(**wanted)


@pytest.mark.parametrize(
    ("address", "sources", "names"),
    [
        ("10.0.0.1", "", ["a", "b", "c"]),
        ("10.0.0.1", "hosts: dns files", ["one.test"]),
        ("10.0.0.2", "", ["two.clients.test", "two.peers.test"]),
        ("10.0.0.2", "hosts: files resolve", ["two.clients.test", "two.peers.test"]),
        ("fd00::1", "", ["six"]),
    ],
)
def test_a_reverse_lookup_returns_all_names(name_server, address, sources, names, tmp_path) -> None:
    host, port = name_server(
        {
            "1.0.0.10.in-addr.arpa.": ("PTR", "one.test."),
            "2.0.0.10.in-addr.arpa.": ("PTR", "two.clients.test.", "two.peers.test.", r"a\.peers.test."),
        }
    )
    (tmp_path / "resolv.conf").write_text(f"nameserver {host}\noptions timeout:{NEVER}")
    (tmp_path / "hosts").write_text("10.0.0.1 a b # x\njunk\n::ffff:10.0.0.1 c\nFD00:0::1 six\n")
    (tmp_path / "nsswitch.conf").write_text(sources)

    assert sorted(names_of(address, str(tmp_path), port)) == names
    with pytest.raises(OSError, match="no such host"):
        names_of("10.0.0.3", str(tmp_path), port)
