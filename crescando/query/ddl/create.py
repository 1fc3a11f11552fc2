"""CREATE TABLE."""

from collections.abc import Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from operator import attrgetter
from typing import Any

from msgspec import structs

from crescando.catalog.access import with_initial_access
from crescando.catalog.constraints import Constraint, ForeignKey, Unique
from crescando.catalog.names import marker_of
from crescando.catalog.namespaces import ON_COMMIT, located
from crescando.catalog.remarks import with_originals
from crescando.client.alteration.definitions import prepared_schema
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.execution.dispatcher import Catalog
from crescando.client.futures.procedures import finish_regardless
from crescando.client.locks.catalog import await_unlocked
from crescando.compute.statement.partitioner import with_fingerprint
from crescando.errors import CrescandoError, Refused, RefusedError, RowsRejectedError
from crescando.expressions.expression import Identifier, resolve
from crescando.query.bind.binder import bind
from crescando.query.bind.write_statements import bind_write
from crescando.query.ddl import changes
from crescando.query.ddl.elements import with_column, with_constraints
from crescando.query.ddl.placement import with_placement, with_stored_bounds
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.running import StatementRun, verified
from crescando.query.execute.steps import stream
from crescando.query.for_update.query import plan_row_source
from crescando.query.writes.insert import InsertPlan
from crescando.query.writes.subqueries import ROWS
from crescando.schema import (
    COLUMNS_MAX,
    ColumnDef,
    DataType,
    HashPartition,
    RangePartition,
    TableSchema,
)
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.constant import to_stored
from crescando.sql.tree import Node, Parsed, identifier


def create_table(run: StatementRun, context: PlanContext, params: ParamValues) -> None:
    """Execute CREATE TABLE. With AS, it starts the query, creates the table and then inserts the rows."""
    run.dispatcher.before_ddl(None)
    # Without its schema, the table would land in the default one. A role may read only what was authorized.
    role = CLOCK.get().path.role
    entries = {name: each for name, each in (run.planned_for or {}).items() if role or marker_of(name)}
    context, node = replace(context, catalog=verified(run.initial_catalog(), entries)), context.parsed.tree
    name = node.name
    if name in context.catalog:
        if node.args["may_exist"]:
            return
        raise RefusedError(Refused.TABLE_EXISTS(table=name))
    if node.expression is None:
        _create(run, context, name, None)
        return
    query = plan_row_source(context, bind(context.parsed, context.catalog, node.expression))
    with stream(query, run, params) as rows:
        _create(run, context, name, rows)


def _create(run: StatementRun, context: PlanContext, name: str, rows: AnswerStream | None) -> None:
    node, role = context.parsed.tree, CLOCK.get().path.role
    outputs = () if rows is None else rows.types
    schema = with_initial_access(_schema(node, name, outputs, context.catalog), context.catalog, role)
    for key in schema.enforced:
        if isinstance(key, ForeignKey) and key.table in context.catalog:
            run.dispatcher.before_ddl(key.table)  # The referenced table gets a new version.
            await_unlocked(context.catalog[key.table])
    _resolve_references(run, context.catalog, schema)
    run.check()
    if rows is not None:
        finish_regardless()  # A cancellation still ends the insertion, and drops the table.
    creation = run.dispatcher.backend.ddl.create_table(schema)
    try:
        # Even after the deadline, CREATE TABLE AS must learn whether there is an empty table to drop.
        (run if rows is None else StatementRun(run.dispatcher, run.dispatcher.timeout_s)).wait(creation)
    except RefusedError:
        if node.args["may_exist"] and name in run.catalog():
            return
        if schema.used_types or schema.namespace.prefix:
            verified(run.catalog(), run.planned_for)
        raise
    if rows is not None:
        run.n_created_rows = _fill(run, schema, rows)


