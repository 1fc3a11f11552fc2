"""CREATE VIEW and DROP VIEW. A view is a `TableSchema` with a query, typed columns and no rows.

The planners expand views (`expansion`), and the catalog protects what they use (`crescando.routing.views`).
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.access import with_initial_access
from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.names import (
    CALLED_PLUGINS,
    FORMER_SOURCES,
    FRAME_TYPES,
    GAP,
    ROW_SECURITY,
    SOURCE_CAVEATS,
    SOURCE_KEY,
    SOURCE_VERSION,
    SOURCE_VIEW,
    SUSPENDED,
)
from crescando.catalog.namespaces import located
from crescando.catalog.originals import Original
from crescando.catalog.user_types import EnumType
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.locks.catalog import require_unlocked
from crescando.errors import OUTDATED, RefusedError, StatementError, UnknownTableError, counted
from crescando.query.bind.binder import bind
from crescando.query.bind.expansion import opened
from crescando.query.bind.view_functions import with_signatures
from crescando.query.cut import plan_select
from crescando.query.execute.plans import PlanContext
from crescando.query.execute.running import StatementRun, verified
from crescando.query.view_changes import following_views
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema, dependent_views, sources_of
from crescando.sql.clock import CLOCK
from crescando.sql.parser import parse, quote_name
from crescando.sql.tree import Parsed


class ViewColumn(NamedTuple):
    """An entry in the column list of CREATE VIEW."""

    name: str
    declared: str | None
    """The column's `ColumnDef.declared`; None takes that of the query's output."""
    enum: EnumType | None = None
    collation: str = ""
    source_type: str = ""


def create_view(
    run: StatementRun,
    name: str,
    columns: Sequence[ViewColumn],
    parsed: Parsed,
    query: str,
    *,
    may_replace: bool = False,
    may_exist: bool = False,
    originals: tuple[Original, ...] = (),
    options: tuple[tuple[str, str], ...] = (),
) -> None:
    """Create or replace a view of `parsed`, whose string is `query`; `columns` rename its first outputs."""
    from crescando.client.alteration.attempts import SchemaChange

    run.dispatcher.before_ddl(None)
    change = SchemaChange(run.dispatcher, run.left_s, f"the creation of view {name!r}")

    def attempt(catalog: Catalog) -> None:
        if (old := verified(catalog, run.planned_for).get(name)) is not None:
            if may_exist:
                return
            # The superuser's own view takes the place of one that has arrived from a source.
            yields = SOURCE_VIEW in dict(old.options) and not (may_replace or CLOCK.get().path.role)
            if yields and not dependent_views(catalog.values(), name):
                _defined(PlanContext(run.dispatcher.home, parsed, catalog), name, columns, query)
                _before_change(run, catalog, [old])
                change.commit((), [old])
                old, catalog = None, {x: y for x, y in catalog.items() if x != name}
            elif not (may_replace and old.view):
                kind, hint = ("view", "; use CREATE OR REPLACE VIEW") if old.view else ("table", "")
                raise RefusedError(f"a {kind} named {name!r} already exists{hint}", sqlstate="42P07")
        view = _defined(PlanContext(run.dispatcher.home, parsed, catalog), name, columns, query)
        view = replace(view, originals=originals, options=(*view.options, *options))
        sources = [catalog[each] for each in sources_of(catalog, [view])]
        require_unlocked(each for each in sources if old is not None or each.fence is None)
        if old is not None:
            new = _replacement(old, view, has_users=bool(dependent_views(catalog.values(), name)))
            if new != old:
                views = following_views(catalog, old, new)
                _before_change(run, catalog, [old, *views])
                # The unchanged sources make it fail if they are outdated.
                change.commit([new, *sources, *views])
            return
        run.check()
        view = with_initial_access(located(view, catalog), catalog, CLOCK.get().path.role)
        try:
            created = run.wait(run.dispatcher.backend.ddl.create_table(view))
        except RefusedError:
            if name not in (catalog := run.catalog()):
                raise
            attempt(catalog)  # Another session has taken the name.
            return
        # The catalog accepts a new view unchecked, so that a restore can create views in any order.
        after = run.catalog()
        if name in after and after[name].view_sources != view.view_sources:
            return  # It has already followed a rename, or been replaced.
        if not all(_still_serves(each, after.get(each.name)) for each in sources):
            if name in after and after[name].id == created.id:
                change.commit((), [after[name], *dependent_views(after.values(), name)])
            raise RefusedError(OUTDATED)

    change.run(attempt)


def define_view(
    context: PlanContext,
    name: str,
    columns: Sequence[ViewColumn],
    query: str,
    originals: tuple[Original, ...],
    options: tuple[tuple[str, str], ...],
) -> TableSchema:
    """Return the entry that `create_view` would add for a new name, without adding it."""
    view = _defined(context, name, columns, query)
    view = replace(view, originals=originals, options=(*view.options, *options))
    return with_initial_access(located(view, context.catalog), context.catalog, CLOCK.get().path.role)


def _still_serves(before: TableSchema, after: TableSchema | None) -> bool:
    """Return whether a query that was valid on a table still is, and no change is under way."""
    if (
        after is None
        or (after.locked_by and after.fence is None)
        or after.declared_key != before.declared_key
    ):
        return False
    return {(x.name, x.type) for x in before.columns} <= {(x.name, x.type) for x in after.columns}


def _before_change(run: StatementRun, catalog: Catalog, views: Sequence[TableSchema]) -> None:
    """Let a transaction refuse or prepare for the new versions that the tables below these views will get."""
    for name in sources_of(catalog, views):
        run.dispatcher.before_ddl(name)
    run.check()


def _defined(context: PlanContext, name: str, renamed: Sequence[ViewColumn], query: str) -> TableSchema:
    """Validate a query and return its view."""
    from crescando.query.describe import describe
    from crescando.query.execute.analytic.compiler import QueryCompiler
    from crescando.query.execute.analytic.database import check_program

    parsed, catalog = context.parsed, context.catalog
    outputs, columns = describe(parsed, catalog), dict[str, ColumnDef]()
    if len(renamed) > len(outputs):
        raise StatementError(
            f"view {name!r} names {len(renamed)} columns, "
            f"but its query has {counted(len(outputs), 'column')}",
            sqlstate="42601",
        )
    for at, output in enumerate(outputs):
        column, declared, enum, collation, source_type = (
            renamed[at] if at < len(renamed) else ViewColumn(output.name, None)
        )
        if column in columns:
            raise StatementError(
                f"view {name!r} has two columns named {column!r}; give one of them an alias", sqlstate="42701"
            )
        if declared is None:  # On other types, it describes storage, such as SERIAL.
            declared = output.declared if output.type is DataType.STRING else ""
        columns[column] = ColumnDef(
            column, output.type, declared=declared, enum=enum, collation=collation, source_type=source_type
        )
    sources = QueryCompiler({}).sources(bind(parsed, catalog, expands_views=False))
    view = TableSchema(name, tuple(columns.values()), "", view=query, view_sources=sources)
    view.validate()
    with opened(view, {**catalog, name: view}) as (inner, visible):  # Finds cycles and applies the limits.
        program = QueryCompiler({}).program(bind(inner, visible))
    if _needs_duckdb(context):
        check_program(program)
    return with_signatures(view, inner.tree)


def _needs_duckdb(context: PlanContext) -> bool:
    """Plan a query. The compiler leaves the rules of grouping to the native planners or to DuckDB."""
    return plan_select(context, bind(context.parsed, context.catalog), is_statement=True).needs_duckdb


def is_readable(dispatcher: Dispatcher, catalog: Catalog, view: TableSchema) -> bool:
    """Return whether a view's query is valid on these tables."""
    from crescando.query.execute.analytic.compiler import QueryCompiler
    from crescando.query.execute.analytic.database import check_program

    parsed = parse(f"SELECT * FROM {quote_name(view.name)}")
    try:
        if _needs_duckdb(PlanContext(dispatcher.home, parsed, catalog)):
            check_program(QueryCompiler({}).program(bind(parsed, catalog)))
    except StatementError:
        return False
    return True


