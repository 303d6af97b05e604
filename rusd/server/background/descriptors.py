"""etcd's warning that the process is running out of file descriptors."""

from collections.abc import Callable, Mapping

from rusd.environment.system.usage import process_usage
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Environment

INTERVAL_SECONDS = 600.0


async def watch_descriptors(
    environment: Environment, log: Logger, usage: Callable[[], Mapping[str, float]] = process_usage
) -> None:
    """Count the open descriptors every ten minutes, as etcd does.  Runs until cancelled."""
    clock = environment.clock
    while True:
        await clock.sleep_until(clock.monotonic() + INTERVAL_SECONDS)
        numbers = await environment.threads.run(usage)
        used, limit = int(numbers.get("open_fds", 0)), int(numbers["max_fds"])
        if used >= limit // 5 * 4 > 0:  # "unlimited" is negative
            log.warn("80% of file descriptors are used", used=used, limit=limit)
