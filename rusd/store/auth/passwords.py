"""Passwords, which are stored as bcrypt hashes."""

lazy import bcrypt  # most servers run without access control

from rusd.environment import LimitedThreads
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Threads

LOWEST_COST, HIGHEST_COST, DEFAULT_COST = 4, 31, 10
LONGEST_PASSWORD_BYTES = 72

_MAX_HASHES_AT_ONCE = 4


class PasswordTooLongError(ValueError):
    """bcrypt ignores everything after the 72nd byte, so longer passwords are refused."""

    def __init__(self) -> None:
        super().__init__(f"bcrypt: password length exceeds {LONGEST_PASSWORD_BYTES} bytes")


class Passwords:
    """Hashes and verifies passwords.

    Each call takes about 50 ms of CPU at the default ``cost``, and each increment of ``cost`` doubles that.
    So calls run in threads, only a few at a time.  When many clients log in, they queue here, which leaves
    the other threads and processors free for the rest of the server.
    """

    def __init__(self, threads: Threads, log: Logger, cost: int = DEFAULT_COST) -> None:
        if not LOWEST_COST <= cost <= HIGHEST_COST:
            log.warn(
                "use default bcrypt cost instead of the invalid given cost",
                min_cost=LOWEST_COST,
                max_cost=HIGHEST_COST,
                default_cost=DEFAULT_COST,
                given_cost=cost,
            )
            cost = DEFAULT_COST
        self._threads = LimitedThreads(threads, _MAX_HASHES_AT_ONCE)
        self._cost = cost

    async def hash(self, password: str) -> bytes:
        """Return the bcrypt hash to store for ``password``, such as ``$2a$10$…``.

        Raises :class:`PasswordTooLongError`.
        """
        encoded = password.encode()
        if len(encoded) > LONGEST_PASSWORD_BYTES:
            raise PasswordTooLongError
        return await self._threads.run(_hash, encoded, self._cost)

    async def matches(self, password: str, hashed: bytes | None) -> bool:
        """Return whether ``password`` matches ``hashed``.  A malformed hash never matches.

        ``hashed`` is None if there is no such user.  That takes as long as a wrong password, so that timing
        doesn't reveal which users exist.
        """
        if hashed is None:
            await self._threads.run(_hash, b"", self._cost)
            return False
        return await self._threads.run(_matches, password.encode()[:LONGEST_PASSWORD_BYTES], hashed)


def _hash(password: bytes, cost: int) -> bytes:
    return bcrypt.hashpw(password, bcrypt.gensalt(cost, b"2a"))


def _matches(password: bytes, hashed: bytes) -> bool:
    try:
        return bcrypt.checkpw(password, hashed)
    except ValueError:
        return False
