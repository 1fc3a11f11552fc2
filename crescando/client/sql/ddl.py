"""CREATE, DROP and ALTER TABLE.

Their grammar is small and is read directly from the tokens, so every other clause is refused where it stands.
Names are resolved against a fresh catalog at each execution.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.data.constant import to_stored
from crescando.client.expressions.expression import ColumnName, Identifier, resolve
from crescando.client.expressions.grammar import RESERVED
from crescando.client.expressions.lexer import TokenCursor, number, unquoted
from crescando.client.expressions.type_names import read_type, type_name
from crescando.client.sql.insert import InsertPlan
from crescando.client.sql.parsing import parse, quote_name
from crescando.client.sql.plans import ParamValues, PlanContext, SqlPlan
from crescando.client.sql.running import StatementRun
from crescando.client.sql.select import plan_query
from crescando.client.sql.translate import find_table
from crescando.client.table import Table
from crescando.engine.expressions.python_values import python_value
from crescando.errors import (
    CrescandoError,
    RefusedError,
    RowsRejectedError,
    SpecError,
    SqlError,
    StatementError,
    UnknownTableError,
)
from crescando.schema import ColumnDef, CustomPartition, DataType, HashPartition, RangePartition, TableSchema

_GENERATED = "supply the values in INSERT"
_CONSTRAINTS = {
    "unique": ("UNIQUE", "only the primary key is enforced"),
    "check": ("CHECK", "validate the values before writing them"),
    "references": ("REFERENCES", "foreign keys are not enforced"),
    "foreign": ("FOREIGN KEY", "foreign keys are not enforced"),
    "default": ("DEFAULT", "omitted columns are NULL"),
    "autoincrement": ("AUTOINCREMENT", _GENERATED),
    "auto_increment": ("AUTO_INCREMENT", _GENERATED),
    "generated": ("GENERATED", _GENERATED),
    "collate": ("COLLATE", "strings compare by code point"),
}


def plan_ddl(context: PlanContext) -> SqlPlan:
    """Plan a CREATE, DROP or ALTER statement."""
    assert context.parsed.ddl is not None
    cursor = TokenCursor(context.parsed.text, context.parsed.ddl)
    verb = cursor.take().text.upper()
    if not cursor.accept("table"):
        if cursor.peek().kind != "word":
            raise cursor.error("expected TABLE")
        has_modifier = cursor.peek().is_word("or", "unique", "temp", "temporary", "materialized", "virtual")
        what = " ".join(cursor.peek(ahead).text.upper() for ahead in range(1 + has_modifier))
        hint = "predicates on any column are served without declared indexes" if "INDEX" in what else ""
        raise cursor.unsupported(f"{verb} {what}", hint)
    plan = (_Create if verb == "CREATE" else _Drop if verb == "DROP" else _Alter)(context, cursor)
    if cursor.peek().kind != "end":
        raise _unexpected(cursor)
    return plan


def _unexpected(cursor: TokenCursor) -> SqlError:
    word = cursor.peek().text.lower()
    if word in _CONSTRAINTS:
        return cursor.unsupported(*_CONSTRAINTS[word])
    if cursor.peek().is_word("without", "on", "with", "not", "primary"):
        return cursor.unsupported(f"{word} {cursor.peek(1).text}".upper().rstrip(" (") + " in this position")
    if cursor.peek().is_word(
        "strict", "unsigned", "engine", "comment", "using", "inherits", "deferrable", "like"
    ):
        return cursor.unsupported(word.upper())
    return cursor.error()


def _name(cursor: TokenCursor) -> ColumnName:
    token = cursor.peek()
    if token.kind not in ("word", "quoted"):
        raise cursor.error("expected a name")
    if token.text.lower() in RESERVED:
        raise cursor.error("expected a name; a reserved word needs double quotes")
    if cursor.peek(1).text == ".":
        raise cursor.unsupported("a schema name")
    return (Identifier if token.kind == "word" else ColumnName)(unquoted(cursor.take()))


def _names(cursor: TokenCursor) -> list[ColumnName]:
    names = [_name(cursor)]
    while cursor.accept(","):
        names.append(_name(cursor))
    return names


def _is_constraint(cursor: TokenCursor) -> bool:
    if cursor.peek().is_word("check", "unique"):
        return cursor.peek(1).text.lower() in ("(", "key")
    return cursor.peek().is_word("constraint", "like") or cursor.peek(1).is_word("key")


class _Create(SqlPlan):
    """CREATE TABLE. With AS, it runs the query, creates the table and then inserts the rows."""

    is_write = True

    def __init__(self, context: PlanContext, cursor: TokenCursor) -> None:
        super().__init__(context)
        self._context = context
        self._may_exist = cursor.accept("if not exists")
        self._table = _name(cursor)
        self._columns: list[ColumnDef] = []
        self._key: list[ColumnName] = []
        self._partition_key: ColumnName | None = None
        self._bounds: list[Any] = []
        self.is_multi_step = context.parsed.tree is not None
        if cursor.accept("("):
            self._element(cursor)
            while cursor.accept(","):
                self._element(cursor)
            if not cursor.accept(")"):
                raise _unexpected(cursor)
        elif not self.is_multi_step:
            raise cursor.error("expected a list of columns, or AS SELECT")
        if cursor.accept("partition by"):
            self._partition(cursor)

    def _element(self, cursor: TokenCursor) -> None:
        if _is_constraint(cursor):
            if cursor.accept("constraint"):
                _name(cursor)
            if not self._accept_key(cursor):
                raise _unexpected(cursor)
            cursor.expect("(")
            self._key = _names(cursor)
            cursor.expect(")")
            return
        name, kind, is_nullable = _name(cursor), read_type(cursor), True
        while True:
            if cursor.accept("constraint"):
                _name(cursor)
            if cursor.accept("not null"):
                is_nullable = False
            elif self._accept_key(cursor):
                self._key = [name]
            elif not (cursor.accept("null") or cursor.accept("default null")):
                break
        # A name that differs only in case becomes a duplicate, unless it is quoted.
        self._columns.append(
            ColumnDef(resolve(name, [each.name for each in self._columns]), kind, is_nullable)
        )

    def _accept_key(self, cursor: TokenCursor) -> bool:
        if self._key and cursor.peek().is_word("primary"):
            raise cursor.error("a table has one primary key; write PRIMARY KEY (a, b) for several columns")
        return cursor.accept("primary key")

    def _partition(self, cursor: TokenCursor) -> None:
        is_range = cursor.accept("range")
        if not is_range and not cursor.accept("hash"):
            raise cursor.unsupported(f"PARTITION BY {cursor.peek().text.upper()}", "use HASH or RANGE")
        cursor.expect("(")
        self._partition_key = _name(cursor)
        cursor.expect(")")
        for word in ("from", "to") if is_range else ():
            cursor.expect(word)
            sign = "-" * cursor.accept("-")
            if cursor.peek().kind != "number" and (sign or cursor.peek().kind != "string"):
                raise cursor.error("expected a number or a string")
            token = cursor.take()
            bound = unquoted(token) if token.kind == "string" else number(sign + token.text)
            self._bounds.append(float(bound) if isinstance(bound, float) else bound)

    def _schema(self, name: str, columns: list[ColumnDef]) -> TableSchema:
        """Build the schema. The partition key defaults to the first key column; keys are NOT NULL."""
        kinds = {column.name: column.type for column in columns}
        key = tuple(resolve(each, tuple(kinds)) for each in self._key)
        placed_by = (
            "".join(key[:1]) if self._partition_key is None else resolve(self._partition_key, tuple(kinds))
        )
        kind = kinds.get(placed_by, DataType.STRING)
        bounds: list[Any] = [
            to_stored(each, kind) if isinstance(each, str) else each for each in self._bounds
        ]
        columns = [ColumnDef(x.name, x.type, x.nullable and x.name not in (*key, placed_by)) for x in columns]
        schema = TableSchema(
            name, tuple(columns), placed_by, key, RangePartition(*bounds) if bounds else HashPartition()
        )
        schema.validate()
        return schema

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        run.dispatcher.before_ddl(None)
        context = replace(self._context, catalog=run.catalog())
        name, columns, answer = resolve(self._table, tuple(context.catalog)), self._columns, None
        if name in context.catalog:
            if self._may_exist:
                return
            raise RefusedError(f"a table named {name!r} already exists")
        if context.parsed.tree is not None:
            answer = plan_query(context, context.parsed.tree).run(run, params)
            columns = columns or list(map(ColumnDef, answer.names, answer.types))
        run.check()
        creation = run.dispatcher.backend.create_table(self._schema(name, columns))
        try:
            # Even after the deadline, CREATE TABLE AS must learn whether there is an empty table to drop.
            (run if answer is None else StatementRun(run.dispatcher, run.dispatcher.timeout_s)).wait(creation)
        except RefusedError:
            if self._may_exist and name in run.catalog():
                return
            raise
        if answer is not None:
            _fill(run, name, answer)


def _fill(run: StatementRun, table: str, answer: Answer) -> None:
    """Insert the rows of CREATE TABLE AS; drop the table if that fails."""
    try:
        parsed = parse(f'INSERT INTO "{table}" SELECT NULL')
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
                error = RefusedError(f"table {table!r} was not created: {error.cause} {error.key!r}")
        raise error from None


class _Drop(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: TokenCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._tables = _names(cursor)
        # Nothing can depend on a table, so both mean the same.
        any(map(cursor.accept, ("cascade", "restrict")))

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        catalog = run.catalog()
        tables = [
            x for x in self._tables if not self._may_be_missing or resolve(x, tuple(catalog)) in catalog
        ]
        run.check()
        names = dict.fromkeys([find_table(each, catalog).name for each in tables])
        for name in names:
            run.dispatcher.before_ddl(name)
        for name in names:
            try:
                run.wait(run.dispatcher.backend.drop_table(name))
            except (RefusedError, UnknownTableError):
                if not self._may_be_missing or name in run.catalog():
                    raise


class _Alter(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: TokenCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._table = _name(cursor)
        self._action = action = cursor.peek().text.lower()
        if cursor.peek().kind != "word":
            raise cursor.error("expected ADD, DROP or RENAME COLUMN")
        cursor.take()
        is_other = _is_constraint(cursor) or (action == "rename" and cursor.peek().is_word("to"))
        is_other = is_other and not cursor.peek().is_word("column")
        if is_other or action not in ("add", "drop", "rename"):
            n_words = 2 + cursor.peek(1).is_word("key") if is_other or cursor.peek().is_word("column") else 1
            cursor.at -= 1
            what = " ".join(cursor.peek(ahead).text.upper() for ahead in range(n_words))
            raise cursor.unsupported(f"ALTER TABLE ... {what}", "columns can be added, dropped and renamed")
        cursor.accept("column")
        self._is_optional = action != "rename" and cursor.accept(
            "if not exists" if action == "add" else "if exists"
        )
        self._column = _name(cursor)
        if action == "add":
            self._type = read_type(cursor)
            cursor.accept("null")
            cursor.accept("default null")
            if cursor.peek().is_word("not"):
                raise cursor.unsupported("NOT NULL on an added column", "it is NULL in existing rows")
        elif action == "rename":
            cursor.expect("to")
            self._new = _name(cursor)
        else:
            any(map(cursor.accept, ("cascade", "restrict")))
        if cursor.peek().text == ",":
            raise cursor.unsupported("more than one action in ALTER TABLE", "send one statement for each")

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        catalog = run.catalog()
        if self._may_be_missing and resolve(self._table, tuple(catalog)) not in catalog:
            return
        schema = find_table(self._table, catalog)
        table, name = Table(run.dispatcher, schema.name), resolve(self._column, schema.column_names)
        run.check()
        try:
            if self._action == "add":
                table.add_column(name, self._type, timeout_s=run.left_s)
            elif self._action == "drop":
                table.drop_column(name, timeout_s=run.left_s)
            else:
                others = [each for each in schema.column_names if each != name]
                table.rename_column(name, resolve(self._new, others), timeout_s=run.left_s)
        except (RefusedError, SpecError, StatementError):
            exists = name in find_table(self._table, run.catalog()).column_names
            if not self._is_optional or exists != (self._action == "add"):
                raise


def create_table_statement(schema: TableSchema) -> str:
    """Return the CREATE TABLE for a schema, without a semicolon. What SQL cannot declare is a comment."""
    lines = [
        f"{quote_name(x.name)} {type_name(x.type)}{'' if x.nullable else ' NOT NULL'}" for x in schema.columns
    ]
    if schema.primary_key:
        lines.append(f"PRIMARY KEY ({', '.join(map(quote_name, schema.primary_key))})")
    text = f"CREATE TABLE {quote_name(schema.name)} (\n    " + ",\n    ".join(lines) + "\n)"
    partition, key = schema.partition, schema.partition_key
    if isinstance(partition, RangePartition):
        low, high = (_bound(schema.column(key).type, each) for each in (partition.low, partition.high))
        return f"{text} PARTITION BY RANGE ({quote_name(key)}) FROM {low} TO {high}"
    if key and (key,) != schema.primary_key[:1]:
        text += f" PARTITION BY HASH ({quote_name(key)})"
    if isinstance(partition, CustomPartition):
        return f"{text} /* placed by {str(partition.plugin).replace('*/', '* /')} */"
    return f"{text} /* salt {partition.salt} */" if partition.salt else text


def _bound(kind: DataType, value: Any) -> str:
    if type(value) is int and not kind.is_number:
        with suppress(OverflowError, ValueError):
            value = str(python_value(kind, value))
    return "'" + value.replace("'", "''") + "'" if isinstance(value, str) else repr(value)
