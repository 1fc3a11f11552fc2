"""The versions of tables that pins refer to, shared by both engines.

A pin copies nothing when it is taken. A version takes its snapshot just before its table changes, and all
pins taken between two changes of a table share that version.
"""

import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable

from crescando.compute.statement.load_steps import Begin, LoadStep, Stage
from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import Kind


class TableVersion(ABC):
    """The rows of one table between two changes; `n_pins` open pins refer to it."""

    n_pins = 0

    @abstractmethod
    def freeze(self) -> None:
        """Become independent of the live table, unless this has been done."""

    @abstractmethod
    def close(self) -> None:
        """Free the snapshot, since no pin refers to it any longer."""


class TableVersions[V: TableVersion]:
    """The versions of one engine's tables. References are weak, so a pin that is dropped retains nothing.

    Attributes
    ----------
    current : dict
        By table id, the versions that equal the live table. Writes need no attention while this and
        `stamps` are empty.
    stamps : dict
        By table id, a list that holds the table's stamp once it has one; see `JoinShape`. A change drops it.
    """

    def __init__(self) -> None:
        self.current: dict[int, weakref.ref[V]] = {}
        self.stamps: dict[int, list[int]] = {}
        self._outdated: dict[int, weakref.ref[V]] = {}

    def acquire(self, table: int, create: Callable[[int], V]) -> V:
        """Return a table's current version for a new pin."""
        version = self.current[table]() if table in self.current else None
        if version is None:
            version = create(table)
            self.current[table] = weakref.ref(version)
        version.n_pins += 1
        return version

    def watch(self, tables: Iterable[int]) -> Callable[[], bool]:
        """Return a test of whether no batch that begins from now on has changed some tables.

        Any thread may call both.
        """
        stamps = {table: self.stamps.setdefault(table, []) for table in tables}
        return lambda: all(self.stamps.get(table) is stamp for table, stamp in stamps.items())

    def release(self, table: int, version: V) -> None:
        """Record that a pin has been closed."""
        version.n_pins -= 1
        if not version.n_pins:
            if table in self.current and self.current[table]() is version:
                del self.current[table]
            self._outdated.pop(id(version), None)
            version.close()

    def before_change(self, tables: Iterable[int] | None = None) -> None:
        """Preserve the current versions of tables, by default all, whose rows or schema will change."""
        for table in [*self.current, *self.stamps] if tables is None else tables:
            self.stamps.pop(table, None)
            if table in self.current and (version := self.current.pop(table)()) is not None:
                version.freeze()
                self._outdated[id(version)] = weakref.ref(version)

    def before_executing(self, entries: Iterable[Entry]) -> None:
        """Preserve the current versions of the tables that a batch may change."""
        for entry in entries:
            if isinstance(entry, LoadStep):
                if not isinstance(entry.work, (Begin, Stage)):
                    self.before_change()
            elif entry.shape.kind is not Kind.READ and (
                (table := entry.shape.table) in self.current or table in self.stamps
            ):
                self.before_change((table,))

    def pinned(self) -> list[V]:
        """Return all versions that pins refer to; any thread may call this."""
        references = [*self._outdated.copy().values(), *self.current.copy().values()]
        return [version for each in references if (version := each()) is not None]

    def adopt(self, other: TableVersions[V]) -> None:
        """Account for the versions of a shadow engine that is merged into this one."""
        self.before_change()
        other.before_change()
        self._outdated |= other._outdated
