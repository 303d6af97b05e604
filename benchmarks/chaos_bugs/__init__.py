"""How many planted bugs ``rusd chaos`` finds: ``python -m benchmarks.chaos_bugs``."""
