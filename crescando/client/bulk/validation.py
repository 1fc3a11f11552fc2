"""Enforce a table's constraints on a bulk load.

Workers check each row on its own, and put the values that must be compared with other rows into their
receipts: the *evidence*. The driver locks the tables, derives from the evidence and the stored rows what the
commit would write and remove, and checks that. Only the state after the whole load counts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Reference, Unique
from crescando.catalog.load_rules import load_rules
from crescando.client.bulk.rows import Rows, decode_columns, encode_columns, stored_rows
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.generated import formulas_of
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.checks import BoundCheck, row_condition
from crescando.client.integrity.keys import ComputedKey
from crescando.client.integrity.violations import dangling, duplicate, orphaned
from crescando.engine.statement.shape import Column
from crescando.errors import ConflictError, ConstraintError, StatementError
from crescando.expressions.values.columns import null_column
from crescando.schema import ColumnDef, DataType, TableSchema

EVIDENCE_BYTES_MAX = 2 << 30
"""The total size of a load's evidence, all of which the driver holds in memory."""

EXISTED = "\0existed"
"""A column of the evidence: whether the worker of an upsert found the row's key. No table has this name."""

WAS_NULL = "\0null:"
"""Before a column's name, another: whether the worker replaced a NULL with what it found stored."""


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
        The Boolean columns of the evidence that record what the workers assumed about stored rows.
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
    groups : list of tuple of str
        The columns of each part of the evidence. The first part has all rows, and may have no columns. The
        others have the distinct values of one foreign key.
    """

    def __init__(
        self, table: TableSchema, write: str, rule: str, columns: Collection[str], ignore_nulls: bool = False
    ) -> None:
        self.table, self.write, self.rule = table, write, rule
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
        self.rules = rules = load_rules(table, write, rule, self.staged)
        self.is_resolved = bool(rules.global_key) and (write, rule) != ("insert", "fail")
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
        if self.is_by_key:
            needed = needed.union(table.declared_key, *(each.columns for each in self.foreign_keys))
        self.needed = tuple(name for name in table.column_names if name in needed)
        self.validated = tuple(name for name in self.needed if name in known) + self.marks
        matched = table.global_key if rules.global_key else ()
        if self.is_resolved:
            matched = self.staged if self.is_staged_by_driver else (*matched, table.partition_key)
        self.groups = [tuple(dict.fromkeys((*self.validated, *matched)))]
        self.groups += () if self.is_by_key else (each.columns for each in self.foreign_keys)

    def _resolved_columns(self) -> tuple[str, ...]:
        table = self.table
        if not self.is_whole_rows and table.partition_key in self.staged:
            return table.column_names  # A row that moves takes all its values along.
        return tuple(name for name in table.column_names if name in (*self.staged, table.partition_key))

    @property
    def is_staged_by_driver(self) -> bool:
        """Whether the workers put their rows into the evidence instead of staging them."""
        return self.stored != self.staged

    def locked_tables(self, catalog: Mapping[str, TableSchema]) -> list[str]:
        """Return the tables whose locks the routers require; they judge by the columns of the chunks."""
        related = load_rules(self.table, self.write, self.rule, self.stored).related
        return sorted(name for name, each in catalog.items() if name in related or each.id == self.table.id)

    @property
    def needs_lock(self) -> bool:
        """Whether the commit locks the table and validates."""
        return bool(self.rules or self.marks)

    @property
    def needs_evidence(self) -> bool:
        """Whether workers do more than convert rows, which one of an older release would omit."""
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
        for reference in self.rules.references:
            key, actions = reference.key, {}
            if self.write == "overwrite" and reference.table == self.table.name:
                continue
            if self.write in ("delete", "overwrite"):
                actions["DELETE"] = key.on_delete
            if self.write != "delete" and set(key.references) != set(self.table.declared_key):
                actions["UPDATE"] = key.on_update
            for event, action in actions.items():
                if action in ("cascade", "set null", "set default"):
                    raise StatementError(
                        f"a load with write={self.write!r} can remove values of table {self.table.name!r} "
                        f"that foreign key {key.name!r} of table {reference.table!r} references, and loads "
                        f"do not perform its ON {event} {action.upper()}; use {event} in SQL, or load with "
                        f"write='upsert' and only the key and unreferenced columns",
                        sqlstate="0A000",
                    )


def check_size(table: TableSchema, n_bytes: int) -> None:
    """Raise `StatementError` if a load's evidence is too large."""
    if n_bytes > EVIDENCE_BYTES_MAX:
        raise StatementError(
            f"the keys and constrained columns of a load into table {table.name!r} exceed "
            f"{EVIDENCE_BYTES_MAX >> 20:,} MiB; split the load, or add the constraints after it",
            sqlstate="54000",
        )


