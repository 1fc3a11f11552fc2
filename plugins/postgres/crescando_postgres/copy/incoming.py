"""``COPY ... FROM STDIN``: one atomic write of the rows that a client sends."""

import asyncio
import uuid
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pyarrow as pa

from crescando import (
    ColumnDef,
    Load,
    PartReceipt,
    SerializableTransaction,
    Session,
    StagedPart,
    TableSchema,
    WriteHandle,
    errors,
)
from crescando.client.execution.copied_rows import default_values, insert_copied
from crescando.client.locks.statements.load_locks import LoadLocks
from crescando.schema import DIGITS_MAX
from crescando.sql.clock import ACTUAL, Clock
from crescando.sql.parser.copy import Copy
from crescando_postgres.copy.conversion import Converter
from crescando_postgres.copy.rejections import Rejections
from crescando_postgres.copy.splitting import ROW_BYTES_MAX, splitter
from crescando_postgres.copy.tables import LEASE_S, find_table
from crescando_postgres.errors import PgError, concurrent_ddl, from_exception
from crescando_postgres.types import field_of, vectors

_ISOLATION = "read committed"
"""At this level, an insert waits for a transaction that has written its key."""

BLOCK_BYTES = 1 << 20
"""How much input is parsed at a time."""

INSERT_ROWS_MAX, INSERT_BYTES_MAX = 2_048, 1 << 20
"""Outside a transaction, a larger COPY is a bulk load."""

TRANSACTION_BYTES_MAX = 64 << 20
"""A COPY in a transaction inserts its rows whenever they have this size."""

DISCARD_S = 0.5
"""How long the end of a failed COPY waits for its load to be aborted, which continues in any case."""


