"""A table with a primary key as a READ COMMITTED transaction with row locks sees it.

A write locks the rows that it finds, reads them again and is evaluated on those. The commit validates only
these rows and the values that constraints have looked up, so a row that matches later causes no conflict.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain, product, repeat
from math import prod
from typing import Any, NamedTuple, cast

from crescando.catalog.constraints import Key
from crescando.client.execution.local_rows import hashable, outcome_of, physical_rows
from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import only_locked
from crescando.client.locks.locker import Locker
from crescando.client.locks.state import LockedRow
from crescando.client.locks.statements.moves import Trail
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.layout import WRITTEN_KEYS_MAX, Name, TableLayout, Values
from crescando.client.transactions.buffer.lookups import Found, Lookup
from crescando.client.transactions.buffer.overlay import (
    KeyedOverlay,
    LocalRows,
    Overlay,
    RowChange,
    are_same,
    exclude,
)
from crescando.client.transactions.buffer.probes import Probe
from crescando.client.transactions.buffer.reads import ReadSet, RecordedRead, count_of, counting, digest_of
from crescando.client.transactions.commit.effects import Effects
from crescando.client.transactions.commit.rounds import SHARED_MAX, Rounds
from crescando.client.transactions.sender import Sender
from crescando.client.transactions.versions import bound_to
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Kind, Projection, Shape, Term
from crescando.engine.write_results import Count
from crescando.errors import ConflictError
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.sql.tree import LockStrength
from crescando.types import NO_POSITION, Position


class TentativeLock(NamedTuple):
    """A lock that is kept only if its values are written. Without `columns`, it is that of a row."""

    columns: Key
    values: Values
    name: Name
    before: LockStrength | None


class LockingOverlay(KeyedOverlay):
    """`_locked` holds the stored rows that the commit validates; `_base` can also have outdated ones."""

    locker: Locker
    has_stored_rows = True
    """False if the transaction has created the table and buffers all its rows, so that it needs no lookup."""
    _rewritten: Request | None = None
    """The delete that only selects the rows of the current `rewrite`."""

    def __init__(self, layout: TableLayout, sender: Sender, locker: Locker, rounds: Rounds) -> None:
        super().__init__(layout, ReadSet(sender), locker)
        self._sender, self._rounds = sender, rounds
        self._by_key = Lookup.by_key(layout)
        self._locked: Found = {}
        self.found = {self._by_key: self._locked}
        """What the commit validates: the locked rows, and the results of probes."""
        self._digests: dict[RecordedRead, Sequence[Values]] = {}
        """The checks and keys of rows that are locked but too many to keep."""
        self._tentative: list[TentativeLock] = []
        """Those of the current statement."""
        self.prefetched: dict[tuple[Lookup, Values], tuple[list[Values], Position]] = {}
        """The lookups that an `anticipation.Anticipation` has made under its locks."""
        self._is_replayable = True
        """Whether the commit can run the current write again with the same effect."""

    @property
    def is_small(self) -> bool:
        """See `Overlay.is_small`."""
        return len(self._locked) <= SHARED_MAX and not self._digests and super().is_small

    def rebind(self, layout: TableLayout, *, keeps_checks: bool = False) -> None:
        """See `Overlay.rebind`. The checks stay in their dicts, where a rollback of their locks ends them."""
        super().rebind(layout)
        self._by_key = Lookup.by_key(layout)
        if not keeps_checks:
            self.found, self._digests = {self._by_key: self._locked}, {}
        self.found = {Lookup.of(layout, x.indices, x.outputs): found for x, found in self.found.items()}

    def look_up(self, lookup: Lookup, values: Sequence[Values]) -> Steps[Found]:
        """Read some rows in the next round, which can return further ones."""
        if not self.has_stored_rows:
            return {}
        if self.prefetched and values and all((lookup, each) in self.prefetched for each in values):
            self.reads.position = min(self.prefetched[lookup, each][1] for each in values)
            return {each: rows for each in values if (rows := self.prefetched[lookup, each][0])}
        after = self.locker.read_after(self.layout.shared_id)
        found, self.reads.position = yield from self._rounds.look_up(lookup, values, after)
        return found

    def _look_up_one(self, lookup: Lookup, values: Values) -> Steps[list[Values]]:
        if lookup.of_one is None or (rows := self.read_now(lookup.of_one, values)) is None:
            return (yield from self.look_up(lookup, [values])).get(values, [])
        return rows

    def row(self, key: Values, lock: Name | None, passed: LockedRow | None) -> Steps[Values | None]:
        """Return the current row with a key. If the caller holds its `lock`, the commit validates it."""
        if key in self._rows:
            return self._rows[key]
        if key in self._locked:
            return self._base[key]
        if passed is not None:
            row, position = passed.written.get(key, passed.found), passed.position
        else:
            rows = yield from self._look_up_one(self._by_key, key)
            row, position = rows[0] if rows else None, self.reads.position
        if lock is not None:
            self._keep(key, lock, row, position)
        return row

    def probed(self, lookup: Lookup, values: Values) -> Steps[list[Values]]:
        """Return the stored rows that have values which the caller has locked."""
        found = self.found.setdefault(lookup, {})
        if values not in found:
            self.locker.remember(found, values, (yield from self._look_up_one(lookup, values)))
        return found[values]

    def owner_of(self, lookup: Lookup, values: Values) -> Steps[list[Values]]:
        """Like `probed`, for a unique key whose row the caller then locks. Validating that row suffices."""
        if values in self.found.get(lookup, ()):
            return self.found[lookup][values]
        if not (rows := (yield from self._look_up_one(lookup, values))):
            self.locker.remember(self.found.setdefault(lookup, {}), values, rows)
        return rows

    def has_local(self, lookup: Lookup, values: Values) -> bool:
        """Return whether a row that the transaction has written has some values."""
        return bool(self._rows) and self.local_counts(lookup.indices).get(values, 0) > 0

    @property
    def has_probes(self) -> bool:
        """See `Overlay.has_probes`."""
        return len(self.found) > 1

    def put(self, rows: dict[Values, Values | None]) -> None:
        """Replace the rows of locked keys (None deletes a row), and log the rows instead of a statement."""
        for key, row in rows.items():
            self.set_row(key, row)
        self.log += self.layout.replace(rows, self.reads.seed() if len(rows) > 1 else 0)

    # Reads of the only replica. Each returns None if it would have to wait.

    def read_now(self, shape: Shape, parameters: Values) -> list[Values] | None:
        """Return the stored rows of a read."""
        now = self._rounds.read_now(shape, parameters, self.locker.read_after(self.layout.shared_id))
        if now is None:
            return None
        self.reads.position = Position(now[0])
        return now[1]

    def _look_up_now(self, lookup: Lookup, values: Sequence[Values]) -> Found | None:
        seed = self.reads.seed() if len(values) > 1 and len(values[0]) > 1 else 0
        rows = self.read_now(*lookup.statement(values, seed))
        return None if rows is None else lookup.grouped(rows)

    def keys_now(self, lookup: Lookup, values: Sequence[Values]) -> list[Values] | None:
        """Like `probed`, but return the keys of the rows. It is also None if a write has involved one."""
        known = self.found.setdefault(lookup, {})
        if unknown := [each for each in values if each not in known]:
            if (found := self._look_up_now(lookup, unknown)) is None:
                return None
            self.locker.remember_all(known, {each: found.get(each, []) for each in unknown})
        keys = _keys_in([row for each in values for row in known[each]], self.layout, len(values[0]))
        if self._rows and (any(map(self.is_written, keys)) or any(self.has_local(lookup, x) for x in values)):
            return None
        return keys

    def lock_now(
        self, keys: Sequence[Values], strength: LockStrength, *, is_validated: bool = True
    ) -> list[Values] | None:
        """Lock and return rows that the transaction has not written. It is also None if one is missing."""
        unknown = {}
        for key, name in zip(keys, self._names(keys), strict=True):
            if not self.locker.try_acquire(name, strength):
                return None
            if key not in self._locked:
                unknown[key] = name
        if unknown:
            if (found := self._look_up_now(self._by_key, list(unknown))) is None:
                return None
            self._keep_all(unknown, found)
        rows = [row for key in keys for row in self._locked[key]]
        for key in () if is_validated else unknown:
            del self._locked[key]
        return rows if len(rows) == len(keys) else None

    # Locks.

    def lock(self, columns: Key, values: Iterable[Values], strength: LockStrength) -> Steps[None]:
        """See `Overlay.lock`. The statement releases a new value that it does not store."""
        listed = list(values)
        names = self.layout.lock_names(columns, listed)
        if strength is LockStrength.NO_KEY_UPDATE:
            self._tentative += [
                TentativeLock(columns, each, name, before)
                for each, name, before in zip(listed, names, map(self.locker.held.get, names), strict=True)
                if before is None or before < strength
            ]
        yield from self.locker.acquire_all(names, strength)

    def claim(
        self,
        keys: Iterable[Values],
        strength: LockStrength = LockStrength.NO_KEY_UPDATE,
        *,
        waits: bool = True,
    ) -> Steps[None]:
        """Lock rows or their absence, and fetch them. Unless it `waits`, it stops at the first busy one."""
        locker, layout, unknown = self.locker, self.layout, dict[Values, Name]()
        listed = sorted(dict.fromkeys(keys))  # One order avoids deadlocks between statements on several rows.
        if len(listed) > WRITTEN_KEYS_MAX and self._has_claimed(listed, strength):
            return
        names = self._names(listed)
        strengths, passed_rows = list(map(locker.held.get, names)), {}
        if waits:
            passed_rows = yield from locker.acquire_all(names, strength)
        else:
            del listed[len((yield from locker.attempt(names, strength))) :]
        for key, name, before in zip(listed, names, strengths, strict=False):
            if before is None or before < strength:
                self._tentative.append(TentativeLock((), key, name, before))
            if key in self._locked or key in self._rows:
                continue
            if passed_rows and (passed := passed_rows.get(name)) is not None and passed.layout is layout:
                self._keep(key, name, passed.written.get(key, passed.found), passed.position)
            else:
                unknown[key] = name
        if unknown:
            self._keep_all(unknown, (yield from self.look_up(self._by_key, list(unknown))))

    def _keep_all(self, names: dict[Values, Name], found: Found) -> None:
        """Like `_keep`, for the result of the latest lookup."""
        layout, written = self.layout, self._rows
        position = self.reads.position if self.has_stored_rows else NO_POSITION
        stored = {key: found.get(key) or [] for key in names}
        rows = [each[0] if each else None for each in stored.values()]
        self._base.update(zip(names, rows, strict=True))
        self.locker.remember_all(self._locked, stored)
        kept = [LockedRow(layout, row, written, position) for row in rows]
        self.locker.remember_all(self.locker.rows, dict(zip(names.values(), kept, strict=True)))

    def _keep(self, key: Values, name: Name, row: Values | None, position: int) -> None:
        if not self.has_stored_rows:
            position = NO_POSITION  # Nothing was read, so the commit has no position to check the lock from.
        self._base[key] = row
        self.locker.remember(self._locked, key, [] if row is None else [row])
        self.locker.remember(self.locker.rows, name, LockedRow(self.layout, row, self._rows, position))

    def lock_rows(self, keys: Sequence[Values], strength: LockStrength) -> Steps[Sequence[Values]]:
        """See `Overlay.lock_rows`. The statement releases the keys that have no row."""
        if strength is LockStrength.KEY_SHARE:  # Others may still change the rest of the row.
            return (yield from self._share_keys(list(dict.fromkeys(keys))))
        yield from self.claim(keys, strength)
        existing = {key for key, row in self._current(keys) if row is not None}
        self._tentative = [each for each in self._tentative if each.columns or each.values not in existing]
        return list(existing)

    def lock_unfetched(self, keys: Sequence[Values], strength: LockStrength) -> Steps[bool]:
        """Lock many rows and keep only their digest. Unless all are stored, return False without effect."""
        is_few = len(keys) <= write_paths.LISTED_ROWS
        if is_few or strength is LockStrength.KEY_SHARE or not self._rows.keys().isdisjoint(keys):
            return False
        mark, check = self.locker.mark(), self._by_key.read(keys, self.reads.seed(), is_check=True)
        yield from Overlay.lock(self, self.layout.identity, sorted(keys), strength)
        hashed, counted = yield from ReadSet.run_unrecorded(self._sender, [check, counting(check)])
        if count_of(counted) != len(keys):
            self.locker.revert(mark)
            return False
        read = RecordedRead(check, check, (), (), digest=digest_of(hashed))
        self.locker.remember(self._digests, read, keys)
        return True

    def _share_keys(self, keys: list[Values]) -> Steps[list[Values]]:
        probe = self.probe(self.layout.identity)
        new = {
            key: name
            for key, name in zip(keys, self._names(keys), strict=True)
            if name not in self.locker.held
        }
        yield from super().lock_rows(keys, LockStrength.KEY_SHARE)
        existing = yield from probe.counts(keys)
        for key in new.keys() - existing.keys():
            del probe.found[key]
            self.locker.weaken({new[key]: None})
        return list(existing)

    def _identities_with(self, columns: Key, values: Sequence[Values]) -> Steps[list[Values]]:
        return self.probe(columns).stored_keys(values)

    def hold_tentatively(self, lock: TentativeLock) -> None:
        """Treat a lock as one that the current statement has taken."""
        self._tentative.append(lock)

    def end_statement(self, *, has_failed: bool) -> None:
        """Release the rows and values that a statement has locked but not written."""
        tentative, self._tentative = self._tentative, []
        if not has_failed:
            self.release_unused(tentative)

    def release_unused(self, locks: Sequence[TentativeLock]) -> None:
        """Release those of some locks whose rows or values the transaction has not written."""
        unused, held = {}, self.locker.held
        keys = {each.columns for each in locks if each.columns}
        local = {each: self.local_counts(self.layout.parts_of(each)) for each in keys}
        for columns, values, name, before in reversed(locks):
            if not columns and values not in self._rows:
                unused[name] = before
                if before is None or before is LockStrength.KEY_SHARE:
                    self._locked.pop(values, None)
                    self.locker.rows.pop(name, None)
            # A value that a row has lost is locked for UPDATE.
            elif columns and local[columns].get(values, 0) <= 0 and held.get(name) is not LockStrength.UPDATE:
                unused[name] = before
                if before is None:
                    self.probe(columns).found.pop(values, None)
        if unused:
            self.locker.weaken(unused)

    def probe(self, names: Key) -> _LockedProbe:
        """Return the probe of some columns."""
        if names not in self.probes:
            self.probes[names] = _LockedProbe(self, names)
        return cast("_LockedProbe", self.probes[names])

    # Reads.

    def prefetch(self, requests: Sequence[Request]) -> None:
        """Convert the rows of inserts. No lookup can start before its lock is held."""
        layout = self.layout
        for each in requests:
            if each.shape.columns:
                self._insert_rows[id(each)] = [(layout.key_of(x), x) for x in layout.inserted_rows(each)]

    def has_read(self, key: Values) -> bool:
        """See `KeyedOverlay.has_read`."""
        return key in self._locked or key in self._rows

    def _is_local(self, request: Request) -> bool:
        return False

    def read_unrecorded(self, sender: Sender, parts: Iterable[Sequence[Request]]) -> Steps[list[ReadOutcome]]:
        """See `Overlay.read_unrecorded`. A locked row needs no read, and other keys share a round."""
        outcomes = []
        for (request,) in parts:
            keys, where = self.layout.named_keys(request)
            if not keys:
                outcomes.append((yield from self._read_unlocked(request)))
                continue
            rows = dict(self._current(filter(self.has_read, keys)))
            if unknown := [key for key in keys if key not in rows]:
                found = yield from self.look_up(self._by_key, unknown)
                rows.update((key, found[key][0]) for key in unknown if key in found)
            outcomes.append(self._combine(request, where, rows.items(), None))
        return outcomes

    def _read_unlocked(self, request: Request) -> Steps[ReadOutcome]:
        if not self.log:
            return (yield from self._read_stored(request))
        layout, where = self.layout, request.shape.where
        if not self.has_stored_rows:
            return self._combine(request, where, self._rows.items(), None)
        # A few rows are cheaper to replace here than to exclude in the store.
        if (stored := self.read_now(layout.whole_rows(where), request.parameters)) is not None:
            rows = dict(zip(map(layout.key_of, stored), stored, strict=True)) | self._rows
            return self._combine(request, where, rows.items(), None)
        return (yield from self.read_together(self._sender, [(self, request)], is_recorded=False))[0]

    def _read_stored(self, request: Request) -> Steps[ReadOutcome]:
        if not self.has_stored_rows:
            return outcome_of(request.shape, [], self.reads.position)
        after = self.locker.read_after(self.layout.shared_id)
        if now := self._rounds.read_now(request.shape, request.parameters, after):
            return outcome_of(request.shape, now[1], Position(now[0]))
        return (yield from ReadSet.run_unrecorded(self._sender, [request]))[0]

    def read_locked(self, request: Request, strength: LockStrength) -> Steps[ReadOutcome]:
        """Execute a read of at most one row, and keep that locked if it matches."""
        where, rows = yield from self._locked_rows(request, strength)
        if self._matching(where, request.parameters, rows):
            self._tentative.clear()
        return self._combine(request, where, rows, None)

    def _current(self, keys: Iterable[Values]) -> LocalRows:
        return [(key, self._rows[key] if key in self._rows else self._base[key]) for key in keys]

    # Writes.

    def write(self, requests: Sequence[Request], skips_duplicates: bool) -> Steps[list[Count]]:
        """See `Overlay.write`. The update and the insert of ON CONFLICT must find the same rows."""
        if len(requests) > 1:
            keys = [key for each in requests for key, _ in self._insert_rows.get(id(each), ())]
            if not all(each.shape.columns for each in requests):
                yield from self.claim(keys)
            elif write_paths.is_large(len(keys)):  # Each part alone would be too small for a bulk of locks.
                yield from self.claim(keys, waits=False)
        return (yield from super().write(requests, skips_duplicates))

    def _candidates(self, request: Request) -> Steps[tuple[Term | None, LocalRows]]:
        is_delete = request.shape.kind is Kind.DELETE and request is not self._rewritten
        strength = LockStrength.UPDATE if is_delete else LockStrength.NO_KEY_UPDATE
        return self._locked_rows(request, strength)

    def _locked_rows(self, request: Request, strength: LockStrength) -> Steps[tuple[Term | None, LocalRows]]:
        keys, where = self.layout.named_keys(request)
        if keys is None and (probed := self._probed_keys(request, strength)) is not None:
            self._is_replayable = False
            yield from self.claim(probed, strength)
            return where, (dict(self._current(probed)) | self._rows).items()
        if keys is None and (held := self._held_keys(request, strength)) is not None:
            self._is_replayable = False
            return held[1], self._current(held[0])
        if keys is None:
            return request.shape.where, (yield from self._found(request, strength))
        if self.locker.is_central(self.layout.shared_id):  # Otherwise each row would count as contended.
            yield from self.claim(keys, strength, waits=False)
        claimed = yield from self._worth_waiting_for(keys, where, request.parameters)
        yield from self.claim(claimed, strength)
        if len(claimed) < len(keys) and self._lacks_any(claimed):  # It may now have one of the other keys.
            claimed = yield from self._worth_waiting_for(keys, where, request.parameters)
            yield from self.claim(claimed, strength)
        return where, self._current(claimed)

    def _probed_keys(self, request: Request, strength: LockStrength) -> list[Values] | None:
        """Return the keys of the stored rows that a predicate can match, if it holds them and their values.

        That is the case for the update of ON CONFLICT, which then needs no search.
        """
        layout = self.layout
        allowed = layout.allowed_values(request) if self.has_probes else {}
        for indices in map(layout.indices_of, layout.unique_keys):
            if not allowed.keys() >= set(indices):
                continue
            found, lists = self.found.get(Lookup.probing(layout, indices), {}), [allowed[x] for x in indices]
            if prod(map(len, lists)) > len(found):
                continue
            if not found.keys() >= (wanted := dict.fromkeys(product(*lists))).keys():
                continue
            keys = _keys_in([row for values in wanted for row in found[values]], layout, len(indices))
            if keys and self._holds(keys, strength):
                return keys
        return None

    def _holds(self, keys: Iterable[Values], strength: LockStrength) -> bool:
        return min(map(self.locker.held.get, self._names(keys), repeat(-1)), default=strength) >= strength

    def _held_keys(self, request: Request, strength: LockStrength) -> tuple[list[Values], Term | None] | None:
        """Like `TableLayout.named_keys`, for a long list of keys that it has all locked and read.

        That is the case for the write of a join, a MERGE or ON CONFLICT, which then needs no search.
        """
        if len(self._locked) <= WRITTEN_KEYS_MAX:
            return None
        keys, where = self.layout.listed_keys(request, len(self._locked))
        return (keys, where) if keys and self._has_claimed(keys, strength) else None

    def _has_claimed(self, keys: Sequence[Values], strength: LockStrength) -> bool:
        """Return whether `claim` would have no effect. An anticipation must see each request."""
        if self.locker.requested is not None or not all(map(self._locked.__contains__, keys)):
            return False
        return self._holds(keys, strength)

    def _lacks_any(self, claimed: Iterable[Values]) -> bool:
        return any(row is None for _, row in self._current(claimed))

    def _worth_waiting_for(
        self, keys: list[Values], where: Term | None, parameters: Values
    ) -> Steps[list[Values]]:
        """Drop the keys that others have locked but whose committed rows do not match, as PostgreSQL does."""
        layout, locker, rows, unknown = self.layout, self.locker, {}, []
        yield from locker.examine(names := self._names(keys))
        for key, name in zip(keys, names, strict=True):
            if locker.is_contended(name) and not self.has_read(key):
                if (known := locker.seen_row(name, is_committed=True)) is not None and known.layout is layout:
                    rows[key] = known.found
                else:
                    unknown.append(key)
        if unknown:
            found = yield from self.look_up(self._by_key, unknown)
            rows.update((key, found[key][0] if key in found else None) for key in unknown)
        if not rows:
            return keys
        matching = {key for key, _, _ in self._matching(where, parameters, rows.items())}
        return [key for key in keys if key in matching or key not in rows]

    def _found(self, request: Request, strength: LockStrength) -> Steps[LocalRows]:
        """Lock the stored rows that match a predicate, and return them with the local ones."""
        layout, where, parameters = self.layout, request.shape.where, request.parameters
        outputs = tuple(Projection(str(index), layout.refs[index]) for index in layout.key_indices)
        shape = layout.shared_shape(Kind.READ, where, projections=outputs)
        read = Request(shape, parameters, key_ranges(layout.schema, where, parameters), schema=layout.schema)
        skipped, local = self._split_local()
        search = exclude(read, skipped)
        with self._rounds.trails.recording(layout.shared_id) as trail:
            keys = yield from self._keys(search)
            # Beside another transaction's fork, a write is large only for lack of its own.
            if (
                len(keys) <= max(write_paths.LISTED_ROWS, self._sender.rows_max or 0)
                and request is not self._truncation
            ):
                self._is_replayable = False
                claimed = yield from self._claim_following(keys, search, trail, strength)
                return (dict(self._current(claimed)) | dict(local)).items()
            yield from self._lock_following(keys, trail, strength)
        stored = {
            layout.key_of(row): row for row in (yield from self._fetch_stored(where, parameters, skipped))
        }
        self._base.update((key, row) for key, row in stored.items() if not self.has_read(key))
        return (dict(self._current(stored)) | dict(local)).items()

    def _lock_following(self, keys: list[Values], trail: Trail, strength: LockStrength) -> Steps[None]:
        """Like `_claim_following`, without fetching the rows."""
        locked: dict[Values, None] = {}
        while keys:
            yield from Overlay.lock(self, self.layout.identity, sorted(keys), strength)
            locked.update(dict.fromkeys(keys))
            keys = [each for each in trail.follow(locked) if each not in locked]

    def _keys(self, search: Request) -> Steps[list[Values]]:
        outcome = yield from self._read_stored(search)
        self.reads.position = outcome.position
        # A statement that cannot fetch its rows must fail before it has locked them all.
        if write_paths.is_large(n_rows := sum(map(len, outcome.pages))):
            self._require_room(n_rows, max(n_rows - len(self.locker.held), 0))
        return list(map(hashable, physical_rows(outcome)))

    def _claim_following(
        self, keys: list[Values], search: Request, trail: Trail, strength: LockStrength
    ) -> Steps[Iterable[Values]]:
        """Claim the keys that a search has found, and those to which their rows have moved since."""
        claimed: dict[Values, None] = {}
        while keys:
            yield from self.claim(keys, strength)
            claimed.update(dict.fromkeys(keys))
            expected = sorted(trail.follow(keys)) if trail.commits else keys
            if self._lacks_any(each for each in expected if each in claimed):
                expected = yield from self._keys(search)
            keys = [each for each in expected if each not in claimed]
        return claimed

    def _by_rows(self, request: Request, write: Steps[Count]) -> Steps[Count]:
        """Run an update or delete. Log its rows instead of it, if it could match others at the commit."""
        n_logged, n_undo, self._is_replayable = len(self.log), len(self._undo), True
        count = yield from write
        changed = {key: self._rows[key] for key, _ in self._undo[n_undo:]}
        named = self.layout.named_keys(request)[0]
        if not (self._is_replayable and all(key in changed for key in named or ())):
            self.log[n_logged:] = self.layout.replace(changed, self.reads.seed())
        return count

    def _update_or_delete(self, request: Request) -> Steps[Count]:
        return self._by_rows(request, super()._update_or_delete(request))

    def rewrite(self, delete: Request, transform: Callable[[Values], Values]) -> Steps[Count]:
        """See `Overlay.rewrite`."""
        self._rewritten = delete
        return self._by_rows(delete, super().rewrite(delete, transform))

    def _insert(self, request: Request, skips_duplicates: bool) -> Steps[Count]:
        keys = [key for key, _ in self._insert_rows[id(request)]]
        if len(keys) <= WRITTEN_KEYS_MAX or not self._has_claimed(keys, LockStrength.NO_KEY_UPDATE):
            yield from self.claim_absent(keys) if request.shape.kind is Kind.INSERT else self.claim(keys)
        return (yield from super()._insert(request, skips_duplicates))

    def claim_absent(self, keys: Sequence[Values]) -> Steps[None]:
        """See `Overlay.claim_absent`. It does not wait for a row that others have locked but not written."""
        locker, pairs = self.locker, zip(self._names(keys), keys, strict=True)
        if is_central := locker.is_central(self.layout.shared_id):
            yield from self.claim(keys, waits=False)
        contended = [
            (name, key)
            for name, key in pairs
            if locker.is_contended(name)
            and not (is_central and locker.held.get(name, -1) >= LockStrength.NO_KEY_UPDATE)
        ]
        locked = yield from only_locked(locker, contended)
        if unknown := [key for key in dict.fromkeys(locked) if not self.has_read(key)]:
            found = yield from self.look_up(self._by_key, unknown)
            self._base.update((key, found[key][0] if key in found else None) for key in unknown)
        existing = {key for key, row in self._current(locked) if row is not None}
        yield from self.claim(key for key in keys if key not in existing)

    def _replace_rows(self, request: Request, changes: list[RowChange]) -> Steps[list[RowChange]]:
        moved = [(key, new) for key, _, after in changes if (new := self.layout.key_of(after)) != key]
        yield from self.claim((old for old, _ in moved), LockStrength.UPDATE)
        yield from self.claim(new for _, new in moved)
        return (yield from super()._replace_rows(request, changes))

    def _read_keys(self) -> Iterable[Values]:
        return chain(self._locked, *self._digests.values())

    def _caches(self) -> list[dict[Any, Any]]:
        return [self._origins, self._digests, *self.found.values()]

    # The commit.

    def _expected(self) -> list[tuple[Lookup, Found]]:
        return [each for each in self.found.items() if each[1]]

    def validate_probes(self) -> Steps[None]:
        """Raise `ConflictError` if another client has changed what the probes have found."""
        self.prefetched.clear()
        for lookup, expected in list(self.found.items())[1:]:
            found = yield from self.look_up(lookup, list(expected))
            if any(len(found.get(values, ())) != len(rows) for values, rows in expected.items()):
                raise ConflictError(CONFLICT_MESSAGE)

    def validate_rows(self) -> Steps[None]:
        """Raise `ConflictError` unless the locked rows are stored as the transaction has found them."""
        self.prefetched.clear()
        found = (yield from self.look_up(self._by_key, list(self._locked))) if self._locked else {}
        if not are_same([found.get(key, []) for key in self._locked], list(self._locked.values())):
            raise ConflictError(CONFLICT_MESSAGE)

    def share(self, effects: Effects) -> bool:
        """See `Overlay.share`."""
        if self.reads.completed or self._digests or sum(map(len, self.found.values())) > SHARED_MAX:
            return False
        effects.expected += self._expected()
        if self._rows:
            effects.rows.append((self.layout, self._rows))
        return True

    def forget_lookup(self, key: Values) -> None:
        """See `KeyedOverlay.forget_lookup`."""
        self._locked.pop(key, None)
        self.locker.rows.pop(self._names([key])[0], None)

    def compact_reads(self) -> Steps[None]:
        """Do nothing: the lookups become reads only in `record_checks`."""
        yield from ()

    def record_checks(self) -> None:
        """See `Overlay.record_checks`."""
        self.reads.completed += [lookup.check(found, self.reads.seed()) for lookup, found in self._expected()]
        for read in self._digests:
            read.request = read.check = bound_to(read.check, self.layout.schema)
            self.reads.completed.append(read)


class _LockedProbe(Probe):
    """A probe whose callers have locked the values. It reads in rounds."""

    _overlay: LockingOverlay

    def __init__(self, overlay: LockingOverlay, names: Key) -> None:
        super().__init__(overlay, names)
        self.lookup = Lookup.probing(overlay.layout, self._indices)
        self.found = overlay.found.setdefault(self.lookup, {})

    def start(self, values: Sequence[Values]) -> None:
        """Do nothing: `counts` reads."""

    def counts(self, values: Sequence[Values]) -> Steps[dict[Values, int]]:
        """See `Probe.counts`."""
        yield from self._look_up(values)
        layout, found = self._overlay.layout, self.found
        self._stored = {each: _keys_in(found[each], layout, self._width) for each in values if found[each]}
        return self._counted(values)

    def _look_up(self, values: Sequence[Values]) -> Steps[None]:
        if unknown := [each for each in values if each not in self.found]:
            found = yield from self._overlay.look_up(self.lookup, unknown)
            self._overlay.locker.remember_all(self.found, {each: found.get(each, []) for each in unknown})

    def stored_keys(self, values: Sequence[Values]) -> Steps[list[Values]]:
        """Return the primary keys of the stored rows that have some values."""
        yield from self._look_up(values)
        rows = [row for each in dict.fromkeys(values) for row in self.found[each]]
        return _keys_in(rows, self._overlay.layout, self._width)


def _keys_in(rows: Iterable[Values], layout: TableLayout, width: int) -> list[Values]:
    """Return the primary keys in the rows of a probe, where they follow `width` values."""
    return [hashable(row[width:]) for row in rows] if layout.has_float_key else [row[width:] for row in rows]
