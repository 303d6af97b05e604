"""The pages for monitoring: ``/metrics`` and the health checks, also on ``--listen-metrics-urls``."""
