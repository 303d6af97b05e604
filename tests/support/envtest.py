"""The example operator for Kubernetes, whose tests need a real API server.

Its libraries take minutes to compile.  So .ci/run starts this file as a script while it installs Python's
packages, and the file can import only the standard library.
"""

import os
import subprocess
from pathlib import Path

OPERATOR = Path(__file__).resolve().parents[2] / "examples" / "kubernetes"
QUICK_BUILD = ("-vet=off", "-gcflags=all=-N -l -dwarf=false")
"""Without optimizations, the Kubernetes libraries take less time to compile."""


def build_suite() -> list[str]:
    """Compile the tests of the package ``pods``.  Return the command that runs them in :data:`OPERATOR`."""
    command = ["env", "CGO_ENABLED=0", "go", "test", "-trimpath", "-buildvcs=false", *QUICK_BUILD, "./pods"]
    fewer_collections = os.environ | {"GOGC": "400"}
    subprocess.run([*command, "-exec=true"], cwd=OPERATOR, env=fewer_collections, timeout=1800, check=True)
    return command


if __name__ == "__main__":
    build_suite()
