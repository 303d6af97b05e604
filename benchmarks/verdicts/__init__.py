"""Measure whether the verdicts of `rusd explore` on small programs are correct and repeatable."""
