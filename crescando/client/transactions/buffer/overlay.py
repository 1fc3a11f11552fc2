"""One table as a transaction sees it: the stored rows, overlaid with its own writes.

A write fetches the rows that it may affect and is evaluated in the client. If those reads are still valid at
the commit, the write has the same effect there and rejects no row. A later read runs in the client on the
*local* rows and in the store on all others, so aggregates and limits are still pushed down. Local rows are
those that the transaction wrote and, in a table without a key, also those that its writes fetched.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count, groupby
from operator import itemgetter
from typing import Any

from msgspec.msgpack import encode
from msgspec.structs import replace

from crescando.catalog.constraints import Key
from crescando.client.execution.batches import rows_of
from crescando.client.execution.claims import furthest_keys
from crescando.client.execution.local_rows import columns_of, outcome_of, outputs_of, physical_rows
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.futures.waiting import Steps
from crescando.client.locks.locker import Locker
from crescando.client.locks.statements.moves import Moves
from crescando.client.memory.row_memory import claim_rows
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.equal_rows import OCCURRENCE, occurrences
from crescando.client.transactions.buffer.growth import LocalGrowth
from crescando.client.transactions.buffer.layout import (
    FEW,
    Name,
    Parts,
    Predicate,
    TableLayout,
    Values,
    coalesced,
    excluding,
    lock_order,
    projector,
)
from crescando.client.transactions.buffer.reads import ReadSet, RecordedRead, count_of, counting
from crescando.client.transactions.commit.effects import Effects
from crescando.client.transactions.sender import Sender
from crescando.client.transactions.write_paths import LargeWriteError
from crescando.compute import guard
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.scalar.terms import compile_term, prepare_assignment, smallest_cause
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import LargeResultError, read_failed, rows_rejected
from crescando.compute.statement.shape import Kind, Shape, Term, with_options
from crescando.engine.write_results import Count, Rejection
from crescando.errors import ConflictError, ReadFailedError, TransactionTooLargeError
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import MultiPartRead, ReadOutcome, Request
from crescando.sql.tree import LockStrength
from crescando.types import FULL_RING

_SLICE_ROWS = 128
"""An update that computes strings can pause after so many rows."""

FETCHES_MAX = 4 * FEW
"""After so many predicates, a table without a key is fetched whole, since each read must exclude them all."""

LocalRows = Iterable[tuple[Any, Values | None]]
"""Pairs of key and row; None means that the row does not exist."""

RowChange = tuple[Any, Values | None, Any]
"""A key, the row before a write, and the row after it or the `Cause` of its rejection."""

Mark = tuple[int, int, int]
"""A state of an overlay: the lengths of its log and undo log, and how much of the log is expanded to rows."""

EMPTY: Mark = (0, 0, 0)

_ABSENT: Any = object()


class Overlay:
    """The base class for tables with and without a primary key.

    Attributes
    ----------
    log : list of Request
        The writes that changed rows, in order.
    is_used : bool
        Whether a statement has returned a result or a row error. A schema change is then a conflict.
    has_all_rows : bool
        Whether the client has fetched the whole table.
    changes : list or None
        If set, writes append the rows that they change.
    probes : dict
        The `probes.Probe` of each combination of columns that has needed one.
    n_fetches : int
        Increases whenever `unfetched` begins to exclude other rows.
    is_partial : bool
        Whether a write reports its rejected rows and applies the others, as storage does. It needs a key.
    spill_rows : int
        The size at which it `is_overgrown`.
    """

    n_fetches = _n_inserted = 0
    is_partial = False
    _truncation: Request | None = None
    """The latest delete of `truncate`, which must not be restricted to the rows that it has found."""
    _early: RecordedRead | None = None
    """The read of `fetching_early`."""

    def __init__(self, layout: TableLayout, reads: ReadSet, locker: Locker | None = None) -> None:
        self.layout, self.reads, self.locker = layout, reads, locker
        self.log: list[Request] = []
        self.spill_rows = write_paths.BUFFERED_ROWS
        self.is_used = self.has_all_rows = False
        self._rows: dict[Any, Values | None] = {}
        self._base: dict[Any, Values | None] = {}
        """The rows as they were read from the store, whereas `_rows` has the transaction's changes."""
        self._undo: list[tuple[Any, Values | None]] = []
        self._n_expanded = 0
        self._growth = LocalGrowth()
        self._supplied: list[tuple[int, dict[int, int]]] = []
        """The successive values of `supplied_keys`, each with the length of the log at that time."""
        self.changes: list[RowChange] | None = None
        self.probes: dict[Key, Any] = {}
        self._counts: dict[Parts, tuple[Callable[[Values], Values], Counter[Values]]] = {}

    @property
    def is_small(self) -> bool:
        """Whether there are so few reads and writes that a commit sends them as they are."""
        return len(self.log) <= FEW and len(self.reads.completed) <= FEW

    @property
    def is_overgrown(self) -> bool:
        """Whether its writes should move to a fork."""
        return max(len(self.log), len(self._undo), self._n_inserted) > self.spill_rows and bool(self.log)

    def dependencies(self) -> list[Request]:
        """Return reads of the stored rows that must stay unchanged even after its writes are in a fork."""
        return [each.check for each in self.reads.completed]

    def forget_locks(self) -> None:
        """Release the locks of the rows that it has changed, which are now in a fork."""

    @property
    def has_probes(self) -> bool:
        """Whether a constraint has looked up values in the table."""
        return any(each.is_used for each in self.probes.values())

    @property
    def supplied_keys(self) -> Mapping[int, int]:
        """The furthest key that the logged inserts have supplied, by the id of its identity column."""
        return self._supplied[-1][1] if self._supplied else {}

    def add_supplied_keys(self, keys: Mapping[int, int]) -> None:
        """Record the keys of the latest statement, which must have added to the log."""
        self._supplied.append((len(self.log), furthest_keys(self.layout.schema, self.supplied_keys, keys)))

    def mark(self) -> Mark:
        """Return the current state, for `revert`."""
        return len(self.log), len(self._undo), self._n_expanded

    def revert(self, mark: Mark) -> None:
        """Undo the writes since a mark. Their reads remain, since the application may have acted on them."""
        n_logged, n_undo, self._n_expanded = mark
        for key, row in reversed(self._undo[n_undo:]):
            self._count(self._rows[key], None if row is _ABSENT else row)
            self._rows[key] = row
            if row is _ABSENT:
                del self._rows[key]
        del self.log[n_logged:], self._undo[n_undo:]
        while self._supplied and self._supplied[-1][0] > n_logged:
            self._supplied.pop()

    def rebind(self, layout: TableLayout, *, keeps_checks: bool = False) -> None:
        """Continue under a definition with the same columns. Unless it `keeps_checks`, the caller does."""
        self.layout = layout
        self.probes.clear()
        self._counts.clear()

    def prefetch(self, requests: Sequence[Request]) -> None:
        """Start the reads of a statement that do not depend on earlier statements."""

    def lock(self, columns: Key, values: Iterable[Values], strength: LockStrength) -> Steps[None]:
        """Lock values of a unique key, if the transaction takes locks."""
        if self.locker is not None:
            yield from self.locker.acquire_all(self.layout.lock_names(columns, values), strength)

    def lock_rows(self, keys: Sequence[Values], strength: LockStrength) -> Steps[Sequence[Values]]:
        """Lock rows by their identity until the end of the transaction, and return those that it holds."""
        yield from Overlay.lock(self, self.layout.identity, sorted(keys, key=lock_order), strength)
        return keys

    def lock_matching(
        self, columns: Sequence[str], values: Sequence[Values], strength: LockStrength
    ) -> Steps[Sequence[Values]]:
        """Like `lock_rows`, by the values of some columns. These are the primary key if there is one."""
        return self.lock_rows(values, strength)

    def lock_rows_with(
        self, columns: Key, values: Sequence[Values], strength: LockStrength, *, is_unique: bool = True
    ) -> Steps[None]:
        """Lock the stored rows that have some values and, if the key `is_unique`, those values too.

        It holds no value while it waits for a row, since the row's holder needs that value to delete it.
        """
        if (locker := self.locker) is None or not values:
            return
        mark, awaited = locker.mark(), dict[Name, LockStrength | None]()
        while True:
            if is_unique:
                yield from self.lock(columns, values, strength)
                if columns == self.layout.identity:
                    return
            names = self._names((yield from self._identities_with(columns, values)))
            if (n_free := len((yield from locker.attempt(names, strength)))) == len(names):
                locker.weaken({name: before for name, before in awaited.items() if name not in names})
                return
            locker.revert(mark)
            awaited = {(busy := names[n_free]): locker.held.get(busy)}
            yield from locker.acquire(busy, strength)

    def _identities_with(self, columns: Key, values: Sequence[Values]) -> Steps[list[Values]]:
        layout = self.layout
        predicate = layout.among(layout.parts_of(columns), list(zip(*values, strict=True)), self.reads.seed())
        return list(map(layout.identity_of, (yield from self._stored_rows(*predicate))))

    def _stored_rows(self, where: Term | None, parameters: Values) -> Steps[list[Values]]:
        """Return the matching rows that `unfetched` leaves, without recording the read."""
        if self.has_all_rows and not self.layout.key_indices:
            return []
        request = self.unfetched(self.layout.read(where, parameters))
        (outcome,) = yield from ReadSet.run_unrecorded(self.reads.sender, [request])
        self.reads.position = outcome.position
        return self._rows_of(outcome)

    def _names(self, identities: Iterable[Values]) -> list[Name]:
        return self.layout.lock_names(self.layout.identity, identities)

    def moves(self) -> Moves:
        """Return what the commit does to the identities of stored rows."""
        raise NotImplementedError

    def written_names(self) -> list[Name]:
        """Return the lock names of the rows that it has written."""
        return self._names(self._rows if self.layout.key_indices else self.moves())

    def claim(self, keys: Iterable[Values]) -> Steps[None]:
        """Prepare for `KeyedOverlay.current` on the keys of an insert."""
        yield from ()

    def claim_absent(self, keys: Sequence[Values]) -> Steps[None]:
        """Like `claim`, for an insert that leaves the existing rows unchanged."""
        return self.claim(keys)

    def _lock_changes(self, n_undo: int) -> Steps[None]:
        """Lock the rows that a write has changed, as strongly as each change requires."""
        if (locker := self.locker) is None:
            return
        layout, name_of = self.layout, self.layout.lock_namer(self.layout.identity)
        new: list[tuple[Values, Name, LockStrength]] = []
        for key, _ in self._undo[n_undo:]:
            stored = self._base.get(key)
            if identity := key if layout.key_indices else stored and layout.identity_of(stored):
                name, strength = name_of(identity), layout.strength_of(stored, self._rows[key])
                if name not in locker.held:
                    new.append((identity, name, strength))
                elif not locker.try_acquire(name, strength):
                    yield from locker.acquire(name, strength)
        if len(new) > 1:  # The order in which storage has returned the rows depends on their placement.
            new.sort(key=lambda each: lock_order(each[0]))
        for strength, group in groupby(new, itemgetter(2)):
            yield from locker.acquire_all([name for _, name, _ in group], strength)

    def end_statement(self, *, has_failed: bool) -> None:
        """Called after each statement of a transaction that takes locks."""

    def share(self, effects: Effects) -> bool:
        """Add the table's part of the commit to `effects`; return False if it cannot join a round."""
        return False

    def record_checks(self) -> None:
        """Complete `reads` for a commit that the transaction sends itself."""

    def probe(self, names: Key) -> Any:
        """Return a `probes.Probe` of some columns, if the overlay has its own kind."""
        return None

    def fetch(self, where: Term | None, parameters: Values) -> Steps[LocalRows]:
        """Return the current rows that a predicate may match."""
        raise NotImplementedError

    def _split_local(self) -> tuple[list[Predicate], LocalRows]:
        """Return predicates for the stored rows that reads skip, and the local rows that replace them."""
        raise NotImplementedError

    def _candidates(self, request: Request) -> Steps[tuple[Term | None, LocalRows]]:
        """Return the predicate that remains to be tested, and the current rows to test it on."""
        return request.shape.where, (yield from self.fetch(request.shape.where, request.parameters))

    def _is_local(self, request: Request) -> bool:
        """Return whether a read is evaluated wholly in the client, on the rows from `_candidates`."""
        return self.has_all_rows

    def _insert(self, request: Request, skips_duplicates: bool) -> Steps[Count]:
        raise NotImplementedError

    def writes(self) -> list[Request]:
        """Return the writes of the commit."""
        raise NotImplementedError

    def compact_reads(self) -> Steps[None]:
        """Reduce the number of reads that the commit must check."""
        yield from ()

    @contextmanager
    def fetching_early(self, update: Request) -> Iterator[None]:
        """Start the read that an update will need within a ``with`` block."""
        if self.layout.key_indices and not self._is_local(update) and not self._split_local()[0]:
            self._early = self.reads.start(_capped(self.layout.read(update.shape.where, update.parameters)))
        try:
            yield
        finally:
            self._early = None

    def _fetch_stored(
        self, where: Term | None, parameters: Values, skipped: list[Predicate]
    ) -> Steps[list[Values]]:
        request = exclude(self.layout.read(where, parameters), skipped)
        capped, early, self._early = _capped(request), self._early, None
        try:
            if early and early.request.parameters is parameters and early.request.shape == capped.shape:
                return self._rows_of((yield from self.reads.finish(early)))
            return self._rows_of((yield from self.reads.run(capped, is_cached=True)))
        except LargeResultError:
            pass
        except LargeWriteError:
            self.reads.completed.pop()  # The large path reads the rows again.
            raise
        # Too many rows are refused before they are fetched.
        with suppress(ReadFailedError):  # The fetch records the error.
            (counted,) = yield from ReadSet.run_unrecorded(self.reads.sender, [counting(request)])
            self._require_room(count_of(counted))
        return self._rows_of((yield from self.reads.run(request, is_cached=True)))

    def _rows_of(self, outcome: ReadOutcome) -> list[Values]:
        self._require_room(sum(map(len, outcome.pages)))
        return physical_rows(outcome)

    def _require_room(self, n_rows: int, n_locks: int = 0) -> None:
        if (rows_max := self.reads.sender.rows_max) is not None and n_rows > rows_max:
            raise LargeWriteError(f"the statement changes over {rows_max:,} rows")
        if n_rows > (rows_max := write_paths.CHANGED_MAX):
            raise TransactionTooLargeError(
                f"this statement must copy its rows to the client, and so can change at most {rows_max:,} "
                f"rows of table {self.layout.schema.name!r}; change them in parts"
            )
        claim_rows(n_rows, len(self.layout.indices), n_locks)

    def _matching(
        self, where: Term | None, parameters: Values, local: LocalRows
    ) -> list[tuple[Any, Values, Any]]:
        """Return the key, the row and True or a `Cause`, for each row that matches or fails."""
        if where is None:
            return [(key, row, True) for key, row in local if row is not None]
        test = compile_term(where, self.layout.indices, parameters)
        found = []
        for key, row in local:
            guard.check()
            if row is not None and (truth := test(row)):
                found.append((key, row, truth))
        return found

    def read(self, request: Request) -> Steps[ReadOutcome]:
        """Execute a read."""
        if self._is_local(request):
            where, local = yield from self._candidates(request)
            return self._combine(request, where, local, None)
        if not self.log:
            return (yield from self.reads.run(request))
        skipped, local = self._split_local()
        stored = yield from self.reads.run(exclude(request, skipped))
        return self._combine(request, request.shape.where, local, stored)

    def read_unrecorded(self, sender: Sender, parts: Iterable[Sequence[Request]]) -> Steps[list[ReadOutcome]]:
        """Execute reads one by one, without caching their rows or recording them for the commit."""
        outcomes = []
        for (request,) in parts:
            keys, where = self.layout.named_keys(request) if self.log else (None, None)
            if keys and all(key in self._rows for key in keys):
                outcomes.append(self._combine(request, where, [(key, self._rows[key]) for key in keys], None))
            else:
                outcomes += yield from Overlay.read_together(sender, [(self, request)], is_recorded=False)
        return outcomes

    @staticmethod
    def read_together(
        sender: Sender, reads: Sequence[tuple[Overlay, Request]], *, is_recorded: bool
    ) -> Steps[list[ReadOutcome]]:
        """Execute reads, of any tables, that see one stored state and the transaction's writes.

        Those writes were computed from rows read earlier. If these rows have changed, no such state exists
        and the commit would fail, so a recorded read raises the conflict now.
        """
        written = list(dict.fromkeys(overlay for overlay, _ in reads if overlay.log))
        cached: list[RecordedRead] = []
        for overlay in written if is_recorded and sender.snapshot is None else ():
            yield from overlay.compact_reads()
            cached += [read for read in overlay.reads.completed if read.is_cached]
        parts = {overlay: overlay._split_local() for overlay in written if not overlay.has_all_rows}
        requests = [
            (overlay.reads, exclude(request, parts[overlay][0]) if overlay.log else request)
            for overlay, request in reads
            if overlay in parts or not overlay.log
        ]
        if is_recorded:
            stored = iter((yield from ReadSet.run_together(sender, requests, cached)))
        else:
            stored = iter((yield from ReadSet.run_unrecorded(sender, [each for _, each in requests])))
        outcomes = []
        for overlay, request in reads:
            where = request.shape.where
            if not overlay.log:
                outcomes.append(next(stored))
            elif overlay in parts:
                outcomes.append(overlay._combine(request, where, parts[overlay][1], next(stored)))
            else:
                rows = yield from overlay.fetch(where, request.parameters)
                outcomes.append(overlay._combine(request, where, rows, None))
        return outcomes

    def _combine(
        self, request: Request, where: Term | None, local: LocalRows, stored: ReadOutcome | None
    ) -> ReadOutcome:
        """Evaluate a read on the local rows, and combine the result with the `stored` one."""
        shape, parameters = request.shape, request.parameters
        outputs = [compile_term(term, self.layout.indices, parameters) for term in outputs_of(shape)]
        rows = []
        for _, row, truth in self._matching(where, parameters, local):
            guard.check()
            rows.append(tuple([output(row) for output in outputs]))
            if cause := smallest_cause(rows[-1]) if truth is True else truth:
                key = key_of(self.layout.schema, Rejection(self.layout.key_of(row), ""))
                raise read_failed(cause.message, f" in the row with key {key!r}" if key else "")
        local_outcome = outcome_of(shape, rows, self.reads.position)
        if stored is None:
            return local_outcome
        return MultiPartRead(
            stored.position, stored.pages + local_outcome.pages, stored.groups + local_outcome.groups
        )

    def write(self, requests: Sequence[Request], skips_duplicates: bool) -> Steps[list[Count]]:
        """Execute the writes of one statement; undo them all if one fails."""
        mark, counts = self.mark(), []
        try:
            for each in requests:
                steps = (
                    self._insert(each, skips_duplicates)
                    if each.shape.columns
                    else self._update_or_delete(each)
                )
                counts.append((yield from steps))
            yield from self._lock_changes(mark[1])
        except Exception:
            self.revert(mark)
            raise
        return counts

    def truncate(self, delete: Request) -> Steps[list[Count]]:
        """Delete all rows, including any that others insert before the commit."""
        self._truncation = delete
        return self.write([delete], False)

    def set_row(self, key: Any, row: Values | None) -> None:
        """Change or, with None, delete a local row."""
        self._undo.append((key, self._rows.get(key, _ABSENT)))
        if self._counts:
            self._count(self._rows.get(key), row)
        self._rows[key] = row

    def _count(self, before: Values | None, after: Values | None) -> None:
        for project, counts in self._counts.values():
            # A rejected row holds its cause until the statement is undone.
            if type(before) is tuple:
                counts[project(before)] -= 1
            if type(after) is tuple:
                counts[project(after)] += 1

    def local_counts(self, indices: Parts) -> Counter[Values]:
        """Return how many local rows have each combination of values in some columns."""
        if indices not in self._counts:
            project = projector(self.layout, indices)
            self._counts[indices] = project, Counter(map(project, filter(None, self._rows.values())))
        return self._counts[indices][1]

    def is_written(self, key: Values) -> bool:
        """Return whether a local row replaces the stored row with this primary key."""
        return key in self._rows

    def unfetched(self, request: Request) -> Request:
        """Restrict a read to exclude the local rows that `is_written` cannot identify."""
        return request

    def rewrite(self, delete: Request, transform: Callable[[Values], Values]) -> Steps[Count]:
        """Replace each row that `delete` matches by a function of it."""
        where, local = yield from self._candidates(delete)
        matching, n_undo = self._matching(where, delete.parameters, local), len(self._undo)
        result = yield from self._move(delete, [(key, row, transform(row)) for key, row, _ in matching])
        yield from self._lock_changes(n_undo)
        return result

    def _move(self, request: Request, changes: list[RowChange]) -> Steps[Count]:
        """Apply an update that no engine can execute, by deleting its rows and inserting new ones."""
        if changes and not any(type(after) is Cause for _, _, after in changes):
            changes = yield from self._replace_rows(request, changes)
        return self._write_result(request.shape, changes)

    def _replace_rows(self, request: Request, changes: list[RowChange]) -> Steps[list[RowChange]]:
        yield from ()
        for key, _, _ in changes:
            self.set_row(key, None)
        self.log.append(self.layout.delete(request.shape.where, request.parameters))
        if rows := [after for _, _, after in changes if after is not None]:
            self.log.append(self.layout.write(Kind.INSERT, rows))
        return changes

    def _update_or_delete(self, request: Request) -> Steps[Count]:
        """Apply an update or delete to the local rows."""
        layout, shape = self.layout, request.shape
        if self.locker is not None and shape.assignments and layout.changes_keys(shape):
            request, changes = yield from self._evaluate_on_keys(self.locker, request)
        else:
            request, changes = yield from self._evaluate(request)
        if request.numbered is not None and changes:
            old = {key: row for key, row, _ in changes if row is not None}
            numbers = occurrences(hash_each(self.reads.seed(), list(old.values())))
            rows = [(key, (*row, n)) for (key, row), n in zip(old.items(), numbers, strict=True)]
            selected = self._numbered_changes(request.numbered, rows)
            if any(numbers) or len(selected) < len(rows):
                result, written = self._write_result(shape, selected), {key for key, _, _ in selected}
                kept = [(key, row, row) for key, row in old.items() if key not in written]
                yield from self._replace_rows(request, [*selected, *kept])
                return result
        if self.is_partial and any(type(after) is Cause for _, _, after in changes):
            accepted = {key: after for key, _, after in changes if type(after) is not Cause}
            for key, after in accepted.items():
                self.set_row(key, after)
            self.log += layout.replace(accepted, self.reads.seed())
            return self._write_result(shape, changes)
        if any(layout.indices[each.column] in layout.placing_indices for each in shape.assignments):
            return (yield from self._move(request, changes))
        for key, _, after in changes:
            self.set_row(key, after)
        if changes:
            self.log.append(request)
        return self._write_result(shape, changes)

    def _numbered_changes(self, numbered: Request, rows: Sequence[tuple[Any, Values]]) -> list[RowChange]:
        """Evaluate `Request.numbered` on rows that each end with their `OCCURRENCE`."""
        indices = {**self.layout.indices, OCCURRENCE.column: len(self.layout.ids)}
        matching: list[tuple[Any, Values, Any]] = [(key, row, True) for key, row in rows]
        if numbered.shape.where is not None:
            test = compile_term(numbered.shape.where, indices, numbered.parameters)
            truths = ((key, row, test(row)) for key, row in rows)
            matching = [each for each in truths if each[2] is True or type(each[2]) is Cause]
        return [
            (key, row[:-1], after[:-1] if type(after) is tuple else after)
            for key, row, after in self._changes(numbered, indices, matching)
        ]

    def _evaluate_on_keys(self, locker: Locker, update: Request) -> Steps[tuple[Request, list[RowChange]]]:
        """Like `_evaluate`, for an update whose new values decide how strongly it must lock its rows.

        It gives up the weaker locks while it waits, since a holder of FOR KEY SHARE may update the row too.
        """
        layout, mark, locks = self.layout, self.mark(), locker.mark()
        while True:
            request, changes = yield from self._evaluate(update)
            names = self._names(
                layout.identity_of(stored)
                for key, _, after in changes
                if (stored := self._base.get(key))
                and type(after) is tuple
                and layout.strength_of(stored, after) is LockStrength.UPDATE
            )
            if (n_free := len((yield from locker.attempt(names, LockStrength.UPDATE)))) == len(names):
                return request, changes
            self.revert(mark)
            locker.revert(locks)
            yield from locker.acquire(names[n_free], LockStrength.UPDATE)

    def _evaluate(self, request: Request) -> Steps[tuple[Request, list[RowChange]]]:
        """Return an update or delete as the commit must send it, and its changes."""
        where, local = yield from self._candidates(request)
        matching = self._matching(where, request.parameters, local)
        if not request.shape.computes_strings:
            return request, [*self._changes(request, self.layout.indices, matching)]
        home, changes = self.reads.sender.home, list[tuple[Any, Values, Any]]()
        for start in range(0, len(matching), _SLICE_ROWS):
            changes += self._changes(request, self.layout.indices, matching[start : start + _SLICE_ROWS])
            yield from self._growth.give_way(home)
        yield from self._growth.require_room(home, request)
        return request, [*changes]

    def _changes(
        self, request: Request, indices: dict[int, int], matching: Iterable[tuple[Any, Values, Any]]
    ) -> list[tuple[Any, Values, Any]]:
        columns, parameters = self.layout.schema.columns, request.parameters
        assignments = [
            (indices[each.column], prepare_assignment(columns[indices[each.column]], each.term, indices))
            for each in request.shape.assignments
        ]
        changes, is_growing = [], request.shape.computes_strings
        for key, row, truth in matching:
            guard.check()
            after: Any = None if truth is True else truth
            if truth is True and assignments:
                after = list(row)
                for index, assign in assignments:
                    after[index] = assign(row, parameters)
                    if is_growing:
                        after[index] = self._growth.added(after[index], row[index])
                after = smallest_cause(after) if Cause in map(type, after) else tuple(after)
            changes.append((key, row, after))
        return changes

    def _write_result(self, shape: Shape, changes: list[RowChange]) -> Count:
        """Return the result of a write, or raise its row errors."""
        schema, indices = self.layout.schema, self.layout.indices
        if self.changes is not None:
            self.changes += changes
        rejected = [
            Rejection(key if schema.declared_key else (), after.message)
            for key, _, after in changes
            if type(after) is Cause
        ]
        first = None
        if rejected:
            first = min(rejected, key=rank_of)
            if not self.is_partial:
                error = rows_rejected(schema, shape, 0, len(rejected), key_of(schema, first), first.cause)
                error.applied = "no"
                raise error
            changes = [each for each in changes if type(each[2]) is not Cause]
        if not shape.returning:
            return Count(FULL_RING, len(changes), len(rejected), first)
        outputs = [(1 if each.is_before else 2, indices[each.column.column]) for each in shape.returning]
        entries: list[Any] = changes
        rows = [[change[side] and change[side][index] for side, index in outputs] for change in entries]
        returned = columns_of([each.column.type for each in shape.returning], rows)
        return Count(FULL_RING, len(changes), len(rejected), first, returned)


