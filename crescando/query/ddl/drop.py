"""DROP TABLE and TRUNCATE."""

from __future__ import annotations

from crescando.client.alteration import drop_tables
from crescando.client.binder.template import Params
from crescando.client.expressions.expression import resolve
from crescando.errors import RefusedError, UnknownTableError
from crescando.query.ddl.changes import base_table
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.truncation import truncate_tables
from crescando.query.plans import PlanContext, SqlPlan
from crescando.query.running import StatementRun


class DropTable(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._tables = cursor.listed(cursor.object_name)
        self._cascades = cursor.cascades()

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        while names := self._names(run):
            run.check()
            try:
                drop_tables(run.dispatcher, names, self._cascades, run.left_s)
                return
            except (RefusedError, UnknownTableError):
                # Another session may have dropped one of them first.
                if self._names(run) == names:
                    raise

    def _names(self, run: StatementRun) -> list[str]:
        catalog = run.catalog()
        found = [x for x in self._tables if not self._may_be_missing or resolve(x, tuple(catalog)) in catalog]
        return list(dict.fromkeys(base_table(each, catalog).name for each in found))


class Truncate(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        cursor.accept("table")
        self._tables = cursor.listed(cursor.table_name)
        self._restarts = cursor.accept("restart identity", "continue identity") == "restart identity"
        self._cascades = cursor.cascades()

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        catalog = run.catalog()
        names = list(dict.fromkeys(base_table(each, catalog).name for each in self._tables))
        run.check()
        truncate_tables(run.dispatcher, names, self._cascades, self._restarts, run.left_s)
