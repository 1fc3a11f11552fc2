"""Binds the statements that define tables, indexes and views."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, dependent_views, sources_of
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.parser.namespaces import OWN_ROLES
from crescando.sql.postgres import frame_types, like
from crescando.sql.postgres.alter import bind_alteration
from crescando.sql.postgres.bound_values import Strength
from crescando.sql.postgres.comments import bind_comment
from crescando.sql.postgres.ddl_names import bind_schema_definition, resolve_names
from crescando.sql.postgres.deferral import deferring
from crescando.sql.postgres.deparse import record_query, recorded
from crescando.sql.postgres.elements import bind_element, stored
from crescando.sql.postgres.literals import cast_node, unsupported
from crescando.sql.postgres.meanings import is_record, source_type
from crescando.sql.postgres.reader import built_in_column_type, column_type_of, declared_of
from crescando.sql.postgres.resolver import missing_column
from crescando.sql.postgres.scope import (
    Scope,
    columns_of,
    is_column,
    numbered,
    position_of,
    selected_from,
    stored_sql,
)
from crescando.sql.postgres.sequences import bind_sequence_names
from crescando.sql.postgres.sources import renamed
from crescando.sql.postgres.stages import with_copies_marked
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.type_ddl import bind_type_definition, require_no_type
from crescando.sql.postgres.types import FLOAT4, INT8, NUMERIC, TEXT, VARDECIMAL, Type, type_of
from crescando.sql.postgres.user_types import column_of
from crescando.sql.postgres.values import Value, assigned, cast, converted, named, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, binary, identifier, literal


def bind_definition(node: Node, binder: StatementBinder) -> None:
    """Replace the expressions and the query of a statement by their bound forms, in place."""
    binder.inputs.is_stored = True
    if node.key == "create view" and _reads_temporary(node.expression, binder):
        node.args["is_temporary"] = True
    if not binder.system:
        _require_own_role(node.text("new_owner"), binder)
    if node.key == "drop index" and node.args["table"]:
        _qualify_indexes(node, binder)
    resolve_names(node, binder.names)
    bind_sequence_names(node, binder.names)
    for each in list(node.walk()):
        if each.key == "column type" and each.this:
            kind = each.args.pop("this")
            is_defined = kind.args["is_defined"]
            each.value = column_of(kind, binder) if is_defined else built_in_column_type(kind).value
    if node.key in ("create table", "create view"):
        require_no_type(node.name, binder)
    match node.key:
        case key if key.endswith(" schema"):
            bind_schema_definition(node, binder.names)
        case key if key.endswith((" type", " domain")):
            bind_type_definition(node, binder)
        case "create table" if node.expression:
            _bind_copy(node, binder)
        case "create table":
            elements = (like.expanded(x, binder.names) if x.key == "like" else [x] for x in node.expressions)
            node.args["expressions"] = [each for group in elements for each in group]
            columns = (each for each in node.expressions if each.key == "add column")
            binder.scope.add(node.name, [Value.of(type_of(x.args["to"].value), x.name) for x in columns])
            for each in node.expressions:
                bind_element(each, node.name, binder)
        case "create index":
            _bind_index(node, binder)
        case "create view":
            _bind_view(node, binder)
        case "alter table" | "alter view" if [each.value for each in node.expressions] == ["owner to"]:
            if not node.args["may_be_missing"]:
                binder.schema_of(node.name, position_of(node.this))
            node.key = "owner"  # pg_dump also writes ALTER TABLE for a view.
        case "alter table":
            bind_alteration(node, binder)
        case "create extension" if "schema" in node.args:
            binder.names.namespace(node.text("schema"))
        case "comment":
            bind_comment(node, binder.names)
        case "analyze" | "vacuum":
            for each in node.expressions:
                _require_analyzed(each, binder)
    node.args["originals"] = tuple(binder.inputs.originals)


def _require_own_role(owner: str, binder: StatementBinder) -> None:
    """Refuse OWNER TO and AUTHORIZATION in an embedded session, which has no roles but its own."""
    if owner and owner not in (*OWN_ROLES, binder.names.path.user):
        message = f'role "{owner}" does not exist outside the PostgreSQL server'
        raise PostgresError("42704", message, hint="Omit the owner, or send the statement to the server.")


def _qualify_indexes(node: Node, binder: StatementBinder) -> None:
    """Look for the indexes of DROP INDEX ... ON in the schema of their table, as the privilege check does."""
    schema = binder.names.required(Name.of(node.args["table"])).namespace.schema
    for each in node.expressions:
        if each.db and binder.names.path.namespace(each.db).schema != schema:
            raise PostgresError("42809", f'index "{Name.of(each)}" is not in the schema of its table')
        each.args["db"] = schema


def _bind_index(node: Node, binder: StatementBinder) -> None:
    binder.scope.add(node.name, columns_of(binder.schema_of(node.name, position_of(node.this))))
    for key in node.expressions:
        value = scalar(binder.expression(key.this))
        key.args["label"] = "expr" if value.name in ("", "?column?") else value.name
        key.args["this"] = (
            identifier(value.name)
            if is_column(value)
            else recorded(binder, key.this, stored(value.node, "({})"))
        )
    if where := node.args["where"]:
        node.args["where"] = recorded(binder, where, stored(binder.condition(where, "WHERE")))


def _require_analyzed(table: Node, binder: StatementBinder) -> None:
    names, written = binder.names, Name.of(table)
    if table.db in SYSTEM_SCHEMAS or (table.name.startswith("pg_") and not names.relation(written)):
        return
    schema = names.required(written)
    table.args["stored"] = schema.name
    for name in (each.name for each in table.columns):
        if name not in schema.column_names:
            raise missing_column(name, schema, table.name)


def _stored_query(
    node: Node,
    binder: StatementBinder,
    replaced: Sequence[ColumnDef] = (),
    *,
    has_users: bool = False,
    typed: Mapping[int, Type] | None = None,
) -> tuple[Node, list[Value]]:
    """Bind a query whose outputs become columns. The store would give a computed number 64 bits."""

    def convert(index: int, value: Value) -> Value:
        value = named(value)
        if typed and index in typed:
            return assigned(value, typed[index], value.name)
        if value.type.fields is not None:
            raise unsupported(f'a row as the value of the column "{value.name}"', "Convert it to JSON.")
        if index < len(replaced) and _was_stored_as(value, replaced[index]):
            return cast(value.node, type_of(replaced[index]))
        if value.type.name == "numeric" and not value.type.is_array:
            # pg_dump can declare a view as a row of NULLs, and replace it when other views use it.
            old = type_of(replaced[index]) if index < len(replaced) else None
            if old and old.name == "numeric" and not old.is_array and value.is_null:
                return replace(value, node=cast_node(value.node, replaced[index].type))
            if old is None and value.is_null and not value.type.length:
                return cast(value.node, VARDECIMAL)
            is_widened = 0 < value.type.length < DIGITS_MAX and old == value.type._replace(length=DIGITS_MAX)
            if old and (is_widened or (has_users and old == VARDECIMAL)):
                return cast(value.node, old)
        if has_users and index < len(replaced) and (kept := _in_narrow_column(value, replaced[index])):
            return kept
        if value.type.category == "array" and value.type.is_stored_as_string:
            raise unsupported(f"a column of type {value.type}", "Cast it to text.")
        if value.type.name in ("name", "char"):
            return converted(value, TEXT.array if value.type.is_array else TEXT)
        is_stored = is_column(value) and any(value.origin)
        return cast(value.node, value.type) if _is_narrow(value.type) and not is_stored else value

    query = binder.query(node)
    if not query.outputs:
        raise unsupported("a table or view without columns", "Select at least one column.")
    return query.converted(convert)


def _is_narrow(kind: Type) -> bool:
    return kind == FLOAT4 or (kind.is_integer and kind != INT8)


def _was_stored_as(value: Value, column: ColumnDef) -> bool:
    """Return whether a view of an earlier release has this type for such an output, which it must keep."""
    if column.declared or any(value.origin) or value.type.category != "number":
        return False
    if value.type.name == "numeric":
        return not value.type.length and column.type is DataType.FLOAT64
    widest = DataType.INT64 if value.type.is_integer else DataType.FLOAT64
    return _is_narrow(value.type) and column.type is widest


def _in_narrow_column(value: Value, column: ColumnDef) -> Value | None:
    """Keep a computed numeric in the 18 digits of an earlier release, on which other views depend."""
    if column.declared or column.type.precision != DIGITS_MAX or value.type not in (NUMERIC, VARDECIMAL):
        return None
    # A value with further fractional digits must overflow instead of being rounded.
    wide, kind = converted(value, VARDECIMAL).node, type_of(column)
    is_rounded = binary(wide, "<>", cast(wide, kind).node)
    too_large = cast(literal(10**DIGITS_MAX), VARDECIMAL).node
    return cast(Node("case", ifs=[Node("if", this=is_rounded, true=too_large)], default=wide), kind)


def _bind_copy(node: Node, binder: StatementBinder) -> None:
    """Bind CREATE TABLE AS. Unlike in PostgreSQL, its list can also have types and constraints."""
    declared = [each for each in node.expressions if each.key == "add column"]
    typed = {n: type_of(each.args["to"].value) for n, each in enumerate(declared) if "to" in each.args}
    query, outputs = _stored_query(node.expression, binder, typed=typed)
    if node.args["is_empty"]:
        query = selected_from(query, numbered(outputs), numbered(outputs))
        query.args["limit"] = Node("limit", expression=literal(0))
    # Earlier releases could declare a length without enforcing it, so such values may exceed it.
    used = list(filter(None, binder.used.values()))
    tables = [*used, *map(binder.schemas.__getitem__, sources_of(binder.schemas, used))]
    unenforced = {type_of(x) for table in tables if not table.view for x in table.columns if not x.max_length}
    unchecked = {
        type_of(x) for table in tables if not table.view for x in table.columns if not x.is_normalised
    }
    columns, visible = list[Node](), list[Value]()
    for index, each in enumerate(renamed(outputs, [each.name for each in declared])):
        columns.append(declared[index] if index in typed else Node("add column", this=identifier(each.name)))
        visible.append(Value.of(typed.get(index, each.type), each.name))
        if index not in typed and (
            each.type.is_stored_as_string
            or each.type.enum
            or each.type.name == "numeric"
            or each.type.is_integer  # The store can compute it in another integer type.
            or declared_of(each.type)
        ):
            drops_length = each.type.only_pads and each.type not in unenforced
            columns[-1].args["to"] = kind = column_type_of(each.type.base if drops_length else each.type)
            if each.type in unenforced:
                kind.value = replace(kind.value, max_length=0)
            if each.type in unchecked:  # The source may hold values that the type rejects.
                kind.value = replace(kind.value, is_normalised=False)
    binder.scope = Scope()
    binder.scope.add(node.name, visible)
    for element in node.expressions:
        if any(part.key == "placeholder" for part in element.walk()):
            raise unsupported("a parameter in a column or constraint", "Write the value.")
        bind_element(element, node.name, binder)
    constraints = [each for each in node.expressions if each.key != "add column"]
    node.args.update(expression=query, expressions=columns + constraints)


def _reads_temporary(query: Node, binder: StatementBinder) -> bool:
    """Return whether a query uses a temporary object, which makes its view temporary too."""
    if not binder.names.path.temporary:
        return False
    trial = StatementBinder(binder.text, binder.schemas, (), binder.inputs.n_parameters, binder.system)
    trial.body = binder.body
    trial.query(query.copy())
    return any(each and each.namespace.is_temporary for each in trial.used.values())


@deferring("view")
def _bind_view(node: Node, binder: StatementBinder) -> None:
    # The query must not rely on NOT NULL, which can be dropped while the view exists.
    schemas = binder.schemas
    binder.schemas = {
        name: replace(schema, columns=tuple(replace(each, nullable=True) for each in schema.columns))
        for name, schema in schemas.items()
    }
    old = schemas.get(node.name)
    has_users = bool(dependent_views(schemas.values(), node.name))
    try:
        query, outputs = _stored_query(
            node.expression, binder, old.columns if old else (), has_users=has_users
        )
    finally:
        binder.schemas = schemas
        binder.used.update({name: schemas.get(name) for name in binder.used})
    columns = []
    for each in renamed(outputs, [each.name for each in node.columns]):
        if is_record(each):  # Its readers would sort it as a string.
            raise PostgresError("42P16", f'column "{each.name}" has pseudo-type record')
        kind = each.type
        columns.append(identifier(each.name))
        columns[-1].value = (
            "numeric" if kind == NUMERIC else "text" if kind == TEXT else declared_of(kind) or None
        )
        columns[-1].args["enum"] = kind.enum
        if binder.collation and (meaning := each.meaning):
            collation = meaning.collation if meaning.strength > Strength.DEFAULT else ""
            columns[-1].args.update(collation=collation, source_type=source_type(each))
    node.value = stored_sql(with_copies_marked(query))
    record_query(binder, node.expression)
    node.args.update(expression=query, columns=columns, view_options=frame_types.view_options(outputs))