class KeyedOverlay(Overlay):
    """The overlay of a table with a primary key."""

    def __init__(self, layout: TableLayout, reads: ReadSet, locker: Locker | None = None) -> None:
        super().__init__(layout, reads, locker)
        self._origins: dict[Values, Values] = {}
        """The stored key of each row whose key has changed, if the transaction takes locks."""
        self._lookups: dict[Values, RecordedRead] = {}
        self._insert_rows: dict[int, list[tuple[Values, Values]]] = {}
        """The keys and rows of each queued insert, by the request's identity."""
        self._is_stale = False
        """Whether two reads found different versions of a row; `compact_reads` then raises a conflict."""
        if locker is not None:
            locker.written[layout.shared_id] = self._rows

    def prefetch(self, requests: Sequence[Request]) -> None:
        """Start looking up the keys that a statement names."""
        layout, keys = self.layout, list[Values]()
        for request in requests:
            if request.shape.columns:
                rows = self._insert_rows[id(request)] = [
                    (layout.key_of(x), x) for x in layout.inserted_rows(request)
                ]
                keys += [key for key, _ in rows]
            elif not _reads_several(request, named := layout.named_keys(request)[0] or ()):
                keys += named
        self.start_lookups(keys)

    def start_lookups(self, keys: Iterable[Values]) -> list[Values]:
        """Start looking up those of some keys that are unknown, and return them."""
        layout, lookups, version = self.layout, self._lookups, self.layout.schema.version
        keys = [
            key
            for key in dict.fromkeys(keys)
            if key not in self._base
            if key not in lookups or lookups[key].request.shape.schema_version != version
        ]
        if len(keys) > FEW:
            self._lookups.update(dict.fromkeys(keys, self._start_lookup(keys)))
        else:
            for key in keys:
                self._lookups[key] = self.reads.start(layout.read_key(key), [key])
        return keys

    def discard_lookups(self, keys: Iterable[Values]) -> None:
        """Undo `start_lookups`, so that no later statement uses their outdated results."""
        for key in keys:
            del self._lookups[key]

    def _is_changed(self, key: Values) -> bool:
        return key in self._rows and not are_same(self._rows[key], self._base.get(key))

    def _read_keys(self) -> Iterable[Values]:
        return (key for each in self.reads.completed for key in each.keys)

    def dependencies(self) -> list[Request]:
        """See `Overlay.dependencies`. No other session can write a row that differs in a fork."""
        reads = [each.check for each in self.reads.completed if not each.keys]
        if keys := [key for key in dict.fromkeys(self._read_keys()) if not self._is_changed(key)]:
            reads.append(self.layout.read(*self._key_predicate(keys)))
        return reads

    def forget_locks(self) -> None:
        """See `Overlay.forget_locks`."""
        if self.locker is None:
            return
        layout, changed = self.layout, list(filter(self._is_changed, self._rows))
        names = set(self._names(changed))
        for columns, project in layout.unique_keys.items():
            inserted = (row for key in changed if (row := self._rows[key]) and not self._base.get(key))
            names.update(layout.lock_names(columns, map(project, inserted)))
        self.locker.forget(names, self._caches())

    def _caches(self) -> list[dict[Any, Any]]:
        """Return those in which the locker has recorded its reads."""
        return [self._origins]

    def _key_predicate(self, keys: Collection[Values]) -> Predicate:
        return self.layout.key_predicate(keys, self.reads.seed())

    def _start_lookup(self, keys: Sequence[Values]) -> RecordedRead:
        return self.reads.start(self.layout.read(*self._key_predicate(keys)), keys)

    def _reread(self, keys: Sequence[Values]) -> Steps[LocalRows]:
        """Read several rows at one position, even if earlier statements have read some of them."""
        found = yield from self._finish_lookup(self._start_lookup(keys))
        for key in keys:
            if not are_same(self._base.setdefault(key, found.get(key)), found.get(key)):
                self._is_stale = True
                if key in self._rows:
                    raise ConflictError(CONFLICT_MESSAGE)
        return [(key, self._rows.get(key, found.get(key))) for key in keys]

    def has_read(self, key: Values) -> bool:
        """Return whether a statement has fetched the row with this key, or has found that there is none."""
        return key in self._base

    def forget_lookup(self, key: Values) -> None:
        """Keep the commit from validating the row that `has_read` refers to."""
        self.reads.completed = [each for each in self.reads.completed if list(each.keys) != [key]]

    def current(self, key: Values) -> Steps[Values | None]:
        """Return the row with a key that `prefetch` has seen, if it exists."""
        if key not in self._base:
            yield from self._look_up(key)
        return self._rows.get(key, self._base[key])

    def _look_up(self, key: Values) -> Steps[None]:
        read = self._lookups[key]
        found = yield from self._finish_lookup(read)
        for each in read.keys:
            self._base.setdefault(each, found.get(each))

    def _finish_lookup(self, read: RecordedRead) -> Steps[dict[Values, Values]]:
        outcome = yield from self.reads.finish(read)
        return {self.layout.key_of(row): row for row in physical_rows(outcome)}

    def _is_local(self, request: Request) -> bool:
        return self.has_all_rows or self.layout.named_keys(request)[0] is not None

    def _candidates(self, request: Request) -> Steps[tuple[Term | None, LocalRows]]:
        keys, where = self.layout.named_keys(request)
        if keys is None:
            return (yield from super()._candidates(request))
        if _reads_several(request, keys):
            return where, (yield from self._reread(keys))
        for key in keys:
            if key not in self._base:
                yield from self._look_up(key)
        return where, [(key, self._rows.get(key, self._base[key])) for key in keys]

    def fetch(self, where: Term | None, parameters: Values) -> Steps[LocalRows]:
        """See `Overlay.fetch`."""
        if self.has_all_rows:
            return (self._base | self._rows).items()
        skipped, local = self._split_local()
        found = self._cache((yield from self._fetch_stored(where, parameters, skipped)))
        self.has_all_rows = where is None
        return (found | dict(local)).items()

    def _cache(self, rows: list[Values]) -> dict[Values, Values | None]:
        keys = map(self.layout.key_of, rows)
        return {key: self._base.setdefault(key, row) for key, row in zip(keys, rows, strict=True)}

    def _split_local(self) -> tuple[list[Predicate], LocalRows]:
        keys = [key for key in self._rows if self._base[key] is not None]
        return [self._key_predicate(keys)] if keys else [], self._rows.items()

    def _insert(self, request: Request, skips_duplicates: bool) -> Steps[Count]:
        layout, shape, rows = self.layout, request.shape, self._insert_rows.pop(id(request))
        omitted = [each for each in layout.schema.columns if each.id not in shape.columns]
        kept = {*layout.key_indices, *(layout.indices[each.id] for each in omitted)}
        is_complete = all(each.nullable for each in omitted)
        changes: list[RowChange] = []
        for key, row in rows:
            if key not in self._base:
                yield from self._look_up(key)
            before = self._rows.get(key, self._base[key])
            after: Any = Cause.DUPLICATE_KEY
            if before is None:
                after = row if is_complete else Cause.NULL_VALUE
            elif shape.kind is Kind.UPSERT:
                after = tuple([before[index] if index in kept else value for index, value in enumerate(row)])
            elif skips_duplicates:
                continue
            changes.append((key, before, after))
            if type(after) is tuple:
                self.set_row(key, after)
        result = self._write_result(shape, changes)
        is_upsert = shape.kind is Kind.UPSERT
        if rows and result.affected == len(rows) and not (is_upsert and layout.schema.global_key):
            self.log.append(request)
        elif result.affected:
            accepted = {key: after for key, _, after in changes if type(after) is tuple}
            if is_upsert:
                self.log += layout.replace(accepted, self.reads.seed())
            else:
                self.log.append(layout.write(Kind.INSERT, list(accepted.values())))
        return result

    def _replace_rows(self, request: Request, changes: list[RowChange]) -> Steps[list[RowChange]]:
        rows = [after for _, _, after in changes]
        keys = list(map(self.layout.key_of, rows))
        if keys == [key for key, _, _ in changes]:
            self.log += self.layout.replace(dict(zip(keys, rows, strict=True)), self.reads.seed())
        else:
            if unknown := [key for key in dict.fromkeys(keys) if key not in self._base]:
                found = yield from self._finish_lookup(self._start_lookup(unknown))
                self._base.update((key, found.get(key)) for key in unknown)
            counts, vacated = Counter(keys), {key for key, _, _ in changes}
            taken = [x for x in counts if x not in vacated and self._rows.get(x, self._base[x]) is not None]
            if duplicates := taken or [key for key, n_rows in counts.items() if n_rows > 1]:
                return [(key, None, Cause.DUPLICATE_KEY) for key in duplicates]
            yield from super()._replace_rows(request, changes)
            if self.locker is not None:
                origins = [self._origins.get(old, old) for old, _, _ in changes]
                for new, origin in zip(keys, origins, strict=True):
                    self.locker.remember(self._origins, new, origin)
        for key, row in zip(keys, rows, strict=True):
            self.set_row(key, row)
        return changes

    def write(self, requests: Sequence[Request], skips_duplicates: bool) -> Steps[list[Count]]:
        """See `Overlay.write`. DO UPDATE locks the existing rows, even those that its condition skips."""
        if self.locker is not None and skips_duplicates and has_update(requests):
            keys = [key for each in requests for key, _ in self._insert_rows.get(id(each), ())]
            yield from self.lock_rows(keys, LockStrength.NO_KEY_UPDATE)
        return (yield from super().write(requests, skips_duplicates))

    def moves(self) -> Moves:
        """See `Overlay.moves`."""
        moves: Moves = {key: [] for key, row in self._rows.items() if row is None}
        for new, origin in self._origins.items():
            if self._rows.get(new) is not None:
                moves.setdefault(origin, []).append(new)
        return moves

    def writes(self) -> list[Request]:
        """Return the logged writes if they are few, and otherwise their net effect."""
        log = coalesced(self.log)
        if len(log) <= FEW:
            return log
        net = {key: row for key, row in self._rows.items() if row is not None or self._base[key] is not None}
        return self.layout.replace(net, self.reads.seed())

    def compact_reads(self) -> Steps[None]:
        """Replace many lookups by one read, which must find the same rows."""
        lookups = [each for each in self.reads.completed if each.keys]
        if len(lookups) > FEW:
            keys = list(dict.fromkeys(key for each in lookups for key in each.keys))
            found = yield from self._finish_lookup(self._start_lookup(keys))
            if self._is_stale or not are_same(list(map(found.get, keys)), list(map(self._base.get, keys))):
                raise ConflictError(CONFLICT_MESSAGE)
            replaced = set(lookups)
            self.reads.completed = [each for each in self.reads.completed if each not in replaced]


