"""The page that shows a cluster: a live lab, or a recording of a lesson, a simulation or a chaos run.

The page is a single self-contained file, so it also works from disk.  It is written in plain JavaScript
modules, which :func:`page` embeds.  Read them in this order:

* ``model.js`` and ``log.js``: the state of the cluster, and how events change it
* ``history.js`` and ``player.js``: rewinding and playback
* ``words.js``: events as sentences
* ``app.js``: starts the page, and draws its parts: ``cluster.js`` (with ``messages.js``), ``logs.js``,
  ``timeline.js``, ``events.js``, ``trace.js``, ``keys.js``, ``curves.js``, ``details.js`` and ``controls.js``
* ``live.js``: the connection to a lab
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Iterator, Mapping
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Any
from urllib.parse import quote

_IMPORT = re.compile(r'(?<=from ")\.\.?/(?:vendor/)?(?=[\w-]+\.js")')
_FONT = "atkinson-hyperlegible-next.woff2"


def page(recording: Mapping[str, Any] | None = None) -> str:
    """Return the page as HTML.

    ``recording`` is a JSON object as described in :mod:`rusd.teaching.events`.  Without it, the page connects
    to the lab that serves it.
    """
    folder = files(__name__)
    vendor = folder / "vendor"
    modules = {f"viewer/{file.name}": _as_module(file) for file in _scripts(folder, vendor)}
    font = b64encode((vendor / _FONT).read_bytes()).decode()
    style = _read(vendor / "uplot.css") + _read(folder / "style.css").replace(
        f"vendor/{_FONT}", f"data:font/woff2;base64,{font}"
    )
    parts = {
        "STYLE": style,
        "RECORDING": "" if recording is None else _in_script(recording),
        "MODULES": _in_script({"imports": modules}),
    }
    return re.sub(
        r"/\* (STYLE|RECORDING|MODULES) \*/", lambda found: parts[found[1]], _read(folder / "page.html")
    )


def _scripts(*folders: Traversable) -> Iterator[Traversable]:
    for folder in folders:
        yield from (file for file in folder.iterdir() if file.name.endswith(".js"))


def _as_module(file: Traversable) -> str:
    """Encode a script as a ``data:`` URL for the import map.

    Its relative imports are rewritten to use the module names in that map.
    """
    source = _IMPORT.sub("viewer/", _read(file))
    return "data:text/javascript;charset=utf-8," + quote(f"{source}\n//# sourceURL={file.name}")


def _in_script(value: object) -> str:
    """Encode ``value`` as JSON, escaped so that it can't close the surrounding ``script`` element."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).replace("<", "\\u003c")


def _read(file: Traversable) -> str:
    return file.read_text(encoding="utf-8")
