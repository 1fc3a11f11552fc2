"""The row locks of a transaction's large writes, which are too many to list.

When another transaction locks a row, this client compares the row in the table and in the fork. If the large
writes cover it, their transaction receives an ordinary lock; see `client.locks.implicit`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import Key, Unique
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import physical_rows
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import HashBag, hashes_of, positions_in
from crescando.client.locks.foreign import local_locks, locks_of_others
from crescando.client.locks.locker import Locker
from crescando.client.locks.state import Coverage
from crescando.client.locks.table import LockTable
from crescando.engine.scalar.terms import compile_term
from crescando.engine.statement.shape import column_of
from crescando.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength
from crescando.transactions.buffer.layout import Name, Values, layout_of, projector
from crescando.transactions.buffer.lookups import Found
from crescando.transactions.buffer.overlay import are_same
from crescando.transactions.buffer.reads import ReadSet
from crescando.transactions.commit.passage import on_fork
from crescando.transactions.sender import Sender

EXAMINED_MAX = 1 << 20
"""How many names are remembered as examined."""

RowTest = Callable[[Values], bool]


class _Written(NamedTuple):
    """The rows of the table that a statement has written in a fork, where they may still be equal."""

    fork: int
    matches: RowTest
    keeps: RowTest | None = None
    """Selects those that it has left equal. None if later writes may have restored others."""

    def covers(self, row: Values) -> bool:
        return self.matches(row) and (self.keeps is None or self.keeps(row))


class ForkLocks:
    """The `ImplicitLocks` of one table, which `holder` has fenced. Any thread may examine names.

    Attributes
    ----------
    fork : int or None
        The table's current fork.
    """

    def __init__(self, session: Dispatcher, holder: Locker, table: TableSchema) -> None:
        self._session, self.holder, self._locks = session, holder, LockTable.of(session)
        self._layout, self._table = layout_of(session, table), table.id
        self.fork: int | None = None
        self.examined: set[Name] = set()
        self._granted: dict[Name, LockStrength | None] = {}
        """The locks that the holder has received, with the strength that it had before."""
        self._running: tuple[RowTest, LockStrength] | None = None
        """The rows that the current statement may change."""
        self._earlier: Collection[Hashable] = ()
        """The transactions that this statement lets finish, so that it causes no deadlock with them."""
        self._has_new_keys = False
        """Whether the current statement may assign any value of a unique key."""
        self._written: list[_Written] = []

    # Other transactions.

    def examine(self, requester: Hashable, names: Sequence[Name]) -> Steps[Coverage]:
        """See `ImplicitLocks.examine`."""
        holder = self.holder
        while True:
            if len(self.examined) > EXAMINED_MAX:
                self.examined = set()
            examined = self.examined
            covered = yield from self._covered(names, with_running=requester not in self._earlier)
            before = {name: holder.held.get(name) for name in covered}
            with self._locks.mutex:
                if examined is not self.examined:  # A statement has begun or ended.
                    continue
                if not (is_central := holder.is_central(self._table)):
                    examined.update(names)
                    for name, strength in covered.items():
                        holder.receive(name, strength)
            is_done = not is_central or (yield from self._receive_centrally(covered))
            with self._locks.mutex:
                for name in (each for each in covered if holder.held.get(each) != before[each]):
                    self._granted.setdefault(name, before[name])
            if is_done:
                return {x: (strength, holder.held.get(x, -1) >= strength) for x, strength in covered.items()}

    def _receive_centrally(self, covered: dict[Name, LockStrength]) -> Steps[bool]:
        for strength in sorted(set(covered.values())):
            names = [x for x in covered if covered[x] is strength and self.holder.held.get(x, -1) < strength]
            if names and not (yield from self.holder.receive_centrally(names, strength)):
                return False
        return True

    def spawn(self, steps: Steps[None]) -> None:
        """See `ImplicitLocks.spawn`."""
        self._session.spawn(steps, "crescando-examine")

    # The holder.

    def before_writing(self, fork: int) -> None:
        """Adopt the fork to which the next writes go."""
        self._written = [each._replace(keeps=None) for each in self._written]
        self.fork, self.examined = fork, set()

    def begin(self, write: Request, strength: LockStrength, *, has_new_keys: bool) -> Steps[None]:
        """Cover the rows that a request matches, and wait for the transactions that hold any."""
        locks = yield from locks_of_others(self.holder, self._table)
        with self._locks.mutex:
            self._has_new_keys = has_new_keys
            latest = local_locks(self._locks, self._table, self.holder)
            self._earlier = {each for holders in (*locks.values(), *latest.values()) for each in holders}
            self._running, self.examined = (self._matches(write), strength), set()
        while self._earlier and (busy := (yield from self._busy(self._earlier))):
            name, strength = min(busy.items(), key=repr)
            before = self.holder.held.get(name)
            yield from self.holder.acquire(name, strength)
            self.holder.weaken({name: before})
        self._earlier, self.examined = (), set()
        while busy := (yield from self._busy(None)):
            for name, strength in busy.items():
                self._granted.setdefault(name, self.holder.held.get(name))
                yield from self.holder.acquire(name, strength)

    def note_write(self, write: Request) -> None:
        """Keep covering the rows of an update or delete."""
        indices = self._layout.indices
        terms = [
            (indices[each.column], compile_term(each.term, indices, write.parameters))
            for each in write.shape.assignments
        ]

        def keeps(row: Values) -> bool:
            return bool(terms) and all(row[at] == term(row) for at, term in terms)

        self._written.append(_Written(write.shape.table, self._matches(write), keeps))

    def note_rows(self, key: Sequence[str], hashes: HashBag, seed: int) -> None:
        """Keep covering the rows with some hashes of a key; if that is hidden, all that `begin` covered."""
        assert self.fork is not None
        names, types = self._layout.schema.column_names, self._layout.types
        if not set(key) <= set(names):
            assert self._running is not None
            self._written.append(_Written(self.fork, self._running[0]))
            return
        indices, ascending = [names.index(each) for each in key], hashes.ascending()

        def matches(row: Values) -> bool:
            hashed = hashes_of([column_of(types[at], [row[at]]) for at in indices], seed)
            return bool(positions_in(ascending, hashed)[0] >= 0)

        self._written.append(_Written(self.fork, matches))

    def review(self, fork: int | None) -> Steps[None]:
        """After a statement or a rollback, release the locks that the `fork` does not cover."""
        self._written = [each for each in self._written if fork is not None and each.fork <= fork]
        with self._locks.mutex:
            self.fork, self._running, self._earlier, self.examined = fork, None, (), set()
            granted = list(self._granted)
        covered = yield from self._covered([each for each in granted if each[1]], with_running=False)
        with self._locks.mutex:
            ended = {
                x: self._granted.pop(x) for x in granted if x not in covered and x not in self.holder.rows
            }
        self.holder.weaken(ended)

    def _matches(self, write: Request) -> RowTest:
        if write.shape.where is None:
            return lambda _: True
        test = compile_term(write.shape.where, self._layout.indices, write.parameters)
        return lambda row: test(row) is True

    def _busy(self, among: Collection[Hashable] | None) -> Steps[dict[Name, LockStrength]]:
        """Return the covered names whose locks conflict with those of some other transactions, or of any."""
        locks = yield from locks_of_others(self.holder, self._table)
        return {
            name: strength
            for name, strength in (yield from self._covered(locks, with_running=True)).items()
            if self.holder.held.get(name, -1) < strength
            and any(
                held + strength >= LockStrength.UPDATE and (among is None or each in among)
                for each, held in locks[name].items()
            )
        }

    # Comparison.

    def _covered(self, names: Iterable[Name], *, with_running: bool) -> Steps[dict[Name, LockStrength]]:
        """Return the strength with which the large writes lock some of these names."""
        covered, running = {}, self._running if with_running else None
        for ids, group in groupby(sorted(names, key=itemgetter(1)), itemgetter(1)):
            key, listed = self._key_of(ids), list(dict.fromkeys(group))
            stored, forked = yield from self._rows(key, [values for _, _, values in listed])
            is_row = not isinstance(key, Unique) and set(key) == set(self._layout.identity)
            for name in listed:
                before, after = stored.get(name[2], []), forked.get(name[2], [])
                if len(before) != len(after):
                    covered[name] = LockStrength.UPDATE
                elif is_row and after:
                    if not are_same(before, after) or any(x.covers(after[0]) for x in self._written):
                        covered[name] = self._layout.strength_of(before[0], after[0])
                    if running is not None and running[0](after[0]):
                        covered[name] = max(running[1], covered.get(name, running[1]))
                elif running is not None and self._has_new_keys and not after:
                    covered[name] = LockStrength.NO_KEY_UPDATE
        return covered

    def _key_of(self, ids: Sequence[int]) -> Key:
        """The inverse of `TableLayout.lock_namer`."""
        schema = self._layout.schema
        if ids[0] >= 0:
            return tuple(schema.column_names[self._layout.indices[each]] for each in ids)
        computed = schema.enforced_beyond_key[-1 - ids[0]]
        assert isinstance(computed, Unique)
        return computed

    def _rows(self, key: Key, values: Sequence[Values]) -> Steps[tuple[Found, Found]]:
        """Return the rows with some values of a key, in the table and in the fork."""
        layout, sender = self._layout, Sender(self._session)
        if key == layout.identity and not layout.key_indices:
            read = layout.read(*layout.among_rows(values, sender.seed()))
        else:
            read = layout.read(
                *layout.among(layout.parts_of(key), [*zip(*values, strict=True)], sender.seed())
            )
        read = replace(read, shape=replace(read.shape, names=0))  # Each fence is a new version.
        requests = [read, read if (fork := self.fork) is None else on_fork(read, fork)]
        project, found = projector(layout, layout.parts_of(key)), (Found(), Found())
        with suppress(SchemaChanged):  # The holder has rolled back or committed.
            outcomes = yield from ReadSet.run_unrecorded(sender, requests)
            for rows, outcome in zip(found, outcomes, strict=True):
                for row in physical_rows(outcome):
                    rows.setdefault(project(row), []).append(row)
        return found
