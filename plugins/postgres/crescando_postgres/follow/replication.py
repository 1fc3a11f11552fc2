"""The main loop of the active follower.

Invariants:

- A flush happens only between source transactions, at a position that every table has reached.
- Only stored positions are acknowledged, so a slot that is ahead of the store reveals lost changes.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Set
from contextlib import closing
from math import inf
from time import monotonic, process_time, thread_time
from typing import NamedTuple, NoReturn

from crescando.errors import CrescandoError
from crescando.mirror import HiddenCopy, Mirror
from crescando_postgres.follow import pgoutput
from crescando_postgres.follow.additions import Addition
from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.mapping import Mapper
from crescando_postgres.follow.problems import FollowError, LockedError, TransientError, retry_delay_s
from crescando_postgres.follow.publication import Table, describe
from crescando_postgres.follow.snapshot import copy_tables
from crescando_postgres.follow.source import Options, Slot, probe, writers
from crescando_postgres.follow.stream import streaming
from crescando_postgres.follow.tables import OutdatedError, Tables
from crescando_postgres.follow.tracker import Tracker
from crescando_postgres.follow.values import UnfitValueError

_log = logging.getLogger(__name__)

BATCH_S, BACKLOG_BATCH_S = 0.1, 0.5
"""How long a batch collects transactions, and how long if more are always waiting."""

BUSY_BATCH_S, BUSY_SHARE = 0.3, 0.5
"""How long it collects while other threads use this share of a core. A flush has a fixed cost for each
column, during which it holds the interpreter lock.
"""

QUIET_S = 2.0
"""How often the position is stored while no followed table changes."""

CATALOG_S, CATALOG_SHARE = 1.0, 0.02
"""The source's catalog is read at most this often, and for at most this share of the time."""

_RECEIVE_BYTES = 1 << 16
_COPY_WAIT_S_MAX = 3600
_VISIBLE_S = 1.0
_BUSY_POLL_S = 0.05


class _Probe(NamedTuple):
    """The end of the source's log after a local time, and its tables if they were read in between."""

    time_s: float
    end: int
    published: dict[int, Table] | None


class _Postponement(NamedTuple):
    """The source transactions that delay a new copy, and how long its next attempt may wait."""

    blockers: set[int]
    next_wait_s: int


class _Batch:
    """The time during which transactions are collected. Only the thread that created it may use it."""

    def __init__(self) -> None:
        self._began_s, self._others_s = monotonic(), process_time() - thread_time()

    @property
    def age_s(self) -> float:
        return monotonic() - self._began_s

    @property
    def is_busy(self) -> bool:
        """Whether other threads of this process have been busy meanwhile."""
        return process_time() - thread_time() - self._others_s > BUSY_SHARE * self.age_s


