"""The files for ``rusd vendor go``: the ``rusdtest`` package, and a file that embeds ``rusd.sh``."""

import re
from collections.abc import Collection
from pathlib import Path

from rusd.vendoring.files import header
from rusd.vendoring.sources import go_sources

_PIN = """\
package rusdtest

import "embed"

//go:embed {names}
var installerFiles embed.FS

func init() {{ pin(installerFiles) }}
"""
_LANGUAGE = "\n//go:build go1.22\n\n"
"""Lets the files use Go 1.22 even if the project's ``go.mod`` names an older version (1.16 or later)."""

_NO_GOSEC = "// #nosec -- This test helper runs the programs and reads the files that the tests name.\n\n"
"""Unlike golangci-lint, gosec checks generated files.  Before the package clause, this covers a file."""


def helper_files(folder: Path, server_files: Collection[str]) -> dict[str, str]:
    """Return the Go files for ``folder``.  Raises :class:`ValueError` if they would not compile there."""
    module = _module_folder(folder)
    if module and "vendor" in folder.relative_to(module).parts:
        raise ValueError("Go reserves folders named vendor; choose another one, such as internal/rusdtest")
    if module and re.search(
        r"^go 1\.(\d|1[0-5])\b", (module / "go.mod").read_text(errors="replace"), re.MULTILINE
    ):
        raise ValueError(
            "the package needs go:embed, so first run `go mod edit -go=1.16`, or a later version"
        )
    for path in sorted(folder.glob("[!._]*.go")):
        package = re.search(r"^package (\w+)", path.read_text(errors="replace"), re.MULTILINE)
        if package and package[1] not in ("rusdtest", "rusdtest_test"):
            raise ValueError(
                f"{folder} already contains the Go package {package[1]}; "
                "choose a new folder, such as internal/rusdtest"
            )
    texts = {path.name: path.read_text() for path in go_sources()}
    texts["pin.go"] = _PIN.format(names=" ".join(sorted(server_files)))
    return {name: header("//") + _LANGUAGE + _NO_GOSEC + text for name, text in texts.items()}


def usage(folder: Path) -> str:
    """Return a code snippet that shows how to use the helper in a test."""
    module = _module_folder(folder)
    text = (module / "go.mod").read_text(errors="replace") if module else ""
    name = re.search(r'^\s*module\s+"?([^\s"]+)', text, re.MULTILINE)
    if module and name:
        path = str(name[1] / folder.relative_to(module))
        first = f'import {"" if path.endswith("/rusdtest") else "rusdtest "}"{path}"'
    else:
        first = "// There is no go.mod above this folder yet. Create one with `go mod init`."
    return f"{first}\n\netcd := rusdtest.Start(t) // connect your client to etcd.Endpoints"


def _module_folder(folder: Path) -> Path | None:
    return next((each for each in (folder, *folder.parents) if (each / "go.mod").is_file()), None)
