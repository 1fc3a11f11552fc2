"""ALTER TABLE."""

from __future__ import annotations

from crescando.client.binder.template import Params
from crescando.client.expressions.expression import resolve
from crescando.client.expressions.type_names import read_type
from crescando.client.sql.ddl.constraints import is_table_constraint
from crescando.client.sql.ddl.cursor import DdlCursor
from crescando.client.sql.plans import PlanContext, SqlPlan
from crescando.client.sql.running import StatementRun
from crescando.client.sql.translate import find_table
from crescando.client.table import Table
from crescando.errors import (
    RefusedError,
    SpecError,
    StatementError,
)


class AlterTable(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._table = cursor.table_name()
        self._action = action = cursor.peek().text.lower()
        if cursor.peek().kind != "word":
            raise cursor.error("expected ADD, DROP or RENAME COLUMN")
        cursor.take()
        is_other = is_table_constraint(cursor) or (action == "rename" and cursor.peek().is_word("to"))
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
        self._column = cursor.name()
        if action == "add":
            self._type = read_type(cursor)
            cursor.accept("null")
            cursor.accept("default null")
            if cursor.peek().is_word("not"):
                raise cursor.unsupported("NOT NULL on an added column", "it is NULL in existing rows")
        elif action == "rename":
            cursor.expect("to")
            self._new = cursor.name()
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
