"""The forks and fences of one transaction. Most methods block.

Invariants:

- A table that other sessions can write is *shared*. The transaction fences it before it forks it.
- No other session changes a row that differs between a table and one of its forks.
- The commit cannot validate a read of a fork that has changed since. Before a fork changes, such reads are
  therefore validated, and added to the fence.
- While a statement writes, the fence covers all rows that it may write. Its claims are kept before the fence
  narrows again, or else `has_written` waits for them, so it is exact for every version of the table.
"""

import weakref
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps, result_steps, wait
from crescando.client.locks.catalog import interruptibly
from crescando.client.locks.statements.fences import NOTHING, everything, fence_for, united
from crescando.client.locks.statements.implicit import LargeLocks
from crescando.client.locks.statements.selections import KeyTest, selection_by_predicate
from crescando.client.locks.table import LockTable
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.drafts.draft import Draft
from crescando.client.transactions.forks.owner import Owner
from crescando.client.transactions.merging.errors import BusyTableError
from crescando.client.transactions.versions import bound_to, has_same_definition
from crescando.errors import RefusedError, TableChangedError, is_contention
from crescando.locking.modes import LockMode
from crescando.locking.queues import Name
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import Fence, TableSchema

_ANY_FORK = -1
"""Is below the id of every fork, so no rollback discards its reservations."""