class Evidence:
    """Checks the rows of one part, and collects what the driver needs of them."""

    def __init__(self, plan: LoadPlan) -> None:
        self._plan = plan
        self._checks = [BoundCheck(each, plan.table) for each in plan.worker_checks]
        self._parts: list[list[Rows]] = [[] for _ in plan.groups]
        self._n_bytes = 0

    def add(self, staged: Rows) -> None:
        """Raise `ConstraintError` if a row violates a CHECK constraint; otherwise record the rows."""
        plan = self._plan
        used = [name for names in (*plan.groups, *(x.columns for x in plan.worker_checks)) for name in names]
        rows = with_nulls(plan.table, staged, used)
        for check in self._checks:
            _check_rows(plan.table, check, rows)
        added = [
            rows.only(plan.groups[0]),
            *(rows.only(x).without_nulls().distinct() for x in plan.groups[1:]),
        ]
        n_bytes = sum(x.values.nbytes + x.strings.n_bytes for part in added for x in part.columns.values())
        check_size(plan.table, self._n_bytes + n_bytes)
        self._n_bytes += n_bytes
        for parts, part in zip(self._parts, added, strict=True):
            parts.append(part)

    def encode(self) -> tuple[bytes, ...]:
        """Return the evidence of a receipt; a part without rows or columns is empty."""
        encoded = []
        for index, parts in enumerate(self._parts):
            if not parts or not parts[0].columns:
                encoded.append(b"")
                continue
            rows = Rows.join(parts).distinct() if index else Rows.join(parts)
            encoded.append(encode_columns(tuple(rows.columns.values())))
        return tuple(encoded)


