"""The timeline page, which shows in a browser what clients do to a server.

The live page polls :mod:`.routes`, and injects faults with the ordinary commands.  A saved page contains the
same data.  :mod:`.rows`, :mod:`.keys` and :mod:`.state` collect that data, and :mod:`.messages` formats it.

In the page's JSON, a key is a string with one character for each byte, so that JavaScript sorts keys as etcd
does.  A lease id is a string in hex, because JavaScript would round such a large number.

Read the scripts in this order:

* ``source.js``: the live API or the saved data
* ``model.js``: the entries, their clients, and who made each change
* ``app.js``: starts the page, and draws ``timeline.js``, ``keys.js``, ``sessions.js`` and ``faults.js``
"""

import functools
import hashlib
import re
from base64 import b64encode

import trio

from rusd.rpc.net import HttpResponse
from rusd.web import RECORDING, bundle


async def live_page() -> HttpResponse:
    """Return the page without data."""
    headers, start, end = await trio.to_thread.run_sync(template)
    return HttpResponse(200, headers, (start + end).encode())


@functools.cache
def template() -> tuple[list[tuple[bytes, bytes]], str, str]:
    """Return the page's HTTP headers, and its HTML before and after the saved data.  This reads files."""
    html = bundle(__name__)
    scripts = re.findall(r'<script type="(?:importmap|module)">(.*?)</script>', html)
    hashes = [f"'sha256-{b64encode(hashlib.sha256(text.encode()).digest()).decode()}'" for text in scripts]
    policy = (
        f"default-src 'none'; script-src data: {' '.join(hashes)}; style-src 'unsafe-inline'; "
        "font-src data:; img-src data:; connect-src 'self'; base-uri 'none'; form-action 'none'"
    )
    headers = [
        (b"Content-Type", b"text/html; charset=utf-8"),
        (b"Content-Security-Policy", f"{policy}; frame-ancestors 'none'".encode()),
        (b"Cache-Control", b"no-store"),
    ]
    start, _, end = html.replace("/* POLICY */", policy).partition(RECORDING)
    return headers, start, end