def _is_same_numeric(old: ColumnDef, new: ColumnDef) -> bool:
    """Return whether two columns may differ only in how a computed ``numeric`` is represented."""
    are_numerics = all(x.type.precision or x.type is STORED_AS["numeric"] for x in (old, new))
    is_computed = new.declared == "numeric" or new.type.descriptor.pack is not None
    return are_numerics and is_computed


def _replacement(old: TableSchema, view: TableSchema, *, has_users: bool) -> TableSchema:
    """Return the new definition of a view, which as in PostgreSQL can only append columns."""
    if not view.view_sources:
        # pg_restore --clean replaces a view by a row of NULLs, whose casts to decimals have 18 digits.
        typed = (
            replace(new, type=x.type)
            if x.type.is_decimal and new.type is DataType.decimal(DIGITS_MAX, x.type.scale)
            else new
            for x, new in zip(old.columns, view.columns, strict=False)
        )
        view = replace(view, columns=(*typed, *view.columns[len(old.columns) :]))
    for at, column in enumerate(old.columns):
        if not any(
            (new.name, new.enum) == (column.name, column.enum)
            and (new.type is column.type or (not has_users and _is_same_numeric(column, new)))
            for new in view.columns[at : at + 1]
        ):
            kind = column.enum.name if column.enum else column.type.value
            raise StatementError(
                f"view {old.name!r} must keep {column.name!r} ({kind}) as column {at + 1}; "
                "add new columns at the end, or drop the view first",
                sqlstate="42P16",
            )
    kept = (
        replace(x, declared=new.declared, collation=new.collation, source_type=new.source_type)
        for x, new in zip(old.columns, view.columns, strict=False)
    )
    columns = (*kept, *view.columns[len(old.columns) :])
    if any(x.type is not new.type for x, new in zip(columns, view.columns, strict=True)):
        columns = view.columns  # Another type needs a new id, and ids must ascend.
    # A view that has arrived from a source becomes a local one, which its follower leaves alone.
    of_source = SOURCE_VIEW, SOURCE_VERSION, SOURCE_KEY, SUSPENDED, GAP, FORMER_SOURCES
    options = tuple(
        each
        for each in old.options
        if each[0] not in (*of_source, CALLED_PLUGINS, SOURCE_CAVEATS, ROW_SECURITY, FRAME_TYPES)
    )
    return replace(
        old,
        options=(*options, *view.options),
        columns=columns,
        view=view.view,
        view_sources=view.view_sources,
        originals=view.originals,
    )


def drop_views(
    run: StatementRun, names: Sequence[str], *, may_be_missing: bool = False, cascade: bool = False
) -> None:
    """Drop views in one step; with `cascade`, also the views that use them."""
    from crescando.client.alteration.attempts import SchemaChange

    run.dispatcher.before_ddl(None)
    change = SchemaChange(run.dispatcher, run.left_s, f"the removal of view {names[0]!r}")

    def attempt(catalog: Catalog) -> None:
        if views := _dropped(catalog, names, may_be_missing, cascade):
            _before_change(run, catalog, views)
            change.commit((), views)

    change.run(attempt)


def _dropped(
    catalog: Catalog, names: Sequence[str], may_be_missing: bool, cascade: bool
) -> list[TableSchema]:
    views: list[TableSchema] = []
    for name in names:
        if name not in catalog:
            if may_be_missing:
                continue
            raise UnknownTableError(name, tuple(each.name for each in catalog.values() if each.view))
        if not catalog[name].view:
            raise StatementError(f"{name!r} is a table, not a view; use DROP TABLE", sqlstate="42809")
        views += [catalog[name], *(dependent_views(catalog.values(), name) if cascade else ())]
    return list({each.name: each for each in views}.values())
