"""The locks of a SQL write that runs as a bulk load, such as COPY or a large INSERT.

A load has too many rows for explicit locks, so it proceeds as follows:

1. It takes the table lock of a writer.
2. It stages its rows without row locks, and hashes their primary, unique and foreign keys.
3. Just before the commit, it turns those hashes into claims, and waits for the transactions whose row locks
   match them; see `implicit`.
4. It takes the gates of its tables, and commits. The gates keep other transactions from locking further
   rows, so that the commit aborts none of them.
"""

from collections.abc import Callable, Iterator, Mapping

from crescando.catalog.constraints import Key
from crescando.client.bulk.load_plan import LoadPlan, with_nulls
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps, completion_steps
from crescando.client.futures.workers import outside_pool
from crescando.client.integrity.key_changes import KeyChanges, columns_of
from crescando.client.locks.catalog import interruptibly
from crescando.client.locks.statements.claims import ValueClaim
from crescando.client.locks.statements.implicit import LargeLocks, StatementLocks
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.transactions import write_paths
from crescando.compute.statement.shape import Column
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength


class LoadLocks:
    """The locks of one load.

    Call `lock_table`, then `watch` before staging the rows, `lock_rows` before the commit, and `close`.

    The methods block, and `check` raises to end a wait. They do nothing in a session that does not observe
    locks, or for a table that a transaction has created. A load into a transaction's fork of the table adds
    its claims to that transaction's `locks`, and then calls `on_claimed`.

    Attributes
    ----------
    dispatcher : Dispatcher
        The dispatcher through which the load must be sent. It bypasses the session's later writes, since
        those can wait for the load's locks.
    """

    _plan: LoadPlan

    def __init__(
        self,
        session: Dispatcher,
        check: Callable[[], None],
        locks: LargeLocks | None = None,
        on_claimed: Callable[[LoadPlan], None] = lambda _: None,
    ) -> None:
        self._session, self._check, self._on_claimed = session, check, on_claimed
        is_alone = session.draft is None and session.home.observes_locks
        self._own = StatementLocks(session) if is_alone else None
        self._locks = locks or self._own
        self._holder = None if self._locks is None else self._locks.holder
        self.dispatcher = session if self._holder is None else session.unordered
        self._seed = int.from_bytes(session.nonce()[:7])
        self._keys: dict[Key, KeyChanges] = {}
        if self._holder is not None:
            self._tables = TableLocks(session, self._holder)

    def is_avoidable(self, table: TableSchema, n_rows: int, n_bytes: int) -> bool:
        """Return whether the rows fit a buffered insert, and a load would wait for another's fence."""
        is_busy = write_paths.is_busy(self._session.catalog(), table, inserts=True)
        return is_busy and write_paths.fits_buffer(self._session, (), n_rows, n_bytes)

    def lock_table(self, name: str) -> None:
        """Take the table lock of a write. The caller looks up the table's definition afterwards."""
        if self._holder is not None:
            self._wait(completion_steps(self._session.order.barrier()))
            self._wait(self._lock_table(name, LockMode.ROW_EXCLUSIVE))

    def watch(self, part: StagedPart) -> None:
        """Hash the keys of the rows that a part stages from now on."""
        self._plan = plan = part._plan
        keys: list[Key] = [plan.table.declared_key, *(each.key for each in plan.uniques)]
        keys += (each.columns for each in plan.foreign_keys)
        if self._locks is None or not any(keys):
            return
        hashed = self._keys = {key: KeyChanges(plan.table, key, self._seed) for key in keys if key}
        needed = {name for key in hashed for name in columns_of(key)}

        def add(columns: tuple[Column, ...]) -> None:
            rows = with_nulls(plan.table, Rows(dict(zip(plan.staged, columns, strict=True))), needed)
            for each in hashed.values() if len(rows) else ():
                each.note(None, rows.columns)

        part._buffer.on_rows = add

    def lock_rows(self) -> None:
        """Claim the staged rows, wait for the conflicting row locks, and hold the gates until `close`."""
        if self._locks is not None:
            self._wait(self._lock_rows(self._locks))
            self._on_claimed(self._plan)

    def close(self) -> None:
        """Release the gates and the table locks. The claims end too, unless they belong to a transaction."""
        holder, self._holder, self._locks, self._keys = self._holder, None, None, {}
        if holder is not None:
            holder.end_load()
            self._tables.close()
        if self._own is not None:
            self._own.close()

    def _wait[T](self, steps: Steps[T]) -> T:
        with outside_pool():
            return interruptibly(steps, self._check, self._session.backend.flush)

    def _lock_table(self, name: str, mode: LockMode) -> Steps[TableSchema | None]:
        return self._tables.acquire_current(self.dispatcher.catalog, name, mode, is_load=True)

    def _lock_rows(self, locks: LargeLocks) -> Steps[None]:
        plan, holder = self._plan, self._holder
        tables = {plan.table.name: plan.table}
        if holder is None:
            yield from locks.claim(self._claims(tables))
            return
        for name in sorted(plan.rules.related - tables.keys()):
            if (related := (yield from self._lock_table(name, LockMode.LOCKED_ROWS))) is not None:
                tables[name] = related
        while True:
            # The commit would wait for a transaction that has forked a table, and that may lock further rows.
            while (forked := self._forked(tables)) is not None:
                yield from locks.withdraw()
                yield from self._tables.await_writable(forked)
            yield from locks.acquire(self._claims(tables))
            yield from holder.begin_load([each.shared_id for each in tables.values()])
            if self._forked(tables) is None:
                return
            holder.end_load()

    def _forked(self, tables: Mapping[str, TableSchema]) -> TableSchema | None:
        """Return one of the tables that has a transaction's fence, if any has."""
        current = map(self.dispatcher.catalog().get, tables)
        return next((each for each in current if each and each.fence and each.fence.is_lasting), None)

    def _claims(self, tables: Mapping[str, TableSchema]) -> Iterator[ValueClaim]:
        """Yield the claims on the rows' primary and unique keys, and on the rows that they reference."""
        plan, table = self._plan, self._plan.table

        def claim(key: Key, of: TableSchema, target: Key, strength: LockStrength) -> ValueClaim:
            is_inserted = plan.write == "insert" and strength is not LockStrength.KEY_SHARE
            hashes = self._keys[key].gained
            return ValueClaim.of(of, target, strength, hashes, self._seed, spares_existing=is_inserted)

        if table.declared_key:
            # An upsert that can change a referenced value must also wait for FOR KEY SHARE.
            strength = LockStrength.UPDATE if plan.rules.references else LockStrength.NO_KEY_UPDATE
            yield claim(table.declared_key, table, table.declared_key, strength)
        for unique in plan.uniques:
            yield claim(unique.key, table, unique.key, LockStrength.NO_KEY_UPDATE)
        for key in plan.foreign_keys:
            if key.table in tables:
                yield claim(key.columns, tables[key.table], key.references, LockStrength.KEY_SHARE)
