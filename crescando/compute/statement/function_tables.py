"""Tables that import the scalar functions when a statement first names one. Many programs never do."""

from collections.abc import Container, Iterator, Mapping
from importlib import import_module
from typing import Any


class FunctionTable[T](dict[str, T]):
    """A dictionary that the modules of `compute.functions` fill. Readers always find it complete.

    Parameters
    ----------
    entries : mapping
        The entries that no function provides.
    other_keys : container of str
        Keys that no function has, such as ``+``. Looking them up imports nothing.
    has_shared_keys : bool
        Whether several modules contribute to one entry, so that an existing entry may be incomplete.
    """

    def __init__(
        self, entries: Mapping[str, T], other_keys: Container[str] = (), *, has_shared_keys: bool = False
    ) -> None:
        super().__init__(entries)
        self._other_keys, self._has_shared_keys = other_keys, has_shared_keys

    def _complete(self) -> None:
        import_module("crescando.compute.functions.built_in")
        self.__class__ = _CompleteTable  # type: ignore[assignment]

    def __contains__(self, key: Any) -> bool:
        # Another thread can change the class at any time, which rules out `super()` and `self._complete`.
        if self._has_shared_keys or not (key in self._other_keys or is_registered(key, self)):
            FunctionTable._complete(self)
        return is_registered(key, self)

    def __getitem__(self, key: str) -> T:
        if key not in self:
            raise KeyError(key)
        return dict.__getitem__(self, key)

    def get(self, key: str, default: Any = None) -> Any:
        return dict.__getitem__(self, key) if key in self else default

    def __iter__(self) -> Iterator[str]:
        FunctionTable._complete(self)
        return iter(self)

    def __len__(self) -> int:
        return len(self.keys())

    def keys(self) -> Any:
        FunctionTable._complete(self)
        return self.keys()

    def values(self) -> Any:
        FunctionTable._complete(self)
        return self.values()

    def items(self) -> Any:
        FunctionTable._complete(self)
        return self.items()


class _CompleteTable[T](dict[str, T]):
    """What a `FunctionTable` becomes, so that lookups run no Python code."""


def is_registered(key: str, table: dict[str, Any]) -> bool:
    """Return whether a table has an entry already. The modules that fill it must not cause the import."""
    return dict.__contains__(table, key)
