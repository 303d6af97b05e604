"""Helpers that are shared by all tests.

Most tests should run their servers in the test's own event loop, because that is fast and needs no real time:

* :mod:`~tests.support.inprocess` runs one server, and :mod:`~tests.support.cluster` runs a cluster.
* :mod:`~tests.support.calls` is the gRPC client for these servers, and :mod:`~tests.support.http` is the HTTP
  client.

Black-box tests run real processes:

* :mod:`~tests.support.processes` starts and kills a server process: rusd, or a real etcd to compare with.
  :mod:`~tests.support.members` does the same for a cluster.
* :mod:`~tests.support.client` calls either server through grpcio, which shares no code with rusd.
* :mod:`~tests.support.browser` opens pages in Chromium.
* :mod:`~tests.support.release` runs earlier releases of rusd.
* :mod:`~tests.support.tools` finds Go, Node and etcd's binaries, and skips a test if one is missing.
* :mod:`~tests.support.prepare` downloads and builds the clients in other languages.
"""
