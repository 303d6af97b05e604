"""A faster ``attrs.frozen``, for the classes that are defined every time a server starts.

attrs generates and compiles ``__eq__``, ``__hash__`` and ``__repr__`` for each class, which takes 60 % of the
time to define it.  Here, all classes share the code for these methods, which saves 5 % of the startup CPU
time.  The result is a normal attrs class that works with ``attrs.evolve``, for example.
"""

from functools import partial
from operator import attrgetter
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Any  # noqa: TID251

import attrs

__all__ = ["frozen"]

if TYPE_CHECKING:
    from attrs import frozen
else:

    def frozen(cls=None, *, eq=True, repr=True, **options):  # noqa: A002 - as in attrs
        """Turn ``cls`` into an immutable slotted class, preserving any methods that it defines."""
        if cls is None:
            return partial(frozen, eq=eq, repr=repr, **options)
        cls = attrs.frozen(cls, eq=False, repr=False, **options)
        if eq and "__eq__" not in vars(cls):
            _compare_by_fields(cls)
        if repr and "__repr__" not in vars(cls):
            cls.__repr__ = _show_fields
        return cls


def _compare_by_fields(cls: Any) -> None:
    values = attrgetter(*[field.name for field in attrs.fields(cls) if field.eq] or ["__class__"])

    def equals(self: object, other: object) -> object:
        return values(self) == values(other) if other.__class__ is self.__class__ else NotImplemented

    cls.__eq__ = equals
    if "__hash__" not in vars(cls):
        cls.__hash__ = lambda self: hash(values(self))


@recursive_repr()
def _show_fields(self: Any) -> str:
    shown = (
        f"{field.name}={(field.repr if callable(field.repr) else repr)(getattr(self, field.name))}"
        for field in attrs.fields(type(self))
        if field.repr
    )
    return f"{type(self).__qualname__.rpartition('>.')[2]}({', '.join(shown)})"