class ForkedTables:
    """The tables that a transaction holds for its large writes.

    Attributes
    ----------
    is_writing : bool
        Whether the current statement has sent its write, so that only a rollback can undo it.
    supported : set of int
        The `stable_id` of the tables that storage is known to be able to fork.
    takes_turn : bool
        Whether the current statement waits for another transaction's fork.
    fenced_attempt : Promise or None
        If it has fenced its tables because of `starvation`, done once others no longer wait for its end.
    """

    fenced_attempt: Promise[None] | None = None

    def __init__(self, work: Owner, draft: Draft) -> None:
        self._work: Owner = weakref.proxy(work)
        self.draft = draft
        self.is_writing = self.takes_turn = False
        self.locks = LargeLocks(work.home.unordered, work.locker)
        self.supported: set[int] = set()
        self._lasting: dict[int, Fence] = {}
        self._passing: dict[int, Fence] = {}
        """The fences of the current statement."""
        self._lifted: dict[int, Fence] = {}
        """Those that `narrow_behind_write` has lifted, until the statement ends."""
        self._reserved: dict[int, dict[int, Fence]] = {}
        """By table and by fork, the parts of `Fence.reserved`."""
        self._selections: dict[int, list[KeyTest]] = {}
        """By table, the further keys that `Fence.reserved` stands for."""
        self._session, table = work.home.unordered, LockTable.of(work.home)
        with table.mutex:
            table.fence_holders.add(self)
        table.open()

    def current(self, table: TableSchema) -> TableSchema:
        """Return what has taken the place of a table since a statement was planned. It does not block."""
        own = self.draft.catalog.current().get(table.name)
        if own is None or own is table:
            return table
        is_replaced = own.id in self.draft.catalog.stored or table.origin >= 0
        return own if is_replaced and has_same_definition(table, own) else table

    def redirected(self, request: Request) -> Request:
        """Return a request for the `current` table."""
        assert request.schema is not None
        table = self.current(request.schema)
        return request if table is request.schema else replace(bound_to(request, table), schema=table)

    def table(self, name: str) -> TableSchema:
        """Return the transaction's definition of a table."""
        if (found := self.draft.catalog.current().get(name)) is None:
            raise TableChangedError
        return found

    def is_written(self, name: str) -> bool:
        """Return whether a table has buffered writes."""
        return name in self._work.overlays and bool(self._work.overlays[name].log)

    # Fences.

    def hold(self, name: str, mode: LockMode) -> TableSchema:
        """Lock a table in the catalog; a shared one with a fence that protects nothing yet.

        If the statement is going to write it, the same message creates the storage of its fork.
        """
        work, draft = self._work, self.draft
        while (table := self.table(name)).shared_id not in draft.catalog.stored:
            try:
                if table.namespace.is_temporary:
                    draft.lock([table])
                elif table.locked_by:
                    self.await_holder(table)
                else:
                    self.leave_snapshot()
                    interruptibly(work.await_table(table, mode))
                    draft.share(table, NOTHING, with_fork=mode is LockMode.ROW_EXCLUSIVE)
                    self._begin_sharing(draft.catalog.stored[table.id])
            except (RefusedError, SchemaChanged) as error:
                if isinstance(error, RefusedError) and not is_contention(error):
                    raise
                interruptibly(result_steps(work.backend.catalog.refresh()))
        return table

    def await_holder(self, table: TableSchema) -> None:
        """Wait until another session's lock on a table has changed, or raise `BusyTableError`."""
        catalog = interruptibly(result_steps(self._work.backend.catalog.refresh()))
        if catalog.get(table.name) != table:
            return
        # A transaction without row locks does not wait for DDL unless it must.
        is_lasting = table.fence.is_lasting if table.fence else self._work.locker is None
        if not self.takes_turn and (is_lasting or not table.stops_transactions):
            raise BusyTableError
        self._work.sender.turn.take([table.name])
        interruptibly(self._work.table_locks.await_writable(table))

    def _begin_sharing(self, table: TableSchema) -> None:
        work = self._work
        # The session's other writes may now wait for the transaction, which must not queue behind them.
        work.home = work.sender.home = work.home.unordered
        interruptibly(self.locks.share(table))

    def leave_snapshot(self) -> None:
        """Read the latest state until the statement ends. A new snapshot then includes its writes."""
        work = self._work
        if work.sender.snapshot is not None:
            for each in work.overlays.values():
                self._wait(each.reads.compute_digests())
            work.sender.release_snapshot()
            work.needs_snapshot = True

    def protect(self, fences: Mapping[str, Fence], *, is_lasting: bool) -> None:
        """Extend the fences of held tables, for the statement or for the transaction."""
        self._extend(fences, self._lasting if is_lasting else self._passing)
        self._set_fences()

    def retain(self, fences: Mapping[str, Fence]) -> None:
        """Extend the fences for the transaction, from their next change on."""
        self._extend(fences, self._lasting)

    def reserve(self, fork: TableSchema, fence: Fence) -> None:
        """Extend `Fence.reserved` until a rollback discards this fork. It takes effect with `protect`."""
        parts = self._reserved.setdefault(fork.shared_id, {})
        parts[fork.id] = united([parts.get(fork.id, NOTHING), fence])

    def retain_selection(self, name: str, fence: Fence, keys: KeyTest | None) -> None:
        """Like `retain`, for the rows that a statement selects. Writers of other `keys` can pass."""
        if keys is None or (fork := self.table(name)).origin < 0:
            self.retain({name: fence})
        else:
            self._selections.setdefault(fork.shared_id, []).append(keys)
            self.reserve(fork, fence)

    def narrow(self) -> None:
        """Lift the fences of the current statement."""
        self._passing = {}
        self._set_fences()

    def narrow_behind_write(self) -> None:
        """Like `narrow`, directly after the statement has sent its only write."""
        self._lifted = self._passing
        self.narrow()

    def widen(self) -> None:
        """Undo `narrow_behind_write`, because the write must be repeated."""
        self._passing = dict(self._lifted)
        self._set_fences()

    def _extend(self, fences: Mapping[str, Fence], known: dict[int, Fence]) -> None:
        for name, fence in fences.items():
            if (key := self.table(name).shared_id) in self.draft.fenced_ids():
                known[key] = united([known.get(key, NOTHING), fence])

    def _set_fences(self) -> None:
        parts = self._lasting, self._passing
        fences = {key: united([each.get(key, NOTHING) for each in parts]) for key in self.draft.fenced_ids()}
        for key in fences.keys() & self._reserved.keys():
            fences[key] = replace(fences[key], reserved=united(self._reserved[key].values()))
        self.draft.set_fences(fences)

    # `FenceHolder`.

    def has_fenced(self, table: int) -> bool:
        """See `FenceHolder.has_fenced`."""
        return not self.draft.is_closed and table in self.draft.fenced_ids()

    def has_written(self, table: int, names: Sequence[Name]) -> Steps[bool]:
        """See `FenceHolder.has_written`."""
        if self._lifted:
            yield from self.await_statement()
        keys = [name[2] for name in names]
        is_selected = any(test(keys) for test in self._selections.get(table, ()))
        return is_selected or (yield from self.locks.has_written(table, names))

    def await_statement(self) -> Steps[bool]:
        """See `FenceHolder.await_statement`."""
        with suppress(ReferenceError):  # The transaction has been abandoned.
            for running in (self.fenced_attempt, self._work.busy):
                if running is not None and not running.done():
                    yield running
                    return True
        return False

    def spawn(self, steps: Steps[None]) -> None:
        """See `FenceHolder.spawn`."""
        self._session.spawn(steps, "crescando-examine")

    # Forks.

    def fork(self, names: Iterable[str]) -> None:
        """Create forks of tables that include their buffered writes, and that no savepoint needs."""
        names, overlays, passing = self._with_dependents(names), self._work.overlays, dict(self._passing)
        for name in names:
            self.hold(name, LockMode.ROW_EXCLUSIVE)
        shared = [x for x in names if self.table(x).shared_id in self.draft.fenced_ids()]
        if shared:
            self.leave_snapshot()
        # The commit can still validate the reads of a table itself.
        used = [x for x in shared if x in overlays and (overlays[x].log or self.table(x).origin >= 0)]
        stopped = {x: everything(self.table(x)) for x in used if overlays[x].log or overlays[x].has_probes}
        self._extend(stopped, self._passing)
        self._retire([overlays[name] for name in used])
        for index, name in enumerate(names):
            overlay = overlays.get(name)
            try:
                self.draft.settle(name)
            except BaseException:
                # The remaining writes depend on lookups that have been discarded.
                self._extend({x: stopped[x] for x in names[:index] if x in stopped}, self._lasting)
                raise
            if (fork := self.table(name)).origin >= 0:
                self.locks.before_writing(fork)
            if overlay is not None:
                overlay.forget_locks()
        self._passing = passing
        self._set_fences()

    def _with_dependents(self, names: Iterable[str]) -> list[str]:
        """Add the tables whose buffered writes may depend on keys that were looked up in these forks."""
        found = list(dict.fromkeys(names))
        for table in map(self.table, found):
            if table.origin >= 0:
                related = [each.table for each in table.enforced if isinstance(each, ForeignKey)]
                related += [each.table for each in table.referenced_by]
                found += [x for x in dict.fromkeys(related) if x not in found and self.is_written(x)]
        return sorted(found)

    def _retire(self, overlays: Collection[Overlay]) -> None:
        """Validate the reads of some tables, after fencing those of forks."""
        admits_inserts = self._work.mode.is_read_committed
        for each in (each for each in overlays if each.layout.schema.origin >= 0):
            for read in each.dependencies():
                fence = fence_for(read, admits_inserts=admits_inserts)
                self.retain_selection(each.layout.schema.name, fence, selection_by_predicate(read))
        self._set_fences()
        self._wait(self.draft.rows.validate(overlays))

    def before_rollback(self, kept: Collection[int]) -> dict[int, TableSchema]:
        """Prepare to discard the forks but those that are `kept`; return the tables that must stay fenced.

        A rollback to a savepoint does not exempt reads from validation, except under READ COMMITTED.
        """
        work, fenced = self._work, self.draft.fenced_ids()
        if fenced:
            self.leave_snapshot()
        if work.mode.is_read_committed:
            return {}
        forked = (each for each in work.overlays.values() if each.layout.schema.origin >= 0)
        self._retire([each for each in forked if each.layout.schema.id not in kept])
        for key in self._selections.keys() & self._reserved.keys() & set(fenced):
            fence, reserved = self.draft.catalog.stored[key].fence, united(self._reserved[key].values())
            if fence is not None and any(each in kept for each in fence.forks):
                self._reserved[key] = {_ANY_FORK: reserved}
            else:  # Storage observes the reserved part only while there is a fork.
                self._lasting[key] = united([self._lasting.get(key, NOTHING), reserved])
        self._set_fences()
        return {key: self.draft.unfenced[key] for key in self._lasting if key in self.draft.catalog.stored}

    def end_statement(self) -> None:
        """Release what only the statement has needed, or what a rollback has undone."""
        draft, self._lifted = self.draft, {}
        if draft.is_closed or draft.error is not None:
            return
        self._passing = {}
        self._lasting = {
            x: y for x, y in self._lasting.items() if x in draft.catalog.stored and not y.is_empty
        }
        draft.release_unused(self._lasting)
        forks = {each.origin: each.id for each in draft.catalog.current().values() if each.origin >= 0}
        for key, parts in self._reserved.items():  # The ids of a table's forks ascend.
            self._reserved[key] = {fork: each for fork, each in parts.items() if fork <= forks.get(key, -1)}
        self._set_fences()
        self._wait(self.locks.end_statement(forks, draft.catalog.stored.keys()))

    def _wait[T](self, steps: Steps[T]) -> T:
        home = self._work.home
        return wait(steps, home.timeout_s, what="the transaction", flush=home.backend.flush)
