"""The benchmark of real bugs: how many of them `rusd explore` finds. See benchmarks/README.md."""
