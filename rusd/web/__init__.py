"""What the lab's page and the timeline page share: Preact, a font, basic styles, and bundling.

A page is a package with ``page.html``, ``style.css`` and plain JavaScript modules.  There is no build step.
"""

import json
import re
from base64 import b64encode
from importlib.resources import files
from importlib.resources.abc import Traversable
from urllib.parse import quote

RECORDING = "/* RECORDING */"
"""The placeholder in ``page.html`` for the data of a saved page."""

_IMPORT = re.compile(r'(?<=from ")\.[\w./]*/(?=[\w-]+\.js")')
_FONT = "vendor/atkinson-hyperlegible-next.woff2"


def bundle(package: str) -> str:
    """Return the page in ``package`` as one HTML file, which still contains :data:`RECORDING`."""
    shared, own = files(__name__), files(package)
    folders = [folder for folder in (shared / "vendor", own / "vendor", shared, own) if folder.is_dir()]
    found = [*folder.iterdir() for folder in folders]
    modules = {f"viewer/{file.name}": _as_module(file) for file in found if file.name.endswith(".js")}
    style = "".join(_read(file) for file in found if file.name.endswith(".css"))
    font = b64encode((shared / _FONT).read_bytes()).decode()
    parts = {
        "STYLE": style.replace(_FONT, f"data:font/woff2;base64,{font}"),
        "MODULES": script_json({"imports": modules}),
    }
    return re.sub(r"/\* (STYLE|MODULES) \*/", lambda match: parts[match[1]], _read(own / "page.html"))


def script_json(value: object) -> str:
    """Encode ``value`` as JSON, escaped so that it can't close the surrounding ``script`` element."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).replace("<", "\\u003c")


def _as_module(file: Traversable) -> str:
    """Encode a script as a ``data:`` URL for the import map.

    Its relative imports are rewritten to use the module names in that map.
    """
    source = _IMPORT.sub("viewer/", _read(file))
    return "data:text/javascript;charset=utf-8," + quote(f"{source}\n//# sourceURL={file.name}")


def _read(file: Traversable) -> str:
    return file.read_text(encoding="utf-8")
