"""Ask in one batch for what some writes will need: identity values, locks, and the rows under those locks.

The statements then run in turn, as they would otherwise, but find their locks held and their lookups
answered. For example, twenty inserts with an identity key, a unique code and a parent:

1. The counter is asked for twenty values. Those that it is expected to return stand in for them meanwhile.
2. The twenty keys, the twenty codes and the parent are locked, without waiting for any holder.
3. Three reads, sent together, look up all of them.

Invariants:

- A statement receives all its locks in advance or none, and then neither do the later ones.
- Before a statement waits, the locks on rows and tables that only later steps need are released. So no new
  deadlock can occur.
- Everything is released before a table is forked, which replaces its overlay.
- A lock that no statement has used is released when its statement ends, and so is an identity value.
- A row is looked up after its lock is held, and forgotten with that lock. Only the row that an upsert finds
  by a unique value is read first, and that read is repeated if a holder of its lock can have written since.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple, Protocol

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.execution.backend import Backend, Claim
from crescando.client.execution.batches import combine_writes, rows_of, writes_of
from crescando.client.execution.claims import furthest_of, identities_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.generated import with_generated
from crescando.client.execution.generation import n_missing, with_identities
from crescando.client.execution.local_rows import hashable
from crescando.client.futures.waiting import Steps, together
from crescando.client.locks.locker import Locker
from crescando.client.locks.requester import ATTEMPT_MAX
from crescando.client.transactions.buffer.early_probes import deferred_parents
from crescando.client.transactions.buffer.enforcement import Tables
from crescando.client.transactions.buffer.layout import Name, Values, projector
from crescando.client.transactions.buffer.locking_overlay import LockingOverlay, TentativeLock
from crescando.client.transactions.buffer.lookups import Found, Lookup
from crescando.client.transactions.buffer.overlay import Overlay, has_update
from crescando.client.transactions.buffer.probes import probe_of
from crescando.client.transactions.commit.rounds import Rounds
from crescando.compute.statement.shape import Kind
from crescando.errors import ReadFailedError, RefusedError, StatementError
from crescando.locking.modes import LockMode, LockStrength
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import ColumnDef, TableSchema
from crescando.types import Position

_TableLock = tuple[int, LockMode]
_Results = dict[Lookup, tuple[Found, Position]]


class Announced(NamedTuple):
    """A statement's request, with the plan and the parameters from which it was bound, if they are known."""

    request: Request
    source: object = None
    inputs: object = None


@dataclass(frozen=True, slots=True)
class _Counter:
    ids: tuple[int, int]
    schema: TableSchema = field(compare=False)
    column: ColumnDef = field(compare=False)
    step: int = field(compare=False)


class Work(Tables, Protocol):
    """A part of `workspace.Workspace`, which describes the members."""

    home: Dispatcher
    backend: Backend
    rounds: Rounds

    def redirected(self, request: Request) -> Request:
        """Return a request for the current fork of its table."""


class _Need(NamedTuple):
    """A lock, and the lookup that follows it."""

    overlay: LockingOverlay
    lookup: Lookup
    lock: TentativeLock
    strength: LockStrength
    """`LockStrength.KEY_SHARE` for a referenced key."""
    finds_rows: bool = False
    """Whether the statement also locks the rows that the lookup finds."""


@dataclass(slots=True)
class _Statement:
    announced: Announced | None
    """None for the commit."""
    counters: dict[_Counter, int]
    """How many values it takes from each."""
    needs: list[_Need] = field(default_factory=list)


