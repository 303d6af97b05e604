"""A real Kubernetes control plane that scales a Deployment, and then replaces its pods."""

import time
from collections.abc import Callable, Iterator

from benchmarks.bench import Bench, Part, megabytes, milliseconds
from benchmarks.control_plane import ControlPlane
from benchmarks.readings import Reading
from benchmarks.servers import Server, Subject

TABLE = "A Kubernetes control plane"
START, SCALE, UPDATE = "start", "deploy and scale", "rolling update"
TIME, CPU, MEMORY = "time", "CPU time", "memory"
NAMESPACE = "shop"

START_SECONDS = 7.0
"""The minimum duration of the start, so that it always includes the imports that rusd makes after 5 s."""


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """The times are wall-clock times.  CPU time and memory are only the server's."""
    with bench.server(subject) as server:
        began = time.monotonic()
        server.launch()
        with ControlPlane([server.url], server.folder / "kubernetes") as plane:
            plane.add_namespace(NAMESPACE)
            time.sleep(max(0.0, began + START_SECONDS - time.monotonic()))
            yield milliseconds(TABLE, START, CPU, server.cpu_seconds() * 1e3)

            def deploy_and_scale() -> None:
                plane.deploy(NAMESPACE, "web:1")
                plane.scale(NAMESPACE, bench.sizes.pods)

            yield from _step(server, SCALE, deploy_and_scale)
            yield from _step(server, UPDATE, lambda: plane.update(NAMESPACE, "web:2"))


def _step(server: Server, row: str, work: Callable[[], None]) -> Iterator[Reading]:
    began, cpu_before = time.monotonic(), server.cpu_seconds()
    work()
    seconds, cpu_seconds = time.monotonic() - began, server.cpu_seconds() - cpu_before
    yield milliseconds(TABLE, row, TIME, seconds * 1e3)
    yield milliseconds(TABLE, row, CPU, cpu_seconds * 1e3)
    yield megabytes(TABLE, row, MEMORY, server.memory_bytes())


PARTS = (Part("kubernetes", "a real control plane that scales and updates a Deployment", measure),)
