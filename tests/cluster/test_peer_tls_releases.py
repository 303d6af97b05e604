"""Switching peer TLS while one member runs the last release that needed a connection in each direction."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.certificates import Authority
from etcdpb import rpc_pb2
from tests.support.members import member_processes
from tests.support.release import released_program
from tests.support.scripts import call, status
from tests.support.waiting import eventually


@pytest.mark.full
def test_tls_is_switched_if_the_older_member_is_the_first_with_tls_and_the_last(tmp_path: Path) -> None:
    """While it listens without TLS, that release doesn't respond over an https peer's connection."""
    authority = Authority(tmp_path)
    issued = authority.issue("member")
    certificates = [
        f"--peer-cert-file={issued.cert}",
        f"--peer-key-file={issued.key}",
        f"--peer-trusted-ca-file={authority.cert}",
    ]
    kinds = {"a": released_program("c0b53e0a", tmp_path), "b": "rusd", "c": "rusd"}
    with member_processes(tmp_path, "abc") as members:

        def succeed(name, method, request):
            eventually(lambda: call(members[name], method, request).ok, f"{method} at {name}")

        members.start(**kinds)
        for scheme, flags, names in (("https", certificates, "abc"), ("http", [], "cba")):
            members.flags = flags
            for name in names:
                url = members.peer_urls[name] = f"{scheme}:{members.peer_urls[name].partition(':')[2]}"
                update = rpc_pb2.MemberUpdateRequest(
                    ID=status(members[name]).header.member_id, peerURLs=[url]
                )
                succeed("b", "Cluster/MemberUpdate", update)
                members.start(**{name: kinds[name]})
                for each in kinds:
                    succeed(each, "KV/Put", rpc_pb2.PutRequest(key=b"k"))
