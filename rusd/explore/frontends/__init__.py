"""The ways in: ``rusd explore``, the pytest plugin and :func:`rusd.explore.run_test`."""
