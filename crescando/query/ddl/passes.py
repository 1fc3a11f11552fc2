"""The state of ALTER TABLE between its passes, and the checks after the last one."""

from dataclasses import dataclass, field
from dataclasses import replace as with_fields

from msgspec.structs import replace

from crescando.catalog.constraints import Check, columns_in
from crescando.client.alteration.definitions import Alteration, prepared_schema
from crescando.client.alteration.dependents import cascaded, in_use
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.integrity.checks import canonical_check
from crescando.errors import NotSupportedError, TypeMismatchError
from crescando.expressions.expression import Expr
from crescando.query.ddl.changes import with_column_changed, with_referenced_widths, without_constraint
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.type_names import type_name


@dataclass
class Draft:
    """An `Alteration` in progress. The mappings are keyed by column id, since actions can rename columns."""

    dispatcher: Dispatcher
    catalog: Catalog
    old: TableSchema
    alteration: Alteration
    using: dict[int, Expr] = field(default_factory=dict)
    added: dict[int, ColumnDef] = field(default_factory=dict)
    restarts: dict[int, int] = field(default_factory=dict)

    @property
    def table(self) -> TableSchema:
        """The definition after the actions so far."""
        return self.alteration.table

    @table.setter
    def table(self, table: TableSchema) -> None:
        self.alteration = with_fields(self.alteration, table=table)

    def drop(self, table: TableSchema, part: str, behavior: str) -> None:
        """Take a definition that lacks a column or constraint, which `part` names in errors.

        CASCADE drops what depends on it, and RESTRICT refuses.
        """
        for each in [x for x in table.columns if x.generated]:
            if not set(columns_in(each.generated)) <= set(table.column_names):
                if behavior != "cascade":
                    raise in_use(part, self.old, f"generated column {each.name!r}")
                table = (
                    without_constraint(table, table.key_name) if each.name in table.declared_key else table
                )
                table = table.without_column(each.name)
        before, self.table = self.table, table
        # Until a rename, only this action's removals count, not those that an earlier one left open.
        names = {each.id: each.name for each in self.old.columns}
        is_renamed = before.name != self.old.name or any(
            names.get(x.id, x.name) != x.name for x in before.columns
        )
        after = cascaded(self.dispatcher, self.catalog, self.old if is_renamed else before, self.alteration)
        if behavior == "restrict" and after != self.alteration:
            raise in_use(part, self.old, self._first_removed(after))
        self.alteration = after

    def _first_removed(self, after: Alteration) -> str:
        before = {each.id: each for each in (*self.catalog.values(), self.table, *self.alteration.referrers)}
        for table in (after.table, *after.referrers):
            for key in before[table.id].constraints:
                if key not in table.constraints:
                    return f"foreign key {key.name!r} of table {table.name!r}"
        if after.views == self.alteration.views:
            return f"a default of table {(after.referrers or (after.table,))[-1].name!r}"
        return f"view {after.views[len(self.alteration.views)].name!r}"

    def finished(self) -> Alteration:
        """Return the alteration, or raise if the definition is invalid."""
        self._require_valid_checks()
        self._convert_generated()
        table = with_referenced_widths(self.table, self.catalog, self.old.constraint_names)
        table = prepared_schema(table.with_domain_rules())
        added = {x.name: self._filler(x) for x in table.columns if x.id in self.added}
        return with_fields(
            self.alteration,
            table=table,
            using={x.name: self.using[x.id] for x in table.columns if x.id in self.using},
            added=added,
            restarts={
                x.name: self.restarts[x.id] for x in table.columns if x.id in self.restarts and x.identity
            },
        )

    def _require_valid_checks(self) -> None:
        """Refuse a change of type under which an existing check would have to be rewritten."""
        retyped = {
            x.name for x in self.table.columns if (self.old.column_by_id(x.id) or x).type is not x.type
        }
        for check in self.table.enforced:
            if isinstance(check, Check) and retyped.intersection(check.columns):
                try:
                    canonical_check(check.expression, self.table)
                except TypeMismatchError as error:
                    raise NotSupportedError(
                        f"check {check.name!r} of table {self.old.name!r} cannot be converted to the new "
                        f"type ({error}); drop it and add it again in the same statement"
                    ) from None

    def _convert_generated(self) -> None:
        """Follow a new type of a generated column, and refuse one for a column that it uses."""
        for column in self.table.columns:
            if not (column.generated and (old := self.old.column_by_id(column.id))):
                continue
            for each in map(self.table.column, columns_in(column.generated)):
                if each.id in self.using or (self.old.column_by_id(each.id) or each).type is not each.type:
                    raise NotSupportedError(
                        f"the type of column {each.name!r} cannot be changed, because generated column "
                        f"{column.name!r} uses it; drop that and add it again"
                    )
            if old.type is not column.type and old.generated == column.generated:
                sql = f"CAST({column.generated} AS {type_name(column.type)})"
                self.table = with_column_changed(self.table, column.name, generated=sql)

    def _filler(self, column: ColumnDef) -> ColumnDef:
        """An added column is filled with the default of its own clause, but by its final identity counter."""
        own = self.added[column.id]
        if own.domain and not (own.default or own.identity):
            return replace(own, default=own.domain.default)
        if own.identity is None or column.identity is None:
            return own
        start = self.restarts.get(column.id, own.identity.start)
        return replace(own, identity=replace(column.identity, start=start))
