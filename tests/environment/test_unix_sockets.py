"""Real Unix sockets."""

import os
import socket
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio

from rusd.environment import SocketTransport
from rusd.environment.network import SystemResolver


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: Any) -> Path:
    """The working directory, so that socket paths stay below the limit of about 100 characters."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


async def test_bytes_travel_both_ways_and_closing_the_listener_removes_the_file(folder: Path) -> None:
    transport = SocketTransport()
    listener = await transport.listen_unix("localhost:2379")
    assert (listener.address, listener.name) == (("localhost:2379", 0), "localhost:2379")
    client = await transport.connect_unix("localhost:2379")
    server = await listener.accept()
    assert server.peer == "@"
    for sender, receiver in ((client, server), (server, client)):
        assert sender.try_send(b"hello") == 5
        await receiver.wait_readable()
        assert receiver.try_receive(100) == b"hello"
    client.close()
    server.close()
    listener.close()
    assert list(folder.iterdir()) == []


async def test_the_file_of_a_killed_process_is_replaced(folder: Path) -> None:
    with socket.socket(socket.AF_UNIX) as left_behind:
        left_behind.bind("a.sock")
    transport = SocketTransport()
    listener = await transport.listen_unix("a.sock")
    (await transport.connect_unix("a.sock")).close()
    listener.close()


async def test_the_socket_of_a_running_process_is_not_replaced(folder: Path) -> None:
    transport = SocketTransport(backlog=0)
    listener = await transport.listen_unix("a.sock")
    with pytest.raises(OSError, match="Address already in use"):
        await transport.listen_unix("a.sock")
    waiting = [await transport.connect_unix("a.sock")]
    with pytest.raises(OSError, match="Address already in use"):  # even when its backlog is full
        await transport.listen_unix("a.sock")
    assert os.path.exists("a.sock")
    for channel in waiting:
        channel.close()
    listener.close()


async def test_a_file_that_is_not_a_socket_is_never_removed(folder: Path) -> None:
    Path("notes.txt").write_text("precious")
    with pytest.raises(FileExistsError, match="not a socket"):
        await SocketTransport().listen_unix("notes.txt")
    assert Path("notes.txt").read_text() == "precious"


async def test_a_listener_leaves_the_socket_of_its_successor_alone(folder: Path) -> None:
    transport = SocketTransport()
    first = await transport.listen_unix("a.sock")
    os.unlink("a.sock")
    second = await transport.listen_unix("a.sock")
    first.close()
    (await transport.connect_unix("a.sock")).close()
    second.close()


@pytest.mark.parametrize(
    ("path", "reason"),
    [("missing.sock", "No such file"), ("a\0b", "No such file"), ("x" * 200, "too long|No such file")],
)
async def test_connecting_to_a_path_without_a_listener_raises_os_error(
    folder: Path, path: str, reason: str
) -> None:
    with pytest.raises(OSError, match=reason):
        await SocketTransport().connect_unix(path)


async def test_two_listeners_share_a_port_if_both_agree() -> None:
    transport = SocketTransport()
    first = await transport.listen("127.0.0.1", 0, reuse_port=True)
    second = await transport.listen("127.0.0.1", first.address[1], reuse_port=True)
    with pytest.raises(OSError, match="Address already in use"):
        await transport.listen("127.0.0.1", first.address[1])
    first.close()
    second.close()


async def test_an_empty_file_is_replaced_but_a_file_with_content_is_not(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("empty").touch()
    Path("full").write_text("data")
    transport = SocketTransport()
    with closing(await transport.listen_unix("empty")):
        (await transport.connect_unix("empty")).close()
    with pytest.raises(FileExistsError):
        await transport.listen_unix("full")
    assert Path("full").read_text() == "data"


@pytest.mark.parametrize(
    ("folders", "path", "files"),
    [
        ([], "a%20b", ["a b", "a%20b"]),
        (["aA"], "a%41", ["a%41"]),
        ([], "100%", ["100%"]),
        (["my dir"], "my%20dir/s", ["my dir/s"]),
        (["my%20dir"], "my%20dir/s", ["my%20dir/s"]),
    ],
)
async def test_a_path_works_with_its_escapes_decoded_and_as_written(
    tmp_path, monkeypatch, folders, path, files
):
    monkeypatch.chdir(tmp_path)
    for folder in folders:
        Path(folder).mkdir()
    transport = SocketTransport()
    with closing(await transport.listen_unix(path)):
        (await transport.connect_unix(path)).close()
        for file in files:
            await (await trio.open_unix_socket(file)).aclose()
    assert not any(Path(file).exists() for file in files)


@pytest.mark.parametrize("host", ["fe80::1%25lo", "fe80::1%lo"])
async def test_the_interface_of_an_address_may_be_escaped(host):
    if "lo" not in dict(socket.if_nameindex()).values():
        pytest.skip("the loopback interface has another name")
    assert (await SystemResolver().address(host)).startswith("fe80::1")
