"""The grammar of CREATE VIEW and DROP VIEW, which `sql.views` executes."""

from __future__ import annotations

from functools import partial

from crescando.client.binder.template import Params
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.expressions import standard_sql
from crescando.query.plans import PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.query.views import ViewColumn, create_view, drop_views
from crescando.sql.tokens import syntax_error, unquoted

_DECLARED_MAX = 40


class CreateView(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._options = {
            "may_replace": cursor.peek(-2).is_word("replace"),
            "may_exist": bool(cursor.accept("if not exists")),
        }
        self._name = cursor.object_name()
        self._columns = cursor.enclosed(partial(_read_column, cursor)) if cursor.peek().text == "(" else []
        cursor.expect("as")
        self._text, self._start = cursor.text, cursor.peek().start
        query, cursor.at = cursor.tokens[cursor.at : -1], len(cursor.tokens) - 1
        if not query:
            raise cursor.error("expected a query")
        if end := next((each for each in query if each.text == ";"), None):
            raise syntax_error(cursor.text, end)
        if any(each.kind == "other" for each in query):
            self._text, self._start = standard_sql(cursor, query), 0

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        create_view(run, self._name, self._columns, self._text, self._start, **self._options)


def _read_column(cursor: DdlCursor) -> ViewColumn:
    """Consume ``name [DECLARED 'string']``.

    The clause is internal: with it, PostgreSQL's dialect records the type that it derived for the column.
    """
    name = cursor.name()
    if not cursor.accept("declared"):
        return ViewColumn(name, None)
    if cursor.peek().kind != "string" or len(unquoted(cursor.peek())) > _DECLARED_MAX:
        raise cursor.error(f"expected a string of at most {_DECLARED_MAX} characters")
    return ViewColumn(name, unquoted(cursor.take()))


class DropView(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = bool(cursor.accept("if exists"))
        self._names = cursor.listed(cursor.object_name)
        self._cascades = cursor.cascades()

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        drop_views(run, self._names, may_be_missing=self._may_be_missing, cascade=self._cascades)
