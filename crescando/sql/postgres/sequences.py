"""Binds the functions on sequences, their use in FROM, and the names in their DDL."""

from crescando.catalog.names import SEQUENCE_ENTRY, namespace_of
from crescando.catalog.sequences import FUNCTIONS, find_sequence, owned_by
from crescando.compute.functions.formatting import quote_ident
from crescando.errors import PostgresError
from crescando.sql.postgres.expressions import ScalarBinder
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.overloads import missing
from crescando.sql.postgres.resolver import Resolver, missing_column
from crescando.sql.postgres.shared_draws import SERIAL_SEQUENCE
from crescando.sql.postgres.types import BOOL, INT8, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import Value, cast, converted, named, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, function, identifier, literal

_REGCLASS = Type("regclass")


def sequence_named(names: Resolver, string: str) -> str:
    """Return the stored name of the sequence that a string names."""
    if (found := names.required(Name.parse(string))).kind != "sequence":
        raise PostgresError("42809", f'"{found.local_name}" is not a sequence')
    return found.stored_name


def serial_sequence(names: Resolver, table: str, column: str) -> str | None:
    """Return the qualified name of the sequence that a column owns."""
    found = names.required(Name.parse(table))
    if column not in found.column_names:
        raise missing_column(column, found, found.local_name)
    for name in owned_by(found, found.column(column))[:1]:
        return ".".join(map(quote_ident, (found.namespace.schema, name.removeprefix(found.namespace.prefix))))
    return None


def bind_call(binder: ScalarBinder, node: Node) -> Value:
    """Bind a call of one of `SEQUENCE_FUNCTIONS`, or of `SERIAL_SEQUENCE`."""
    name, nodes = node.this, node.expressions
    if len(nodes) not in FUNCTIONS.get(name, (2,)):
        raise missing(name, binder.listed(nodes))
    if name == SERIAL_SEQUENCE:
        strings = (scalar(converted(each, TEXT)).node for each in binder.listed(nodes))
        return Value(function("serial_sequence", *strings), TEXT, name)
    arguments = [_sequence(binder, each, name) for each in nodes[:1]]
    for value, kind in zip(given := binder.listed(nodes[1:]), (INT8, BOOL), strict=False):
        if value.type not in (UNKNOWN, kind) and not (kind == INT8 and value.type.is_integer):
            raise missing(name, [Value.of(_REGCLASS), *given])
        arguments.append(scalar(converted(value, kind)).node)
    return Value(Node("function", node.start, this=name, expressions=arguments), INT8, name)


def _sequence(binder: ScalarBinder, node: Node, caller: str) -> Node:
    """Return the expression for a stored name. A constant is resolved now, so stored SQL follows a rename."""
    node = _without_casts(node)
    if node.key == "string" and not node.value.isdecimal():
        return literal(sequence_named(binder.names, node.value))
    if binder.inputs.is_stored:
        raise unsupported("a computed name of a sequence in a definition", "Write the name as a literal.")
    value = binder.expression(node)
    if node.key == "string" or value.type.is_integer or value.type.name in ("oid", "regclass"):
        value = named(converted(value, _REGCLASS))
    elif value.type.category in ("string", "unknown"):
        value = converted(value, TEXT)
    else:
        raise missing(caller, [value])
    return function("sequence_named", scalar(value).node)


def _without_casts(name: Node) -> Node:
    while (name := name.unnest()).key == "cast" and name.args["to"].value in (TEXT, _REGCLASS):
        name = name.this
    return name


def missing_sequence(default: Node, table: str, names: Resolver) -> str:
    """Return the name in a default ``nextval('name')`` if the table's schema could have it, but lacks it."""
    call = default.unnest()
    if call.key != "function" or call.this != "nextval" or len(call.expressions) != 1:
        return ""
    if (string := _without_casts(call.expressions[0])).key != "string" or string.value.isdecimal():
        return ""
    name, own = Name.parse(string.value), namespace_of(table, names.schemas)
    if names.relation(name) or (name.schema and names.path.namespace(name.schema) != own):
        return ""
    names.stored(own, name.local)  # It refuses a reserved name.
    return name.local


def sequence_row(name: str) -> tuple[Node, list[Value]]:
    """Return the item of FROM for a sequence, and its columns."""
    columns = [
        Value(function("sequence_last_value", literal(name)), INT8, "last_value"),
        Value(cast(literal(0), INT8).node, INT8, "log_cnt"),
        Value(function("sequence_is_called", literal(name)), BOOL, "is_called"),
    ]
    outputs = [Node("alias", this=each.node, alias=identifier(each.name)) for each in columns]
    return Node("subquery", this=Node("select", expressions=outputs)), [
        Value.of(x.type, x.name) for x in columns
    ]


def bind_sequence_names(node: Node, names: Resolver) -> None:
    """Apply to any DDL statement the rule that sequences, tables and views share their names."""
    verb, _, kind = node.key.partition(" ")
    if kind == "sequence" and (owner := node.value.get("owner")):
        database, schema, table, column = ["", "", *owner][-4:]
        node.value["owner"] = names.required(Name(table, schema, database)).name, column
    if kind not in ("table", "view") and verb != "truncate":
        return

    def is_sequence(name: str) -> bool:
        return name not in names.schemas and find_sequence(names.schemas, name) is not None

    if node.key == "alter table" and is_sequence(node.name):
        node.key, node.value = "alter sequence", {}
        return
    new = [node.name] if verb == "create" else [x.text("to") for x in node.expressions if x.key == "rename"]
    for name in filter(is_sequence, new):
        if not node.args.get("may_exist"):
            raise PostgresError("42P07", f'relation "{name}" already exists')
        node.key = "owner"  # It has no effect.
    for each in node.expressions if verb in ("drop", "truncate") else ():
        is_skipped = node.args.get("may_be_missing") and SEQUENCE_ENTRY + each.name not in names.schemas
        if is_sequence(each.name) and not is_skipped:
            raise PostgresError(
                "42809", f'"{each.name}" is not a {kind or "table"}', hint="Use DROP SEQUENCE."
            )
