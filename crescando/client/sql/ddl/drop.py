"""DROP TABLE."""

from __future__ import annotations

from crescando.client.binder.template import Params
from crescando.client.expressions.expression import resolve
from crescando.client.sql.ddl.cursor import DdlCursor
from crescando.client.sql.plans import PlanContext, SqlPlan
from crescando.client.sql.running import StatementRun
from crescando.client.sql.translate import find_table
from crescando.errors import (
    RefusedError,
    UnknownTableError,
)


class DropTable(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._tables = cursor.listed(cursor.object_name)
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
