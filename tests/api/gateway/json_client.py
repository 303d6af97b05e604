"""A client of the JSON gateway that reads only the first response of a call, so that it suits streams too."""

import json
from contextlib import closing

from tests.floods.test_vanishing import post, websocket


async def first_response(environment, url, path, body, header="A: b", *, over_websocket=False):
    """Make a call on a new connection.  Return the head of the HTTP response, and the first JSON message."""
    request = websocket(path.encode(), body) if over_websocket else post(path.encode(), body)
    request = request.replace(b"\r\n", b"\r\n%s\r\n" % header.encode(), 1)
    if not over_websocket:
        request = request.replace(b"HTTP/1.1", b"HTTP/1.0", 1)  # which has no chunks
    with closing(await environment.transport.connect("127.0.0.1", int(url.rpartition(":")[2]))) as channel:
        assert channel.try_send(request) == len(request)
        received = b""
        while True:
            await channel.wait_readable()
            data = channel.try_receive(1 << 20)
            received += data or b""
            head, _, rest = received.partition(b"\r\n\r\n")
            text = _first_message(rest) if over_websocket else rest
            if data == b"" or (text and over_websocket) or b"\n" in text:
                return head.decode(), json.loads(text.partition(b"\n")[0])


def _first_message(frames):
    """Return the first WebSocket message, or b"" if it is incomplete."""
    message = b""
    while len(frames) >= 2:
        start = {126: 4, 127: 10}.get(frames[1], 2)
        end = start + (int.from_bytes(frames[2:start]) if start > 2 else frames[1])
        message += frames[start:end]
        if frames[0] & 0x80 and len(frames) >= end:
            return message
        frames = frames[end:]
    return b""
