"""TRUNCATE TABLE."""

from collections.abc import Iterable, Sequence
from contextlib import suppress

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.changes import listed_tables, require_table
from crescando.client.alteration.copies import create_copy, on_copy, with_identities
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.locks.catalog import await_writers, interruptibly, table_of
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.errors import DeadlineError, RefusedError, StatementError, TableChangedError
from crescando.locking.modes import LockMode
from crescando.schema import TableSchema


def truncate_tables(
    dispatcher: Dispatcher,
    names: Iterable[str],
    cascade: bool,
    restart_identity: bool,
    timeout_s: float | None,
) -> None:
    """Empty all of these tables or none; with `cascade`, also the tables that reference them.

    Each is replaced by an empty copy. A transaction deletes the rows instead if that suffices, which needs no
    lock in the catalog and keeps the feeds.
    """
    names = list(names)
    statement = SchemaChange(dispatcher, timeout_s, f"the truncation of {listed_tables(names)}")
    if isinstance(dispatcher, TransactionDispatcher) and not _needs_copies(
        dispatcher, names, cascade, restart_identity
    ):
        _delete_rows(dispatcher, statement, names, cascade, restart_identity)
        return
    statement.announce(names)

    def attempt(catalog: Catalog) -> None:
        for each in (emptied := truncated(catalog, names, cascade)):
            await_writers(each)
        with statement.locking(emptied) as held:
            tables = list(held.values())
            statement.commit([_empty_copy(statement, each, restart_identity) for each in tables], tables)

    statement.run(attempt)


def _needs_copies(
    transaction: TransactionDispatcher, names: Sequence[str], cascade: bool, restart_identity: bool
) -> bool:
    if (draft := transaction.draft) is None:
        return False
    tables = truncated(transaction.catalog(), names, cascade)
    has_counters = any(column.identity for table in tables for column in table.columns)
    return (restart_identity and has_counters) or all(draft.catalog.is_new(each.shared_id) for each in tables)


def _delete_rows(
    transaction: TransactionDispatcher,
    statement: SchemaChange,
    names: Sequence[str],
    cascade: bool,
    restart_identity: bool,
) -> None:
    while True:
        statement.result(statement.backend.catalog.refresh())
        tables = truncated(transaction.catalog(), names, cascade)
        if restart_identity and any(column.identity for table in tables for column in table.columns):
            raise StatementError(
                "RESTART IDENTITY cannot be rolled back; run it outside a transaction", sqlstate="25001"
            )
        if transaction.draft is not None:
            locks = transaction.table_locks
            if any(interruptibly(locks.acquire(each, LockMode.ACCESS_EXCLUSIVE)) for each in tables):
                continue  # The previous holder may have changed the tables.
        queued = transaction.truncate(tables)
        try:
            with suppress(TableChangedError):
                statement.wait(queued.outcome_steps())
                return
        except DeadlineError:
            queued.withdraw(is_abandoned=True)
            raise


def truncated(catalog: Catalog, names: Sequence[str], cascade: bool) -> list[TableSchema]:
    """Return the tables to empty."""
    tables = [require_table(table_of(catalog, name)) for name in dict.fromkeys(names)]
    seen = set(names)
    for table in tables:
        for each in (each for each in table.referenced_by if each.table not in seen):
            if each.key in (catalog[each.table].pending or ()):
                continue  # The statement waits for its validation, which may fail.
            if not cascade:
                raise RefusedError(
                    f"table {table.name!r} cannot be truncated, because foreign key {each.key.name!r} of "
                    f"table {each.table!r} references it; truncate both, or use TRUNCATE ... CASCADE",
                    sqlstate="0A000",
                )
            seen.add(each.table)
            tables.append(catalog[each.table])
    return tables


def _empty_copy(statement: SchemaChange, table: TableSchema, restart_identity: bool) -> TableSchema:
    from crescando.client.execution.defaults import restart

    copy = create_copy(statement, table, table)
    if restart_identity and any(each.identity for each in table.columns):
        copy = with_identities(statement, table, copy)
        for column in copy.columns:
            if column.identity:
                statement.wait(restart(statement.backend, copy, column))
    return on_copy(table, copy)
