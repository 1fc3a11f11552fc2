"""A table without a primary key as a READ COMMITTED transaction with row locks sees it.

A row is identified by all its values, so equal rows share a lock, and an update gives a row a new identity.
A write locks the rows that it finds and is then restricted to their hashes. The commit validates only how
many stored rows have each of these hashes.
"""

from collections import Counter
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crescando.client.futures.waiting import Steps
from crescando.client.locks.locker import Locker
from crescando.client.locks.state import LockedRow
from crescando.client.locks.statements.moves import Trails
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.layout import (
    Predicate,
    TableLayout,
    Values,
    conjunction,
    lock_order,
    projector,
    shifted,
)
from crescando.client.transactions.buffer.lookups import Found
from crescando.client.transactions.buffer.overlay import (
    FETCHES_MAX,
    KeylessOverlay,
    LocalRows,
    Mark,
    RowChange,
    exclude,
)
from crescando.client.transactions.buffer.reads import ReadSet, RecordedRead, check_shape
from crescando.client.transactions.commit.effects import Effects
from crescando.client.transactions.sender import Sender
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Term
from crescando.engine.write_results import Count
from crescando.errors import ConflictError
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import Request
from crescando.sql.tree import LockStrength


class KeylessLockingOverlay(KeylessOverlay):
    """A large write that has no other path locks its rows, but is validated by its predicate."""

    locker: Locker
    _restricted: Request | None = None
    """The current write, if all the rows that it can match are local."""

    def __init__(self, layout: TableLayout, sender: Sender, locker: Locker, trails: Trails) -> None:
        super().__init__(layout, ReadSet(sender), locker)
        self._trails, self._seed = trails, sender.seed()
        self._expected: dict[int, tuple[Values, int]] = {}
        """By hash, a row and the number of its stored copies, which the commit validates."""
        self._listed: list[int] = []
        """The numbers of the rows that were fetched by their hashes, including those of undone writes."""
        self._fetched_at: list[int] = []
        """The length of the undo log before each fetch by a predicate."""

    # Reads.

    def _listed_rows(self) -> LocalRows:
        return [(number, self._base[number]) for number in self._listed if number in self._rows]

    def _skipping(self, rows: Sequence[Values]) -> list[Predicate]:
        return [*self._fetched, self.layout.among_rows(rows, self._seed)] if rows else self._fetched

    def _skipped(self) -> list[Predicate]:
        return self._skipping([row for _, row in self._listed_rows() if row])

    def unfetched(self, request: Request) -> Request:
        """See `Overlay.unfetched`. The commit repeats a probe, so it lists only the rows that it must."""
        matching = self._matching(request.shape.where, request.parameters, self._listed_rows())
        return exclude(request, self._skipping([row for _, row, _ in matching]))

    def fetch(self, where: Term | None, parameters: Values) -> Steps[LocalRows]:
        """See `Overlay.fetch`. Unlike that of a transaction without locks, it is undone with its write."""
        if not self.has_all_rows:
            where = where if len(self._fetched) < FETCHES_MAX else None
            stored = yield from self._fetch_stored(where, parameters, self._skipped())
            self._fetched.append((where, parameters))
            self._fetched_at.append(len(self._undo))
            self._add_stored(stored)
            self.has_all_rows = where is None
        return self._local_rows()

    def _add_stored(self, stored: Sequence[Values]) -> list[int]:
        """Make stored rows local, and return their numbers."""
        numbers = [next(self._numbers) for _ in stored]
        for number, row in zip(numbers, stored, strict=True):
            self._base[number] = row
            self.set_row(number, row)
        self.n_fetches += 1
        return numbers

    def revert(self, mark: Mark) -> None:
        """See `Overlay.revert`."""
        super().revert(mark)
        while self._fetched_at and self._fetched_at[-1] >= len(self._undo):
            del self._fetched_at[-1], self._fetched[-1]
            self.has_all_rows = False
        self.n_fetches += 1

    def _search(self, where: Term | None, parameters: Values) -> Steps[Found]:
        """Return the matching stored rows that are not local, by their identity."""
        found: Found = {}
        for row in (yield from self._stored_rows(where, parameters)):
            found.setdefault(self.layout.identity_of(row), []).append(row)
        return found

    # Locks.

    def _lock_until_wait(self, identities: Sequence[Values], strength: LockStrength) -> Steps[int]:
        """Lock rows in order, and return how many. It stops after a wait, since they may have moved."""
        names = self._names(identities)
        if (n_free := len((yield from self.locker.attempt(names, strength)))) == len(names):
            return n_free
        yield from self.locker.acquire(names[n_free], strength)
        return n_free + 1

    def _lock_found(
        self, where: Term | None, parameters: Values, strength: LockStrength
    ) -> Steps[list[Values]]:
        """Lock the stored rows that match a predicate, and return their latest versions that still do."""
        locker, name_of = self.locker, self.layout.lock_namer(self.layout.identity)
        held_before, locked = locker.held.copy(), list[Values]()
        with self._trails.recording(self.layout.shared_id) as trail:
            found = yield from self._search(where, parameters)
            wanted = set(found)
            while pending := sorted(wanted.difference(locked), key=lock_order):
                locked += pending[: (yield from self._lock_until_wait(pending, strength))]
                found = yield from self._search(where, parameters)
                moved = trail.follow(wanted)
                is_lost = self._matching(where, parameters, [(x, x) for x in moved if x not in found])
                wanted = set(found) if is_lost else found.keys() & (wanted | moved)
                # Waiting only in ascending order avoids deadlocks between statements on several rows.
                first = min(map(lock_order, wanted.difference(locked)), default=None)
                released = {x for x in locked if x not in wanted or (first and lock_order(x) > first)}
                locker.weaken({name: held_before.get(name) for name in map(name_of, released)})
                locked = [each for each in locked if each not in released]
        return [row for identity, rows in found.items() if identity in wanted for row in rows]

    def lock_matching(
        self, columns: Sequence[str], values: Sequence[Values], strength: LockStrength
    ) -> Steps[Sequence[Values]]:
        """See `Overlay.lock_matching`."""
        layout, mark = self.layout, self.locker.mark()
        predicate = layout.among_rows(values, self._seed, columns)
        stored = yield from self._lock_found(*predicate, strength)
        rows = stored + [row for _, row, _ in self._matching(*predicate, self._local_rows())]
        if not set(values).issubset(map(projector(layout, layout.indices_of(columns)), rows)):
            self.locker.revert(mark)
            return []
        self._expect_locked(stored)
        return values

    def lock_rows(self, keys: Sequence[Values], strength: LockStrength) -> Steps[Sequence[Values]]:
        """See `Overlay.lock_rows`. If a row has changed, none stays locked, which preserves their order."""
        layout, mark, wanted = self.layout, self.locker.mark(), set(keys)
        predicate = layout.among_rows(keys, self._seed)
        local = self._matching(*predicate, self._local_rows())
        origins = [layout.identity_of(row) for number, _, _ in local if (row := self._base.get(number))]
        yield from self.lock(layout.identity, origins, strength)
        wanted.difference_update(layout.identity_of(row) for _, row, _ in local)
        pending, found = sorted(wanted, key=lock_order), Found()
        while pending:
            del pending[: (yield from self._lock_until_wait(pending, strength))]
            found = yield from self._search(*predicate)
            if not wanted.issubset(found):
                self.locker.revert(mark)
                return []
        stored = [row for each in wanted for row in found[each]]
        if strength is LockStrength.KEY_SHARE:
            # Others may update the rest of the row, after which only its unique values still identify it.
            for columns, project in layout.unique_keys.items():
                yield from self.lock(columns, [x for x in map(project, stored) if None not in x], strength)
        else:
            self._expect_locked(stored)
        return keys

    def _expect_locked(self, stored: Sequence[Values]) -> None:
        """Have the commit validate locked rows, which must include all their stored copies."""
        layout, locker, hashes = self.layout, self.locker, hash_each(self._seed, stored)
        counts, names = Counter(hashes), self._names(map(layout.identity_of, stored))
        for hashed, row, name in zip(hashes, stored, names, strict=True):
            if hashed not in self._expected:
                locker.remember(self._expected, hashed, (row, counts[hashed]))
                locker.remember(locker.rows, name, LockedRow(layout, row, {}, self.reads.position))
            elif self._expected[hashed][1] != counts[hashed]:
                raise ConflictError(CONFLICT_MESSAGE)

    # Writes.

    def _restrict(self, request: Request, strength: LockStrength) -> Steps[Request]:
        """Lock and fetch the rows of an update or delete, and return it for those rows alone."""
        where, parameters = request.shape.where, request.parameters
        stored = yield from self._lock_found(where, parameters, strength)
        rows = stored + [row for _, row, _ in self._matching(where, parameters, self._local_rows())]
        if self._fetched or request is self._truncation:
            return request
        if len(stored) > max(write_paths.LISTED_ROWS, self.reads.sender.rows_max or 0):
            return request
        self._expect_locked(stored)
        self._listed += self._add_stored(stored)
        # At the commit, the write would also change a stored row that equals one of the transaction's own.
        for hashed, row in zip(hash_each(self._seed, rows), rows, strict=True):
            if hashed not in self._expected:
                self.locker.remember(self._expected, hashed, (row, 0))
        if rows:
            listed, constants = self.layout.among_rows(rows, self._seed)
            where = conjunction(filter(None, (where, shifted(listed, len(parameters)))))
            shape = replace(request.shape, where=where, names=-1)
            request = replace(request, shape=shape, parameters=(*parameters, *constants))
        self._restricted = request
        return request

    def _candidates(self, request: Request) -> Steps[tuple[Term | None, LocalRows]]:
        restricted, self._restricted = self._restricted, None
        if request is restricted:
            return request.shape.where, self._local_rows()
        return (yield from super()._candidates(request))

    def _evaluate(self, request: Request) -> Steps[tuple[Request, list[RowChange]]]:
        strength = LockStrength.NO_KEY_UPDATE if request.shape.assignments else LockStrength.UPDATE
        return (yield from super()._evaluate((yield from self._restrict(request, strength))))

    def rewrite(self, delete: Request, transform: Callable[[Values], Values]) -> Steps[Count]:
        """See `Overlay.rewrite`."""
        restricted = yield from self._restrict(delete, LockStrength.NO_KEY_UPDATE)
        return (yield from super().rewrite(restricted, transform))

    # The commit.

    @property
    def is_small(self) -> bool:
        """See `Overlay.is_small`."""
        return not self._expected and super().is_small

    def share(self, effects: Effects) -> bool:
        """See `Overlay.share`."""
        return not self._expected and super().share(effects)

    def record_checks(self) -> None:
        """See `Overlay.record_checks`."""
        if not self._expected:
            return
        layout, seed, expected = self.layout, self.reads.seed(), self._expected.values()
        where, parameters = layout.among_rows([row for row, _ in expected], self._seed)
        shape = check_shape(layout.nothing.shape, where, layout.refs, len(parameters))
        ranges = key_ranges(layout.schema, where, parameters)
        check = Request(shape, (*parameters, seed), ranges, schema=layout.schema)
        digest = sum(hash_each(seed, [row for row, n_copies in expected for _ in range(n_copies)]))
        self.reads.completed.append(RecordedRead(check, check, (), (), digest=digest))
