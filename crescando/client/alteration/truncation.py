"""TRUNCATE TABLE."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.changes import _listed, _require_table
from crescando.client.alteration.copies import create_copy, on_copy, with_identities
from crescando.client.binder.arguments import delete_template
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.locks import table_of
from crescando.client.prepared import ResolvedStatement, submit_once
from crescando.errors import RefusedError, StatementError
from crescando.schema import TableSchema


def truncate_tables(
    dispatcher: Dispatcher,
    names: Iterable[str],
    cascade: bool,
    restart_identity: bool,
    timeout_s: float | None,
) -> None:
    """Empty all of these tables or none; with `cascade`, also the tables that reference them.

    Each is replaced by an empty copy. A transaction deletes the rows instead, so that it can roll back.
    """
    names = list(names)
    statement = SchemaChange(dispatcher, timeout_s, f"the truncation of {_listed(names)}")
    if dispatcher is not dispatcher.home:
        tables = _truncated(statement.result(statement.backend.refresh_catalog()), names, cascade)
        if restart_identity and any(column.identity for table in tables for column in table.columns):
            raise StatementError("RESTART IDENTITY cannot be rolled back; run it outside a transaction")
        for table in tables:
            submit_once(dispatcher, table.name, (), _delete_all, None, None).result(statement.left_s)
        return
    statement.announce(names)

    def attempt(catalog: Catalog) -> None:
        with statement.locking(_truncated(catalog, names, cascade)) as held:
            tables = list(held.values())
            statement.commit([_empty_copy(statement, each, restart_identity) for each in tables], tables)

    statement.run(attempt)


def _truncated(catalog: Catalog, names: Sequence[str], cascade: bool) -> list[TableSchema]:
    """Return the tables to empty, each after those that reference it, unless they form a cycle."""
    ordered: list[TableSchema] = []
    seen: set[str] = set()
    pending = [(_require_table(table_of(catalog, name)), False) for name in names]
    while pending:
        table, is_expanded = pending.pop()
        if is_expanded:
            ordered.append(table)
        elif table.name not in seen:
            seen.add(table.name)
            pending.append((table, True))
            for each in table.referenced_by:
                if not cascade and each.table not in names:
                    raise RefusedError(
                        f"table {table.name!r} cannot be truncated, because foreign key {each.key.name!r} of "
                        f"table {each.table!r} references it; truncate both, or use TRUNCATE ... CASCADE"
                    )
                pending.append((catalog[each.table], False))
    return ordered


def _empty_copy(statement: SchemaChange, table: TableSchema, restart_identity: bool) -> TableSchema:
    from crescando.client.execution.defaults import restart

    copy = create_copy(statement, table, table)
    if restart_identity and any(each.identity for each in table.columns):
        copy = with_identities(statement, table, copy)
        for column in copy.columns:
            if column.identity:
                statement.wait(restart(statement.backend, copy, column))
    return on_copy(table, copy)


def _delete_all(_where: None, _assignments: None, schema: TableSchema) -> ResolvedStatement:
    return ResolvedStatement(delete_template(None, (), schema.column_names))
