"""CREATE, DROP and ALTER INDEX. An index is recorded and builds nothing; a unique one is a constraint."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.dependents import dependents
from crescando.client.binder.template import Params
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.locks import require_unlocked
from crescando.client.expressions.expression import ColumnName, resolve
from crescando.constraints import Index, Unique, quoted
from crescando.errors import RefusedError
from crescando.query.ddl import changes
from crescando.query.ddl.alter import apply_changes
from crescando.query.ddl.constraints import key_column, read_attributes
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.expressions import standard_sql, with_names_quoted
from crescando.query.plans import PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.references import linked
from crescando.schema import TableSchema

_AFTER_COLUMN = (",", ")", "asc", "desc", "nulls", "collate")


class CreateIndex(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        is_unique = cursor.peek(-2).is_word("unique")
        cursor.accept("concurrently")
        self._may_exist = cursor.accept("if not exists")
        self._name = None if cursor.peek().is_word("on") else cursor.object_name()
        cursor.expect("on")
        self._table = cursor.table_name()
        if cursor.accept("using"):
            cursor.name()
        self._key = cursor.enclosed(lambda: _unique_column(cursor)) if is_unique else []
        self._elements = [] if is_unique else cursor.enclosed(lambda: _element(cursor))
        if cursor.accept("include"):
            cursor.enclosed(cursor.name)
        cursor.accept("nulls distinct")
        self._fields = read_attributes(cursor, "an index", *["is_enforced"] * is_unique)
        if is_unique and cursor.peek().is_word("where"):
            raise cursor.unsupported("a partial unique index", "remove WHERE or UNIQUE")
        self._where = standard_sql(cursor, cursor.expression()) if cursor.accept("where") else ""

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        apply_changes(run, changes.base_table(self._table, run.catalog()).name, [self._change])

    def _change(self, schema: TableSchema, _: Catalog) -> TableSchema:
        name = "" if self._name is None else resolve(self._name, schema.constraint_names)
        if name in schema.constraint_names:
            if self._may_exist:
                return schema
            raise RefusedError(
                f"table {schema.name!r} already has an index or constraint named {name!r}", sqlstate="42P07"
            )
        if self._key:
            key = changes.column_names(schema, self._key)
            unique = Unique(key, name or changes.index_name(schema, key), is_index=True, **self._fields)
            return changes.with_constraint(schema, unique)
        elements = tuple(
            with_names_quoted(sql, schema)
            if column is None
            else f"{quoted(changes.find_column(schema, column).name)} {sql}".rstrip()
            for column, sql in self._elements
        )
        name = name or changes.index_name(schema, Index("", elements).columns)
        index = Index(name, elements, with_names_quoted(self._where, schema))
        return replace(schema, indexes=(*schema.indexes, index))


def _unique_column(cursor: DdlCursor) -> ColumnName:
    if cursor.peek(1).text.lower() not in _AFTER_COLUMN:
        raise cursor.unsupported("a unique index on an expression", "store the value in a unique column")
    return key_column(cursor)


def _element(cursor: DdlCursor) -> tuple[ColumnName | None, str]:
    """Return a column and its options, or None and an expression."""
    if cursor.peek(1).text.lower() not in _AFTER_COLUMN:
        return None, cursor.sql(cursor.expression())
    column = cursor.name()
    if cursor.accept("collate"):
        cursor.take()  # The order of an index that is never built has no effect.
    options = cursor.accept("asc", "desc"), cursor.accept("nulls first", "nulls last")
    return column, " ".join(options).upper().strip()


class DropIndex(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        cursor.accept("concurrently")
        self._may_be_missing = bool(cursor.accept("if exists"))
        self._names = cursor.listed(cursor.object_name)
        self._table = cursor.object_name() if cursor.accept("on") else None
        self._cascades = cursor.cascades()

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        run.check()
        change = SchemaChange(run.dispatcher, run.left_s, f"the removal of index {self._names[0].name!r}")

        def attempt(catalog: Catalog) -> None:
            if changed := [each for name, each in self._without(catalog).items() if each != catalog[name]]:
                require_unlocked(changed)
                change.announce(each.name for each in changed)
                change.commit(changed)

        change.run(attempt)

    def _without(self, catalog: Catalog) -> Catalog:
        """Return the tables without the indexes and, with CASCADE, the foreign keys that need them."""
        tables = list(catalog.values()) if self._table is None else [changes.base_table(self._table, catalog)]
        found = [_find(each, tables, may_be_missing=self._may_be_missing) for each in self._names]
        after = dict(catalog)
        for table, index in dict.fromkeys(filter(None, found)):
            old = after[table]
            after[table] = changes.without_constraint(old, index)
            if self._cascades:
                after |= {each.name: each for each in dependents(after, old, after[table])[0]}
        return {each.name: each for each in linked(list(after.values()), list(catalog.values()))}


class RenameIndex(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = bool(cursor.accept("if exists"))
        self._old = cursor.object_name()
        cursor.expect("rename to")
        self._new = cursor.name().name

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        if found := _find(self._old, list(run.catalog().values()), may_be_missing=self._may_be_missing):
            table, old = found
            apply_changes(run, table, [lambda x, _: changes.with_constraint_changed(x, old, name=self._new)])


def _find(name: ColumnName, tables: list[TableSchema], *, may_be_missing: bool) -> tuple[str, str] | None:
    """Return the exact names of an index's table and of the index."""
    indexes = [(table.name, each.name) for table in tables for each in table.indexes]
    for table in tables:
        indexes += [(table.name, x.name) for x in table.constraints if isinstance(x, Unique) and x.is_index]
    exact = resolve(name, [index for _, index in indexes])
    found = [each for each in indexes if each[1] == exact]
    if len(found) > 1:
        raise RefusedError(
            f"tables {found[0][0]!r} and {found[1][0]!r} both have an index named {exact!r}; "
            "use DROP INDEX name ON table",
            sqlstate="42702",
        )
    if not found and not may_be_missing:
        raise RefusedError(
            f"index {exact!r} does not exist; a constraint is changed with ALTER TABLE", sqlstate="42704"
        )
    return found[0] if found else None
