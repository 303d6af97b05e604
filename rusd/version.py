"""The etcd version that rusd implements, and rusd's own version.

Clients and tools check the server's version to find out which requests it supports, so rusd reports etcd's
version throughout the protocol.  Its own version appears only in human-readable output.
"""

import os
import re
import sys
from importlib.util import find_spec

RUSD_VERSION = "0.14.0"

ETCD_VERSION = "3.7.5"
"""The release of etcd that rusd implements."""

CLUSTER_VERSION = "3.7.0"
"""The cluster version when all members run ``ETCD_VERSION``.  The patch number is always 0."""

MINIMUM_CLUSTER_VERSION = "3.0.0"
"""The cluster version used until the leader knows every member's version."""

FIRST_STORAGE_VERSION = (3, 5, 0)
"""The lowest cluster version that also has a storage version."""

GO_VERSION = "go1.26"
"""The Go version in the output of ``--version``, because tools parse it."""

_NUMBER = r"([0-9]{1,18})"  # limited, because the text can come from the network
_SUFFIX = r"(?:[0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*)?"
_VERSION = re.compile(rf"{_NUMBER}\.{_NUMBER}\.{_NUMBER}(?:-{_SUFFIX})?(?:\+{_SUFFIX})?")
_GO_MACHINE = {"x86_64": "amd64", "aarch64": "arm64", "i686": "386", "armv7l": "arm"}


def parse_version(text: str) -> tuple[int, int, int] | None:
    """Parse a version into (major, minor, patch), ignoring any suffix.  Return None if it is invalid."""
    match = _VERSION.fullmatch(text)
    if match is None:
        return None
    major, minor, patch = map(int, match.groups())
    return major, minor, patch


def versions_to_join(*, downgrading: bool = False) -> tuple[tuple[int, int, int], tuple[int, int, int]]:
    """Return the lowest and highest cluster versions that this server can join.

    During a downgrade, a cluster accepts only servers that run the target version.  The cluster version is
    then one minor version higher than this server's.
    """
    lowest, highest = parse_version(MINIMUM_CLUSTER_VERSION), parse_version(CLUSTER_VERSION)
    assert lowest is not None
    assert highest is not None
    if downgrading:
        highest = lowest = (highest[0], highest[1] + 1, 0)
    return lowest, highest


def storage_version(cluster_version: str) -> str:
    """Return the storage version, which is the cluster version, or "" if that isn't known yet."""
    version = parse_version(cluster_version)
    return cluster_version if version is not None and version >= FIRST_STORAGE_VERSION else ""


def downgrade_target(cluster_version: str) -> str:
    """Return the version that a cluster can be downgraded to, which is the previous minor version."""
    version = parse_version(cluster_version)
    return f"{version[0]}.{version[1] - 1}.0" if version is not None else ""


def short(version: str) -> str:
    """Strip the patch number from a version: "3.7.0" becomes "3.7"."""
    return version.rpartition(".")[0]


def platform_problem() -> str:
    """Return why rusd can't run on this operating system, or "" if it can."""
    is_windows = sys.platform == "win32"
    return "rusd does not run on Windows: use WSL or a Linux container." if is_windows else ""


def build_name() -> str:
    """Return "compiled" if the modules that run for each request are compiled, otherwise "pure Python"."""
    one_of_them = find_spec("rusd.base.wire")
    is_source = one_of_them is None or str(one_of_them.origin).endswith((".py", ".pyc"))
    return "pure Python" if is_source else "compiled"


def version_text() -> str:
    """Return the output of ``--version``: etcd's four lines, with rusd and Python in the third one."""
    system = os.uname()
    machine = _GO_MACHINE.get(system.machine, system.machine)
    python = ".".join(str(part) for part in sys.version_info[:3])
    return (
        f"etcd Version: {ETCD_VERSION}\n"
        "Git SHA: Not provided\n"
        f"Go Version: {GO_VERSION} (rusd {RUSD_VERSION}, {build_name()}, {_implementation()} {python})\n"
        f"Go OS/Arch: {system.sysname.lower()}/{machine}"
    )


def _implementation() -> str:
    return {"cpython": "CPython", "pypy": "PyPy"}.get(sys.implementation.name, sys.implementation.name)
