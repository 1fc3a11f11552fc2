"""Statements on one row, in a READ COMMITTED transaction with row locks.

Most statements of short transactions insert or upsert one row, or name one primary key. What they must lock,
look up and verify depends only on their shape, so it is determined once.

Only statements that succeed run here. Any other is *declined* before it changes a row: the caller releases
its locks and executes it on the `Overlay`, which alone reports errors.
"""

from collections.abc import Callable, Container, Hashable
from operator import itemgetter
from typing import Any, NamedTuple

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.execution.backend import Backend
from crescando.client.execution.batches import combine_writes, writes_of
from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.generated import with_generated
from crescando.client.execution.generation import with_value
from crescando.client.execution.local_rows import hashable, outcome_of, outputs_of
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.atomic.infallible import is_total
from crescando.client.transactions.buffer.blind_updates import BlindUpdates
from crescando.client.transactions.buffer.enforcement import Tables
from crescando.client.transactions.buffer.layout import Name, TableLayout, Values, projector
from crescando.client.transactions.buffer.locking_overlay import LockingOverlay
from crescando.client.transactions.buffer.lookups import Lookup
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.buffer.row_cascades import Cascade
from crescando.compute.scalar.terms import prepare_assignment, prepare_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Kind, Row, Shape, Term, column_of
from crescando.engine.write_results import Count
from crescando.locking.modes import LockMode
from crescando.roles.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.sql.tree import LockStrength
from crescando.types import FULL_RING

_PLANS_MAX = 256

_KEY_SHARE, _NO_KEY_UPDATE, _UPDATE = LockStrength.KEY_SHARE, LockStrength.NO_KEY_UPDATE, LockStrength.UPDATE
_COUNTS = (Count(FULL_RING, 0, 0),), (Count(FULL_RING, 1, 0),)


class _Index(NamedTuple):
    """The columns of a unique or foreign key: how a row's values are extracted, locked and looked up."""

    project: Callable[[Values], Values]
    name: Callable[[Values], Name]
    lookup: Lookup

    @staticmethod
    def of(project: Callable[[Values], Values], layout: TableLayout, names: Key) -> _Index:
        return _Index(project, layout.lock_namer(names), Lookup.probing(layout, layout.parts_of(names)))


class _Statement:
    needs_replica = False
    """Whether it is declined unless the store's only replica is in this process.

    Its lookups follow each other, whereas the overlay sends them together.
    """

    def __init__(self, layout: TableLayout, shape: Shape) -> None:
        self._layout, self._shape, schema = layout, shape, layout.schema
        self._name = layout.lock_namer(schema.declared_key)
        assigned = {schema.columns[layout.indices[each.column]].name for each in shape.assignments}
        affected = [x for x in schema.enforced_beyond_key if not assigned or assigned.intersection(x.columns)]
        self._checks = [each for each in layout.checks if each.check in affected]
        self._unique = [
            _Index.of(projector(layout, layout.parts_of(each.key)), layout, each.key)
            for each in affected
            if isinstance(each, Unique)
        ]
        self._foreign = [
            (each, projector(layout, layout.indices_of(each.columns)))
            for each in affected
            if isinstance(each, ForeignKey)
        ]
        self._parents: dict[int, tuple[TableLayout, _Index]] = {}
        self._is_referenced = any({*x.key.references} != {*schema.declared_key} for x in schema.referenced_by)
        """Whether a unique value may be referenced."""
        self._has_constraints = bool(affected)
        self._returned = [
            (each.column.type, layout.indices[each.column.column], each.is_before) for each in shape.returning
        ]

    def _is_valid(
        self, overlay: Any, before: Values | None, after: Values | None, tables: Tables
    ) -> Steps[bool]:
        """Lock what a change depends on, and return whether it is certain to satisfy the constraints."""
        locker, deferred = overlay.locker, []
        for check in self._checks if after else ():
            check.verify_row(after or ())
        for project, name_of, lookup in self._unique:
            if (old := before and project(before)) == (new := after and project(after)):
                continue
            if (
                old
                and None not in old
                and (self._is_referenced or not (yield from locker.take_free(name_of(old), _UPDATE)))
            ):
                return False
            if (
                new
                and None not in new
                and (
                    overlay.has_local(lookup, new)
                    or not (yield from locker.take_free(name_of(new), _NO_KEY_UPDATE))
                    or (yield from overlay.probed(lookup, new))
                )
            ):
                return False
        for at, (key, project) in enumerate(self._foreign):
            if not after or None in (new := project(after)) or (before and project(before) == new):
                continue
            if tables.enforcement.deferred.applies_to(self._layout.schema.name, key):
                deferred.append((key, new))
            elif not (yield from self._has_parent(at, new, tables)):
                return False
        for key, new in deferred:
            tables.enforcement.deferred.add(self._layout.schema.name, key, {new: True})
        return True

    def _has_parent(self, at: int, values: Values, tables: Tables) -> Steps[bool]:
        key, project = self._foreign[at]
        if (schema := tables.catalog().get(key.table)) is None or not schema.declared_key:
            return False
        parent: Any = tables.overlay_of(schema)
        if at not in self._parents or (found := self._parents[at])[0] is not parent.layout:
            if (self._layout.schema.name, key) not in [(x.table, x.key) for x in schema.referenced_by]:
                raise SchemaChanged
            found = self._parents[at] = parent.layout, _Index.of(project, parent.layout, key.references)
        _, name_of, lookup = found[1]
        if parent.has_local(lookup, values):
            return True
        if not parent.locker.try_lock_table(schema.id, LockMode.LOCKED_ROWS):
            return False
        if not (yield from parent.locker.take_free(name_of(values), _KEY_SHARE)):
            return False
        stored = yield from parent.probed(lookup, values)
        parent.is_used = True
        if not stored or parent.is_written(row_key := hashable(stored[0][len(values) :])):
            return False
        if key.references == schema.declared_key:
            return True
        row_name = parent.layout.lock_namer(schema.declared_key)(row_key)
        return bool((yield from parent.locker.take_free(row_name, _KEY_SHARE)))

    def _counts(self, before: Values | None, after: Values | None) -> tuple[Count]:
        n_rows = int(before is not None or after is not None)
        if not self._returned:
            return _COUNTS[n_rows]
        columns = []
        for kind, index, is_before in self._returned:
            row = before if is_before else after
            columns.append(column_of(kind, [row and row[index]] * n_rows))
        return (Count(FULL_RING, n_rows, 0, None, tuple(columns)),)