class Anticipation:
    """The locks and identity values that a READ COMMITTED transaction holds for its next statements."""

    def __init__(self, locker: Locker) -> None:
        self._locker = locker
        self._upcoming = deque[_Statement]()
        self._current: list[_Need] = []
        self._claims: dict[_Counter, Claim] = {}
        self._n_taken = Counter[_Counter]()
        self._spare_tables: set[_TableLock] = set()
        """The table locks that it has taken, and that no statement has requested."""
        self._passed_tables: set[_TableLock] = set()
        """Those at the beginning of the current statement."""

    @property
    def is_active(self) -> bool:
        """Whether it has prepared the next statement."""
        return bool(self._upcoming)

    def prepare(self, work: Work, statements: Sequence[Announced]) -> Steps[None]:
        """Prepare as many of the next statements as possible. They report any error themselves."""
        return self._preparing(self._prepare_statements(work, statements))

    def prepare_commit(self, work: Work) -> Steps[None]:
        """Prepare the verification of the deferred foreign keys, after which the caller must `abandon`."""
        return self._preparing(self._prepare_references(work))

    def _prepare_statements(self, work: Work, statements: Sequence[Announced]) -> Steps[None]:
        yield from self._choose(work, statements)
        if (starts := self._claim_values(work)) is None:
            yield from (each.values for each in self._claims.values())
            starts = self._starts()
        yield from self._fetch(work, starts)
        yield from (each.values for each in self._claims.values())
        if self._starts() != starts:  # Another client has advanced a counter.
            self._release_upcoming(0)
            yield from self._fetch(work, self._starts())

    def _prepare_references(self, work: Work) -> Steps[None]:
        wanted: list[_Need] = []
        for schema, key, values in deferred_parents(work):
            if len(values) <= ATTEMPT_MAX and (parent := self._parent(work, schema, key)) is not None:
                for each in probe_of(parent, key.references).without_local(values):
                    wanted += self._need(parent, key.references, each, LockStrength.KEY_SHARE)
        if wanted:
            self._upcoming.append(_Statement(None, {}))
            needs = yield from self._lock([wanted])
            self._remember(needs, (yield from _look_up(work, needs)))

    def _preparing(self, steps: Steps[None]) -> Steps[None]:
        self.abandon()
        try:
            yield from steps
        except StatementError, ReadFailedError, RefusedError, SchemaChanged:
            try:  # The statement's own request must not receive the values after a pending claim.
                yield from (each.values for each in self._claims.values())
            finally:
                self.abandon()
        except BaseException:
            self.abandon()
            raise
        if self._upcoming:
            self._locker.before_waiting = self._before_waiting
            self._locker.requested, self._locker.spare_tables = set(), self._spare_tables
        else:
            self.abandon()

    def _before_waiting(self) -> None:
        requested = self._locker.requested or ()
        parents = [x for x in self._current if x.strength is LockStrength.KEY_SHARE]
        self._release([each for each in parents if each.lock.name not in requested], are_judged=False)
        self._release_upcoming(0)
        self._release_tables()

    def _release_tables(self) -> None:
        if spare := list(self._spare_tables):
            self._spare_tables.clear()
            self._locker.weaken({}, spare)

    def begin_statement(self, work: Work, actual: Announced) -> tuple[Request, bool]:
        """Pass the next statement its locks. Return its request, and whether that has new identity values."""
        statement, request = self._upcoming.popleft(), actual.request
        announced = statement.announced
        if announced and actual.source is announced.source is not None and actual.inputs == announced.inputs:
            request = announced.request  # A volatile default, such as a random key, is bound once.
        self._current, self._passed_tables = self._take_needs(statement), set(self._spare_tables)
        for each in self._current:
            if each.strength is not LockStrength.KEY_SHARE:
                each.overlay.hold_tentatively(each.lock)
        if not statement.counters:
            return request, False
        if _counters_of(request) != statement.counters:
            self.withdraw()
            return request, False
        values = {}
        for counter, n in statement.counters.items():
            values[counter] = self._claims[counter].values.result()[self._n_taken[counter] :][:n]
            self._n_taken[counter] += n
            work.home.current_values.record(counter.schema, counter.column, values[counter][-1])
        if not self._upcoming:
            self.settle_claims()
        return _with_values(request, values), True

    def end_statement(self, *, has_failed: bool) -> None:
        """Release what the statement has not used and, after an error, what the later ones would have."""
        needs, self._current = self._current, []
        for overlay in {each.overlay for each in needs}:
            overlay.end_statement(has_failed=has_failed)
        self._release(needs, are_judged=not has_failed)
        passed, self._passed_tables = self._passed_tables, set()
        if has_failed:
            self._spare_tables |= passed
        if has_failed or not self._upcoming:
            self.abandon()

    def withdraw(self) -> None:
        """Like `abandon`, and also release what the current statement has not used so far."""
        if self._current or self._upcoming:
            self.end_statement(has_failed=False)
            self.abandon()

    def abandon(self) -> None:
        """Release all that the statements which have not begun would have used."""
        self._release_upcoming(0)
        self._upcoming.clear()
        self.settle_claims()
        self._release_tables()
        self._locker.before_waiting = self._locker.requested = self._locker.spare_tables = None

    def _choose(self, work: Work, statements: Sequence[Announced]) -> Steps[None]:
        """Accept the statements up to the first that may have to wait for its table."""
        suppliers, users = set[int](), dict[int, _Counter]()
        for each in statements:
            schema, counters = each.request.schema, _counters_of(each.request)
            assert schema is not None
            if schema.blocks_writes or schema.fence or schema.followed or schema.view:
                return
            if work.redirected(each.request) is not each.request:
                return
            for counter in counters or ():
                if (sequence := counter.column.sequence_id) >= 0 and users.setdefault(
                    sequence, counter
                ) != counter:
                    return  # Several columns take turns at one sequence.
            if counters and schema.id in suppliers:
                return  # Its identity values may depend on earlier rows.
            if (lock := (schema.id, LockMode.ROW_EXCLUSIVE)) not in self._locker.tables:
                if not (yield from self._locker.attempt_table(*lock)):
                    return
                self._spare_tables.add(lock)
            if counters is None:  # It takes its values itself, so only its other keys are known.
                self._upcoming.append(_Statement(each, {}))
                return
            if not counters and any(map(identities_of, writes_of(each.request))):
                suppliers.add(schema.id)
            self._upcoming.append(_Statement(each, counters))

    # Identity values.

    def _claim_values(self, work: Work) -> dict[_Counter, int] | None:
        """Request the values, and return the expected first value of each counter, if all are known."""
        starts, totals = {}, Counter[_Counter]()
        for each in self._upcoming:
            totals.update(each.counters)
        for counter, n in totals.items():
            schema, column = counter.schema, counter.column
            work.home.current_values.check_generation(schema, column)
            beyond = work.overlay_of(schema).supplied_keys.get(column.id)
            if not work.home.current_values.may_advance(schema, column):
                beyond = None
            if expected := work.backend.sequences.expected_values(schema, column, n, beyond):
                starts[counter] = expected.start
            self._claims[counter] = work.backend.sequences.claim_values(
                schema, column, n, beyond, is_tentative=True
            )
        return starts if len(starts) == len(self._claims) else None

    def _starts(self) -> dict[_Counter, int]:
        """Return the first value of each claim."""
        return {counter: claim.values.result().start for counter, claim in self._claims.items()}

    def settle_claims(self) -> None:
        """Return the identity values that no statement has taken."""
        claims, self._claims = self._claims, {}
        for counter, claim in claims.items():
            n_taken = self._n_taken.pop(counter, 0)
            claim.settle(claim.values.result()[n_taken - 1] if n_taken else None)

    # Locks and lookups.

    def _fetch(self, work: Work, starts: dict[_Counter, int]) -> Steps[None]:
        following, wanted = dict(starts), []
        for statement in self._upcoming:
            assert statement.announced is not None
            values = {}
            for counter, n in statement.counters.items():
                values[counter] = range(
                    following[counter], following[counter] + n * counter.step, counter.step
                )
                following[counter] = values[counter].stop
            wanted.append(self._needs_of(work, _with_values(statement.announced.request, values)))
        needs = yield from self._lock(wanted)
        finding, n_writes = [each for each in needs if each.finds_rows], work.backend.n_writes
        was_local = self._are_local(finding)
        results = yield from _look_up(work, [*needs, *map(_for_whole_rows, finding)])
        self._remember(needs, results)
        if not finding:
            return
        rows = yield from self._lock([self._found_rows(each.needs) for each in self._upcoming])
        if was_local and self._are_local(rows) and n_writes == work.backend.n_writes:
            self._remember(rows, _by_primary_key(map(_for_whole_rows, finding), results))
        else:
            self._remember(rows, (yield from _look_up(work, rows)))

    def _are_local(self, needs: Iterable[_Need]) -> bool:
        """Return whether only a write that this client submits can change some rows under their locks."""
        tables = {each.lock.name[0] for each in needs}
        return not (self._locker.lenders or any(map(self._locker.is_central, tables)))

    def _lock(self, wanted: Sequence[Iterable[_Need]]) -> Steps[list[_Need]]:
        """Add further needs to each upcoming statement, and return those whose locks it then holds."""
        locker, added = self._locker, dict[Name, tuple[int, _Need]]()
        for at, needs in enumerate(wanted):
            for each in needs:
                added.setdefault(each.lock.name, (at, each))
        groups: dict[tuple[int, LockStrength], list[Name]] = {}
        for name, (at, each) in added.items():
            self._upcoming[at].needs.append(each)
            groups.setdefault((name[0], each.strength), []).append(name)
        yield from together([locker.attempt(names, strength) for (_, strength), names in groups.items()])
        refused = [at for name, (at, each) in added.items() if locker.held.get(name, -1) < each.strength]
        self._release_upcoming(n_kept := min(refused, default=len(wanted)))
        return [each for at, each in added.values() if at < n_kept]

    def _remember(self, needs: Iterable[_Need], results: _Results) -> None:
        for each in needs:
            found, position = results[each.lookup]
            key, rows = (each.lookup, each.lock.values), found.get(each.lock.values, [])
            self._locker.remember(each.overlay.prefetched, key, (rows, position))

    def _release_upcoming(self, n_kept: int) -> None:
        """Release the locks of the upcoming statements, apart from those of the first."""
        for statement in list(self._upcoming)[n_kept:]:
            self._release(self._take_needs(statement), are_judged=False)

    def _take_needs(self, statement: _Statement) -> list[_Need]:
        """Remove a statement's needs, and return those on whose locks no earlier statement has relied."""
        needs, statement.needs, requested = statement.needs, [], self._locker.requested or ()
        for each in needs:
            if each.lock.name in requested:
                each.overlay.prefetched.pop((each.lookup, each.lock.values), None)
        return [each for each in needs if each.lock.name not in requested]

    def _release(self, needs: Sequence[_Need], *, are_judged: bool) -> None:
        """Release the unused ones among some locks. If they `are_judged`, only referenced keys remain."""
        for overlay, lookup, lock, strength, _ in needs:
            overlay.prefetched.pop((lookup, lock.values), None)
            if strength is LockStrength.KEY_SHARE:
                is_used = lock.values in overlay.found.get(lookup, ())
                if not is_used and self._locker.held.get(lock.name) is LockStrength.KEY_SHARE:
                    self._locker.weaken({lock.name: None})
            elif not are_judged:
                overlay.release_unused([lock])

    # What a statement needs.

    def _needs_of(self, work: Work, request: Request) -> Iterator[_Need]:
        assert request.schema is not None
        overlay, writes = work.overlay_of(request.schema), writes_of(request)
        for write in writes:
            if write.shape.columns:
                for row in overlay.layout.inserted_rows(write) if rows_of(write) <= ATTEMPT_MAX else ():
                    yield from self._needs_of_row(work, overlay, row, updates=has_update(writes))
            elif len(writes) == 1 and isinstance(overlay, LockingOverlay):
                is_delete = write.shape.kind is Kind.DELETE
                for key in overlay.layout.named_keys(write)[0] or ():
                    strength = LockStrength.UPDATE if is_delete else LockStrength.NO_KEY_UPDATE
                    yield from self._need(overlay, (), key, strength)

    def _needs_of_row(self, work: Work, overlay: Overlay, row: Values, *, updates: bool) -> Iterator[_Need]:
        layout = overlay.layout
        yield from self._need(overlay, (), layout.key_of(row), LockStrength.NO_KEY_UPDATE)
        for key in layout.schema.enforced_beyond_key:
            if isinstance(key, Unique) and key.is_on_columns and not key.is_deferrable:
                values = projector(layout, layout.parts_of(key.key))(row)
                for each in self._need(overlay, key.key, values, LockStrength.NO_KEY_UPDATE):
                    yield each._replace(finds_rows=updates)
            elif isinstance(key, ForeignKey):
                is_deferred = key.is_deferrable and work.enforcement.deferred.applies_to(
                    layout.schema.name, key
                )
                values = projector(layout, layout.indices_of(key.columns))(row)
                if is_deferred or None in values:
                    continue
                if parent := self._parent(work, work.catalog().get(key.table), key):
                    yield from self._need(parent, key.references, values, LockStrength.KEY_SHARE)

    def _parent(self, work: Work, parent: TableSchema | None, key: ForeignKey) -> Overlay | None:
        """Return the overlay of a table if a foreign key references its primary key, and it is unlocked."""
        if parent is None or parent.declared_key != key.references or parent.locked_by:
            return None
        if (lock := (parent.id, LockMode.LOCKED_ROWS)) not in self._locker.tables:
            if not self._locker.try_lock_table(*lock):
                return None
            self._spare_tables.add(lock)
        return work.overlay_of(parent)

    def _found_rows(self, needs: Sequence[_Need]) -> Iterator[_Need]:
        for each in [each for each in needs if each.finds_rows]:
            rows, _ = each.overlay.prefetched[each.lookup, each.lock.values]
            for key in (hashable(row[len(each.lock.values) :]) for row in rows):
                yield from self._need(each.overlay, (), key, LockStrength.NO_KEY_UPDATE)

    def _need(
        self, overlay: Overlay, columns: Key, values: Values, strength: LockStrength
    ) -> Iterator[_Need]:
        """Yield the need for some values, or without `columns` for a row, unless it is met."""
        if not (isinstance(overlay, LockingOverlay) and overlay.has_stored_rows) or None in values:
            return
        layout = overlay.layout
        name = layout.lock_namer(columns or layout.identity)(values)
        if (before := self._locker.held.get(name)) is None or before < strength:
            lookup = Lookup.probing(layout, layout.parts_of(columns)) if columns else Lookup.by_key(layout)
            yield _Need(overlay, lookup, TentativeLock(columns, values, name, before), strength)


