"""The savepoints of a transaction: positions in the undo logs of its overlays."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.client.transactions.buffer.deferral import DeferralMark
from crescando.client.transactions.buffer.overlay import EMPTY, Mark, Overlay
from crescando.client.transactions.workspace import Workspace
from crescando.errors import UnknownSavepointError

if TYPE_CHECKING:
    from crescando.client.transactions.drafts.catalog import Definitions


@dataclass(slots=True, eq=False)
class _Savepoint:
    name: str
    n_handles: int
    n_settings: int
    deferral: DeferralMark | None = None
    is_set: bool = False
    n_failed: int = 0
    locks: int = 0
    table_locks: int = 0
    definitions: Definitions | None = None
    marks: dict[Overlay, Mark] = field(default_factory=dict)


class Savepoints:
    """A stack of named savepoints, in which a newer one hides an older one of its name.

    `handles` and `failed` are the transaction's own lists of its statements in worker threads and of its
    failed statements. A rollback truncates them, so that the commit does not raise the unread error of a
    write that was undone.
    """

    def __init__(self, work: Workspace, handles: list[Any], failed: list[Any]) -> None:
        self._work, self._locker = work, work.locker
        self._overlays, self._handles, self._failed = work.overlays.values(), handles, failed
        self._stack: list[_Savepoint] = []

    def is_set(self, name: str) -> bool:
        """Return whether the latest savepoint with a name has taken effect."""
        return next((each.is_set for each in reversed(self._stack) if each.name == name), False)

    def submit(self, verb: str, name: str) -> Callable[[], None]:
        """Begin a ``savepoint``, ``release`` or ``rollback to``; return the part that runs in order."""
        if verb == "savepoint":
            savepoint = _Savepoint(name, len(self._handles), len(self._work.setting_undo))
            self._stack.append(savepoint)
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
        self._work.undo_settings(self._stack[index].n_settings)
        return partial(self._revert, self._stack[index])

    def _mark(self, savepoint: _Savepoint) -> None:
        work, savepoint.is_set = self._work, True
        savepoint.deferral = work.used_enforcement.deferred.mark() if work.used_enforcement else None
        savepoint.n_failed, savepoint.locks = len(self._failed), self._locker.mark() if self._locker else 0
        if self._locker is not None:
            self._locker.saved = savepoint.locks
        savepoint.marks = {each: each.mark() for each in self._overlays}
        savepoint.definitions = work.draft.mark() if work.draft else None
        savepoint.table_locks = work.used_table_locks.mark() if work.used_table_locks else 0

    def _revert(self, savepoint: _Savepoint) -> None:
        work, retained = self._work, {}
        saved = savepoint.definitions.tables if savepoint.definitions else {}
        forks = work.forks if work.draft and saved != work.draft.catalog.definitions.tables else None
        if forks is not None:
            retained = forks.before_rollback(saved)
        if work.used_enforcement is not None:
            work.used_enforcement.deferred.revert(savepoint.deferral)
        del self._failed[savepoint.n_failed :]
        for each in {*self._overlays, *savepoint.marks}:  # DDL sets overlays aside.
            each.revert(savepoint.marks.get(each, EMPTY))
        if self._locker is not None:
            self._locker.revert(savepoint.locks)
            self._locker.saved = savepoint.locks
            # DDL no longer waits for the tables that have been unlocked, so it must not cause a conflict.
            locked = {table for table, _ in self._locker.tables.copy()}
            for each in self._overlays:
                if not (each.layout.shared_id in locked or each.log or each.reads.completed):
                    each.is_used = False
        if work.draft is not None:
            work.draft.revert(savepoint.definitions, savepoint.marks, retained)
            if self._locker is not None and work.mode.is_read_committed:
                work.draft.rows.retain_reads({table for table, _ in self._locker.tables.copy()})
        if forks is not None:
            forks.end_statement()
        if work.used_table_locks is not None:
            work.used_table_locks.revert(savepoint.table_locks)