class _OnStoredRow(_Statement):
    """A statement that finds its row by a key, and then tests the predicate `where` on it."""

    def __init__(self, layout: TableLayout, shape: Shape, where: Term | None) -> None:
        super().__init__(layout, shape)
        indices, columns = layout.indices, layout.schema.columns
        self._test = None if where is None else prepare_term(where, indices)
        self._assignments = [
            (at := indices[each.column], prepare_assignment(columns[at], each.term, indices))
            for each in shape.assignments
        ]

    def _updated(
        self, overlay: LockingOverlay, name: Name, row: Values, parameters: Values, tables: Tables
    ) -> Steps[Values | None]:
        """Return the new version of a locked row, or None unless it is certain to be valid."""
        values = list(row)
        for index, assign in self._assignments:
            values[index] = value = assign(row, parameters)
            if type(value) is Cause:
                return None
        after = tuple(values)
        if self._unique and not (
            yield from overlay.locker.take_free(name, self._layout.strength_of(row, after))
        ):
            return None
        if self._has_constraints and not (yield from self._is_valid(overlay, row, after, tables)):
            return None
        return after


class ByKey(_OnStoredRow):
    """A read, update or delete of one key. An update changes no key."""

    def __init__(self, layout: TableLayout, shape: Shape) -> None:
        _, rest, plain = layout.key_parameters(shape)
        super().__init__(layout, shape, rest)
        self._key: Callable[[Values], Values] = (
            itemgetter(*plain) if len(plain) > 1 else itemgetter(slice(plain[0], plain[0] + 1))
        )
        self._outputs = [prepare_term(each, layout.indices) for each in outputs_of(shape)]
        self._cascade = Cascade(layout) if shape.kind is Kind.DELETE and layout.schema.referenced_by else None
        self.needs_replica = self._cascade is not None
        self._can_borrow = bool(shape.assignments) and not (self._unique or self._foreign)
        self._strength = {Kind.UPDATE: _NO_KEY_UPDATE, Kind.DELETE: _UPDATE}.get(shape.kind)
        self._is_blind = self._can_borrow and not shape.returning and (rest is None or is_total(rest))

    def run(
        self,
        overlay: LockingOverlay,
        request: Request,
        tables: Tables,
        blind: BlindUpdates,
        strength: LockStrength | None,
        is_alone: bool,
    ) -> Steps[Any]:
        """Return the outcome, or None. A read locks its row with `strength`, if that is given.

        If `is_alone`, nobody sees the outcome before the commit.
        """
        parameters, locker, test = request.parameters, overlay.locker, self._test
        if None in (key := self._key(parameters)):
            return None
        name, mark, strength, passed = self._name(key), locker.mark(), self._strength or strength, None
        if locker.lenders and (name in locker.held or (strength is None and locker.is_contended(name))):
            return None
        if self._cascade is not None and (locker.lenders or not locker.try_acquire(name, _UPDATE)):
            return None  # It is declined so often that it could lose its place in the queue after a wait.
        if strength is not None and not (yield from locker.take_free(name, strength)):
            borrows = self._can_borrow and (is_alone or self._is_blind)
            if locker.lenders and not borrows:
                return None
            # PostgreSQL waits only for a row that matches.
            known = locker.seen_row(name)
            row = (
                known.found
                if known and known.layout is self._layout
                else (yield from overlay.row(key, None, None))
            )
            if row is None or (test and test(row, parameters) is not True):
                return None
            passed = yield from locker.acquire(name, strength, borrows=borrows)
            if passed is not None and passed.layout is not self._layout:
                return None
        is_blind = self._is_blind and not overlay.has_read(key)
        row = yield from overlay.row(key, None if strength is None else name, passed)
        truth = row is not None and (test is None or test(row, parameters))
        if truth is not True:
            if type(truth) is Cause or locker.lenders:
                return None
            locker.revert(mark)
            row = None
        if not is_blind:
            blind.clear()
        if self._strength is None:
            rows = [] if row is None else [tuple([each(row, parameters) for each in self._outputs])]
            is_valid = not rows or Cause not in map(type, rows[0])
            return outcome_of(self._shape, rows, overlay.reads.position) if is_valid else None
        after = None
        if row is not None:
            if self._assignments:
                if (after := (yield from self._updated(overlay, name, row, parameters, tables))) is None:
                    return None
            elif self._cascade is not None:
                if not self._cascade.run(overlay, row, tables):
                    return None
            elif self._has_constraints and not (yield from self._is_valid(overlay, row, None, tables)):
                return None
            if is_blind:
                blind.add(overlay, key, request)
            overlay.set_row(key, after)
            overlay.log.append(request)
        return WriteOutcome(overlay.reads.position, self._counts(row, after))


