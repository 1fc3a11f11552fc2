"""Recognize the migrations that change no stored value: new names, longer strings and other collations.

A record has only digests. The old definition is therefore rebuilt from the store's table, and the record
confirms it.
"""

from msgspec.structs import replace

from crescando import ColumnDef, TableSchema
from crescando.sql.postgres import oids
from crescando_postgres.follow.definitions.publication import Column, Table
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import STRINGS, Record


def redefined(record: Record, stored: TableSchema, table: Table, mapper: Mapper) -> list[ColumnDef] | None:
    """Return the new definitions of a table's stored columns, if its rows and the log still apply."""
    if len(table.columns) < len(stored.columns):
        return None
    pairs = list(zip(table.columns, stored.columns, strict=False))
    names = {column.name: own.name for column, own in pairs}

    def old_names(columns: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(names.get(each, each) for each in columns)

    before = replace(
        table,
        name=stored.local_name,
        columns=(*(_as_stored(*each) for each in pairs), *table.columns[len(pairs) :]),
        index=old_names(table.index),
        leaf_keys=tuple(map(old_names, table.leaf_keys)),
    )
    if not record.leads_to(before, mapper):
        return None
    for (column, _), old in zip(pairs, before.columns, strict=False):
        if mapper.is_text(table, column) != mapper.is_text(before, old):
            return None
    return [as_published(own, table, column, mapper) for column, own in pairs]


def as_published(own: ColumnDef, table: Table, column: Column, mapper: Mapper) -> ColumnDef:
    """Return a stored column with the name, the length and the collation that it now has."""
    new = mapper.column(table, column) if column.oid in STRINGS else own
    own = replace(own, name=column.name, declared=new.declared, max_length=new.max_length)
    return mapper.with_meaning(own, table, column)


def renamed(record: Record, stored: TableSchema, table: Table) -> list[ColumnDef] | None:
    """Return a table's stored columns with their new names, if it or one of them has one."""
    names, columns = {each.number: each.name for each in table.columns}, list(stored.columns)
    if record.numbers:
        pairs = zip(stored.columns, record.numbers, strict=True)
        columns = [replace(own, name=names.get(number, own.name)) for own, number in pairs]
    if len({each.name for each in columns}) < len(columns):  # One has taken the name of a dropped one.
        columns = list(stored.columns)
    return columns if (table.stored_name, tuple(columns)) != (stored.name, stored.columns) else None


def _as_stored(column: Column, stored: ColumnDef) -> Column:
    column = replace(column, name=stored.name)
    if column.oid not in STRINGS:
        return column
    if not stored.declared.lower().startswith(("varchar", "character varying")):
        return replace(column, oid=oids.TEXT, modifier=-1)
    modifier = stored.max_length + oids.HEADER if stored.max_length else -1
    return replace(column, oid=oids.VARCHAR, modifier=modifier)
