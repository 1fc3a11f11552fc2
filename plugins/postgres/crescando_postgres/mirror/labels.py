"""Rename labels of an enum in its type, in the views that name them, and in the rows of followed tables."""

from msgspec.structs import replace

from crescando.catalog.user_types import EnumType
from crescando.client.execution.dispatcher import Catalog
from crescando.client.transactions.buffer.layout import condition, layout_of
from crescando.compute.statement.functions import OPERATORS
from crescando.compute.statement.shape import Apply, Assignment, Kind, Parameter, Term
from crescando.errors import RefusedError
from crescando.query.ddl.user_types import with_type_replaced
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema
from crescando.types import FULL_RING
from crescando_postgres.mirror.entries import Change
from crescando_postgres.mirror.link import Link


def relabelling(
    link: Link, catalog: Catalog, mirror: str, old: EnumType, label: str, new_label: str
) -> Change:
    """Return the change for one label. Raises `RefusedError` unless the mirror can make it by itself."""
    if label not in old.ranks or new_label in old.ranks:
        raise RefusedError(f"enum {old.name!r} has other labels than its source had")
    new = replace(old, labels=tuple(new_label if each == label else each for each in old.labels))
    users = [each for each in catalog.values() if old in each.used_types]
    writes: list[Request] = []
    for table in (each for each in users if each.kind == "table"):
        if table.followed != mirror:
            raise RefusedError(f"table {table.name!r} also uses enum {old.name!r}")
        writes += (_update(link, table, x.name, old, new, label) for x in table.columns if x.enum == old)
    after = with_type_replaced(catalog, old, new)
    return Change([after[each.name] for each in users], writes=writes)


def _update(link: Link, table: TableSchema, name: str, old: EnumType, new: EnumType, label: str) -> Request:
    if name in table.key_columns:
        raise RefusedError(f"enum {old.name!r} is part of the key of table {table.name!r}")
    layout = layout_of(link.dispatcher, table)
    stored = layout.refs[table.column_names.index(name)]
    before, after, wanted = (Parameter(index, DataType.STRING) for index in range(3))
    value = _call("enum_label", _call("enum_rank", stored, before), after)
    assignments = (Assignment(table.column(name).id, value),)
    parameters: tuple[str, ...] = old.argument, new.argument
    where = None
    if stored.type is DataType.STRING:  # All arrays are rewritten.
        where, parameters = condition("=", stored, wanted), (*parameters, label)
    shape = layout.shape(Kind.UPDATE, where, assignments=assignments)
    return Request(shape, parameters, (FULL_RING,), schema=table)


def _call(operator: str, *arguments: Term) -> Apply:
    return Apply(operator, arguments, OPERATORS[operator].typing(operator, [x.type for x in arguments]))