class Insert(_Statement):
    """An insert of one row that meets no conflict.

    Attributes
    ----------
    identities : list
        The identity columns, each with its index among the supplied values.
    """

    def __init__(self, layout: TableLayout, shape: Shape) -> None:
        super().__init__(layout, shape)
        schema, ids = layout.schema, shape.columns
        self._complete = itemgetter(*(ids.index(each) if each in ids else -1 for each in layout.ids), -1)
        self._key = projector(layout, layout.key_indices) if layout.key_indices else None
        self.identities = [(x, ids.index(x.id)) for x in schema.columns if x.identity and x.id in ids]

    def row_of(self, request: Request) -> Values:
        """Return the row of a request, with NULL in the omitted columns."""
        given: Any = request.parameters
        row: Values = self._complete((*given.values, None))[:-1]
        return row

    def generated(
        self, overlay: Overlay, request: Request, backend: Backend, current: CurrentValues
    ) -> Steps[tuple[Request, dict[int, int]] | None]:
        """Return the request with all its identity values, and those that it has supplied; or None."""
        schema, supplied = self._layout.schema, {}
        for column, at in self.identities:
            row: Any = request.parameters
            if row.values[at] is not None:
                supplied[column.id] = row.values[at]
            elif overlay.supplied_keys:
                return None
            else:
                yield (values := backend.sequences.take_values(schema, column, 1, None, is_exact=True))
                current.record(schema, column, value := values.result()[0])
                request = with_value(request, row, schema, column, value)
        return with_generated(request) if schema.has_generated else request, supplied

    def run(
        self, overlay: Any, request: Request, tables: Tables, supplied: dict[int, int] | None
    ) -> Steps[WriteOutcome | None]:
        """Return the outcome, or None. The overlay is a `LockingOverlay` if the table has a primary key."""
        row, locker, key = self.row_of(request), overlay.locker, None
        if self._key is not None:
            name = self._name(key := self._key(row))
            if (locker.lenders and name in locker.held) or not (
                yield from locker.take_free(name, _NO_KEY_UPDATE)
            ):
                return None
            if (yield from overlay.row(key, name, None)) is not None:
                return None
        if self._has_constraints and not (yield from self._is_valid(overlay, None, row, tables)):
            return None
        if key is not None:
            overlay.set_row(key, row)
        overlay.log.append(request)
        if supplied:
            overlay.add_supplied_keys(supplied)
        return WriteOutcome(overlay.reads.position, self._counts(None, row))


