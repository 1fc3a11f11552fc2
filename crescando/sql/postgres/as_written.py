"""Compares, stores and returns strings as written in the columns that do not enforce their declared type.

Releases up to 0.8.0 created ``uuid``, ``json``, ``char(n)`` and ``varchar(n)`` columns that hold any string.
If a key is stored as ``'A0EEBC999C0B4EF8BB6D6BB9BD380A11'``, reading that constant as a ``uuid`` would give
``'a0eebc99-9c0b-…'``, which finds no row. An embedded session therefore reads it as ``text``. The server
does not, since its clients have always relied on the normal form.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache

from msgspec.structs import replace

from crescando.schema import ColumnDef, TableSchema, sources_of
from crescando.sql.postgres.bound_values import Inputs, Value
from crescando.sql.postgres.types import BPCHAR, TEXT, UNKNOWN, Type, type_of

_NORMALISED = ("uuid", "json", "jsonb", "bpchar")


def unnormalised_types(relation: TableSchema, schemas: Mapping[str, TableSchema]) -> set[Type]:
    """Return the types that a table, or one under a view, declares but does not normalise."""
    types = {type_of(each).base for each in relation.columns if _is_unnormalised(each)}
    if not (types and relation.view):
        return set() if relation.followed else types
    tables = (schemas[name] for name in sources_of(schemas, [relation]) if not schemas[name].view)
    return {kind for table in tables for kind in unnormalised_types(table, schemas)}


def _is_unnormalised(column: ColumnDef) -> bool:
    return bool(column.declared) and not column.is_normalised and type_of(column).name in _NORMALISED


@lru_cache(maxsize=256)
def without_padding(relation: TableSchema) -> TableSchema:
    """Return a table or view with ``text`` or ``varchar`` in place of its unnormalised ``char(n)``."""
    columns = (
        replace(each, declared="") if _is_unnormalised(each) and type_of(each).name == BPCHAR.name else each
        for each in relation.columns
    )
    return replace(relation, columns=tuple(columns))


def operands(values: Sequence[Value]) -> Sequence[Value]:
    """Give a column the type ``text`` if it may be unnormalised, and is compared with untyped constants.

    The test is by type, because a subquery or view does not show which column it passes on. If the column is
    normalised after all, the store's binder normalises the constants.
    """
    inputs = next(filter(None, map(_inputs_of_constant, values)), None)
    if not (inputs and (types := inputs.unnormalised_types)):
        return values
    columns = [each for each in values if not (each.is_null or _inputs_of_constant(each))]
    if not all(x.type in types and x.node.key == "column" for x in columns):
        return values
    return [replace(each, type=_text_for(each.type)) if each in columns else each for each in values]


def _inputs_of_constant(value: Value) -> Inputs | None:
    """Return the inputs of an untyped literal or parameter. An earlier use can have made the latter text."""
    if value.parameter and value.type.element in (UNKNOWN, TEXT):
        return value.parameter[0]
    return value.literal.inputs if value.literal and value.type == UNKNOWN else None


def assigned_type(value: Value, column: ColumnDef) -> Type:
    """Return the type to which an embedded session converts a value for a column."""
    kind = type_of(column)
    has_limit = column.is_normalised if kind.is_array else column.max_length
    takes_any_string = _is_unnormalised(column) or (kind.name == "varchar" and not has_limit)
    is_string = value.type.element.category in ("unknown", "string")
    return _text_for(kind) if is_string and takes_any_string else kind


def _text_for(kind: Type) -> Type:
    return TEXT.array if kind.is_array else TEXT
