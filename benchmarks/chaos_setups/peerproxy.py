"""Proxy each member's peer port, and hold back the traffic of the members that are cut off.

usage: peerproxy.py FOLDER BASE_PORT MEMBERS      Member N is cut off while the file FOLDER/cutN has its id.
"""

import asyncio
import re
import sys
from functools import partial
from pathlib import Path

_PEER_PORTS, _PROXY_PORTS = 10, 20  # above BASE_PORT, as in lib.sh
_POLL_SECONDS = 0.1


async def serve(
    member: int, port: int, cut: dict[int, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Forward one connection to ``port``.  It is blocked while ``member`` or the caller is in ``cut``."""
    caller = None

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        nonlocal caller
        while data := await source.read(65536):
            if source is reader and (found := re.search(rb"(?i)x-server-from: (\w+)", data)):
                caller = int(found[1], 16)
            while member in cut or caller in cut.values():
                await asyncio.sleep(_POLL_SECONDS)
            sink.write(data)
            await sink.drain()

    try:
        back, forth = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        writer.close()
        return
    both = [asyncio.create_task(copy(reader, forth)), asyncio.create_task(copy(back, writer))]
    await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
    for task in both:
        task.cancel()
    writer.close()
    forth.close()
    await asyncio.gather(*both, return_exceptions=True)


async def main(folder: Path, base: int, size: int) -> None:
    """Serve until the process is killed."""
    members = range(1, size + 1)
    cut: dict[int, int] = {}  # the ids of the members that are cut off, by their numbers
    for member in members:
        handler = partial(serve, member, base + _PEER_PORTS + member, cut)
        await asyncio.start_server(handler, "127.0.0.1", base + _PROXY_PORTS + member)
    while True:
        for member in members:
            try:
                cut[member] = int((folder / f"cut{member}").read_text(), 16)
            except OSError, ValueError:
                cut.pop(member, None)
        await asyncio.sleep(_POLL_SECONDS)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])))