def _schema(node: Node, name: str, outputs: Sequence[DataType], catalog: Catalog) -> TableSchema:
    """Return the new table. A column without a type gets that of its query's output."""
    columns = [each for each in node.expressions if each.key == "add column"]
    types = [
        x.args["to"].value if "to" in x.args else ColumnDef("", outputs[n]) for n, x in enumerate(columns)
    ]
    if len(columns) > COLUMNS_MAX:
        TableSchema(name, tuple(types), "").validate()  # Adding the columns takes quadratic time.
    options = ((ON_COMMIT, action),) if (action := node.text("on_commit")) else ()
    schema = located(TableSchema(name, (), "", options=options), catalog)
    for each, typed in zip(columns, types, strict=True):
        schema = with_column(schema, each, typed, catalog)
    schema.validate()
    if partition := node.args.get("partition"):
        key = schema.column(partition.name)
        bounds: list[Any] = [to_stored(x, key.type) if isinstance(x, str) else x for x in partition.value]
        schema = structs.replace(
            schema,
            partition_key=key.name,
            partition=RangePartition(*bounds) if bounds else HashPartition(),
        )
    if placement := node.args.get("placement"):
        schema = with_placement(schema, placement)
    for each in node.expressions:  # A constraint can name a later column.
        if each.key == "like":
            schema = _with_copied(schema, each.value)
            continue
        schema = with_constraints(schema, each.expressions if each.key == "add column" else [each], catalog)
    for column in schema.columns:
        if column.identity and "restart" in node.args:
            identity = structs.replace(column.identity, start=node.args["restart"].value)
            schema = changes.with_identity(schema, column.name, identity)
    schema = changes.with_referenced_widths(schema, catalog)
    schema = with_originals(schema, node.args.get("originals", ()))
    # As in PostgreSQL, an unnamed UNIQUE that repeats a key adds nothing; here it would slow every write.
    keys = [
        each
        for each in schema.enforced
        if isinstance(each, Unique) and each == Unique(each.columns, each.name)
    ]
    constraints = list(schema.constraints)
    for at, unique in enumerate(keys):
        others = [schema.declared_key, *(x.columns for n, x in enumerate(keys) if n < at or x.name)]
        if not unique.name and unique.columns in others:
            constraints = [each for each in constraints if each is not unique]
    schema = structs.replace(schema, constraints=tuple(constraints)).with_domain_rules()
    return with_fingerprint(prepared_schema(with_stored_bounds(schema)))


def _with_copied(schema: TableSchema, source: TableSchema) -> TableSchema:
    """Add the constraints, indexes and comments of LIKE. Only checks keep their names."""
    names = {}
    for each in source.constraints:
        if isinstance(each, Unique):
            names[each.name] = changes.index_name(schema, each.columns) * each.is_index
            each = structs.replace(each, name=names[each.name])
        schema = changes.with_constraint(schema, each)
    for index in source.indexes:
        name = names[index.name] = changes.index_name(schema, [x or "expr" for x in index.key_columns])
        schema = structs.replace(schema, indexes=(*schema.indexes, structs.replace(index, name=name)))
    comments = tuple(
        (kind, part, comment)
        for kind, old, comment in source.comments
        if (part := names.get(old) if kind == "index" else old)
    )
    return with_originals(structs.replace(schema, comments=schema.comments + comments), source.originals)


def _resolve_references(run: StatementRun, catalog: Catalog, new: TableSchema) -> None:
    """Correct the case of names in foreign keys that were declared before the table that they reference."""

    def resolved(key: Constraint) -> Constraint:
        if not isinstance(key, ForeignKey) or key.table in catalog or key.table.lower() != new.name.lower():
            return key
        columns = tuple(resolve(Identifier(each), new.column_names) for each in key.references)
        return structs.replace(key, table=new.name, references=columns)

    def change(schema: TableSchema) -> TableSchema:
        return structs.replace(schema, constraints=tuple(map(resolved, schema.constraints)))

    constrained = filter(attrgetter("constraints"), catalog.values())
    referrers = {
        x.name: x
        for x in constrained
        for key in x.constraints
        if type(key) is ForeignKey and key.table not in catalog
    }
    for table in referrers.values():
        if any(resolved(each) != each for each in table.constraints):
            changes.change_table(run, table.name, change)


def _insertion(schema: TableSchema) -> Parsed:
    """Return an INSERT whose query only stands for the rows of CREATE TABLE AS."""
    table, query = Node("table", this=identifier(schema.name)), Node("select", expressions=[Node("null")])
    columns = list(map(identifier, schema.column_names))
    return Parsed("", Node("insert", this=table, columns=columns, expression=query).linked(), ())


def _fill(run: StatementRun, schema: TableSchema, rows: AnswerStream) -> int:
    """Insert the rows of CREATE TABLE AS and return their number; drop the table if that fails."""
    table = schema.name
    try:
        parsed = parsed_from(Bound("", table, partial(_insertion, schema)))
        context = PlanContext(run.dispatcher.home, parsed, run.dispatcher.backend.catalog.tables)
        results = ParamValues({ROWS: rows})
        plan = InsertPlan(context, bind_write(context.parsed, context.catalog), results)
        return int(plan.send(run, results).affected)
    except BaseException as error:
        with suppress(CrescandoError):
            StatementRun(run.dispatcher, run.dispatcher.timeout_s).wait(
                run.dispatcher.backend.ddl.drop_table(table)
            )
            if isinstance(error, RowsRejectedError):
                error = RefusedError(
                    f"table {table!r} was not created: {error.cause} {error.key!r}", sqlstate=error.sqlstate
                )
        raise error from None
