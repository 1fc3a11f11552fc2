"""The locks of a SQL write that runs as a bulk load.

A load has too many rows to lock each. It keeps their keys instead, and compares them with the locks of other
transactions just before its commit. It waits for those that a small write would wait for. From the last
comparison until the end of the commit, no other transaction can lock a row of its tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import repeat
from typing import NamedTuple, TypeVar

from crescando.catalog.constraints import Key
from crescando.client.bulk.load_plan import LoadPlan
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.locks import interruptibly
from crescando.client.futures.waiting import Steps
from crescando.client.futures.workers import outside_pool
from crescando.client.locks.foreign import Locks, locks_of_others, only_locked
from crescando.client.locks.locker import Locker
from crescando.client.locks.table import LockTable
from crescando.engine.statement.shape import Column
from crescando.protocol.requests import SchemaChanged
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength
from crescando.transactions.buffer.layout import Name, Values, inputs_of, layout_of, projector
from crescando.transactions.buffer.lookups import Lookup
from crescando.transactions.commit.rounds import Rounds
from crescando.transactions.locks.table_locks import LockMode, TableLocks

T = TypeVar("T")


class _Claim(NamedTuple):
    """For each row, the lock on its values of `key`, taken as values of `target` in `table`."""

    key: Key
    table: TableSchema
    target: Key
    strength: LockStrength


class LoadLocks:
    """The locks of one load. Call `lock_table`, `watch` its part, call `lock_rows`, commit it, and `close`.

    The methods block; `check` raises to end a wait. They do nothing in a session that does not observe
    locks, or for a table that a transaction has created. A load into a fork uses the transaction's `locker`,
    and reports the keys that must stay locked to `on_upsert`.

    Attributes
    ----------
    dispatcher : Dispatcher
        The one for the load. The session's later writes must not delay it, since they can wait for its locks.
    """

    _plan: LoadPlan

    def __init__(
        self,
        session: Dispatcher,
        check: Callable[[], None],
        locker: Locker | None = None,
        on_upsert: Callable[[TableSchema, list[dict[str, Column]]], None] | None = None,
    ) -> None:
        self._session, self._check, self._on_upsert = session, check, on_upsert
        self._is_alone = session.draft is None and session.home.locking.is_default
        self._is_active = self._is_alone or locker is not None
        self.dispatcher = session.unordered if self._is_active else session
        self._parts: list[dict[str, Column]] = []
        """The columns of the staged rows that the locks depend on."""
        if self._is_active:
            self._table = LockTable.of(session)
            self._locker = locker or Locker(self._table, session.locking, session.party)
            self._locker.begin()  # It is not idle while it stages rows.
            self._tables = TableLocks(session, self._locker)

    def lock_table(self, name: str) -> None:
        """Take the table lock of a write. The caller looks up the table's definition afterwards."""
        if self._is_active:
            self._wait(self._after_earlier_writes())
            self._wait(self._lock_table(name, LockMode.ROW_EXCLUSIVE))

    def watch(self, part: StagedPart) -> None:
        """Keep the keys of the rows that a part stages from now on."""
        self._plan = plan = part._plan
        if not self._is_active:
            return
        keys = [plan.table.declared_key, *(x.columns for x in plan.uniques)]
        keys += (each.columns for each in plan.foreign_keys)
        # An expression can be constant, but some column must supply the number of rows.
        kept = {name for key in keys for name in key}.intersection(plan.staged) or plan.staged[:1]
        parts = self._parts

        def keep(columns: tuple[Column, ...]) -> None:
            parts.append({name: x for name, x in zip(plan.staged, columns, strict=True) if name in kept})

        if plan.table.declared_key or plan.uniques or plan.foreign_keys:
            part._buffer.on_rows = keep

    def lock_rows(self) -> None:
        """Wait for the transactions whose locks conflict with the rows, and exclude others until `close`."""
        if self._is_active:
            self._wait(self._lock_rows())
        if self._on_upsert is not None and self._plan.write == "upsert":
            self._on_upsert(self._plan.table, self._parts)

    def close(self) -> None:
        """Release the locks."""
        if self._is_active:
            self._is_active = False
            self._parts.clear()
            for each in list(self._table.implicit.values()):
                each.examined = set()
            self._locker.end_load()
            self._locker.close() if self._is_alone else self._locker.end()
            self._tables.close()

    def _wait(self, steps: Steps[T]) -> T:
        with outside_pool():
            return interruptibly(steps, self._check, self._session.backend.flush)

    def _after_earlier_writes(self) -> Steps[None]:
        yield self._session.order.barrier()

    def _lock_table(self, name: str, mode: LockMode) -> Steps[TableSchema | None]:
        return self._tables.acquire_current(self.dispatcher.catalog, name, mode, is_load=True)

    def _lock_rows(self) -> Steps[None]:
        plan, locker = self._plan, self._locker
        tables = {plan.table.name: plan.table}
        for name in sorted(plan.rules.related - tables.keys()):
            if (related := (yield from self._lock_table(name, LockMode.LOCKED_ROWS))) is not None:
                tables[name] = related
        claims = list(self._claims(tables))
        while True:
            yield from locker.begin_load([each.shared_id for each in tables.values()])
            catalog = self.dispatcher.catalog()
            if fenced := [x for x in map(catalog.get, tables) if x and x.fence and x.fence.is_lasting]:
                locker.end_load()  # The commit would wait for that transaction, which may lock further rows.
                yield from self._tables.await_writable(fenced[0])
                continue
            busy, locks = [], dict[int, Locks]()
            for claim in claims:
                if (table := claim.table.shared_id) not in locks:
                    locks[table] = yield from locks_of_others(locker, table)
                busy += [(lock, claim.strength) for lock in (yield from self._conflicts(claim, locks[table]))]
            if not busy:
                return
            locker.end_load()
            # Keeping these locks ensures progress.
            for lock, strength in busy:
                yield from locker.acquire(lock, strength)

    def _claims(self, tables: Mapping[str, TableSchema]) -> Iterator[_Claim]:
        plan, table = self._plan, self._plan.table
        if table.declared_key:
            # An upsert that can change a referenced value must also wait for FOR KEY SHARE.
            strength = LockStrength.UPDATE if plan.rules.references else LockStrength.NO_KEY_UPDATE
            yield _Claim(table.declared_key, table, table.declared_key, strength)
        for unique in plan.uniques:
            yield _Claim(unique.key, table, unique.key, LockStrength.NO_KEY_UPDATE)
        for key in plan.foreign_keys:
            if key.table in tables:
                yield _Claim(key.columns, tables[key.table], key.references, LockStrength.KEY_SHARE)

    def _conflicts(self, claim: _Claim, locks: Locks) -> Steps[list[Name]]:
        """Return the locks of a claim that conflict with other transactions', in the order of the rows."""
        layout = layout_of(self.dispatcher, claim.table)
        weakest = LockStrength.UPDATE - claim.strength
        held = {name for name, holders in locks.items() if max(holders.values()) >= weakest}
        name_of, busy = layout.lock_namer(claim.target), dict[Name, Values]()
        for values in self._values(claim.key) if held else ():
            if (name := name_of(values)) in held:
                busy[name] = values
        is_new_key = claim.strength is not LockStrength.KEY_SHARE and claim.key == claim.table.declared_key
        if not (is_new_key and self._plan.write == "insert"):
            return list(busy)
        # An insert does not wait for an existing row that is only locked.
        if locked := (yield from only_locked(self._locker, list(busy.items()))):
            for key in (yield from self._existing(locked)):
                del busy[name_of(key)]
        return list(busy)

    def _existing(self, keys: list[Values]) -> Steps[set[Values]]:
        """Return the primary keys that are known to have a stored row."""
        # The commits of other loads give the table new versions.
        table = self.dispatcher.catalog().get(self._plan.table.name)
        if table is not None and table.id == self._plan.table.id:
            lookup = Lookup.by_key(layout_of(self.dispatcher, table))
            with suppress(SchemaChanged):
                found, _ = yield from Rounds.of(self._session).look_up(lookup, keys, None)
                return found.keys() & keys
        return set()

    def _values(self, key: Key) -> Iterator[Values]:
        """Yield the values of a key in each staged row."""
        layout = layout_of(self.dispatcher, self._plan.table)
        parts, names = layout.parts_of(key), layout.schema.column_names
        project, inputs = projector(layout, parts), {names[index] for index in inputs_of(parts)}
        for part in self._parts:
            self._check()
            n_rows = len(next(iter(part.values())))
            columns = [
                part[x].to_list() if x in inputs and x in part else repeat(None, n_rows) for x in names
            ]
            yield from map(project, zip(*columns, strict=True))