def _look_up(work: Work, needs: Iterable[_Need]) -> Steps[_Results]:
    values: dict[Lookup, list[Values]] = {}
    for each in needs:
        values.setdefault(each.lookup, []).append(each.lock.values)
    return work.rounds.look_up_all(values)


def _for_whole_rows(need: _Need) -> _Need:
    layout = need.lookup.layout
    return need._replace(lookup=Lookup.of(layout, need.lookup.indices, Lookup.by_key(layout).outputs))


def _by_primary_key(needs: Iterable[_Need], results: _Results) -> _Results:
    """Return the whole rows that some lookups have found, as those of a lookup by key."""
    by_key: _Results = {}
    for each in needs:
        (found, position), lookup = results[each.lookup], Lookup.by_key(each.lookup.layout)
        rows, earliest = by_key.get(lookup, ({}, position))
        rows.update(lookup.grouped(found.get(each.lock.values, ())))
        by_key[lookup] = rows, min(earliest, position)
    return by_key


def may_ask_repeatedly(request: Request) -> bool:
    """Return whether a single statement may need more than one lookup."""
    assert request.schema is not None
    inserts = bool(request.shape.columns) or any(each.shape.columns for each in request.steps)
    return inserts and request.schema.has_rules


def _counters_of(request: Request) -> dict[_Counter, int] | None:
    """Return how many values a write takes from each counter, or None if it uses one in another way."""
    counters, has_keys = list[tuple[_Counter, int]](), False
    for write in writes_of(request):
        assert write.schema is not None
        for column in identities_of(write):
            assert column.identity is not None
            if column.identity.cycles or not rows_of(write):
                return None
            if furthest_of(write, column) is None:
                ids = write.schema.id, column.id
                counters.append((_Counter(ids, write.schema, column, column.identity.step), rows_of(write)))
            elif n_missing(write, column):
                return None
            else:
                has_keys = True
    is_mixed = (counters and has_keys) or len(dict(counters)) < len(counters)
    return None if is_mixed else dict(counters)


def _with_values(request: Request, values: dict[_Counter, range]) -> Request:
    if not values:
        return request
    writes = writes_of(request)
    for (counter, own), at in product(values.items(), range(len(writes))):
        if writes[at].shape.columns:
            filled = with_identities(writes[at], counter.schema, counter.column, own)
            writes[at] = with_generated(filled) if counter.schema.has_generated else filled
    return writes[0] if len(writes) == 1 else combine_writes(writes)