class Validation:
    """The driver's validation of one load; `tables` are the locked tables, by name."""

    def __init__(self, dispatcher: Dispatcher, plan: LoadPlan, tables: Mapping[str, TableSchema]) -> None:
        self._dispatcher, self._plan, self._tables = dispatcher, plan, tables
        self._table = next(each for each in tables.values() if each.id == plan.table.id)
        self._written = self._replaced = Rows.empty(plan.table, plan.needed)
        """The needed columns of the rows that the commit writes, and of those that it changes or deletes."""

    def decode(self, evidence: Sequence[tuple[bytes, ...]]) -> list[Rows]:
        """Join the evidence of all partitions; return the rows of each of `LoadPlan.groups`."""
        groups = enumerate(self._plan.groups)
        return [self._decode(names, [each[index] for each in evidence]) for index, names in groups]

    def steps(self, loaded: Rows, referencing: Sequence[Rows]) -> Steps[None]:
        """Raise `ConstraintError` if the commit would violate a constraint, given the result of `decode`."""
        plan, table = self._plan, self._table
        self._written = staged = loaded.only(plan.validated)
        if plan.is_by_key:
            yield from self._apply(staged)
            referencing = [self._written.only(key.columns) for key in plan.foreign_keys]
        for check in plan.driver_checks:
            _check_rows(table, BoundCheck(check, table), self._written)
        for unique in plan.uniques:
            yield from self._check_unique(unique)
        for key, values in zip(plan.foreign_keys, referencing, strict=True):
            yield from self._check_foreign_key(key, values.without_nulls().distinct())
        for reference in plan.rules.references:
            yield from self._check_reference(reference)

    def _decode(self, names: Sequence[str], encoded: Iterable[bytes]) -> Rows:
        marks = [name for name in self._plan.marks if name in names]
        empty = dict(Rows.empty(self._plan.table, [name for name in names if name not in marks]).columns)
        empty |= dict.fromkeys(marks, Column(DataType.BOOL, np.zeros(0, np.bool_)))
        parts = [Rows(empty)]
        for data in filter(None, encoded):
            try:
                parts.append(Rows(dict(zip(names, decode_columns(data), strict=True))))
            except (msgspec.MsgspecError, ValueError) as error:
                raise StatementError(f"a receipt is damaged: {error}; pass it on unmodified") from None
        return Rows.join(parts)

    def _apply(self, staged: Rows) -> Steps[None]:
        """Derive the written and replaced rows as the engine will; see `engine.scan.bulk.publish`."""
        plan, key = self._plan, self._table.declared_key
        first, groups = staged.only(key).groups()
        if len(first) < len(staged):
            if plan.rule != "keep":
                np.maximum.at(first, groups, np.arange(len(staged)))
            staged = staged.take(first)
        if plan.write == "overwrite":
            self._written = staged
            return
        names = key if plan.rule == "keep" else (*key, *plan.needed)
        old = yield from stored_rows(self._dispatcher, self._table, names, staged.only(key))
        found = staged.only(key).find_in(old.only(key))
        new = staged.keep(found < 0)
        if plan.rule == "keep":
            self._written = new
            return
        self._replaced = old = old.take(found[found >= 0])
        if plan.write == "delete":
            self._written = Rows.empty(self._table, plan.needed)
            return
        self._written = changed = Rows({**old.columns, **staged.keep(found >= 0).columns})
        if plan.preserved:
            self._check_preserved(old, changed, new)
        for name in plan.coalesced:
            self._check_coalesced(name, old, changed, new)
        if plan.write == "update":
            return
        if plan.required and len(new):
            name = plan.required[0].name
            cause = "in a new row, because the load omits the column"
            table = self._table.name
            raise ConstraintError("not null", table, f"{table}_{name}_not_null", (name,), (None,), cause)
        self._written = Rows.join([changed, with_nulls(self._table, new, plan.needed)])

    def _check_preserved(self, old: Rows, changed: Rows, new: Rows) -> None:
        """Verify what the workers of an upsert assumed about the stored rows; see `LoadPlan.preserved`."""
        names = (*self._table.declared_key, *self._plan.preserved)
        is_stale = not changed.columns[EXISTED].values.all() or new.columns[EXISTED].values.any()
        if is_stale or (changed.only(names).find_in(old.only(names)) < 0).any():
            raise ConflictError(
                f"rows of table {self._table.name!r} changed while an upsert was staged that omits columns "
                f"with defaults ({', '.join(self._plan.preserved)}); nothing was loaded: run the load again, "
                "or include those columns"
            )

    def _check_coalesced(self, name: str, old: Rows, changed: Rows, new: Rows) -> None:
        """Verify that the values which the workers staged in place of NULLs are still the stored ones."""
        names, is_kept = (*self._table.declared_key, name), changed.columns[WAS_NULL + name].values
        was_deleted = (new.columns[EXISTED].values & new.columns[WAS_NULL + name].values).any()
        if (
            was_deleted
            or (changed.only(names).keep(is_kept).find_in(old.only(names).keep(is_kept)) < 0).any()
        ):
            raise ConflictError(
                f"values of column {name!r} of table {self._table.name!r} changed while an upsert was staged "
                "that keeps them in place of NULLs; nothing was loaded: run the load again"
            )

    def _remaining(
        self, table: TableSchema, names: Sequence[str], values: Rows, computed: ComputedKey | None = None
    ) -> Steps[Rows]:
        """Return those of `values` that occur in stored rows which the commit leaves alone.

        For a `computed` key, return the columns `names` of at least the rows that have them.
        """
        is_own = table.id == self._table.id
        if is_own and self._plan.write == "overwrite":
            return Rows.empty(table, names)
        if not (is_own and self._plan.is_by_key and len(self._replaced)):
            # A table can have far more referencing rows than values.
            is_distinct = any(isinstance(x, ForeignKey) and x.columns == names for x in table.constraints)
            return (
                yield from stored_rows(
                    self._dispatcher, table, names, values, is_distinct=is_distinct, key=computed
                )
            )
        key = table.declared_key
        rows = yield from stored_rows(self._dispatcher, table, (*names, *key), values, key=computed)
        return rows.keep(rows.only(key).find_in(self._replaced.only(key)) < 0).only(names)

    def _check_unique(self, unique: Unique) -> Steps[None]:
        computed = ComputedKey(unique, self._table) if unique.key is unique else None
        names = unique.columns or self._plan.needed
        values = _key_values(self._written.only(names), computed)
        first, groups = values.groups()
        if len(first) < len(values):
            row = values.row(int((first[groups] != np.arange(len(values))).argmax()))
            raise duplicate(self._table, unique, row, "occurs more than once in the load")
        taken = yield from self._remaining(self._table, names, values, computed)
        if computed:
            taken = values.keep(values.find_in(_key_values(taken, computed)) >= 0)
        if len(taken):
            raise duplicate(self._table, unique, taken.row(0))

    def _check_foreign_key(self, key: ForeignKey, values: Rows) -> Steps[None]:
        if (parent := self._tables.get(key.table)) is not None:
            if parent.id == self._table.id:
                values = values.keep(values.find_in(self._written.only(key.references)) < 0)
            present = yield from self._remaining(parent, key.references, values)
            values = values.keep(values.find_in(present) < 0)
        if len(values):
            raise dangling(self._table, key, values.row(0))

    def _check_reference(self, reference: Reference) -> Steps[None]:
        key, child, old = reference.key, self._tables[reference.table], self._replaced
        if self._plan.write == "overwrite":
            if child.id == self._table.id:
                return  # All its rows are new, and were checked as such.
            old = yield from stored_rows(self._dispatcher, self._table, key.references)
        # Referenced values are unique, so only a written row can take one over.
        lost = old.only(key.references).without_nulls()
        lost = lost.keep(lost.find_in(self._written.only(key.references)) < 0)
        left = yield from self._remaining(child, key.columns, lost)
        if child.id == self._table.id:
            own = self._written.only(key.columns).without_nulls()
            left = Rows.join([left, own.keep(own.find_in(lost) >= 0)])
        if len(left):
            raise orphaned(child, key, left.row(0))


def _key_values(rows: Rows, computed: ComputedKey | None) -> Rows:
    """Return the values of a unique key in those rows that are not exempt."""
    if computed is None:
        return rows.without_nulls()
    return Rows({str(at): each for at, each in enumerate(computed.of_columns(rows.columns))})


def with_nulls(table: TableSchema, rows: Rows, names: Iterable[str]) -> Rows:
    """Add a column of NULLs for each of `names` that the rows lack."""
    missing = {name: ColumnDef(name, table.column(name).type) for name in names if name not in rows.columns}
    return Rows({**rows.columns, **{name: null_column(each, len(rows)) for name, each in missing.items()}})


def _check_rows(table: TableSchema, check: BoundCheck, rows: Rows) -> None:
    columns = {table.column(name).id: rows.columns[name] for name in check.check.columns}
    if len(rows):
        check.verify_columns(columns, len(rows))
