"""Looks up etcd's errors by message."""

from collections.abc import Callable
from difflib import get_close_matches

from rusd.api.services import errors
from rusd.rpc.grpc import StatusError

_PREFIXES = ("etcdserver: ", "etcdserver: mvcc: ", "")


def known_errors() -> dict[str, Callable[[], StatusError]]:
    """Return a factory for each of etcd's errors, keyed by the full message."""
    return {each.text: each for each in vars(errors).values() if isinstance(each, type(errors.TIMEOUT))}


def short_text(text: str) -> str:
    """Strip the prefixes that a test may omit, such as ``etcdserver:``, from an error message."""
    return text.removeprefix("etcdserver: ").removeprefix("mvcc: ")


def find_error(text: object) -> StatusError:
    """Return the etcd error whose message is ``text``.  The prefix is optional: ``request timed out``.

    If there is no such error, raises :class:`ValueError` and suggests similar messages.
    """
    if not isinstance(text, str):
        raise ValueError(f'error must be a message such as "request timed out", not {text!r}')  # noqa: TRY004
    known = known_errors()
    for prefix in _PREFIXES:
        if reason := known.get(prefix + text):
            return reason()
    short = list(map(short_text, known))
    similar = get_close_matches(text, short, n=3, cutoff=0.3) or short
    raise ValueError(f"etcd has no error {text!r}; similar ones are: {', '.join(map(repr, similar))}")
