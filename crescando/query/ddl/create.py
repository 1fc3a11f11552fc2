"""CREATE TABLE."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

from msgspec import structs

from crescando.client.alteration import prepared_schema
from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import ColumnName, Identifier, resolve
from crescando.constraints import Constraint, ForeignKey, Unique, quoted
from crescando.errors import CrescandoError, Refused, RefusedError, RowsRejectedError, StatementError
from crescando.query.ddl import changes
from crescando.query.ddl.alter import apply_changes
from crescando.query.ddl.columns import Column, read_column
from crescando.query.ddl.constraints import is_table_constraint, read_table_constraint
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.sequences import require_own_sequences
from crescando.query.describe import describe
from crescando.query.insert import InsertPlan
from crescando.query.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.query.select import plan_query
from crescando.schema import COLUMNS_MAX, ColumnDef, DataType, HashPartition, RangePartition, TableSchema
from crescando.sql.constant import to_stored
from crescando.sql.lexer import number
from crescando.sql.parser import parse
from crescando.sql.tokens import unquoted

_MYSQL_OPTIONS = ("engine", "charset", "character set", "row_format", "comment")


class CreateTable(SqlPlan):
    """With AS, it runs the query, creates the table and then inserts the rows."""

    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._context = context
        self._may_exist = cursor.accept("if not exists")
        self._table = cursor.object_name()
        self._columns: list[Column] = []
        self._untyped: set[int] = set()
        """The positions of the columns that take their type from the query."""
        self._changes: list[changes.Change] = []
        self._partition_key: ColumnName | None = None
        self._bounds: list[Any] = []
        if cursor.peek().text == "(":
            cursor.enclosed(lambda: self._element(cursor))
        elif cursor.peek().is_word("partition", "like") and not cursor.peek(1).is_word("by"):
            raise cursor.unexpected()
        elif context.parsed.tree is None:
            raise cursor.error("expected a list of columns, or AS SELECT")
        while self._accept_option(cursor):
            cursor.accept(",")

    def _element(self, cursor: DdlCursor) -> None:
        if cursor.peek().is_word("like"):
            raise cursor.unsupported("LIKE", "list the columns")
        if is_table_constraint(cursor):
            self._changes.append(read_table_constraint(cursor))
        elif self._context.parsed.tree is not None and cursor.peek(1).text in (",", ")"):
            self._untyped.add(len(self._columns))
            self._columns.append(Column(name := cursor.name(), ColumnDef(name.name, DataType.STRING), []))
        else:
            self._columns.append(read_column(cursor))
            self._changes += self._columns[-1].constraints

    def _accept_option(self, cursor: DdlCursor) -> bool:
        cursor.accept("default")
        if self._partition_key is None and cursor.accept("partition by"):
            self._partition(cursor)
        elif cursor.accept(*_MYSQL_OPTIONS):
            cursor.accept("=")
            if cursor.peek().kind not in ("word", "string"):
                raise cursor.error("expected the option's value")
            cursor.take()
        elif cursor.accept("auto_increment"):
            cursor.accept("=")
            start = cursor.integer()
            self._changes.append(lambda schema, _: _starting_at(schema, start))
        else:
            is_ignored = cursor.accept("without rowid", "without oids", "strict", "using heap")
            return bool(is_ignored) or cursor.accept_storage_option() or cursor.accept_collation()
        return True

    def _partition(self, cursor: DdlCursor) -> None:
        is_range = cursor.accept("range")
        if not is_range and not cursor.accept("hash"):
            raise cursor.unsupported(f"PARTITION BY {cursor.peek().text.upper()}", "use HASH or RANGE")
        cursor.expect("(")
        self._partition_key = cursor.name()
        cursor.expect(")")
        for word in ("from", "to") if is_range else ():
            cursor.expect(word)
            sign = cursor.accept("-")
            if cursor.peek().kind != "number" and (sign or cursor.peek().kind != "string"):
                raise cursor.error("expected a number or a string")
            token = cursor.take()
            bound = unquoted(token) if token.kind == "string" else number(sign + token.text)
            self._bounds.append(float(bound) if isinstance(bound, float) else bound)

    def _outputs(self, answer: Answer, catalog: Catalog) -> tuple[ColumnDef, ...]:
        """Return the query's columns. A plain string column keeps its declared type."""
        declared = [""] * len(answer.names)
        with suppress(StatementError):  # A parameter may not fit the type that is assumed for it.
            outputs = describe(replace(self._context.parsed, ddl=None), catalog)
            declared = [each.declared if each.type is DataType.STRING else "" for each in outputs]
        columns = zip(answer.names, answer.types, declared, strict=True)
        return tuple(ColumnDef(name, kind, declared=spelling) for name, kind, spelling in columns)

    def _schema(self, name: str, answer: Answer | None, catalog: Catalog) -> TableSchema:
        if len(self._columns) > COLUMNS_MAX:
            # Refuses at once; resolving the names takes quadratic time.
            TableSchema(name, tuple(each.definition for each in self._columns), "").validate()
        schema = TableSchema(name, (), "")
        outputs = () if answer is None else self._outputs(answer, catalog)
        for at, column in enumerate(self._columns):
            is_untyped = at in self._untyped and at < len(outputs)
            schema = (replace(column, definition=outputs[at]) if is_untyped else column).added_to(schema)
        if not self._columns:
            schema = TableSchema(name, outputs, "")
        schema.validate()
        if self._partition_key is not None:
            key = changes.find_column(schema, self._partition_key)
            bounds: list[Any] = [to_stored(x, key.type) if isinstance(x, str) else x for x in self._bounds]
            schema = structs.replace(
                changes.with_column_changed(schema, self._partition_key, nullable=False),
                partition_key=key.name,
                partition=RangePartition(*bounds) if bounds else HashPartition(),
            )
        schema = changes.applied(self._changes, schema, catalog)
        require_own_sequences(schema, catalog)
        # As in PostgreSQL, an unnamed UNIQUE that repeats a key adds nothing; here it would slow every write.
        keys = [each for each in schema.enforced if isinstance(each, Unique)]
        constraints = list(schema.constraints)
        for at, unique in enumerate(keys):
            others = [schema.primary_key, *(x.columns for n, x in enumerate(keys) if n < at or x.name)]
            if not unique.name and unique.columns in others:
                constraints = [each for each in constraints if each is not unique]
        return prepared_schema(structs.replace(schema, constraints=tuple(constraints)))

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        run.dispatcher.before_ddl(None)
        context = replace(self._context, catalog=run.catalog())
        name, answer = resolve(self._table, tuple(context.catalog)), None
        if name in context.catalog:
            if self._may_exist:
                return
            raise RefusedError(Refused.TABLE_EXISTS(table=name))
        if context.parsed.tree is not None:
            answer = plan_query(context, context.parsed.tree).run(run, params)
        schema = self._schema(name, answer, context.catalog)
        for key in schema.enforced:
            if isinstance(key, ForeignKey) and key.table in context.catalog:
                run.dispatcher.before_ddl(key.table)  # The referenced table gets a new version.
        _resolve_references(run, context.catalog, schema)
        run.check()
        creation = run.dispatcher.backend.create_table(schema)
        try:
            # Even after the deadline, CREATE TABLE AS must learn whether there is an empty table to drop.
            (run if answer is None else StatementRun(run.dispatcher, run.dispatcher.timeout_s)).wait(creation)
        except RefusedError:
            if self._may_exist and name in run.catalog():
                return
            raise
        if answer is not None:
            _fill(run, name, answer)


