"""Turn the `claims` of large writes into waits, in both directions.

For example, T updates 50,000 rows while U holds row 7:

1. T registers its claims, and tests the locks of all other transactions against them. Row 7 is claimed, so
   T waits for it as for any row. U can still lock further rows, so that the two do not deadlock.
2. V asks for row 9. The claims cover it, so T receives an explicit lock, for which V waits; see
   `client.locks.implicit`. A row outside the claims is granted at once, and so is one for which V has waited
   since before step 1. Otherwise a series of large writes could starve V.
3. If T is a transaction, it afterwards holds the rows that differ in its fork, and keeps the claims for
   those that it has written without changing them.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from itertools import product
from typing import NamedTuple

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import Locks, in_parts, locks_of_others, only_locked
from crescando.client.locks.locker import Locker
from crescando.client.locks.state import Coverage, RowKeys
from crescando.client.locks.statements.claims import Claim, NamedRows, RowClaim, ValueClaim
from crescando.client.locks.statements.held_rows import AskedRows
from crescando.client.locks.table import LockTable
from crescando.client.transactions.buffer.layout import Name, layout_of
from crescando.client.transactions.buffer.overlay import are_same
from crescando.common.clock import time
from crescando.compute.columns.sort_keys import Mask
from crescando.errors import ConflictError, ReadCancelledError, RefusedError
from crescando.locking.modes import LockMode
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength

EXAMINED_MAX = 1 << 20
"""How many names are remembered as examined."""

_FORK_ENDED = SchemaChanged, RefusedError
"""The errors of a read after the claimant has committed or rolled back."""

Strengths = dict[Name, LockStrength]


class _Kept(NamedTuple):
    """A claim that lasts until a rollback discards the `fork` of the `written` table."""

    written: int
    fork: int
    claim: Claim


class TableClaims:
    """The claims of one transaction or statement in one table. Any thread may test names.

    Attributes
    ----------
    running : sequence of Claim
        Those of the current statement.
    fork : int or None
        The claimant's current fork of the table.
    may_have_removed : bool
        Whether a statement may have deleted rows or changed their unique values.
    """

    def __init__(self, session: Dispatcher, table: TableSchema) -> None:
        self.session, self.table, self._layout = session, table.shared_id, layout_of(session, table)
        self.running: Sequence[Claim] = ()
        self.kept: list[_Kept] = []
        self.fork: int | None = None
        self.may_have_removed = False

    def named(self, names: Iterable[Name]) -> Iterable[NamedRows]:
        """Group some names of the table by their keys."""
        return NamedRows.by_key(self.session, self._layout, self.fork, names)

    def strengths(self, named: NamedRows, *, with_running: bool) -> Steps[Strengths]:
        """Return the strength with which the large writes lock some of these names."""
        found = {} if self.fork is None else (yield from self._differing(named))
        for claim in (*(each.claim for each in self.kept), *(self.running if with_running else ())):
            for name in (yield from claim.select(named)):
                found[name] = max(claim.strength, found.get(name, claim.strength))
        return found

    def _differing(self, named: NamedRows) -> Steps[Strengths]:
        if not (yield from named.may_differ()):
            return {}
        (stored, forked), found = (yield from named.stored_and_current()), {}
        # Without a primary key, any update gives a row another name.
        are_updated = named.are_rows and not (self._layout.key_indices or self.may_have_removed)
        for name in named.names:
            before, after = stored.get(name[2], []), forked.get(name[2], [])
            if len(before) != len(after):
                is_removed = len(after) < len(before) and not are_updated
                found[name] = LockStrength.UPDATE if is_removed else LockStrength.NO_KEY_UPDATE
            elif named.are_rows and not are_same(before, after):
                found[name] = self._layout.strength_of(before[0], after[0])
        return found

    def held(self, rows: RowKeys, *, with_running: bool) -> Steps[Mask]:
        """Like `strengths`, in bulk; see `AskedRows.held`."""
        claims = [*(each.claim for each in self.kept), *(self.running if with_running else ())]
        asked = AskedRows(self.session, self._layout, self.fork, rows)
        return asked.held(claims, may_have_removed=self.may_have_removed)

    def has_written(self, names: Iterable[Name]) -> Steps[bool]:
        """Return whether a completed statement may have written one of some rows without changing it."""
        claims = [each.claim for each in self.kept if each.claim.strength > LockStrength.SHARE]
        with suppress(*_FORK_ENDED):
            for named in self.named(names):
                for claim in claims:
                    if (yield from claim.select(named)):
                        return True
            return False
        return True


class ClaimedLocks:
    """The `ImplicitLocks` that the `claims` in one table give a `holder`."""

    def __init__(self, claims: TableClaims, holder: Locker) -> None:
        self._claims, self.holder, self._locks = claims, holder, LockTable.of(claims.session)
        self.examined: set[Name] = set()
        self._granted: dict[Name, LockStrength | None] = {}
        """The locks that the holder has received, with the strength that it had before."""
        self._earlier: Set[Hashable] = frozenset()
        """The transactions that the statement lets finish, so that it causes no deadlock with them."""
        self._since_s: float | None = None
        """When the statement began to wait for other holders, or None once it has all its locks."""
        self._is_passed = False
        """Whether it has let a requester have a claimed lock since it last listed those of others."""

    # Other transactions.

    def examine(self, requester: Hashable, names: Sequence[Name], waited_s: float = 0.0) -> Steps[Coverage]:
        """See `ImplicitLocks.examine`."""
        holder, asked_s = self.holder, time.monotonic() - waited_s
        while True:
            if len(self.examined) > EXAMINED_MAX:
                self.examined = set()
            examined, since_s = self.examined, self._since_s
            is_older = since_s is not None and asked_s < since_s
            with_running = not (is_older or requester in self._earlier)
            covered = certain = yield from self._covered(names, with_running=with_running)
            if covered and with_running and since_s is not None:
                certain = yield from self._covered(covered, with_running=False)
            before = {name: holder.held.get(name) for name in covered}
            with self._locks.mutex:
                if examined is not self.examined:  # A statement has begun or ended.
                    continue
                if not (is_central := holder.is_central(self._claims.table)):
                    examined.update(names)
                if is_older and self._earlier:
                    self._earlier |= {requester}
                for name, strength in certain.items():
                    holder.receive(name, strength, is_certain=True)
                for name, strength in covered.items():
                    holder.receive(name, strength, is_certain=False)
            try:
                is_done = not is_central or (yield from self._receive_centrally(covered))
            except ConflictError, ReadCancelledError:
                if holder.has_ended:  # The error is the holder's, and not the requester's.
                    return {}
                raise
            with self._locks.mutex:
                for name in (each for each in covered if holder.held.get(each) != before[each]):
                    self._granted.setdefault(name, before[name])
                if is_done and examined is self.examined:
                    coverage = {x: (own, holder.held.get(x, -1) >= own) for x, own in covered.items()}
                    self._is_passed |= is_older or not all(is_held for _, is_held in coverage.values())
                    return coverage

    def _receive_centrally(self, covered: Strengths) -> Steps[bool]:
        for strength in sorted(set(covered.values())):
            names = [x for x in covered if covered[x] is strength and self.holder.held.get(x, -1) < strength]
            if names and not (yield from self.holder.receive_centrally(names, strength)):
                return False
        return True

    def holds(self, requester: Hashable, rows: RowKeys) -> Steps[Mask]:
        """See `ImplicitLocks.holds`."""
        return self._claims.held(rows, with_running=requester not in self._earlier)

    def on_locked(self, name: Name) -> None:
        """See `ImplicitLocks.on_locked`. The new holder can make the row match a running claim."""
        if self._claims.running:
            self.examined.discard(name)

    def spawn(self, steps: Steps[None]) -> None:
        """See `ImplicitLocks.spawn`."""
        self._claims.session.spawn(steps, "crescando-examine")

    # The holder.

    def claim(self, claims: Sequence[Claim]) -> Steps[bool]:
        """Replace the claims of the current statement, and return whether no other transaction holds any."""
        table = self._claims.table
        locks = yield from locks_of_others(self.holder, table)
        with self._locks.mutex:  # A transaction that has locked a row since then holds the table.
            users = self._locks.queues.table_holders.get(table, {}).values()
            self._earlier = set[Hashable]().union(*locks.values(), *users) - {self.holder}
            self._claims.running, self.examined, self._since_s = claims, set(), time.monotonic()
        if self._earlier and (yield from self._busy_in(locks, self._earlier)):
            return False
        self._earlier, self.examined = frozenset(), set()
        self._is_passed = False
        # A row that has kept its holders has not changed since it was tested.
        now = yield from locks_of_others(self.holder, table)
        new = {name: holders for name, holders in now.items() if holders != locks.get(name)}
        return not (yield from self._busy_in(new, None)) and self._finish_waiting()

    def await_others(self) -> Steps[None]:
        """Wait until no other transaction holds a lock that the statement claims."""
        while self._earlier and (busy := (yield from self._busy(self._earlier))):
            name, strength = min(busy.items(), key=repr)
            before = self.holder.held.get(name)
            yield from self.holder.acquire(name, strength)
            self.holder.weaken({name: before})
        self._earlier, self.examined = frozenset(), set()
        while True:
            self._is_passed = False
            if not (busy := (yield from self._busy(None))) and self._finish_waiting():
                return
            for name, strength in busy.items():
                self._granted.setdefault(name, self.holder.held.get(name))
                yield from self.holder.acquire(name, strength)

    def _finish_waiting(self) -> bool:
        """Record that the statement has all its locks, unless its last search can have missed one."""
        with self._locks.mutex:
            if not self._is_passed:
                self._since_s, self.examined = None, set()
            return not self._is_passed

    def review(self) -> Steps[None]:
        """After a statement or a rollback, release the received locks that are no longer covered."""
        with self._locks.mutex:
            self._earlier, self.examined, granted = frozenset(), set(), list(self._granted)
            self._since_s = None
        covered = yield from self._covered(granted, with_running=False)
        with self._locks.mutex:
            ended = {
                x: self._granted.pop(x) for x in granted if x not in covered and x not in self.holder.rows
            }
        self.holder.weaken(ended)

    def _covered(self, names: Iterable[Name], *, with_running: bool) -> Steps[Strengths]:
        covered = Strengths()
        for named in self._claims.named(names):
            try:
                covered |= yield from self._claims.strengths(named, with_running=with_running)
            except _FORK_ENDED:  # The holder is about to end, or to review its locks.
                covered |= dict.fromkeys(named.names, LockStrength.UPDATE)
        return covered

    def _busy(self, among: Collection[Hashable] | None) -> Steps[Strengths]:
        """Return some locks that the statement needs of some other transactions, or of any."""
        locks = yield from locks_of_others(self.holder, self._claims.table)
        return (yield from self._busy_in(locks, among))

    def _busy_in(self, locks: Locks, among: Collection[Hashable] | None) -> Steps[Strengths]:
        busy = Strengths()
        for part, claim in product(in_parts(locks), self._claims.running):
            if busy:
                break
            contended = (name for name in part if self._is_contended(locks, name, claim.strength, among))
            for named in self._claims.named(contended):
                busy.update(dict.fromkeys((yield from self._awaited(claim, named)), claim.strength))
        return busy

    def _is_contended(
        self, locks: Locks, name: Name, strength: LockStrength, among: Collection[Hashable] | None
    ) -> bool:
        return self.holder.held.get(name, -1) < strength and any(
            held + strength >= LockStrength.UPDATE and (among is None or each in among)
            for each, held in locks[name].items()
        )

    def _awaited(self, claim: Claim, named: NamedRows) -> Steps[list[Name]]:
        """An insert also waits for an existing row, unless that is locked but not written."""
        if not (isinstance(claim, ValueClaim) and claim.spares_existing):
            return (yield from claim.select(named))
        names = claim.among(named)
        if not (names and named.are_rows):
            return names
        keys = {tuple([name[2][at] for at in claim.order]): name for name in names}
        locked = yield from only_locked(self.holder, [(name, key) for key, name in keys.items()])
        existing = yield from named.current()
        spared = {keys[key] for key in locked if keys[key][2] in existing}
        return [name for name in names if name not in spared]


class LargeLocks:
    """The claims of a transaction's large writes, or of one such write outside a transaction.

    Without a `holder`, they cause no waits, and only answer `has_written`.
    """

    def __init__(self, session: Dispatcher, holder: Locker | None) -> None:
        self._session, self.holder = session, holder
        self._claims: dict[int, TableClaims] = {}
        self._locks: dict[int, ClaimedLocks] = {}

    def _claims_in(self, table: TableSchema) -> Steps[TableClaims]:
        if (claims := self._claims.get(table.shared_id)) is None:
            claims = TableClaims(self._session, table)
            if self.holder is not None:
                yield from self.holder.hold_implicit(claims.table, locks := ClaimedLocks(claims, self.holder))
                self._locks[claims.table] = locks
            self._claims[claims.table] = claims
        return claims

    def claim(self, claims: Iterable[Claim]) -> Steps[bool]:
        """Replace the claims of the current statement; return False if it must `await_others`."""
        by_table, is_free = dict[int, list[Claim]](), True
        for each in claims:
            if not each.table.namespace.is_temporary:
                by_table.setdefault(each.table.shared_id, []).append(each)
        for table in self._claims.keys() - by_table.keys():
            self._claims[table].running = ()
        for table, own in sorted(by_table.items()):
            known = yield from self._claims_in(own[0].table)
            known.may_have_removed |= any(each.strength is LockStrength.UPDATE for each in own)
            if table in self._locks:
                is_free &= yield from self._locks[table].claim(own)
            else:
                known.running = own
        return is_free

    def await_others(self) -> Steps[None]:
        """Wait for the transactions that hold claimed locks. Later ones wait for the statement."""
        for table in sorted(self._locks):
            if self._claims[table].running:
                yield from self._locks[table].await_others()

    def acquire(self, claims: Iterable[Claim]) -> Steps[None]:
        """Call `claim`, and `await_others` if that is needed."""
        if not (yield from self.claim(claims)):
            yield from self.await_others()

    def withdraw(self) -> Steps[None]:
        """Give up the claims of the current statement."""
        for table, claims in list(self._claims.items()):
            claims.running = ()
            if table in self._locks:
                yield from self._locks[table].review()

    # Forks.

    def share(self, table: TableSchema) -> Steps[None]:
        """Prepare for forks of a table."""
        yield from self._claims_in(table)

    def before_writing(self, fork: TableSchema) -> None:
        """Adopt the fork to which the next writes go. They can restore the rows that earlier ones changed."""
        if (claims := self._claims.get(fork.shared_id)) is not None:
            claims.kept = [
                x._replace(claim=replace(x.claim, is_narrowed=False)) if isinstance(x.claim, RowClaim) else x
                for x in claims.kept
            ]
            claims.fork = fork.id
            if fork.shared_id in self._locks:
                self._locks[fork.shared_id].examined = set()

    def keep(self, fork: TableSchema, *, is_serializable: bool) -> None:
        """Keep the claims of a statement that has written a fork."""
        for claims in self._claims.values():
            kept = (each.after_statement(is_serializable=is_serializable) for each in claims.running)
            claims.kept = [*claims.kept, *(_Kept(fork.shared_id, fork.id, x) for x in kept if x is not None)]

    def end_statement(self, forks: Mapping[int, int], fenced: Collection[int]) -> Steps[None]:
        """Release what a statement or a rollback has left unused, given the fork of each table."""
        for table, claims in self._claims.items():
            # The ids of a table's forks ascend.
            claims.kept = [each for each in claims.kept if each.fork <= forks.get(each.written, -1)]
            claims.fork = forks.get(table)
        yield from self.withdraw()
        for table, claims in list(self._claims.items()):
            if not (claims.kept or table in fenced):
                del self._claims[table]
                if self._locks.pop(table, None) is not None and self.holder is not None:
                    self.holder.drop_implicit(table)

    def has_written(self, table: int, names: Sequence[Name]) -> Steps[bool]:
        """See `TableClaims.has_written`."""
        return table not in self._claims or (yield from self._claims[table].has_written(names))


class StatementLocks(LargeLocks):
    """The locks of a large write outside a transaction, which end with `close`."""

    def __init__(self, session: Dispatcher) -> None:
        holder = None
        if session.observes_locks:
            holder = Locker(LockTable.of(session), session.locking, session.party)
        super().__init__(session.unordered, holder)

    def claim(self, claims: Iterable[Claim]) -> Steps[bool]:
        """See `LargeLocks.claim`. A session that takes no locks needs no claims."""
        return self.holder is None or (yield from super().claim(claims))

    def lock_writes(
        self, writes: Sequence[Request], claims: Sequence[Claim], before_waiting: Callable[[], None]
    ) -> Steps[bool]:
        """Lock the tables and the rows of a request; return whether that needed a wait."""
        if self.holder is None:
            return False
        modes = {each.table.id: LockMode.LOCKED_ROWS for each in claims}
        modes |= {each.shape.table: LockMode.ROW_EXCLUSIVE for each in writes}
        has_waited = False
        for table, mode in sorted(modes.items()):
            if not (yield from self.holder.attempt_table(table, mode)):
                before_waiting()
                yield from self.holder.lock_table(table, mode)
                has_waited = True
        if (yield from self.claim(claims)):
            return has_waited
        before_waiting()
        yield from self.await_others()
        return True

    def close(self) -> None:
        """Release them; any thread may call this."""
        if self.holder is not None:
            self.holder.close()
