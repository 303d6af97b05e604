"""Whether the verdicts of `rusd explore` on small programs are right, and the same each time."""
