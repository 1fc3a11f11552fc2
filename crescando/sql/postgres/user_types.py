"""Resolves the names of enums and domains, and binds casts to them."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from msgspec.structs import replace

from crescando.catalog.user_types import OIDS, Domain
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.meanings import MONEY
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.postgres.types import Type, type_of
from crescando.sql.postgres.values import NULL, Value, explicitly, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, connected, function, literal

if TYPE_CHECKING:
    from crescando.sql.postgres.defaults import parse_stored
else:
    lazy_import(globals(), "crescando.sql.postgres.defaults", "parse_stored")


class Lookup(Protocol):
    """The catalog of a binder, and the entries on which its result depends."""

    schemas: Mapping[str, TableSchema]
    used: dict[str, TableSchema | None]


def column_of(node: Node, binder: Lookup) -> ColumnDef:
    """Return a column, without a name, of the enum or domain that a ``type`` node names."""
    names, name, position = Resolver(binder.schemas, binder.used), Name.of(node), node.start + 1
    entry = names.type(name)
    if entry is None or not entry.defined_type:
        if entry:
            raise unsupported(f'the row type "{name}"', position=position)
        if name.local == MONEY and name.schema in ("", *SYSTEM_SCHEMAS):
            raise unsupported(f'the type "{MONEY}"', position=position)
        if name.schema in names.source_schemas("type", name.local):
            message, hint = f'the source\'s type "{name}" has not arrived', "Cast the value to text instead."
            raise PostgresError("42704", message, hint=hint, position=position)
        if name.schema:
            names.namespace(name.schema, position)
        raise PostgresError("42704", f'type "{name}" does not exist', position=position)
    if node.args["is_sized"]:
        raise PostgresError("42601", f'type modifier is not allowed for type "{name}"', position=position)
    column = replace(entry.columns[0], name="", id=-1)
    if not node.args["is_array"]:
        return column
    if column.domain:
        raise unsupported("an array of a domain", "Use an array of its base type.", position)
    return replace(column, type=type_of(column).array.data_type)


def declared_parameters(oids: Sequence[int], binder: Lookup) -> dict[int, Type]:
    """Return the parameters that a client has declared as enums or arrays of them, by index."""
    found = {}
    for index, oid in enumerate(oids):
        for entry in binder.schemas.values() if oid in OIDS else ():
            if (own := entry.defined_type) and own.oid == oid & ~1 and not isinstance(own, Domain):
                binder.used[entry.name] = entry
                found[index] = type_of(entry.columns[0])._replace(is_array=oid != own.oid)
    return found


def names_unread_type(used: Mapping[str, TableSchema | None]) -> bool:
    """Return whether a statement names a type that none of its tables has, and so cannot notice a change."""
    types = {each.defined_type for each in used.values() if each and each.defined_type}
    return bool(types and types.difference(*(x.used_types for x in used.values() if x and not x.view)))


def cast_to_defined(value: Value, target: Node, binder: Lookup) -> Value:
    """Bind a cast to an enum or a domain. A value of a domain has the base type."""
    column, is_weak = column_of(target, binder), value.is_name_weak or not value.name
    result = explicitly(value, type_of(column))
    if (domain := column.domain) and (domain.checks or not domain.nullable):
        result = _checked(scalar(result), domain)
    return replace(result, name=target.this if is_weak else value.name, is_name_weak=is_weak, literal=None)


def _checked(value: Value, domain: Domain) -> Value:
    tests = [_applied(parse_stored(each.expression), value.node) for each in domain.checks]
    is_missing = literal(False) if domain.nullable else Node("is", this=value.node, expression=NULL.node)
    test = function("domain_accepts", is_missing, connected("and", tests or [literal(True)]))
    return Value(Node("case", ifs=[Node("if", this=test, true=value.node)]), value.type)


def _applied(check: Node, value: Node) -> Node:
    """Return a check with an expression in place of its column."""
    for node in list(check.walk()):
        node.start = -1
        if node.key == "column":
            node.key, node.args = "paren", {"this": value}
    return check
