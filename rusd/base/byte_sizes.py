"""Human-readable byte counts."""


def readable_size(size: int) -> str:
    """Format a byte count like etcd does, with two or three digits in the largest unit that fits."""
    if size < 10:
        return f"{size} B"
    value, units = float(size), ["B", "kB", "MB", "GB", "TB", "PB", "EB"]
    while value >= 1000:
        value /= 1000
        units.pop(0)
    value = int(value * 10 + 0.5) / 10
    return f"{value:.1f} {units[0]}" if value < 10 else f"{value:.0f} {units[0]}"
