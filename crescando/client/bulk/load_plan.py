"""What a bulk load stages, and which constraints its workers and its driver check."""

from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from crescando.catalog.constraints import Constraint, ForeignKey, Unique
from crescando.catalog.load_rules import load_rules
from crescando.client.bulk.replace_where import ReplaceWhere
from crescando.client.bulk.rows import Rows
from crescando.client.execution.generated import formulas_of
from crescando.client.integrity.checks import BoundCheck, row_condition
from crescando.errors import StatementError
from crescando.expressions.values.columns import null_column
from crescando.schema import ColumnDef, DataType, Fence, TableSchema

EXISTED = "\0existed"
"""A mark: whether the worker of an upsert found the row's key. No table has this name."""

WAS_NULL = "\0null:"
"""Before a column's name, another: whether the worker replaced a NULL with what it found stored."""

NUMBER = "\0number"
"""A note: the number of a row in its part."""


class LoadPlan:
    """What a load stages, and what its workers and its driver check. All derive it from the ticket.

    Attributes
    ----------
    filled : tuple of str
        The columns with a default or identity that are staged although the load does not name them.
    preserved : tuple of str
        The same for an upsert, where an existing row must keep its value.
    coalesced : tuple of str
        The columns in which an existing row keeps its value where the load has NULL.
    accepted : TableSchema
        The table, in which those are nullable.
    marks : tuple of str
        The Boolean columns that record what the workers assumed about stored rows.
    notes : dict
        The types of the marks and of any other `row_notes`, by name.
    formulas : list of Formula
        Those of the generated columns that are staged. They replace any values that the rows have.
    staged : tuple of str
        The columns that the workers supply, in table order.
    stored : tuple of str
        The columns of every chunk. With a global key, these can be more; see `global_keys`.
    is_resolved : bool
        Whether the driver matches the rows by a global key, rather than only refusing duplicates.
    is_by_key : bool
        Whether primary keys decide which staged rows are written, and which stored rows they replace.
    needed : tuple of str
        The columns on which the driver's checks depend, in staged and in stored rows.
    fetched : tuple of str
        The columns that the driver reads of the staged rows.
    """

    def __init__(
        self,
        table: TableSchema,
        write: str,
        rule: str,
        columns: Collection[str],
        ignore_nulls: bool = False,
        replace_where: ReplaceWhere | None = None,
    ) -> None:
        self.table, self.write, self.rule = table, write, rule
        self.replace_where = replace_where
        self.is_whole_rows = write in ("insert", "overwrite")
        self.defaulted = tuple(
            x.name for x in table.columns if (x.default or x.identity) and write not in ("update", "delete")
        )
        self.filled = tuple(name for name in self.defaulted if name not in columns)
        self.preserved = self.filled if write == "upsert" else ()
        changed = set(columns) - set(table.declared_key)
        self.coalesced = tuple(
            x.name for x in table.columns if ignore_nulls and x.name in changed and not x.generated
        )
        relaxed = (replace(x, nullable=True) if x.name in self.coalesced else x for x in table.columns)
        self.accepted = replace(table, columns=tuple(relaxed)) if self.coalesced else table
        self.marks: tuple[str, ...] = ()
        if self.preserved or self.coalesced:
            self.marks = (EXISTED, *(WAS_NULL + name for name in self.coalesced))
        self.formulas = [
            each
            for each in formulas_of(table)
            if write not in ("update", "delete")
            or any(x.name in changed for x in (each.column, *each.inputs))
        ]
        staged = {*columns, *self.filled, *(each.column.name for each in self.formulas)}
        self.staged = tuple(name for name in table.column_names if name in staged)
        self.rules = rules = load_rules(table, write, rule, self.staged, replaces=replace_where is not None)
        self.is_resolved = bool(rules.global_key) and (write, rule) != ("insert", "fail")
        self.notes = dict.fromkeys(self.marks, DataType.BOOL)
        if self.is_resolved:
            self.notes[NUMBER] = DataType.INT64
        self.stored = self._resolved_columns() if self.is_resolved else self.staged
        known = set(table.column_names if self.is_whole_rows else self.staged)
        checks = [each for each in rules.constraints if row_condition(each)]
        self.worker_checks = [each for each in checks if known.issuperset(each.columns)]
        self.driver_checks = [each for each in checks if each not in self.worker_checks]
        self.uniques = [each for each in rules.constraints if isinstance(each, Unique)]
        self.foreign_keys = [each for each in rules.constraints if isinstance(each, ForeignKey)]
        self.required = [
            x for x in table.columns if write == "upsert" and not (x.nullable or x.name in known)
        ]

        needed = set(self.preserved).union(
            self.coalesced, *(x.columns or self.staged[:1] for x in self.uniques)
        )
        needed = needed.union(*(each.columns for each in self.driver_checks))
        needed = needed.union(*(each.key.references for each in rules.references))
        for key in (*self.foreign_keys, *(x.key for x in rules.references if x.table == table.name)):
            if key.table == table.name:
                needed.update(key.columns, key.references)
        has_work = bool(needed or self.foreign_keys or (rules.has_constraints and self.required))
        self.is_by_key = has_work and bool(table.declared_key) and (write, rule) != ("insert", "fail")
        needed = needed.union(*(each.columns for each in self.foreign_keys))
        needed = needed.union(table.declared_key if self.is_by_key else ())
        self.needed = tuple(name for name in table.column_names if name in needed)
        self.validated = tuple(name for name in self.needed if name in known) + self.marks
        matched = table.global_key if rules.global_key else ()
        if self.is_resolved:
            matched = self.staged if self.is_staged_by_driver else (*matched, table.partition_key)
        fetched = {*self.validated, *matched}
        self.fetched = tuple(name for name in table.column_names if name in fetched)

    def _resolved_columns(self) -> tuple[str, ...]:
        table = self.table
        if not self.is_whole_rows and table.partition_key in self.staged:
            return table.column_names  # A row that moves takes all its values along.
        return tuple(name for name in table.column_names if name in (*self.staged, table.partition_key))

    @property
    def is_staged_by_driver(self) -> bool:
        """Whether the driver completes the workers' rows, and stages them again."""
        return self.stored != self.staged

    @property
    def matches_keys(self) -> bool:
        """Whether the driver must see all staged rows with one key together."""
        return self.is_by_key or bool(self.rules.global_key)

    @property
    def replaces_all(self) -> bool:
        """Whether the commit deletes all stored rows."""
        return self.write == "overwrite"

    def locked_tables(self, catalog: Mapping[str, TableSchema]) -> dict[str, Fence | None]:
        """Return the tables whose locks the routers require; they judge by the columns of the chunks.

        Only the columns on which the validation depends must stay unchanged.
        """
        rules = load_rules(self.table, self.write, self.rule, self.stored, replaces=self.rules.replaces)
        locked: dict[str, Fence | None] = {}
        for name, table in sorted(catalog.items()):
            if table.id == self.table.id:
                locked[name] = None if self.is_resolved else Fence(self._compared_ids())
            elif name in rules.related:
                referencing = {x for each in rules.references if each.table == name for x in each.key.columns}
                keys = (x for x in rules.constraints if isinstance(x, ForeignKey) and x.table == name)
                names = referencing.union(*(each.references for each in keys))
                locked[name] = Fence(tuple(x.id for x in table.columns if x.name in names), not referencing)
        return locked

    def _compared_ids(self) -> tuple[int, ...]:
        ids = {self.table.column(name).id for name in (*self.needed, *self.table.declared_key)}
        return tuple(sorted(ids.union(() if self.replace_where is None else self.replace_where.columns)))

    @property
    def needs_lock(self) -> bool:
        """Whether the commit locks the table and validates."""
        return bool(self.rules or self.marks)

    @property
    def needs_checks(self) -> bool:
        """Whether workers check or complete the rows, in addition to converting them."""
        return bool(self.rules or self.defaulted or self.formulas or self.marks)

    def check_generated(self) -> None:
        """Raise `StatementError` if a generated column would depend on stored values."""
        for each in () if self.is_whole_rows else self.formulas:
            if missing := [x.name for x in each.inputs if x.name not in self.staged]:
                raise StatementError(
                    f"generated column {each.column.name!r} of table {self.table.name!r} depends on column "
                    f"{missing[0]!r}, which the load omits; add it to the load's columns",
                    sqlstate="0A000",
                )

    def check_actions(self) -> None:
        """Raise `StatementError` if the load could trigger a referential action."""
        mode = "replace_where" if self.rules.replaces else f"write={self.write!r}"
        for reference in self.rules.references:
            key, actions = reference.key, {}
            if self.write == "overwrite" and reference.table == self.table.name:
                continue
            if self.write in ("delete", "overwrite") or self.rules.replaces:
                actions["DELETE"] = key.on_delete
            only_deletes = self.write == "delete" or self.rules.replaces
            if not only_deletes and set(key.references) != set(self.table.declared_key):
                actions["UPDATE"] = key.on_update
            for event, action in actions.items():
                if action in ("cascade", "set null", "set default"):
                    raise StatementError(
                        f"a load with {mode} can remove values of table {self.table.name!r} "
                        f"that foreign key {key.name!r} of table {reference.table!r} references, and loads "
                        f"do not perform its ON {event} {action.upper()}; use {event} in SQL, or load with "
                        f"write='upsert' and only the key and unreferenced columns",
                        sqlstate="0A000",
                    )


class RowChecks:
    """Some constraints of a table that each row satisfies on its own, and any predicate of the load."""

    def __init__(
        self, table: TableSchema, checks: Iterable[Constraint], replace_where: ReplaceWhere | None = None
    ) -> None:
        self._table, self._checks = table, [BoundCheck(each, table) for each in checks]
        self._replace_where = replace_where

    def verify(self, rows: Rows) -> None:
        """Raise `ConstraintError` if a row violates one. The columns that the rows lack are NULL."""
        for check in self._checks if len(rows) else ():
            names = check.check.columns
            columns = with_nulls(self._table, rows, names).columns
            check.verify_columns({self._table.column(name).id: columns[name] for name in names}, len(rows))
        if (predicate := self._replace_where) is not None:
            columns = with_nulls(self._table, rows, predicate.names(self._table)).columns
            predicate.require_matching(self._table, columns, len(rows))


def with_nulls(table: TableSchema, rows: Rows, names: Iterable[str]) -> Rows:
    """Add a column of NULLs for each of `names` that the rows lack."""
    missing = {name: ColumnDef(name, table.column(name).type) for name in names if name not in rows.columns}
    return Rows({**rows.columns, **{name: null_column(each, len(rows)) for name, each in missing.items()}})
