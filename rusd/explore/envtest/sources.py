"""Scans the tests' source code, before it is compiled, for problems that would prevent a search.

The results are only hints, because the user's command may run tests from outside the working directory.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from rusd.base.printable import printable

START_A_MANAGER = (
    "Tests that call Reconcile themselves, as in kubebuilder's scaffold, have no cache and can't be judged. "
    "It takes a few lines to start a manager: see docs/kubernetes.md#start-a-manager."
)
USE_OUR_ETCD = 'DownloadBinaryAssets: os.Getenv("TEST_ASSET_ETCD") == ""'
METRICS_PORT = 8080
METRICS_PACKAGE = "sigs.k8s.io/controller-runtime/pkg/metrics/server"

_STARTS_ENVTEST = "envtest.Environment{"
_HAS_MANAGER = re.compile(r"Manager|[mM]gr\b|Informer")  # also if a helper in another package starts it
_DOWNLOADS = re.compile(r"^[^/]*\bDownloadBinaryAssets\s*[:=]\s*true\b")
_MAX_FOLDERS = 5000


def how_to_turn_off_metrics(has_metrics_options: bool) -> list[str]:
    """Return advice on disabling the metrics port.  The option changed in controller-runtime 0.16."""
    start = f"Port {METRICS_PORT} is the default for metrics. For a faster search, add this to ctrl.Options:"
    if not has_metrics_options:
        return [start, '  MetricsBindAddress: "0",']
    option = 'Metrics: metricsserver.Options{BindAddress: "0"},'
    return [start, f'  {option} // import metricsserver "{METRICS_PACKAGE}"']


def obstacles(root: Path) -> Iterator[str]:
    """Yield a message, including the fix, for each likely problem with the tests under ``root``."""
    suites = [files for files in _packages(root) if any(_STARTS_ENVTEST in text for text in files.values())]
    if suites and not any(_starts_controller("\n".join(files.values())) for files in suites):
        yield f"Your tests don't seem to start a controller. {START_A_MANAGER}"
    for path, text in (each for files in suites for each in files.items()):
        for number, line in enumerate(text.splitlines(), 1):
            if _DOWNLOADS.match(line):
                yield (
                    f"{printable(str(path.relative_to(root)))}:{number}: With DownloadBinaryAssets, envtest "
                    f"starts its own etcd instead of rusd. Change the option to {USE_OUR_ETCD}, and set "
                    "KUBEBUILDER_ASSETS."
                )


def _starts_controller(text: str) -> bool:
    """Return whether the Go source ``text`` appears to start a controller.

    kubebuilder's webhook scaffold also starts a manager, but without a controller.
    """
    serves_only_webhooks = "WebhookWithManager(" in text and not re.search("Reconciler|Controller", text)
    return bool(_HAS_MANAGER.search(text)) and not serves_only_webhooks


def _packages(root: Path) -> Iterator[dict[Path, str]]:
    """Yield the contents of the Go test files in each folder, by path."""
    for _, (folder, below, names) in zip(range(_MAX_FOLDERS), os.walk(root), strict=False):
        below[:] = sorted(name for name in below if name[0] not in "._" and name != "vendor")
        paths = [Path(folder, name) for name in sorted(names) if name.endswith("_test.go")]
        with suppress(OSError):
            yield {path: path.read_text(errors="replace") for path in paths if path.is_file()}