class Replication:
    """Brings one `Mirror` up to date and keeps it so, until any exception."""

    def __init__(
        self,
        mirror: Mirror,
        mapper: Mapper,
        link: Link,
        options: Options,
        tracker: Tracker,
        stop: threading.Event,
    ) -> None:
        self._mirror, self._mapper, self._link = mirror, mapper, link
        self._options, self._tracker, self._stop = options, tracker, stop
        self._slot = Slot(link, options.slot)
        self._altering: set[int] = set()  # The received transactions that may have changed the catalog.
        self._tables = Tables(mirror, mapper, self._describe)
        self._horizon = self._acknowledged = mirror.position
        self._n_transactions, self._committed_s = 0, -inf
        self._probes: deque[_Probe] = deque()
        self._extended: dict[int, Table] | None = None
        self._flushed_s = self._described_s = self._next_catalog_s = self._next_addition_s = -inf
        self._catalog_costs_s = deque([0.0], maxlen=5)
        self._postponement: _Postponement | None = None
        self._addition: Addition | None = None
        self._has_failed_addition = False
        self._added_s = self._probed_s = -inf
        self._clock_offset_s = 0.0
        self._notices: list[str] = []  # Logged after the next flush, which can fail.

    def copy(self, suspects: Set[int], new_source: str | None, wait_s: int | None) -> None:
        """Copy the tables that the log cannot update; with ``new_source``, all of them from a new slot.

        See `OutdatedError` for ``wait_s``.
        """
        tables, mirror = self._tables, self._mirror
        old = set(tables.since) if new_source else tables.outdated() | (tables.since.keys() & suspects)
        copied = [each for each in tables.followed() if each.oid in old]
        names = {tables.note.tables[oid].name for oid in old}
        # A new table may be the replacement of a dropped or renamed one.
        if new_source or names - {each.stored_name for each in copied}:
            copied += tables.added()
        self._mapper.check(copied, names)
        self._mapper.prepare([*tables.followed(), *copied])
        if not (old or new_source):
            return
        self._tracker.state = "copying"
        targets = [(each, mirror.stage(self._mapper.table(each))) for each in copied]
        if new_source in (None, tables.note.source):  # The OIDs of another source mean other tables.
            for table, target in targets:
                target.predecessor = record.name if (record := tables.note.tables.get(table.oid)) else ""
        if new_source:
            self._slot.drop()
            tables.note.source = new_source
            wait_s = None
        try:
            if copied or new_source:
                self._horizon = self._copy(targets, bool(new_source), wait_s)
            else:
                self._horizon = probe(self._link)[0]
        except LockedError:
            if wait_s is None:
                raise
            self._postpone(old, targets, wait_s)
            return
        for name in names - {each.stored_name for each in copied}:
            self._notices.append(f"table {name} was renamed or has left the publication, and is dropped")
            mirror.drop(name)
        for _, target in targets:
            mirror.adopt(target)
        tables.replace(old, copied, self._horizon)
        if old and copied:
            self._notices.append(f"copied again: {', '.join(map(str, copied))}")
        if self._start() == self._horizon:
            self._flush(self._horizon)

    def _copy(self, targets: list[tuple[Table, HiddenCopy]], keeps_slot: bool, wait_s: int | None) -> int:
        try:
            return copy_tables(
                self._options, targets, self._tracker, self._stop, keeps_slot=keeps_slot, wait_s=wait_s
            )
        except CrescandoError as error:
            if keeps_slot and not isinstance(error, TransientError):
                self._slot.drop()  # Without its copy, it would only retain the source's log.
            raise

    def _postpone(self, old: set[int], targets: list[tuple[Table, HiddenCopy]], wait_s: int) -> None:
        for _, target in targets:
            target.discard()
        self._tables.postponed = old | {table.oid for table, _ in targets}
        # The wait grows, so that a source that always has a slow transaction cannot starve the copy.
        self._postponement = _Postponement(writers(self._link), min(2 * wait_s, _COPY_WAIT_S_MAX))
        names = ", ".join(str(table) for table, _ in targets)
        problem = f"the new copy of {names} waits for open transactions on the source; see pg_locks there"
        self._tracker.fail(LockedError(problem), monotonic())

    def follow(self) -> NoReturn:
        """Apply changes."""
        try:
            while True:
                self._slot.wait_until_free()
                with streaming(
                    self._options, self._start(), lambda: self._acknowledged, self._stop
                ) as stream:
                    self._receive(stream)
        except UnfitValueError as error:
            # Unless it is a new enum label, only a new copy can get past the value.
            self._tables.refresh()
            raise OutdatedError(*self._tables.having(error.column)) from None
        except OutdatedError as error:
            raise OutdatedError(*error.oids, *self._tables.postponed, wait_s=error.wait_s) from None
        finally:
            self._tracker.verified_end = 0
            if self._addition is not None:
                self._addition.close()

    def _start(self) -> int:
        return min(self._tables.since.values(), default=self._horizon)

    def _receive(self, stream: Link) -> None:
        """Return when the stream must be read again for added tables."""
        reached, transaction, xid, apply = self._start(), 0, 0, self._tables.apply
        batch = _Batch()
        while stream.is_copying:
            messages = stream.receive(_RECEIVE_BYTES)
            for message in map(bytes, messages):
                if message[0] == pgoutput.KEEPALIVE:
                    if not transaction:
                        reached = max(reached, *pgoutput.keepalive(message))
                elif (kind := message[pgoutput.KIND]) == pgoutput.BEGIN:
                    transaction, xid = pgoutput.begin(message)
                elif kind != pgoutput.COMMIT:
                    if kind == pgoutput.RELATION:
                        self._altering.add(xid)
                    apply(kind, message, transaction)
                else:
                    (reached, time_us), transaction = pgoutput.commit(message), 0
                    self._n_transactions += 1
                    self._committed_s = time_us / 1e6
                    is_full = self._mirror.is_full and reached >= self._horizon
                    if is_full or batch.age_s > BACKLOG_BATCH_S:
                        if self._step(reached):
                            return
                        batch = _Batch()
            if messages or transaction:
                continue
            if batch.age_s < BUSY_BATCH_S and batch.is_busy:
                self._stop.wait(_BUSY_POLL_S)
            elif batch.age_s > BATCH_S:
                if self._step(reached):
                    return
                batch = _Batch()
        raise TransientError("the source has shut down")

    def _step(self, reached: int) -> bool:
        """Do what is due between transactions, and return whether tables were added."""
        tables, tracker = self._tables, self._tracker
        self._probe()
        if reached < self._horizon:
            return False
        current_s, settled_s = self._committed_s + self._clock_offset_s, None
        has_progressed = bool(self._n_transactions)
        while self._probes and self._probes[0].end <= reached:
            time_s, _, published = self._probes.popleft()
            current_s, has_progressed = max(current_s, time_s), True
            if published is not None:
                # Only now have all rows arrived that were written without the added columns.
                for table in () if published is self._extended else published.values():
                    tables.extend(table, len(table.columns))
                self._extended, settled_s = published, time_s
        is_due = reached > self._mirror.position and monotonic() - self._flushed_s > QUIET_S
        if is_due or self._n_transactions or tables.has_changed:
            self._flush(reached)
        tracker.position, tracker.current_s = reached, max(tracker.current_s, current_s)
        added = tables.added()
        if has_progressed:
            tracker.state, tracker.progressed_s = "following", monotonic()
            if not (self._postponement or (added and self._has_failed_addition)):
                self._has_failed_addition = False
                tracker.recover()
        if self._postponement:
            if settled_s is not None and self._postponement.blockers.isdisjoint(writers(self._link)):
                raise OutdatedError(wait_s=self._postponement.next_wait_s)
            return False
        if settled_s is not None and not added:
            tracker.settle(settled_s)
        if self._addition is not None:
            return self._addition.snapshot.done() and self._end_addition(self._addition, reached)
        if added and (
            monotonic() > self._next_addition_s or self._added_s < tracker.wanted_s < self._described_s
        ):
            self._begin_addition(added)
        return False

    def _probe(self) -> None:
        """Read the source's catalog, log position and clock, as far as they are due."""
        now_s, tables, published = monotonic(), self._tables, None
        if (
            tables.may_be_outdated
            or now_s > self._next_catalog_s
            or self._tracker.wanted_s > self._described_s
        ):
            tables.refresh()
            self._described_s, published = now_s, tables.published
            # The minimum is the query's cost; a stall of either side must not delay the next read.
            self._catalog_costs_s.append(monotonic() - now_s)
            self._next_catalog_s = now_s + max(CATALOG_S, min(self._catalog_costs_s) / CATALOG_SHARE)
        elif not self._n_transactions and now_s - self._probed_s < CATALOG_S:
            return
        self._probed_s = monotonic()
        self._tracker.end, source_s = probe(self._link)
        if published is not None and not self._postponement:
            self._tracker.verified_s, self._tracker.verified_end = now_s, self._tracker.end
        self._probes.append(_Probe(now_s, self._tracker.end, published))
        self._clock_offset_s = self._probed_s - source_s

    def _describe(self) -> dict[int, Table]:
        # A commit is streamed before it is visible. The wait is bounded, because a synchronous commit can
        # itself wait for this follower.
        end_s = monotonic() + _VISIBLE_S
        while self._altering and self._altering & writers(self._link) and monotonic() < end_s:
            self._link.wait(0.02)
        self._altering.clear()
        return describe(self._link, self._options.publication)

    def _flush(self, position: int) -> None:
        self._mirror.flush(position)
        while self._notices:
            _log.warning("%s", self._notices.pop(0))
        self._acknowledged = position if self._addition is None else self._addition.held
        self._tracker.position = position
        self._tracker.transactions += self._n_transactions
        self._tables.has_changed, self._n_transactions, self._flushed_s = False, 0, monotonic()

    def _begin_addition(self, added: list[Table]) -> None:
        self._added_s = self._described_s
        try:
            self._mapper.check(added, frozenset())
            self._mapper.prepare(added)
            schemas = {each: self._mapper.table(each) for each in added}
            self._addition = Addition(self._mirror, self._options, schemas, self._tracker)
        except FollowError as error:
            self._fail_addition(error)

    def _end_addition(self, addition: Addition, reached: int) -> bool:
        self._addition = None
        with closing(addition):
            try:
                snapshot = addition.snapshot.result()
            except CrescandoError as error:
                self._fail_addition(error)
                return False
            self._tables.refresh()
            if not all(map(self._tables.can_continue, addition.tables)):
                return False
            addition.adopt()
        self._tables.since = dict.fromkeys(self._tables.since, reached)
        self._tables.replace((), addition.tables, snapshot)
        self._horizon, self._extended = max(reached, snapshot), None
        return True

    def _fail_addition(self, error: CrescandoError) -> None:
        self._tracker.fail(error, self._added_s)
        self._has_failed_addition = True
        self._next_addition_s = monotonic() + retry_delay_s(error, monotonic() - self._added_s)
