"""Decide whether the store evaluates the bounds of a partition exactly as the source does.

Only the listed types, expressions and collations are accepted. For any other key, the view of a partition is
refused, and its removal causes a new copy of the table.
"""

from crescando.catalog.datatypes.collations import collation_named, doubt_about
from crescando_postgres.follow.definitions.publication import Column, KeyPart, Table
from crescando_postgres.follow.schema.mapping import Mapper

_TYPES = frozenset(
    (
        *("bool", "int2", "int4", "int8", "numeric", "text", "varchar", "bpchar", "bytea", "uuid"),
        *("date", "time", "timestamp", "timestamptz", "anyenum"),
    )
)

_NODES = frozenset(("VAR", "CONST", "FUNCEXPR", "OPEXPR", "RELABELTYPE"))

_FUNCTIONS = frozenset(
    (
        *(f"int{size}{name}" for size in (2, 4, 8, 84) for name in ("pl", "mi", "mul", "div", "mod")),
        *("int2abs", "int4abs", "int8abs", "int48", "i2toi4", "text_left", "text_right", "text_substr"),
        *("timestamp_date", "timestamp_trunc", "extract_date", "extract_timestamp"),
    )
)
"""By their names in ``pg_proc.prosrc``. None depends on a locale or a time zone."""

_CASE_FUNCTIONS = frozenset(("lower", "upper"))


def doubtful_partitions(table: Table) -> set[int]:
    """Return the partitions, at any depth, whose views may select other rows than the source has in them.

    A statement is refused anyway if this host lacks a column's collation or has other rules.
    """
    return {oid for part in table.key_parts if not _is_known(part, table) for oid in part.partitions}


def exact_partitions(table: Table, mapper: Mapper) -> tuple[int, ...]:
    """Return the partitions, at any depth, whose bounds may decide which rows are deleted."""
    inexact = {
        oid for part in table.key_parts if not _is_exact(part, table, mapper) for oid in part.partitions
    }
    return tuple(oid for oid, _ in table.files if oid not in inexact)


def _columns(part: KeyPart, table: Table) -> list[Column]:
    return [each for each in table.columns if each.name in part.columns]


def _is_known(part: KeyPart, table: Table) -> bool:
    columns = _columns(part, table)
    return (
        part.compared_type in _TYPES
        and part.has_known_collation
        and _NODES.issuperset(part.nodes)
        and (_FUNCTIONS | _CASE_FUNCTIONS).issuperset(part.functions)
        and len(columns) == len(part.columns)
        and all(not each.base.n_arrays and (each.base.enum or each.base.name in _TYPES) for each in columns)
    )


def _is_exact(part: KeyPart, table: Table, mapper: Mapper) -> bool:
    """Agreement on a sample does not prove that a locale has the source's rules, so none may matter."""
    if not _is_known(part, table) or not _FUNCTIONS.issuperset(part.functions):
        return False
    for column in _columns(part, table):
        if mapper.is_converted(table, column):
            return False
        if column.collation and not column.collation.is_deterministic:
            return False
        if part.is_ordered_by_locale:
            name = mapper.collations.name(column.collation or table.collation)
            rules = collation_named(name)
            if rules is None or rules.key is not None or doubt_about(name):
                return False
    return True
