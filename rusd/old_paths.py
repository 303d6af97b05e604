"""Keeps the module paths of earlier releases importable.

An old path yields the same module object as the current one.  rusd itself doesn't use the old paths.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "rusd.auth": "rusd.store.auth",
    "rusd.backend": "rusd.etcd_files.backend",
    "rusd.background": "rusd.server.background",
    "rusd.base.tasks.lane": "rusd.base.tasks.serial_queue",
    "rusd.base.tasks.neighbours": "rusd.base.tasks.runnable",
    "rusd.bbolt": "rusd.etcd_files.bbolt",
    "rusd.bootstrap": "rusd.server.bootstrap",
    "rusd.chaos.application": "rusd.chaos.programs.application",
    "rusd.chaos.calls": "rusd.chaos.programs.calls",
    "rusd.chaos.client": "rusd.chaos.clients.client",
    "rusd.chaos.clocks": "rusd.chaos.members.clocks",
    "rusd.chaos.cluster": "rusd.chaos.members.cluster",
    "rusd.chaos.damage": "rusd.chaos.disks.damage",
    "rusd.chaos.drawing": "rusd.chaos.reports.drawing",
    "rusd.chaos.file_calls": "rusd.chaos.disks.file_calls",
    "rusd.chaos.last_words": "rusd.chaos.members.exit_cause",
    "rusd.chaos.links": "rusd.testing.network.links",
    "rusd.chaos.lives": "rusd.chaos.reports.spans",
    "rusd.chaos.members.last_words": "rusd.chaos.members.exit_cause",
    "rusd.chaos.network": "rusd.testing.network",
    "rusd.chaos.observe": "rusd.chaos.runs.observe",
    "rusd.chaos.overview": "rusd.chaos.reports.overview",
    "rusd.chaos.power": "rusd.chaos.disks.power",
    "rusd.chaos.progress": "rusd.chaos.runs.progress",
    "rusd.chaos.proxy": "rusd.testing.network.proxy",
    "rusd.chaos.recording": "rusd.chaos.reports.recording",
    "rusd.chaos.repeats": "rusd.chaos.checkers.repeats",
    "rusd.chaos.report": "rusd.chaos.reports.report",
    "rusd.chaos.reports.lives": "rusd.chaos.reports.spans",
    "rusd.chaos.run": "rusd.chaos.runs.run",
    "rusd.chaos.runs.aiming": "rusd.chaos.runs.scenario_runner",
    "rusd.chaos.security": "rusd.chaos.members.security",
    "rusd.chaos.sender": "rusd.testing.network.sender",
    "rusd.chaos.server": "rusd.chaos.members.server",
    "rusd.chaos.session": "rusd.chaos.clients.session",
    "rusd.chaos.shown": "rusd.chaos.reports.shown",
    "rusd.chaos.shrink": "rusd.chaos.runs.shrink",
    "rusd.chaos.stale_reads": "rusd.chaos.clients.stale_reads",
    "rusd.chaos.syscalls": "rusd.chaos.disks.syscalls",
    "rusd.chaos.timeline": "rusd.chaos.reports.timeline",
    "rusd.chaos.translate": "rusd.chaos.clients.translate",
    "rusd.chaos.usage": "rusd.chaos.checkers.usage",
    "rusd.chaos.watching": "rusd.chaos.clients.watching",
    "rusd.chaos.wire": "rusd.chaos.programs.wire",
    "rusd.compiling": "rusd.base.compiling",
    "rusd.control.gate": "rusd.control.interceptor",
    "rusd.control.http_proxy": "rusd.testing.proxy.http_proxy",
    "rusd.control.proxy": "rusd.testing.proxy.grpc_proxy",
    "rusd.control.stale_reads": "rusd.testing.proxy.stale_reads",
    "rusd.durations": "rusd.base.durations",
    "rusd.environment.ports": "rusd.environment.system.ports",
    "rusd.environment.process_usage": "rusd.environment.system.usage",
    "rusd.events": "rusd.teaching.events",
    "rusd.explore.actors": "rusd.explore.programs.actors",
    "rusd.explore.command": "rusd.explore.frontends.command",
    "rusd.explore.director": "rusd.explore.runs.run_loop",
    "rusd.explore.equivalence": "rusd.explore.schedules.equivalence",
    "rusd.explore.exploration": "rusd.explore.findings.exploration",
    "rusd.explore.findings.backlog": "rusd.explore.findings.surveyor",
    "rusd.explore.findings.examiner": "rusd.explore.findings.checker",
    "rusd.explore.findings.story": "rusd.explore.findings.trace",
    "rusd.explore.functions": "rusd.explore.programs.functions",
    "rusd.explore.hints": "rusd.explore.rules.mistakes",
    "rusd.explore.jobs": "rusd.explore.frontends.jobs",
    "rusd.explore.keys": "rusd.explore.schedules.keys",
    "rusd.explore.ledger": "rusd.explore.runs.ledger",
    "rusd.explore.leftovers": "rusd.explore.programs.leftovers",
    "rusd.explore.memory": "rusd.explore.findings.memory",
    "rusd.explore.narrator": "rusd.explore.findings.narrator",
    "rusd.explore.party": "rusd.explore.runs.client",
    "rusd.explore.plugin": "rusd.explore.frontends.plugin",
    "rusd.explore.programs.sharing": "rusd.environment.system.sharing",
    "rusd.explore.programs.sleep": "rusd.environment.system.sleep",
    "rusd.explore.progress": "rusd.explore.frontends.progress",
    "rusd.explore.pytest_runs": "rusd.explore.frontends.pytest_runs",
    "rusd.explore.quiet": "rusd.explore.runs.quiet",
    "rusd.explore.report": "rusd.explore.findings.report",
    "rusd.explore.rules.routines": "rusd.explore.rules.steady_states",
    "rusd.explore.runs.director": "rusd.explore.runs.run_loop",
    "rusd.explore.runs.party": "rusd.explore.runs.client",
    "rusd.explore.schedule": "rusd.explore.schedules.schedule",
    "rusd.explore.script": "rusd.explore.frontends.script",
    "rusd.explore.search": "rusd.explore.schedules.search",
    "rusd.explore.sleep": "rusd.environment.system.sleep",
    "rusd.explore.story": "rusd.explore.findings.trace",
    "rusd.explore.trial": "rusd.explore.runs.trial",
    "rusd.gateway": "rusd.api.gateway",
    "rusd.gateway.health": "rusd.api.metrics.health",
    "rusd.gateway.histograms": "rusd.api.metrics.histograms",
    "rusd.gateway.metrics": "rusd.api.metrics.page",
    "rusd.gateway.responses": "rusd.api.responses",
    "rusd.grpc": "rusd.rpc.grpc",
    "rusd.http2": "rusd.rpc.http2",
    "rusd.lab": "rusd.teaching.lab",
    "rusd.learn": "rusd.teaching.learn",
    "rusd.lease": "rusd.store.lease",
    "rusd.logs": "rusd.base.logs",
    "rusd.member.replica.lanes": "rusd.member.replica.serial_queues",
    "rusd.mvcc": "rusd.store.mvcc",
    "rusd.mvcc.txn": "rusd.store.mvcc.operations",
    "rusd.net": "rusd.rpc.net",
    "rusd.peers": "rusd.member.peers",
    "rusd.replica": "rusd.member.replica",
    "rusd.replica.lanes": "rusd.member.replica.serial_queues",
    "rusd.rpc.x509.der": "rusd.base.der",
    "rusd.rpc.x509.pem": "rusd.base.pem",
    "rusd.rusdutl.database": "rusd.etcd_files.database",
    "rusd.rusdutl.etcd_log": "rusd.etcd_files.log",
    "rusd.rusdutl.members": "rusd.server.bootstrap.creating",
    "rusd.scheduling": "rusd.base.tasks",
    "rusd.scheduling.collector": "rusd.base.collector",
    "rusd.scheduling.histogram": "rusd.base.histogram",
    "rusd.scheduling.lane": "rusd.base.tasks.serial_queue",
    "rusd.scheduling.neighbours": "rusd.base.tasks.runnable",
    "rusd.scheduling.sorting": "rusd.base.sorting",
    "rusd.scheduling.steps": "rusd.base.steps",
    "rusd.server.fault_proxy": "rusd.testing.proxy.command",
    "rusd.services": "rusd.api.services",
    "rusd.state": "rusd.store.state",
    "rusd.storage": "rusd.member.storage",
    "rusd.teaching.course.film": "rusd.teaching.course.animation",
    "rusd.teaching.course.promises": "rusd.teaching.course.rules",
    "rusd.teaching.course.roster": "rusd.teaching.course.membership",
    "rusd.teaching.course.story": "rusd.teaching.course.tracing",
    "rusd.testing.aiming": "rusd.testing.handles",
    "rusd.testing.run.keeper": "rusd.testing.run.supervisor",
    "rusd.viewer": "rusd.teaching.viewer",
    "rusd.watch": "rusd.store.watch",
    "rusd.wire": "rusd.base.wire",
}
"""Maps old paths to current ones.  A package's entry also covers its modules, unless they have their own."""