class CopyIn:
    """Receives one COPY. Call `start`, `feed`, then `finish` or its steps; after any error, call `abort`.

    Every wait but that of `commit` may be cancelled.

    A thread of its own parses and writes one block while the next arrives. It is not taken from a shared
    pool, since it can wait long for the store.

    With `may_join`, staged rows are retained while they fit into a transaction, so that `join` is possible.
    """

    def __init__(
        self, session: Session, copy: Copy, *, may_join: bool = False, clock: Clock = ACTUAL
    ) -> None:
        self._session, self._copy, self._may_join, self._clock = session, copy, may_join, clock.started()
        self._thread = ThreadPoolExecutor(1, "crescando-copy")
        self._running: Future[None] | None = None
        self._received, self._wanted = bytearray(), BLOCK_BYTES
        self._held: list[pa.Table] = []
        self._load: Load | None = None
        self._part: StagedPart | None = None
        self._receipt: PartReceipt | None = None
        self._transaction: SerializableTransaction | None = None
        self._implicit: SerializableTransaction | None = None
        """Holds the locks of a small COPY outside a transaction, and `_locks` those of a large one."""
        self._locks = LoadLocks(session._dispatcher, self._check_running)
        self._insertion: WriteHandle | None = None
        self._is_over = False
        self._is_private = False
        """Whether the load belongs to the transaction."""
        self.n_rows = self._n_bytes = self._n_staged = self.n_columns = 0
        self.notices = deque[PgError]()
        """The thread appends them, and the caller removes those that it sends."""

    async def start(self) -> None:
        """Find the table. The COPY belongs to the transaction that is open now, if there is one."""
        self._table, columns = await find_table(self._session, self._copy, self._clock.path)
        self._names, self.n_columns = [column.name for column in columns], len(columns)
        self._splitter = splitter(self._copy, self._names)
        self._rejections = Rejections(self._copy, self._table.local_name, self.notices.append)
        self._converter = Converter(
            self._copy, self._table, columns, self._evaluate_default, self._rejections
        )
        self._transaction = self._session.current_transaction

    def completes_block(self, data: bytes) -> bool:
        """Return whether `feed` may have to wait with this data."""
        return len(self._received) + len(data) >= self._wanted

    async def feed(self, data: bytes) -> None:
        """Accept the body of a CopyData message. It may raise an error of earlier data."""
        self._received += data
        if len(self._received) >= self._wanted:
            await self._submit(is_last=False)

    async def finish(self) -> int:
        """Write all rows, and return their number."""
        await self.end_input()
        await self.prepare()
        if self._transaction is None:
            await self.commit()
        self.report_omissions()
        return self.n_rows

    def report_omissions(self) -> None:
        """After the last step, add the notices about the input that was not loaded."""
        self._rejections.report_total()
        if self._splitter.has_ignored_data:
            message = f"COPY ignored the data after the end-of-copy marker in line {self._splitter.line}"
            hint = "Remove the line \\. to load the rows after it."
            self.notices.append(PgError("01000", message, hint=hint, severity="WARNING"))

    async def _submit(self, is_last: bool) -> None:
        await self._wait()
        data, self._received = bytes(self._received), bytearray()
        # An incomplete row is scanned again with each block, so the blocks grow with it.
        pending = self._splitter.n_pending
        self._wanted = max(BLOCK_BYTES, min(pending, (ROW_BYTES_MAX - pending) // 2))
        self._running = self._thread.submit(self._run, partial(self._process, data, is_last))

    async def end_input(self) -> None:
        """Parse the remaining data."""
        await self._submit(is_last=True)
        await self._wait()

    @property
    def can_join(self) -> bool:
        """Whether all rows are still at hand, and fit into a transaction."""
        return self._may_join and self._n_bytes <= TRANSACTION_BYTES_MAX

    def join(self) -> None:
        """After `end_input`, make the COPY part of the transaction that has been opened since `start`."""
        self._transaction = self._session.current_transaction

    async def prepare(self) -> None:
        """Write the rows into the transaction, or else do all that precedes the commit."""
        await self._call(self._prepare)
        if self._transaction is not None:
            self._end()

    async def commit(self) -> None:
        """Make the rows of a COPY outside a transaction visible."""
        await self._call(self._commit)
        self._end()

    async def abort(self) -> None:
        """Discard the rows. This has no effect once the COPY is over."""
        if not self._is_over:
            self._is_over, self._received = True, bytearray()
            if self._insertion is not None:
                self._insertion.cancel()
            discarded = asyncio.wrap_future(self._thread.submit(self._discard))
            self._end()
            # The thread must have left a transaction before the session uses it again.
            await asyncio.wait([discarded], timeout=DISCARD_S if self._transaction is None else None)

    def _end(self) -> None:
        self._is_over = True
        self._thread.shutdown(wait=False)

    async def _wait(self) -> None:
        if self._running is not None:
            await asyncio.wrap_future(self._running)

    async def _call(self, step: Callable[[], None]) -> None:
        self._running = self._thread.submit(self._run, step)
        await self._wait()

    # In the thread

    def _run(self, step: Callable[[], None]) -> None:
        try:
            self._clock.run(step)
        except PgError:
            raise
        except errors.CrescandoError as error:
            raise self._translated(error) from error

    def _process(self, data: bytes, is_last: bool) -> None:
        try:
            for block in self._splitter.blocks(data, is_last):
                self._add(self._converter.convert(block))
        except PgError as error:
            error.context = error.context or f"COPY {self._copy.table}, line {self._splitter.line}"
            raise
        is_small = self.n_rows <= INSERT_ROWS_MAX and self._n_bytes <= INSERT_BYTES_MAX
        if self.n_rows and not (is_small or self._is_over or self._avoids_fork()):
            self._stage()

    def _avoids_fork(self) -> bool:
        """Return whether to buffer the rows, because a load would wait for another transaction's fork."""
        is_undecided = self._transaction is None and self._load is None
        return is_undecided and self._locks.is_avoidable(self._table, self.n_rows, self._n_bytes)

    def _evaluate_default(self, column: ColumnDef, n_rows: int) -> list[bytes | None]:
        answer = default_values((self._transaction or self._session)._dispatcher, column, n_rows)
        fields: list[bytes | None] = vectors.encode_column(answer, field_of(column), False, "").to_pylist()
        return fields

    def _add(self, rows: pa.Table) -> None:
        if not len(rows):
            return
        self._held.append(rows)
        self.n_rows += len(rows)
        self._n_bytes += _stored_bytes(rows)

    def _prepare(self) -> None:
        if self._is_over or not self.n_rows:
            return
        if self._is_private and self._load is not None and self._part is not None:
            self._load.commit([self._part.finish()], LEASE_S)
        elif self._transaction is not None:
            if self._load is not None:
                self._load.abort()
            if self._held:
                self._insert(self._transaction)
            self._locks.close()
        else:
            self._prepare_alone()

    def _prepare_alone(self) -> None:
        """Wait for locks, and for the end of an outage, while the COPY can still be cancelled."""
        self._session.schemas_nowait().result()
        if self._part is None:
            self._implicit = self._session.begin(isolation=_ISOLATION)
            try:
                self._insert(self._implicit)
            except errors.ConflictError, errors.TableChangedError:
                self._release_locks()  # `_commit` repeats it.
            return
        self._receipt = self._part.finish()
        self._locks.lock_rows()

    def _commit(self) -> None:
        if self._load is not None and self._receipt is not None:
            try:
                self._load.commit([self._receipt], LEASE_S)
            finally:
                self._release_locks()
            return
        if self._implicit is not None:
            with suppress(errors.ConflictError):
                self._implicit.commit()
                return
        if self.n_rows:
            self._session.run_transaction(self._insert, isolation=_ISOLATION)

    def _release_locks(self) -> None:
        self._locks.close()
        implicit, self._implicit = self._implicit, None
        if implicit is not None:
            implicit.rollback()

    def _insert(self, transaction: SerializableTransaction) -> None:
        """Insert the held rows in one statement, so that they may reference each other in any order."""
        rows, table = pa.concat_tables(self._held), transaction.table(self._table.name)
        try:
            self._complete(insert_copied(transaction._dispatcher, table.name, rows))
        except errors.StatementError, errors.RowsRejectedError:
            self._require_same_columns(table.schema)
            raise
        self._require_same_columns(table.schema)  # From here on, DDL makes the commit fail.

    def _require_same_columns(self, current: TableSchema | None) -> None:
        """Refuse rows that were converted for columns that DDL has changed since."""
        if current is None or current.columns != self._table.columns:
            raise concurrent_ddl()

    def _complete(self, write: WriteHandle) -> None:
        self._insertion = write
        if self._is_over:
            write.cancel()
        write.result(LEASE_S)

    def _check_running(self) -> None:
        if self._is_over:
            raise errors.ReadCancelledError("the COPY was cancelled")

    @property
    def _needs_all_rows(self) -> bool:
        """Whether a row may reference a later one, which must then be inserted with it."""
        return any(
            each.table == self._table.name and each.key.is_enforced for each in self._table.referenced_by
        )

    def _stage(self) -> None:
        if self._transaction is not None and self._load is None:
            staged = self._transaction.stage(self._table.name, self._names, check=self._check_running)
            if staged is None:
                if self._n_bytes > TRANSACTION_BYTES_MAX and not self._needs_all_rows:
                    self._insert(self._transaction)
                    self._held, self._n_bytes = [], 0
                return
            (self._load, self._part), self._is_private, self._may_join = staged, True, False
        if self._load is None or self._part is None:
            self._locks.lock_table(self._table.name)
            job = f"~copy-{uuid.uuid4()}"  # With this prefix, the store frees its keys if the server dies.
            self._load = self._session.begin_load(
                self._table.name, job=job, columns=self._names, lease_s=LEASE_S
            )
            self._load._keep()
            self._require_same_columns(self._load.ticket.schema)
            self._part = self._session.stage(self._load.ticket, 0, 0)
            self._locks.watch(self._part)
        for rows in self._held[self._n_staged :]:
            self._part.write(rows, nan_is_null=False)
        if not self.can_join:
            self._held.clear()
        self._n_staged = len(self._held)

    def _discard(self) -> None:
        self._held.clear()
        self._release_locks()
        # If the store cannot be reached, the lease ends the load.
        with suppress(errors.CrescandoError):
            if self._load is not None:
                self._load.abort()

    def _translated(self, error: errors.CrescandoError) -> PgError:
        table = self._table
        keys = error.keys if isinstance(error, errors.LoadConflictError) else ()
        if type(error) is errors.RowsRejectedError and (error.applied, error.sqlstate) == ("no", "23505"):
            keys = (error.key,)
        translated = from_exception(error)
        if keys:
            values = ", ".join(map(str, keys[0]))
            translated = PgError(
                "23505",
                f'duplicate key value violates unique constraint "{table.key_name}"',
                detail=f"Key ({', '.join(table.declared_key)})=({values:.200}) already exists.",
                table=table.name,
                constraint=table.key_name,
            )
        translated.context = f"COPY {table.local_name}"
        return translated


def _stored_bytes(rows: pa.Table) -> int:
    """Estimate the size of rows in the store, where string offsets and narrow decimals take half as much."""
    halved = {pa.large_string(): 4, pa.large_binary(): 4}
    saved = sum(
        8 * (x.precision <= DIGITS_MAX) if pa.types.is_decimal(x) else halved.get(x, 0)
        for x in rows.schema.types
    )
    return int(rows.nbytes) - saved * len(rows)
