"""The savepoints of a transaction: positions in the undo logs of its overlays."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.errors import UnknownSavepointError
from crescando.transactions.deferral import Deferral, DeferralMark
from crescando.transactions.locks import Locker
from crescando.transactions.overlay import EMPTY, Mark, Overlay

if TYPE_CHECKING:
    from crescando.transactions.drafts.catalog import Definitions
    from crescando.transactions.drafts.draft import Draft
    from crescando.transactions.table_locks import TableLocks


@dataclass(slots=True, eq=False)
class _Savepoint:
    name: str
    n_handles: int
    deferral: DeferralMark | None = None
    n_failed: int = 0
    locks: int = 0
    table_locks: int = 0
    definitions: Definitions | None = None
    marks: dict[Overlay, Mark] = field(default_factory=dict)


class Savepoints:
    """A stack of named savepoints, in which a newer one hides an older one of its name.

    The arguments are live views of the transaction's overlays, the handles of its statements in worker
    threads, and its failed statements. A rollback truncates the last two, so that the commit does not raise
    the unread error of a write that was undone.
    """

    draft: Draft | None = None
    table_locks: TableLocks | None = None

    deferral: Deferral | None = None

    def __init__(
        self, overlays: Collection[Overlay], handles: list[Any], failed: list[Any], locker: Locker | None
    ) -> None:
        self._locker = locker
        self._overlays, self._handles, self._failed = overlays, handles, failed
        self._stack: list[_Savepoint] = []

    def submit(self, verb: str, name: str) -> Callable[[], None]:
        """Begin a ``savepoint``, ``release`` or ``rollback to``; return the part that runs in order."""
        if verb == "savepoint":
            self._stack.append(savepoint := _Savepoint(name, len(self._handles)))
            return partial(self._mark, savepoint)
        index = next((at for at in reversed(range(len(self._stack))) if self._stack[at].name == name), None)
        if index is None:
            raise UnknownSavepointError(
                f"savepoint {name!r} does not exist in this transaction; create it with SAVEPOINT first"
            )
        if verb == "release":
            del self._stack[index:]
            return lambda: None
        del self._stack[index + 1 :], self._handles[self._stack[index].n_handles :]
        return partial(self._revert, self._stack[index])

    def _mark(self, savepoint: _Savepoint) -> None:
        savepoint.deferral = self.deferral.mark() if self.deferral else None
        savepoint.n_failed, savepoint.locks = len(self._failed), self._locker.mark() if self._locker else 0
        savepoint.marks = {each: each.mark() for each in self._overlays}
        savepoint.definitions = self.draft.mark() if self.draft else None
        savepoint.table_locks = self.table_locks.mark() if self.table_locks else 0

    def _revert(self, savepoint: _Savepoint) -> None:
        if self.deferral is not None:
            self.deferral.revert(savepoint.deferral)
        del self._failed[savepoint.n_failed :]
        for each in {*self._overlays, *savepoint.marks}:  # DDL sets overlays aside.
            each.revert(savepoint.marks.get(each, EMPTY))
        if self._locker is not None:
            self._locker.revert(savepoint.locks)
            # DDL no longer waits for the tables that have been unlocked, so it must not cause a conflict.
            locked = {table for table, _ in self._locker.tables.copy()}
            for each in self._overlays:
                if not (each.layout.schema.id in locked or each.log or each.reads.completed):
                    each.is_used = False
        if self.draft is not None:
            self.draft.revert(savepoint.definitions, savepoint.marks)
        if self.table_locks is not None:
            self.table_locks.revert(savepoint.table_locks)