class Upsert(_OnStoredRow):
    """ON CONFLICT DO UPDATE of one row by a unique key. Its request is the update, followed by the insert."""

    needs_replica = True

    def __init__(self, layout: TableLayout, update: Shape, insert: Insert, key: tuple[str, ...]) -> None:
        super().__init__(layout, update, update.where)
        self._insert, self.identities = insert, insert.identities
        self._arbiter = _Index.of(projector(layout, layout.indices_of(key)), layout, key)

    def generated(
        self, overlay: Overlay, request: Request, backend: Backend, current: CurrentValues
    ) -> Steps[tuple[Request, dict[int, int]] | None]:
        """See `Insert.generated`."""
        update, insert = writes_of(request)
        if (generated := (yield from self._insert.generated(overlay, insert, backend, current))) is None:
            return None
        return combine_writes([update, generated[0]]), generated[1]

    def run(
        self, overlay: LockingOverlay, request: Request, tables: Tables, supplied: dict[int, int] | None
    ) -> Steps[WriteOutcome | None]:
        """Return the outcome of the one write that applies, or None."""
        (step,), (project, name_of, lookup), locker = request.steps, self._arbiter, overlay.locker
        insert = Request(step.shape, step.parameters, request.ranges, schema=step.schema)
        values = project(proposed := self._insert.row_of(insert))
        if locker.lenders or None in values or overlay.has_local(lookup, values):
            return None
        if not (yield from locker.take_free(name_of(values), _NO_KEY_UPDATE)):
            return None
        if not (stored := (yield from overlay.owner_of(lookup, values))):
            return (yield from self._insert.run(overlay, insert, tables, supplied))
        for check in self._layout.checks:
            check.verify_row(proposed)
        name = self._name(key := hashable(stored[0][len(values) :]))
        if overlay.is_written(key) or not (yield from locker.take_free(name, _NO_KEY_UPDATE)):
            return None
        # The predicate also finds a row that has changed before it was locked.
        row = yield from overlay.row(key, name, None)
        if row is None or self._test is None or self._test(row, request.parameters) is not True:
            return None
        if (after := (yield from self._updated(overlay, name, row, request.parameters, tables))) is None:
            return None
        overlay.put({key: after})
        return WriteOutcome(overlay.reads.position, self._counts(row, after))


type RowStatement = ByKey | Insert | Upsert


def row_statement(layout: TableLayout, request: Request) -> RowStatement | None:
    """Return the plan of a request, or None if it is not a statement on one row."""
    shape, steps = request.shape, request.steps
    key: Hashable = id(shape)
    if steps:
        if request.arbiters is None or len(steps) > 1 or not isinstance(steps[0].parameters, Row):
            return None
        key = key, id(steps[0].shape), request.arbiters.keys
    elif type(request.parameters) is not Row if shape.columns else request.arbiters:
        return None
    found: tuple[object, RowStatement | None] | None = layout.row_statements.get(key)
    if found is None:
        if len(layout.row_statements) >= _PLANS_MAX:
            layout.row_statements.clear()
        plan = _planned_upsert(layout, request) if steps else _planned(layout, shape)
        # The entry keeps the shapes alive, so that their ids are not reused.
        found = layout.row_statements[key] = [shape, *(each.shape for each in steps)], plan
    return found[1]


def _planned_upsert(layout: TableLayout, request: Request) -> Upsert | None:
    update, arbiters, schema = request.shape, request.arbiters, layout.schema
    assert arbiters is not None
    if update.kind is not Kind.UPDATE or arbiters.replaces or not schema.declared_key:
        return None
    for unique in schema.established:
        is_plain = isinstance(unique, Unique) and unique.is_on_columns and not unique.is_deferrable
        if is_plain and arbiters.keys == (unique.columns,):
            fixed = layout.placing_indices.union(layout.indices_of(unique.columns))
            insert = _planned(layout, request.steps[0].shape)
            if isinstance(insert, Insert) and not _assigns(layout, update, fixed):
                return Upsert(layout, update, insert, unique.columns)
    return None


def _assigns(layout: TableLayout, shape: Shape, indices: Container[int]) -> bool:
    return any(layout.indices[each.column] in indices for each in shape.assignments)


def _planned(layout: TableLayout, shape: Shape) -> ByKey | Insert | None:
    schema = layout.schema
    if schema.view or shape.kind is Kind.UPSERT:
        return None
    if shape.kind is Kind.INSERT:
        is_complete = all(each.nullable or each.id in shape.columns for each in schema.columns)
        can_probe = schema.declared_key or not any(
            isinstance(each, Unique) for each in schema.enforced_beyond_key
        )
        return Insert(layout, shape) if is_complete and can_probe else None
    moves = _assigns(layout, shape, layout.placing_indices)
    return ByKey(layout, shape) if layout.key_parameters(shape)[2] and not moves else None
