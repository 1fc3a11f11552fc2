"""Find the table and the columns that a COPY names."""

from collections.abc import Iterable

from crescando import ColumnDef, Session, TableSchema
from crescando.catalog.constraints import quoted
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.parser.copy import Copy
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import Name, SearchPath
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress.gate import awaiting_copy

LEASE_S = 600.0
"""The lease of a load, and so the longest pause that a client may make in a large COPY."""


async def find_table(session: Session, copy: Copy, path: SearchPath) -> tuple[TableSchema, list[ColumnDef]]:
    """Return the current definitions of the table and of the copied columns."""
    schemas = await session.schemas_nowait()
    names, written = Resolver(schemas, path=path), Name(copy.table, copy.schema, copy.database)
    if copy.schema in SYSTEM_SCHEMAS:
        raise PgError(
            "42P01", f'relation "{written}" does not exist', hint="For a system catalog, copy a query."
        )
    with awaiting_copy(schemas):
        table = names.required(written)
    if table.view:
        hint = "" if copy.is_in else "Try the COPY (SELECT ...) TO variant."
        raise PgError(
            "42809", f'cannot copy {"to" if copy.is_in else "from"} {table.kind} "{copy.table}"', hint=hint
        )
    columns = {column.name: column for column in table.columns}
    for name in copy.columns:
        if name not in columns:
            raise PgError("42703", f'column "{name}" of relation "{copy.table}" does not exist')
        if columns[name].generated:
            raise PgError("42P10", f'column "{name}" is a generated column', hint="Omit it from COPY.")
    return table, [columns[name] for name in copy.columns or columns if not columns[name].generated]


def quoted_names(names: Iterable[str]) -> str:
    """Return names as a list of quoted identifiers."""
    return ", ".join(map(quoted, names))