# `from rusd.scheduling import steps` looks for the module under the package's current name.
_PATHS = MOVED | {
    f"{MOVED[package]}.{name}": MOVED[f"{package}.{name}"]
    for package, _, name in (old.rpartition(".") for old in MOVED)
    if package in MOVED
}


def current_path(path: str) -> str | None:
    """Return the current path of the module that used to be at ``path``, or None if it has not moved."""
    old = path
    while old and old not in _PATHS:
        old = old.rpartition(".")[0]
    return _PATHS[old] + path[len(old) :] if old else None


class OldPaths:
    """A finder and loader for ``sys.meta_path`` that imports a moved module by its old path.

    If ``package`` is given, it finds the modules of ``rusd.package`` by their paths without the ``rusd.``
    prefix.  That is how a checkout imports ``chaos``.
    """

    def __init__(self, package: str = "") -> None:
        self._start = f"{package or 'rusd'}."
        self._omitted = "rusd." if package else ""

    def _current(self, name: str) -> str | None:
        current = current_path(self._omitted + name) if name.startswith(self._start) else None
        if current and current.startswith(self._omitted + self._start):  # it is still in the package
            return current.removeprefix(self._omitted)
        return current

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return a spec if ``name`` is the old path of a module."""
        current = self._current(name)
        if current is None:
            return None
        from importlib.util import find_spec

        # This class doesn't inherit from importlib.abc.Loader, whose import adds 10 ms to startup.
        return ModuleSpec(name, self) if find_spec(current) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a default module, which serves as a placeholder."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder in ``sys.modules`` with the real module, which the import then returns."""
        sys.modules[module.__name__] = import_module(self._current(module.__name__) or "")
