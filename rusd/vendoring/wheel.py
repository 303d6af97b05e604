"""Packs the running rusd as a pure-Python wheel.  The same files always produce the same wheel."""

import base64
import hashlib
import io
import zipfile
from collections.abc import Iterator
from importlib.metadata import distributions
from pathlib import Path

from rusd.vendoring.sources import LOCKED_LIBRARIES, ROOT, go_sources
from rusd.version import RUSD_VERSION

WHEEL_NAME = f"rusd-{RUSD_VERSION}-py3-none-any.whl"

_INFO = f"rusd-{RUSD_VERSION}.dist-info"
_NOT_SOURCE = (".pyc", ".so", ".orig", ".rej", "~")
_ENTRY_POINTS = """\
[console_scripts]
rusd = rusd.cli:main
rusdutl = rusd.rusdutl.command:main

[pytest11]
rusd = rusd.testing.pytest_plugin
"""


def pack() -> bytes:
    """Build a wheel from the running rusd, and return its contents."""
    files = {name: path.read_bytes() for name, path in sorted(dict(_package_files()).items())}
    files |= {f"{_INFO}/{name}": text.encode() for name, text in _metadata().items()}
    record = [f"{name},sha256={_digest(content)},{len(content)}\n" for name, content in files.items()]
    files[f"{_INFO}/RECORD"] = "".join([*record, f"{_INFO}/RECORD,,\n"]).encode()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)  # which has a fixed date
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return packed.getvalue()


def _package_files() -> Iterator[tuple[str, Path]]:
    """Yield each file's name in the wheel, and its path on disk.

    In a checkout, ``chaos`` and ``rusdtest`` are at the top level, but the wheel has them inside ``rusd``.
    """
    folders = [("etcdpb", ROOT / "etcdpb", "*"), ("rusd", ROOT / "rusd", "*")]
    if not (ROOT / "rusd" / "chaos").exists():
        folders += [("rusd/chaos", ROOT / "chaos", pattern) for pattern in ("*.py", "*.sh")]
    for package, folder, pattern in folders:
        for path in folder.rglob(pattern):
            inside = path.relative_to(folder)
            is_hidden = any(part.startswith(".") or part == "__pycache__" for part in inside.parts)
            if path.is_file() and not is_hidden and not path.name.endswith(_NOT_SOURCE):
                yield f"{package}/{inside}", path
    for path in go_sources():
        yield f"rusd/vendoring/rusdtest/{path.name}", path


def _metadata() -> dict[str, str]:
    pinned = [entry.partition("\\")[0].strip() for entry in LOCKED_LIBRARIES]
    fields = [
        *("Metadata-Version: 2.1", "Name: rusd", f"Version: {RUSD_VERSION}", "License: Apache-2.0"),
        "Requires-Python: >=3.15",
        *(f"Requires-Dist: {library}" for library in pinned),
    ]
    return {
        "METADATA": "".join(f"{field}\n" for field in fields),
        "WHEEL": "Wheel-Version: 1.0\nGenerator: rusd vendor\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "entry_points.txt": _ENTRY_POINTS,
        "licenses/LICENSE": _licence(),
    }


def _licence() -> str:
    for installed in distributions(name="rusd", path=[str(ROOT)]):
        if text := installed.read_text("licenses/LICENSE") or installed.read_text("LICENSE"):
            return text
    return (ROOT / "LICENSE").read_text()


def _digest(content: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
