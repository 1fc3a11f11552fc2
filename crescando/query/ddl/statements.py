"""Recognizes the kind of a DDL statement, and refuses by name the objects that do not exist here."""

from __future__ import annotations

from collections.abc import Callable

from crescando.errors import StatementError
from crescando.query.ddl.alter import AlterTable, AlterView
from crescando.query.ddl.create import CreateTable
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.drop import DropTable, Truncate
from crescando.query.ddl.ignored import Ignored, plan_maintenance, plan_setting
from crescando.query.ddl.indexes import CreateIndex, DropIndex, RenameIndex
from crescando.query.ddl.views import CreateView, DropView
from crescando.query.plans import PlanContext, SqlPlan
from crescando.sql.tokens import unquoted

_PLANNERS: dict[str, Callable[[PlanContext, DdlCursor], SqlPlan]] = {
    **dict.fromkeys(("create table", "create unlogged table"), CreateTable),
    "alter table": AlterTable,
    "drop table": DropTable,
    "truncate": Truncate,
    **dict.fromkeys(("create index", "create unique index"), CreateIndex),
    "alter index": RenameIndex,
    "drop index": DropIndex,
    **dict.fromkeys(("create view", "create or replace view"), CreateView),
    "alter view": AlterView,
    "drop view": DropView,
    "comment on": Ignored,
    **dict.fromkeys(("analyze", "vacuum", "reindex"), plan_maintenance),
    **dict.fromkeys(("set", "pragma"), plan_setting),
}
_OTHER_OBJECTS = {
    **dict.fromkeys(
        ("trigger", "procedure", "function", "aggregate", "rule"), "move its logic to the application"
    ),
    **dict.fromkeys(("type", "domain"), "use a built-in type with a CHECK constraint"),
    **dict.fromkeys(("database", "schema"), "a store is one database with one schema; remove the statement"),
    "sequence": "use an identity column, or run a dump with crescando sql",
    **dict.fromkeys(("table", "view", "index", "extension", "language", "role", "user", "policy"), ""),
}
_MODIFIERS_MAX = 10


def plan_ddl(context: PlanContext) -> SqlPlan:
    """Plan a statement that `parse` did not turn into a tree."""
    assert context.parsed.ddl is not None
    cursor = DdlCursor(context.parsed.text, context.parsed.ddl)
    if _is_owner_change(cursor):
        plan: SqlPlan = Ignored(context, cursor)
    elif phrase := cursor.accept(*_PLANNERS):
        plan = _PLANNERS[phrase](context, cursor)
    else:
        raise _refusal(cursor)
    if cursor.peek().kind != "end":
        raise cursor.unexpected()
    return plan


def _is_owner_change(cursor: DdlCursor) -> bool:
    """Recognize ``ALTER anything OWNER TO role``, alone; objects have no owners."""
    words = [each.text.lower() for each in cursor.tokens]
    is_function = words[1] in ("function", "procedure", "aggregate")
    is_alone = is_function or not {",", "rename"}.intersection(words)
    return words[0] == "alter" and words[-4:-2] == ["owner", "to"] and is_alone


def _refusal(cursor: DdlCursor) -> StatementError:
    verb = cursor.take().text.upper()
    n_modifiers = next((n for n in range(_MODIFIERS_MAX) if cursor.peek(n).is_word(*_OTHER_OBJECTS)), None)
    if n_modifiers is None:
        if cursor.peek().kind != "word":
            return cursor.error("expected TABLE, VIEW or INDEX")
        return cursor.unsupported(f"{verb} {cursor.peek().text.upper():.80}")
    start = cursor.at
    words = [cursor.take().text.upper() for _ in range(n_modifiers + 1)]
    kind = words[-1].lower()
    cursor.accept("if not exists", "if exists")
    name = unquoted(cursor.peek(2 * (cursor.peek(1).text == ".")))
    cursor.at = start
    # For a table, view or index, it is the modifier that is not supported.
    what = " ".join(words if kind in ("table", "view", "index") else words[-1:])
    return cursor.unsupported(f"{verb} {what} {name!r:.200}", _OTHER_OBJECTS[kind])
