"""Benchmarks that compare rusd with etcd, or two commits of rusd with each other.

    python -m benchmarks                        # everything; see --help
    python -m benchmarks.compare main HEAD      # two commits of rusd

They run from a checkout and are not installed.  They need Linux, because they read memory and CPU time
from its kernel, and Go, which builds etcd and the load generator in ``load/``.
``README.md`` explains what is measured, and ``docs/benchmarks.md`` how to read the results.
"""