class KeylessOverlay(Overlay):
    """The overlay of a table without a primary key.

    Local rows get serial numbers as keys. Reads skip their stored versions by excluding the predicates that
    fetched them.
    """

    def __init__(self, layout: TableLayout, reads: ReadSet, locker: Locker | None = None) -> None:
        super().__init__(layout, reads, locker)
        self._fetched: list[Predicate] = []
        self._numbers = count()

    def _local_rows(self) -> LocalRows:
        """Return the local rows. Inserted rows are converted from columns only on demand."""
        for index, request in enumerate(self.log[self._n_expanded :], self._n_expanded + 1):
            if request.shape.columns:
                for row in self.layout.inserted_rows(request):
                    self.set_row(next(self._numbers), row)
                self._n_expanded = index
        return self._rows.items()

    def _split_local(self) -> tuple[list[Predicate], LocalRows]:
        return self._skipped(), self._local_rows()

    def _skipped(self) -> list[Predicate]:
        return self._fetched

    def _replace_rows(self, request: Request, changes: list[RowChange]) -> Steps[list[RowChange]]:
        yield from super()._replace_rows(request, changes)
        # The rows keep their numbers, which link them to their stored versions.
        for number, _, after in changes:
            self.set_row(number, after)
        self._n_expanded = len(self.log)
        return changes

    def moves(self) -> Moves:
        """See `Overlay.moves`."""
        moves: Moves = {}
        for number, row in self._rows.items():
            if stored := self._base.get(number):
                successors = moves.setdefault(self.layout.identity_of(stored), [])
                if row is not None:
                    successors.append(self.layout.identity_of(row))
        return moves

    def local_counts(self, indices: Parts) -> Counter[Values]:
        """See `Overlay.local_counts`."""
        self._local_rows()
        return super().local_counts(indices)

    def unfetched(self, request: Request) -> Request:
        """See `Overlay.unfetched`."""
        return exclude(request, self._fetched)

    def fetch(self, where: Term | None, parameters: Values) -> Steps[LocalRows]:
        """See `Overlay.fetch`."""
        if not self.has_all_rows:
            where = where if len(self._fetched) < FETCHES_MAX else None
            stored = yield from self._fetch_stored(where, parameters, self._skipped())
            numbered = dict(zip(self._numbers, stored, strict=False))
            self._rows.update(numbered)
            self._base.update(numbered)
            self._fetched.append((where, parameters))
            self._counts.clear()
            self.n_fetches += 1
            self.has_all_rows = where is None
        return self._local_rows()

    def _insert(self, request: Request, skips_duplicates: bool) -> Steps[Count]:
        yield from ()
        if n_rows := rows_of(request):
            self._n_inserted += n_rows
            self.log.append(request)
        if not request.shape.returning and self.changes is None:
            return Count(FULL_RING, n_rows, 0)
        return self._write_result(
            request.shape, [((), None, row) for row in self.layout.inserted_rows(request)]
        )

    def share(self, effects: Effects) -> bool:
        """See `Overlay.share`. Only inserts depend on no read."""
        if self.reads.completed or sum(map(rows_of, self.log)) > FEW:
            return False
        effects.inserts.append((self.layout, self.log))
        return True

    def writes(self) -> list[Request]:
        """Return the logged writes; without a key, their net effect cannot be expressed."""
        return coalesced(self.log)


def has_update(requests: Iterable[Request]) -> bool:
    """Return whether the writes of an ON CONFLICT statement are those of DO UPDATE."""
    return any(each.shape.kind is Kind.UPDATE for each in requests)


def _capped(read: Request) -> Request:
    return replace(read, shape=with_options(read.shape, is_capped=True))


def _reads_several(request: Request, keys: Sequence[Values]) -> bool:
    return len(keys) > 1 and request.shape.kind is Kind.READ


def are_same(first: object, second: object) -> bool:
    """Compare rows in encoded form, in which NaN equals itself and the two zeros differ."""
    return encode(first) == encode(second)


def exclude(request: Request, skipped: list[Predicate]) -> Request:
    """Restrict a read to the rows that match none of `skipped`. Local rows may then join any group."""
    if request.shape.group_filter is not None:
        request = replace(request, shape=replace(request.shape, group_filter=None))
    if not skipped:
        return request
    where, parameters = excluding(request, skipped)
    return replace(request, shape=replace(request.shape, where=where), parameters=parameters)
