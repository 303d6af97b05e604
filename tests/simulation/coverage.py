"""Event counts of a run.  They show what was tested: a passing run without an election proves little."""

from collections import Counter


class Coverage(Counter[str]):
    """How often each kind of event occurred, by name."""

    def report(self, schedules: int) -> str:
        """Return a table of each event's count, in total and per schedule."""
        lines = [f"{'':34}{'total':>12}{'per run':>12}"]
        lines += [
            f"{name:34}{self[name]:>12}{self[name] / max(schedules, 1):>12.2f}" for name in sorted(self)
        ]
        return "\n".join(lines)
