"""The ``mypyc_attr`` decorator, which controls how mypyc compiles a class, and pickling for such classes.

A compiled class can't be subclassed in Python, and compiled code calls its methods directly.  With the
decorator, Python subclasses can override them::

    @mypyc_attr(allow_interpreted_subclasses=True)
    class Log: ...

The garbage collector does not track instances of a class with ``acyclic=True``.  That saves 16 bytes per
instance, plus the time spent scanning them.  They must never be part of a reference cycle.

The ``mypy_extensions`` package has the same decorator, but only the compiler needs that package.
"""

from typing import TYPE_CHECKING, Any  # noqa: TID251

__all__ = ["mypyc_attr"]

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr
else:

    def mypyc_attr(*, allow_interpreted_subclasses: bool = False, acyclic: bool = False) -> Any:
        """A no-op at runtime.  Only the compiler reads the arguments."""
        return lambda decorated: decorated


def pickle_like_python(*classes: Any) -> None:
    """Let compiled classes be pickled and copied as in pure Python, where this function does nothing.

    mypyc's own methods can't read the pickle of a class with ``__slots__``, write one that such a class can't
    read, and lose the attributes of a subclass in Python.

    The classes also need ``allow_interpreted_subclasses=True``.  Otherwise their ``__new__`` calls
    ``__init__``, for which ``pickle`` and ``copy`` have no arguments.  mypyc 2.4.1 offers
    ``serializable=True`` for this, but then a call of the class from Python skips ``__init__``.
    """
    for each in classes:
        if hasattr(each, "__mypyc_attrs__"):
            each.__getstate__, each.__setstate__ = _get_state, _set_state


def _get_state(instance: Any) -> tuple[None, dict[str, object]]:
    compiled = {name: getattr(instance, name) for name in instance.__mypyc_attrs__}
    return None, compiled | _attributes_in(object.__getstate__(instance))


def _set_state(instance: object, state: object) -> None:
    for name, value in _attributes_in(state).items():
        setattr(instance, name, value)


def _attributes_in(state: Any) -> dict[str, object]:
    """Merge a result of ``object.__getstate__``: None, the ``__dict__``, or a pair of that and the slots."""
    own, slots = state if isinstance(state, tuple) else (state, None)
    return {**(own or {}), **(slots or {})}
