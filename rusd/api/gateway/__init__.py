"""The HTTP/1.1 handlers for the client, metrics and peer ports.

* :mod:`~rusd.api.gateway.routes`: the client port's routes
* :mod:`~rusd.api.gateway.json_gateway`: the JSON gateway under ``/v3/``, with :mod:`~rusd.api.gateway.paths`,
  :mod:`~rusd.api.gateway.json_requests`, :mod:`~rusd.api.gateway.json_lines`,
  :mod:`~rusd.api.gateway.protojson` and :mod:`~rusd.api.gateway.internal_calls`
* :mod:`~rusd.api.gateway.debug`: ``/debug/vars``
* :mod:`~rusd.api.metrics.health`: ``/health``, ``/livez`` and ``/readyz``, also on ``--listen-metrics-urls``
* :mod:`~rusd.api.metrics.page`: ``/metrics`` for Prometheus, also on ``--listen-metrics-urls``
* :mod:`~rusd.api.gateway.browsers`: ``--host-whitelist`` and ``--cors``
* :mod:`~rusd.api.gateway.client_names`: refuses client certificates that name a user
* :mod:`~rusd.api.gateway.peer`: the peer port's routes, which etcd members use to query each other
* :mod:`~rusd.api.responses`: responses formatted to match Go's HTTP server
"""

from rusd.api.gateway.browsers import BrowserChecks
from rusd.api.gateway.client_names import ClientNameCheck
from rusd.api.gateway.internal_calls import InternalCalls
from rusd.api.gateway.peer import PeerRoutes
from rusd.api.gateway.routes import GatewayOnDemand, Routes
from rusd.api.metrics.health import Health
from rusd.api.metrics.page import Metrics, MetricSources

__all__ = [
    "BrowserChecks",
    "ClientNameCheck",
    "GatewayOnDemand",
    "Health",
    "InternalCalls",
    "MetricSources",
    "Metrics",
    "PeerRoutes",
    "Routes",
]