def _resolve_references(run: StatementRun, catalog: Catalog, new: TableSchema) -> None:
    """Correct the case of names in foreign keys that were declared before the table that they reference."""

    def resolved(key: Constraint) -> Constraint:
        if not isinstance(key, ForeignKey) or key.table in catalog or key.table.lower() != new.name.lower():
            return key
        columns = tuple(resolve(Identifier(each), new.column_names) for each in key.references)
        return structs.replace(key, table=new.name, references=columns)

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        return structs.replace(schema, constraints=tuple(map(resolved, schema.constraints)))

    for table in catalog.values():
        if any(resolved(each) != each for each in table.constraints):
            apply_changes(run, table.name, [change])


def _starting_at(schema: TableSchema, start: int) -> TableSchema:
    for column in schema.columns:
        if column.identity is not None:
            identity = structs.replace(column.identity, start=start)
            schema = changes.with_identity(schema, ColumnName(column.name), identity)
    return schema


def _fill(run: StatementRun, table: str, answer: Answer) -> None:
    """Insert the rows of CREATE TABLE AS; drop the table if that fails."""
    try:
        parsed = parse(f"INSERT INTO {quoted(table)} SELECT NULL")
        insert = InsertPlan(
            PlanContext(run.dispatcher.home, parsed, run.dispatcher.backend.catalog()), parsed.tree
        )
        insert.write(run, ParamValues(dict.fromkeys(insert.subqueries.plans, answer)))
    except BaseException as error:
        with suppress(CrescandoError):
            StatementRun(run.dispatcher, run.dispatcher.timeout_s).wait(
                run.dispatcher.backend.drop_table(table)
            )
            if isinstance(error, RowsRejectedError):
                error = RefusedError(
                    f"table {table!r} was not created: {error.cause} {error.key!r}", sqlstate=error.sqlstate
                )
        raise error from None
