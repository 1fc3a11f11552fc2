"""Find the tables that the source's user cannot read, and write the SQL that grants them."""

from collections.abc import Collection

from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando_postgres.follow.definitions.contents import contents_of
from crescando_postgres.follow.definitions.publication import Table


def needing_grants(definitions: Collection[Table], *, is_proposed: bool) -> dict[int, Table]:
    """Return them by OID. If the user can read some tables, a proposal keeps to those."""
    stored = [x for x in contents_of(definitions).tables.values() if x.columns and not x.is_materialized]
    if is_proposed and any(each.is_readable for each in stored):
        return {}
    roots = {each.root for each in stored if not each.is_readable}
    return {x.oid: x for x in definitions if not x.is_readable and (is_proposed or x.root in roots)}


def as_granted(definitions: Collection[Table], oids: Collection[int]) -> list[Table]:
    """Return the definitions as they will be when some tables have been granted."""
    return [
        replace(table, columns=tuple(replace(each, is_readable=True) for each in table.columns))
        if table.oid in oids
        else table
        for table in definitions
    ]


def grants(tables: Collection[Table], user: str) -> list[str]:
    """Return the statements that let a user read the published columns."""
    schemas = sorted({each.schema for each in tables})
    statements = [f"GRANT USAGE ON SCHEMA {quoted(each)} TO {quoted(user)};" for each in schemas]
    for table in sorted(tables, key=str):
        columns = f" ({', '.join(quoted(x.name) for x in table.columns)})" if table.has_column_list else ""
        statements.append(f"GRANT SELECT{columns} ON {table.sql} TO {quoted(user)};")
    return statements
