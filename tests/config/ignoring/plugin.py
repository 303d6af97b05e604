"""A pytest plugin that runs each test of ``effects.txt`` with its flag ignored, and prints the results.

Each run has its own forked process, because a server that ignores a flag may never finish.
"""

import os
import re
import signal
from contextlib import suppress
from pathlib import Path

from _pytest.runner import runtestprotocol

from tests.config.ignoring import sitecustomize

FOLDER = Path(__file__).parent
SECONDS = 10
"""A test that takes longer counts as failing.  So a slow machine can hide a weak test, but not blame one."""

EFFECTS = dict(re.findall(r"^([\w-]+) +(.+)$", (FOLDER.parent / "effects.txt").read_text(), re.MULTILINE))
"""The id of the test for each flag, relative to ``tests``."""

COUNTERPARTS = (
    "listen-client-urls listen-client-http-urls listen-peer-urls listen-metrics-urls",
    "advertise-client-urls initial-advertise-peer-urls",
    "cert-file peer-cert-file discovery-cert",
    "key-file peer-key-file discovery-key",
    "trusted-ca-file peer-trusted-ca-file discovery-cacert",
    "client-cert-auth peer-client-cert-auth",
    "client-cert-file peer-client-cert-file",
    "client-key-file peer-client-key-file",
    "client-crl-file peer-crl-file",
    "client-cert-allowed-cn peer-cert-allowed-cn",
    "client-cert-allowed-hostname peer-cert-allowed-hostname",
    "auto-tls peer-auto-tls",
    "warning-apply-duration warning-unary-request-duration",
    "raft-read-timeout raft-write-timeout",
    "grpc-keepalive-interval discovery-keepalive-time",
    "grpc-keepalive-timeout discovery-keepalive-timeout",
)
"""Each line has flags that the server could confuse with each other."""


def mistakes(flag):
    """Return the arguments for :func:`sitecustomize.ignore`: first without a counterpart, then with each."""
    others = [other for line in COUNTERPARTS if flag in line.split() for other in line.split()]
    return [(flag,), *((flag, other) for other in others if other != flag)]


def passes(item, mistake, seconds=SECONDS):
    if not (child := os.fork()):
        status = 1
        try:
            os.setpgid(0, 0)
            signal.alarm(seconds)
            sitecustomize.ignore(*mistake)
            path = os.pathsep.join(filter(None, (str(FOLDER), os.environ.get("PYTHONPATH"))))
            os.environ.update(
                IGNORED_FLAG=" ".join(mistake), PYTHONPATH=path
            )  # for the servers that it starts
            item.config.option.tbstyle = "no"
            status = any(report.failed for report in runtestprotocol(item, log=False))
        finally:
            os._exit(status)
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)  # the zombie keeps its group's id in use
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(child, signal.SIGKILL)
    return os.waitpid(child, 0)[1] == 0


def pytest_runtestloop(session):
    for item in session.items:
        flags = [flag for flag, test in EFFECTS.items() if item.nodeid == f"tests/{test}"]
        assert passes(item, ("max-wals",), 120), f"{item.nodeid} fails even if the ignored flag has no effect"
        for mistake in (each for flag in flags for each in mistakes(flag)):
            what = " taken from --".join(mistake) if mistake[1:] else f"{mistake[0]} ignored"
            print(f"{'passes' if passes(item, mistake) else 'fails'} with --{what}: {item.nodeid}")
    return True
