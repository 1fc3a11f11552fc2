"""The rows that describe indexes, their access methods and their operator classes."""

from collections.abc import Iterator
from functools import partial

from crescando.catalog.constraints import Index, Unique
from crescando.errors import CrescandoError
from crescando.sql.clock import Clock
from crescando.sql.postgres.reflection import Definitions
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.search_path import SearchPath
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import OWNER_OID, SYSTEM_OID, TYPES, Type
from crescando_postgres.catalog.entries import Entry, index_of
from crescando_postgres.catalog.introspection import expression_reference, index_definition
from crescando_postgres.catalog.lookup import Lookup
from crescando_postgres.catalog.relations import Row, rows_of
from crescando_postgres.catalog.rows.classes import attribute_row, class_row
from crescando_postgres.catalog.rows.types import type_with
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.types import ResultField, field_of

_SCALARS = """int2 int4 int8 numeric float4 float8 date timestamp timestamptz time interval inet
    text bpchar uuid bytea"""
_ORDERED = {f"{x.removeprefix('any')}_ops": x for x in f"{_SCALARS} bool jsonb anyarray anyenum".split()}
_ORDERED |= dict.fromkeys(("varchar_ops", "text_pattern_ops", "varchar_pattern_ops"), "text")
_ORDERED |= {"bpchar_pattern_ops": "bpchar", "cidr_ops": "inet"}
_INPUTS = {
    "btree": _ORDERED,
    "hash": _ORDERED,
    "gin": {"array_ops": "anyarray", "jsonb_ops": "jsonb", "jsonb_path_ops": "jsonb"},
    "gist": {"inet_ops": "inet"},
    "spgist": {"inet_ops": "inet", "text_ops": "text"},
    "brin": {f"{each}_minmax_ops": each for each in _SCALARS.split()},
}
"""The input type of each operator class, by access method. The first class of a type is its default."""

_CLASSES = {key: oid for oid, key in enumerate(((x, y) for x in _INPUTS for y in _INPUTS[x]), 11_000)}
_DEFAULTS = {(x, _INPUTS[x][y]): oid for (x, y), oid in reversed(_CLASSES.items())}


@rows_of("pg_am", "constant")
def _methods() -> Iterator[Row]:
    return (
        {"oid": y, "amname": x, "amtype": "i" if x in _INPUTS else "t"} for x, y in builtin.METHODS.items()
    )


@rows_of("pg_opclass", "constant")
def _operator_classes() -> Iterator[Row]:
    for (method, name), oid in _CLASSES.items():
        kind = _INPUTS[method][name]
        row = {"oid": oid, "opcmethod": builtin.METHODS[method], "opcname": name, "opcnamespace": SYSTEM_OID}
        yield row | {
            "opcowner": OWNER_OID,
            "opcintype": TYPES[kind].oid,
            "opcdefault": _DEFAULTS[method, kind] == oid,
        }


def _operator_class(index: Index, position: int, kind: Type) -> int:
    method = index.method or "btree"
    name = (
        "anyarray"
        if kind.is_array
        else {"": "anyenum", "varchar": "text", "cidr": "inet"}.get(kind.name, kind.name)
    )
    declared = index.classes[position] if index.classes else ""
    return _CLASSES.get((method, declared)) or _DEFAULTS.get((method, name), 0)


def _expression_field(entry: Entry, snapshot: Snapshot, sql: str) -> ResultField:
    """Return the name and type of a key by binding it. Old releases could record one that has none."""
    namespace = entry.table.namespace
    path = SearchPath(namespace.database, temporary=namespace.schema * namespace.is_temporary)
    name = Lookup(snapshot, path, {}).entry_name
    try:
        key = Definitions(snapshot.schemas, name).expression(entry.table, sql)
        query = f"SELECT {key} FROM {name(entry.table)}"
        field: ResultField = (
            Clock(path=path).run(PostgresTranslator().translate, query, snapshot.schemas, ()).outputs[0]
        )
    except CrescandoError:
        return ResultField("expr", TYPES["unknown"].oid)
    return field._replace(name="expr") if field.name == "?column?" else field


def _fields(entry: Entry, snapshot: Snapshot, index: Index) -> list[ResultField]:
    """Describe the keys, and then the included columns."""
    return [
        field_of(entry.table.column(name)) if name else _expression_field(entry, snapshot, sql)
        for name, sql in zip(index.key_columns + index.included, index.keys + index.included, strict=True)
    ]


@rows_of("pg_class", "entry")
def _classes(entry: Entry) -> Iterator[Row]:
    for oid, each in entry.each("index"):
        row = class_row(entry, oid, each.name, "i", len(index_of(each).elements) + len(each.included))
        yield row | {"relam": builtin.METHODS.get(each.method, builtin.METHODS["btree"])}


@rows_of("pg_attribute", "typed entry")
def _columns(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    for oid, each in entry.each("index"):
        for number, field in enumerate(_fields(entry, snapshot, index_of(each)), 1):
            row = attribute_row(oid, number, field.name, type_with(field.oid))
            yield row | {"atttypmod": field.typmod}


@rows_of("pg_index", "typed entry")
def _indexes(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    definitions = Definitions({}, str)  # The options need no names.
    for oid, each in entry.each("index"):
        index, is_unique = index_of(each), isinstance(each, Unique)
        kinds = [type_with(x.oid) for x in _fields(entry, snapshot, index)[: len(index.elements)]]
        yield {
            "indexrelid": oid,
            "indrelid": entry.oid,
            "indnatts": len(kinds) + len(index.included),
            "indnkeyatts": len(kinds),
            "indisunique": is_unique,
            "indnullsnotdistinct": is_unique and not each.are_nulls_distinct,
            "indisprimary": each.name == entry.table.key_name,
            "indimmediate": not (is_unique and each.is_deferrable),
            "indisvalid": True,
            "indisready": True,
            "indislive": True,
            "indkey": [entry.numbers.get(name, 0) for name in (*index.key_columns, *index.included)],
            "indcollation": [kind.collation for kind in kinds],
            "indclass": [_operator_class(index, n, kind) for n, kind in enumerate(kinds)],
            "indoption": definitions.index_options(entry.table, index),
            "indexprs": None if all(index.key_columns) else expression_reference(oid, "KEYS"),
            "indpred": expression_reference(oid) if index.where else None,
        }


@rows_of("pg_indexes", "entry")
def _summaries(entry: Entry) -> Iterator[Row]:
    for oid, each in entry.each("index"):
        row = {"schemaname": entry.schema, "tablename": entry.name, "indexname": each.name}
        yield row | {"indexdef": partial(index_definition, oid=oid)}
