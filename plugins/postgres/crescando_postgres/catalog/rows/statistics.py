"""The statistics views. The store counts rows, but not scans, writes or blocks, so those are NULL."""

from collections.abc import Iterator

from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of


def _named(entry: Entry) -> Row:
    return {"relid": entry.oid, "schemaname": entry.schema, "relname": entry.name}


@rows_of("pg_stat_all_tables pg_stat_user_tables pg_statio_all_tables pg_statio_user_tables", "entry")
def _tables(entry: Entry) -> Iterator[Row]:
    if entry.kind == "table":
        yield _named(entry) | {"n_live_tup": lambda session: session.sizes.rows(entry.table)}


@rows_of("pg_stat_all_tables pg_stat_sys_tables pg_statio_all_tables pg_statio_sys_tables", "constant")
def _system_tables() -> Iterator[Row]:
    for each in RELATIONS.values():
        if each.kind == "r":
            yield {"relid": each.oid, "schemaname": each.namespace, "relname": each.name}


@rows_of("pg_stat_all_indexes pg_stat_user_indexes pg_statio_all_indexes pg_statio_user_indexes", "entry")
def _indexes(entry: Entry) -> Iterator[Row]:
    return (_named(entry) | {"indexrelid": oid, "indexrelname": x.name} for oid, x in entry.each("index"))


@rows_of("pg_statio_all_sequences pg_statio_user_sequences", "entry")
def _sequences(entry: Entry) -> Iterator[Row]:
    return (_named(entry) | {"relid": oid, "relname": x.local_name} for oid, x in entry.each("sequence"))
