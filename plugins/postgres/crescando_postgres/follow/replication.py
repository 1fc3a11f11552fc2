"""The main loop of the active follower.

Invariants:

- A flush happens only between source transactions, at a position that every table has reached,
  except those that it marks as stalled.
- Only stored positions are acknowledged, so a slot that is ahead of the store reveals lost changes.
"""

import threading
from collections import deque
from collections.abc import Iterable, Mapping, Set
from contextlib import closing
from math import inf
from time import monotonic, process_time, thread_time, time
from typing import NamedTuple, NoReturn

from crescando.catalog.names import SUSPENDED
from crescando.cluster.embedded import Cluster
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError, MemoryFullError, StatementError
from crescando_postgres.follow.changes.labels import enums_of, has_reused_name
from crescando_postgres.follow.changes.partitions import empty_beginnings
from crescando_postgres.follow.changes.tables import COPY_WAIT_S, OutdatedError, TableError, Tables
from crescando_postgres.follow.changes.turns import Turns
from crescando_postgres.follow.changes.values import UnfitValueError
from crescando_postgres.follow.connection import pgoutput
from crescando_postgres.follow.connection.acknowledgments import NAMES, role_of
from crescando_postgres.follow.connection.log_end import LogEnd
from crescando_postgres.follow.connection.source import Options, Slot, probe, writers
from crescando_postgres.follow.connection.stream import Stream
from crescando_postgres.follow.copying.additions import Addition
from crescando_postgres.follow.copying.giving_way import GAVE_WAY
from crescando_postgres.follow.copying.remainders import Remainder, remainder_of
from crescando_postgres.follow.copying.replacement import Replacement, Succession
from crescando_postgres.follow.copying.snapshot import Copied, copy_tables
from crescando_postgres.follow.definitions.materialized import name_conflicts
from crescando_postgres.follow.definitions.polling import Poller
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import KINDS, Relation
from crescando_postgres.follow.definitions.unpublished import suspended_parents
from crescando_postgres.follow.definitions.visibility import hidden_migrations
from crescando_postgres.follow.derived.objects import Objects
from crescando_postgres.follow.derived.partition_views import partitions_as_views
from crescando_postgres.follow.derived.views import Followed, awaited_version, oid_of
from crescando_postgres.follow.problems import (
    FollowError,
    LockedError,
    SourceError,
    TransientError,
    is_transient,
    retry_delay_s,
)
from crescando_postgres.follow.progress.memory_claims import DISPLACED, largest
from crescando_postgres.follow.progress.tracker import COPY_WAITS, FULL, REWRITTEN, Tracker, explained
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.partition_keys import read_keys
from crescando_postgres.follow.schema.placement import read_sizes, small_families
from crescando_postgres.follow.schema.source_settings import read_settings, zone_doubts
from crescando_postgres.follow.status import Omission
from crescando_postgres.mirror import Mirror

_log = get_logger(__name__)

BATCH_S, BACKLOG_BATCH_S = 0.1, 0.5
"""How long a batch collects transactions, and how long if more are always waiting."""

BUSY_BATCH_S, BUSY_SHARE = 0.3, 0.5
"""How long it collects while other threads use this share of a core. A flush has a fixed cost for each
column, during which it holds the interpreter lock.
"""

QUIET_S = 2.0
"""How often the position is stored while no followed table changes."""

RECORD_S = 0.9
"""How often the time of the copy is stored, for other servers and for the next start."""

CATALOG_S, CATALOG_SHARE = 1.0, 0.1
"""The source's catalog is polled at most this often, and for at most this share of the source's time."""

OBJECTS_SHARE = 0.02
"""While that catalog stays the same, views and keys are compared for at most this share of the time."""

_UNSENDABLE = ("22P05", "22021")
"""The errors for a string that has no form in UTF-8."""

_TOO_LARGE = "54000"
_COPY_WAIT_S_MAX = 3600
_VISIBLE_S = 1.0
_HIDDEN = "a migration is not yet visible on the source; check the synchronous standbys there"
_RECENT_S = 0.5
_BUSY_POLL_S = 0.05


class _Probe(NamedTuple):
    """The end of the source's log after a local time, and its tables if they were read in between."""

    time_s: float
    end: int
    published: dict[int, Table] | None
    source_s: float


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
        poller: Poller,
        turns: Turns,
        options: Options,
        tracker: Tracker,
        stop: threading.Event,
        stream: Stream,
    ) -> None:
        self._mirror, self._mapper, self._poller = mirror, mapper, poller
        self._link = link = poller.link
        self._options, self._tracker, self._stop = options, tracker, stop
        self._slot = Slot(link, options.slot)
        self._stream, self._acknowledgments = stream, stream.acknowledgments
        self._acknowledgments.stored = mirror.position
        self._log_end = LogEnd(self._slot)
        self._unconfirmed: set[int] = set()
        """The received transactions whose DDL the source's catalog may not show yet."""
        self._hidden: set[int] = set()
        """The migrations that are stored in part, because their commits wait for this follower."""
        self._settings_version = self._objects_version = 0
        self._turns = turns
        self._conflicts: dict[int, Omission] = {}
        self._tables = Tables(mirror, mapper, self._describe, turns)
        self._seen = set(poller.relations)
        self._objects = Objects(mapper.session, mirror, mapper, link, options.slot)
        self._next_objects_s = self._objects_s = -inf
        self._horizon = mirror.position
        self._doubts: list[Omission] = []
        self._zone_doubts: dict[str, list[Omission]] = {}
        self._addition_wait_s, self._recorded_s = COPY_WAIT_S, -inf
        self._n_transactions, self._committed_s = 0, -inf
        self._probes: deque[_Probe] = deque()
        self._extended: dict[int, Table] | None = None
        self._flushed_s = self._described_s = self._next_catalog_s = self._next_addition_s = -inf
        self._catalog_pauses_s = deque([0.0], maxlen=5)
        self._postponement: _Postponement | None = None
        self._addition: Addition | None = None
        self._problems = dict(self._tables.note.stalled)
        """By OID, why a table is stalled or has not been added."""
        self._delays = {GAVE_WAY}
        """The problems that pass by themselves."""
        self._added_s = self._probed_s = -inf
        self._clock_offset_s = self._addition_s = 0.0
        self._notices: list[str] = []  # Logged after the next flush, which can fail.
        self._secured_version = -1
        self._secure()

    def _secure(self) -> None:
        """Protect the tables that have gained row-level security, even while their views cannot follow."""
        if self._secured_version != self._poller.version:
            self._objects.secure(self._poller.relations, self._tables.names(self._tables.note.tables))
            self._secured_version = self._poller.version

    def make_room(self, *, needs_slot: bool) -> None:
        """Free the rows of the tables that will be dropped or copied again, since memory has run out."""
        tables = self._tables
        leaving = (set(tables.since) if needs_slot else tables.outdated()) | tables.note.stalled.keys()
        leaving -= {oid for oid, problem in self._problems.items() if problem == DISPLACED}
        for oid in leaving:
            tables.free(oid, self._problems.setdefault(oid, FULL))
        if leaving:
            self._mirror.flush(self._mirror.position)

    def leave_behind(self, error: TableError) -> None:
        """Stall the table at which the previous stream has ended, until it is copied in the background."""
        if str(error) == DISPLACED:
            self._displace(error.oid)
            self._mirror.flush(self._mirror.position)
            return
        self._problems[error.oid] = str(error)
        self._stall()
        self._mirror.flush(self._mirror.position)
        self._added_s = monotonic()
        self._next_addition_s = self._added_s + retry_delay_s(error, error.wasted_s)

    def _displace(self, oid: int) -> None:
        tables = self._tables
        if oid in tables.published:
            self._tracker.claims.pause(tables.published[oid])
        if oid in tables.published or oid in tables.note.tables:
            self._problems[oid] = DISPLACED
            tables.displace(oid)

    def _paused(self) -> set[int]:
        """Return the displaced materialized views whose next attempt is not due."""
        published, claims = self._tables.published, self._tracker.claims
        displaced = {oid for oid, problem in self._problems.items() if problem == DISPLACED}
        return {oid for oid in displaced & published.keys() if claims.is_paused(published[oid])}

    def _claim_memory(self) -> None:
        """Raise `TableError` for a materialized view that can leave its memory to the tables, if one can."""
        names = self._tables.names(self._tables.note.refreshes)
        sizes = self._mirror.sizes(names.values())
        if (oid := largest({oid: sizes.get(name, 0) for oid, name in names.items()})) is not None:
            raise TableError(oid, DISPLACED)

    def _claim_memory_for(self, replacement: Replacement) -> None:
        """Like `_claim_memory`, if the copy of a table has not fitted."""
        published, claims = self._tables.published, self._tracker.claims
        full = {oid for oid, problem in replacement.problems.items() if problem == FULL}
        unfit = {oid for oid in full & published.keys() if not published[oid].is_materialized}
        if unfit - claims.oversized:
            self._claim_memory()
        claims.oversized = (claims.oversized | unfit) - {each.oid for each in replacement.arriving}

    def copy(self, suspects: Set[int], wait_s: int | None, *, needs_slot: bool) -> None:
        """Copy the tables that the log cannot update; if it ``needs_slot``, all of them.

        See `OutdatedError` for ``wait_s``.
        """
        try:
            self._copy(suspects, wait_s, needs_slot=needs_slot)
        except MemoryFullError:
            if not needs_slot:
                self._claim_memory()
            raise

    def _copy(self, suspects: Set[int], wait_s: int | None, *, needs_slot: bool) -> None:
        tables, started_s = self._tables, monotonic()
        self._read_settings()
        if needs_slot:  # No answer may precede what gives it its meaning.
            self._objects.record_definitions(self._poller.relations, tables.published)
        else:
            tables.rename_enums()
            tables.rename_labels()
        self._reject(self._mapper.prepare(tables.followed(), self._mirror))
        remainders: dict[int, Remainder] = {}
        if needs_slot:
            old, tables.note.joined = set(tables.since), {}
        else:
            old, remainders = self._change_in_place(suspects)
        if not (old or needs_slot):
            self._report()
            return
        copied = [each for each in tables.followed() if each.oid in old]
        # A new table may be the replacement of a dropped or renamed one, or of a partition's view.
        vacated = set(tables.names(old).values()) - {each.stored_name for each in copied}
        if needs_slot or vacated or not self._own_views().keys().isdisjoint(x.oid for x in tables.added()):
            paused = set() if needs_slot else self._paused()
            old |= tables.note.stalled.keys() - paused
            copied += [each for each in tables.added() if each.oid not in paused]
        is_same_source = not tables.note.is_foreign
        stops_all = self._options.stops_all or not is_same_source
        replacement = self._replacement(tables.names(old), copied, stops_all=stops_all)
        self._tracker.state = "copying"
        replacement.remainders = remainders
        replacement.stage(keeps_grants=is_same_source)
        if needs_slot:
            self._stream.close()
            self._slot.drop()
            if not is_same_source:
                tables.note.is_foreign, tables.note.labels, tables.note.former_labels = False, {}, {}
            self._horizon = self._first_copy(replacement)
            if not self._mirror.position:
                unfinished = (oid for oid, problem in replacement.problems.items() if problem == GAVE_WAY)
                self._mirror.is_partial = self._has_table(unfinished)
        elif not replacement.needs_source:
            self._horizon = probe(self._link)[0]
        elif self._copy_again(replacement, wait_s):
            self._claim_memory_for(replacement)
        else:
            return
        if self._has_failed(replacement):
            self._next_addition_s = monotonic() + retry_delay_s(FollowError(), monotonic() - started_s)
        self._apply(replacement, self._horizon)
        self._report()
        if self._start() == self._horizon:
            self._flush(self._horizon)
            self._update_objects(frozenset())

    def _has_table(self, oids: Iterable[int]) -> bool:
        """Return whether one of some published relations is not a materialized view."""
        return any(not self._tables.published[oid].is_materialized for oid in oids)

    def _reject(self, views: Mapping[Table, str]) -> None:
        """Omit materialized views, so that nothing waits for them. Stored ones keep their grants."""
        if views:
            self._poller.reject(views)
            self._tables.omit(self._poller.withheld.keys() & {each.oid for each in views})
        for view, problem in views.items():
            self._mapper.notice(f"materialized view {view} is omitted until its next refresh: {problem}")

    def _has_failed(self, replacement: Replacement) -> bool:
        """Return whether a table is left out for a reason that an immediate retry would meet again.

        A materialized view that lacks memory is tried without its old rows, or else has a pause of its own.
        """
        views = {oid for oid, each in self._tables.published.items() if each.is_materialized}
        problems = [x for oid, x in replacement.problems.items() if x != FULL or oid not in views]
        return bool(problems) and GAVE_WAY not in problems

    def _own_views(self) -> dict[int, str]:
        """Return the names of the source's views in the store, by OID."""
        return {oid_of(version): name for name, version in self._mirror.entries.views().items()}

    def _began_empty(self, table: Table, partitions: Set[int]) -> bool:
        """Return whether the log has all rows of some new partitions, and if so record from where."""
        note = self._tables.note
        if table.is_merged and min(partitions) <= note.last_unseen:
            return False
        if (beginnings := empty_beginnings(self._link, table, partitions)) is None:
            return False
        note.joined |= beginnings
        return True

    def _remainders(self, oids: Set[int]) -> dict[int, Remainder]:
        """Return what each of these tables can keep, if only its partitions have changed."""
        tables, views, found = self._tables, self._own_views(), {}
        catalog = self._mapper.session.schemas()
        partitions = {oid: catalog[name] for oid, name in views.items() if name in catalog}
        for table in (each for each in tables.followed() if each.oid in oids):
            if any(has_reused_name(each, tables.note) for each in enums_of(table, self._mapper).values()):
                continue
            record = tables.note.tables[table.oid]
            if remainder := remainder_of(record, table, self._mapper, partitions, self._began_empty):
                found[table.oid] = remainder
        return found

    def _change_in_place(self, suspects: Set[int]) -> tuple[set[int], dict[int, Remainder]]:
        """Apply the DDL that is due. Return the tables to copy again or drop, and what some can keep."""
        tables = self._tables
        copied = tables.await_turns(tables.since.keys() & suspects, self._began_empty)
        tables.redefine(copied, self._began_empty)
        # This needs the views of dropped partitions, which are dropped next.
        remainders = self._remainders(tables.outdated() - copied - tables.waiting.keys())
        if changing := (tables.outdated() - tables.dropping()) | copied:
            # A parent must first let go of dropped partitions and columns, or it would be dropped too.
            self._update_objects(changing & tables.published.keys())
            tables.drop_columns(changing - copied)
            self._next_objects_s = self._objects_s = -inf
        old = (tables.outdated() - tables.dropping()) | copied
        # Nothing is stored before the position of new copies, so the stream could not stop for a column.
        if unable := tables.waiting.keys() & old or (old and tables.dropping()):
            raise OutdatedError(*old, *unable, wait_s=COPY_WAIT_S)
        return old, remainders

    def _replacement(
        self, leaving: Mapping[int, str], arriving: list[Table], *, stops_all: bool
    ) -> Replacement:
        if arriving:
            published = self._tables.published.values()
            sizes = read_sizes(self._link, published, {each.root for each in arriving})
            self._mapper.small_tables = small_families(published, sizes, self._mirror.room())
            # A copy that gives way keeps its finished tables. Materialized views get the remaining memory.
            arriving = sorted(arriving, key=lambda each: (each.is_materialized, sizes[each.oid]))
            # A key outside the primary key slows updates and lookups, which only several processes repay.
            is_embedded = isinstance(getattr(self._mapper.session, "cluster", None), Cluster)
            if not is_embedded or self._mirror.n_processes() > 1:
                self._mapper.partition_keys = read_keys(
                    self._link, self._tables.published, self._mapper.small_tables
                )
        successions = {
            oid: Succession(source, awaited_version(oid, self._tables.note.tables[oid].numbers))
            for oid, source in self._tables.becoming_views().items()
        }
        note = self._tables.note
        return Replacement(
            self._mirror,
            self._mapper,
            leaving,
            arriving,
            stops_all=stops_all,
            successions=successions,
            withheld={} if note.is_foreign else self._poller.withheld,
            materialized=set() if note.is_foreign else set(note.refreshes),
        )

    def _copied(self, replacement: Replacement, *, keeps_slot: bool, wait_s: int | None) -> int:
        targets = list(replacement.targets.items())
        position, problems, rejected = copy_tables(
            self._options,
            targets,
            self._tracker,
            self._stop,
            keeps_slot=keeps_slot,
            wait_s=wait_s,
            partitions={oid: each.copied for oid, each in replacement.remainders.items()},
        )
        replacement.exclude(problems, rejected)
        return position

    def _first_copy(self, replacement: Replacement) -> int:
        try:
            return self._copied(replacement, keeps_slot=True, wait_s=None)
        except CrescandoError as error:
            if not isinstance(error, TransientError):
                self._slot.drop()  # Without its copy, it would only retain the source's log.
            raise

    def _copy_again(self, replacement: Replacement, wait_s: int | None) -> bool:
        """Return False if open transactions on the source delay the copies, and the stream goes on."""
        stops_all = self._options.stops_all and not replacement.is_optional
        must_wait = wait_s is None and stops_all
        if self._poller.is_synchronous:
            self._stream.close()  # Another standby can then release the commits that the copy waits for.
        try:
            limit_s = None if must_wait else wait_s or COPY_WAIT_S
            self._horizon = self._copied(replacement, keeps_slot=False, wait_s=limit_s)
        except LockedError:
            if must_wait:
                raise
            # A postponement counts toward the lag of all tables, so views are copied in the background.
            self._postpone(replacement, None if replacement.is_optional else wait_s)
            return False
        except FollowError as error:
            if self._stream.is_open and "max_wal_senders" in str(error):
                self._stream.close()
                return self._copy_again(replacement, wait_s)
            if stops_all or isinstance(error, TransientError):
                raise
            remaining = replacement.oids - replacement.problems.keys()
            replacement.exclude(dict.fromkeys(remaining, f"the new copy cannot begin: {error}"))
            self._horizon = self._mirror.position
        return True

    def _postpone(self, replacement: Replacement, wait_s: int | None) -> None:
        """Without ``wait_s``, the stream has a change that the old copies cannot take, so they stall."""
        replacement.discard()
        names = ", ".join(map(str, replacement.arriving))
        problem = f"the new copy of {names} waits for open transactions on the source; see pg_locks there"
        self._problems |= replacement.problems
        if wait_s is None:
            self._problems |= dict.fromkeys(replacement.leaving, COPY_WAITS)
        else:
            self._tables.postponed = {*replacement.leaving, *(each.oid for each in replacement.arriving)}
            # The wait grows, so that a source that always has a slow transaction cannot starve the copy.
            self._postponement = _Postponement(writers(self._link), min(2 * wait_s, _COPY_WAIT_S_MAX))
            self._tracker.fail(LockedError(problem), monotonic())
        self._stall()
        self._report()

    def _apply(self, replacement: Replacement, position: int) -> None:
        """Have the next flush publish the copies, which were made at a position, and stall the others."""
        dropped = set(replacement.apply())
        self._notices += (
            self._drop_notice(x, name) for x, name in replacement.leaving.items() if name in dropped
        )
        whole = [each for each in replacement.arriving if each.oid not in replacement.remainders]
        if replacement.leaving and whole:
            self._notices.append(f"copied again: {', '.join(map(str, whole))}")
        self._tables.replace(replacement.leaving, replacement.arriving, position)
        for table in replacement.arriving:
            if remainder := replacement.remainders.get(table.oid):
                self._tables.resume(table.oid, remainder.copied)
        self._next_objects_s = self._objects_s = -inf
        others = {oid: problem for oid, problem in self._problems.items() if oid not in replacement.oids}
        self._problems = others | replacement.problems
        self._reject(replacement.rejected)
        self._stall()

    def _drop_notice(self, oid: int, name: str) -> str:
        if relation := self._poller.relations.get(oid):
            if relation.absence:
                return f"table {name} is dropped, because {relation.absence.reason}"
            for each in self._poller.omissions:
                if (each.kind, each.name) == (KINDS[relation.kind], str(relation)):
                    return f"{each.kind} {name} is dropped, because {each.reason}"
        return f"table {name} was renamed or has left the publication, and is dropped"

    def _stall(self) -> None:
        # The log does not change a materialized view, so its old contents still combine with other tables.
        refreshed = {each.oid for each in self._tables.refreshed()}
        unaffected = refreshed and refreshed - self._tables.outdated()
        for oid, problem in self._problems.items():
            if problem == FULL and self._is_view_without_rows(oid):
                self._displace(oid)
            elif problem in (FULL, REWRITTEN) and oid in self._tables.note.tables:
                self._tables.free(oid, problem)  # The next attempt may fit without the old copy.
            elif problem == self._poller.withheld.get(oid) and oid in self._tables.note.tables:
                self._tables.withhold(oid, problem)
            elif oid not in unaffected:
                self._tables.stall(oid, problem)

    def _is_view_without_rows(self, oid: int) -> bool:
        table, record = self._tables.published.get(oid), self._tables.note.tables.get(oid)
        if table is None or not table.is_materialized:
            return False
        return record is None or SUSPENDED in dict(self._mirror.tables[record.name].options)

    def _report(self, started_s: float = -inf) -> None:
        """Pass on the problems of the tables that the store or the publication still has."""
        tables = self._tables
        self._problems = {
            oid: problem
            for oid, problem in self._problems.items()
            if oid in tables.note.tables or oid in tables.published
        }
        catalog = self._mapper.session.schemas()
        absent = [each for each in tables.published.values() if each.stored_name not in catalog]
        self._tracker.pending = {name: each.stored_name for each in absent for name in each.qualified_names}
        names = tables.names(self._problems)
        if self._problems.keys() <= self._poller.withheld.keys():
            started_s = -inf  # The publication omits what these views read, so `wait` does not cover them.
        self._tracker.report_tables({names[x]: problem for x, problem in self._problems.items()}, started_s)

    def _arriving(self) -> set[int]:
        """Return the new tables, except those whose problem needs a fix."""
        new = {each.oid for each in self._tables.added()} - self._tables.note.tables.keys()
        return {oid for oid in new if oid not in self._problems or self._problems[oid] in self._delays}

    def _update_objects(self, outdated: Set[int]) -> None:
        """Follow the source's views and keys, except for the tables that are about to be copied again."""
        tables, self._objects_s = self._tables, monotonic()
        # The queries of views are read as they are now, so the names of their tables must be recent too.
        if self._objects_s > self._poller.polled_s + _RECENT_S:
            version = self._poller.version
            self._poller.tables()
            tables.may_be_outdated |= self._poller.version != version
        relations = dict(self._poller.relations)
        self._objects_version = self._poller.version
        behind = {*tables.note.stalled, *tables.becoming_views()}
        current, changing = dict[int, Table](), dict[int, set[str]]()
        for table in tables.followed():
            if table.oid in outdated:
                changing[table.oid] = tables.kept_columns(table)
            elif table.oid in tables.waiting:
                behind.add(table.oid)
            elif table.oid in relations and relations[table.oid].has_names_of(table):
                current[table.oid] = table
            else:
                behind.add(table.oid)
        new = self._arriving()
        # A table that was created since the publication was read may be in it.
        new |= {oid for oid in relations if oid not in self._seen and oid not in tables.published}
        self._seen = set(relations)
        relations |= self._partition_views(relations, current.keys())
        followed = Followed(current, changing, behind, new, tables.published)
        self._objects.gaps.refreshed = {each.oid for each in tables.refreshed()}
        self._objects.gaps.migrating = tables.migrating()
        omissions = self._objects.update(
            relations, followed, self._problems.keys() - tables.note.tables.keys()
        )
        if outdated or self._objects.gaps.migrating:
            self._objects_version = 0  # Views and marks must follow those tables.
        else:
            self._poller.altered_views.clear()
        self._tracker.omissions = (
            *omissions,
            *self._poller.omissions,
            *self._conflicts.values(),
            *self._doubts,
        )
        self._tracker.parent_problems = suspended_parents(
            relations, tables.published.values(), self._mapper.session.schemas()
        )
        self._tracker.incomplete_since = self._objects.gaps.since
        self._next_objects_s = self._objects_s + (monotonic() - self._objects_s) / OBJECTS_SHARE

    def _partition_views(self, relations: Mapping[int, Relation], current: Set[int]) -> dict[int, Relation]:
        """Return the views of partitions. Only a current table has the rows of one that is new."""
        tables, existing = self._tables, self._own_views()
        stored = [each for each in tables.published.values() if each.oid in tables.note.tables]
        views = {
            oid: view
            for oid, view in partitions_as_views(relations, stored).items()
            if oid in existing or view.needs[0] in current
        }
        self._tracker.partitions = {x.stored_name: relations[x.needs[0]].stored_name for x in views.values()}
        return views

    def _read_settings(self) -> None:
        settings, doubts = read_settings(self._link)
        self._settings_version = self._poller.settings_version
        if (zone := settings["timezone"]) not in self._zone_doubts:
            self._zone_doubts[zone] = zone_doubts(self._link, zone)
        self._doubts = doubts + self._zone_doubts[zone]
        for kind, name, reason in self._doubts:
            self._mapper.notice(f"the source's {kind} {name}: {reason}")
        if settings != self._mirror.settings:
            self._mirror.settings, self._tables.has_changed = settings, True

    def follow(self) -> NoReturn:
        """Apply changes."""
        try:
            while True:
                self._stream.start(self._start())
                self._tables.rewind(self._stream.relations)
                self._log_end = LogEnd(self._slot)
                self._tracker.slot_problem = problem = self._acknowledgments.problem
                if problem:
                    self._mapper.notice(problem)
                self._receive()
        except TableError as error:
            if self._options.stops_all and str(error) != DISPLACED:
                raise OutdatedError(error.oid) from None
            error.wasted_s = self._addition_s
            raise
        except MemoryFullError:
            self._leave_one_behind()
            raise
        except SourceError as error:
            if not error.sqlstate.startswith(_UNSENDABLE):
                raise
            # The source does not name the table. New copies get past the change, or show which one has it.
            self._mapper.notice(f"all tables are copied again, because {error}")
            raise OutdatedError(*self._tables.since) from None
        except (UnfitValueError, StatementError) as error:
            if isinstance(error, StatementError) and error.sqlstate != _TOO_LARGE:
                raise
            # Unless it is a new enum label, only a new copy can get past the value.
            self._tables.refresh()
            raise OutdatedError(*self._tables.named(self._mirror.converting)) from None
        except OutdatedError as error:
            raise OutdatedError(*error.oids, *self._tables.postponed, wait_s=error.wait_s) from None
        finally:
            self._tracker.verified_end = 0
            if self._addition is not None:
                self._addition.close()

    def _leave_one_behind(self) -> None:
        """Raise `TableError` if the stream, which lacks memory, may continue without one view or table."""
        if self._addition is not None:
            # The last copy is that of the largest materialized view, or else of the largest table.
            last, oversized = self._addition.replacement.arriving[-1], self._tracker.claims.oversized
            if last.is_materialized:
                raise TableError(last.oid, DISPLACED)
            if last.oid not in oversized:
                self._claim_memory()
                oversized.add(last.oid)
            raise TableError(last.oid, FULL, monotonic() - self._added_s)
        self._claim_memory()
        # A new copy needs less memory than both versions of the rows do.
        oids = self._tables.named(self._mirror.rewritten)
        if oids and not self._options.stops_all:
            raise TableError(oids[0], REWRITTEN, self._addition_s)

    def _start(self) -> int:
        return min(self._tables.since.values(), default=self._horizon)

    def _receive(self) -> None:
        """Return when the stream must restart, for added tables or to advance the slot."""
        reached, transaction, xid, apply = self._start(), 0, 0, self._tables.apply
        batch = _Batch()
        while self._stream.is_open:
            messages = self._stream.receive()
            for message in messages:
                if message[0] == pgoutput.KEEPALIVE:
                    if not transaction:
                        reached = max(reached, *pgoutput.keepalive(message))
                        self._log_end.record_keepalive(pgoutput.keepalive_time(message)[0] / 1e6)
                elif (kind := message[pgoutput.KIND]) == pgoutput.BEGIN:
                    transaction, xid = pgoutput.begin(message)
                    self._unconfirmed.add(xid)
                    if transaction == self._turns.stop and reached >= self._horizon:
                        self._take_turn(reached, self._turns.stopping)
                elif kind != pgoutput.COMMIT:
                    apply(kind, message, transaction)
                else:
                    (reached, time_us), transaction = pgoutput.commit(message), 0
                    self._n_transactions += 1
                    self._committed_s = time_us / 1e6
                    is_full = self._mirror.is_full and reached >= self._horizon
                    if is_full or batch.age_s > BACKLOG_BATCH_S:
                        if self._step(reached) or self._pauses(reached):
                            return
                        batch = _Batch()
            if messages or transaction:
                continue
            if batch.age_s < BUSY_BATCH_S and batch.is_busy:
                self._stop.wait(_BUSY_POLL_S)
            elif batch.age_s > BATCH_S:
                if self._step(reached) or self._pauses(reached):
                    return
                batch = _Batch()
        raise TransientError("the source has shut down")

    def _take_turn(self, reached: int, due: Iterable[Table]) -> NoReturn:
        """Store the transactions before a position, and restart to rename or drop columns there."""
        self._tables.refresh()
        self._flush(reached)
        self._turns.allow(due)
        raise OutdatedError(wait_s=COPY_WAIT_S)

    def _pauses(self, reached: int) -> bool:
        """Return whether the slot is due to advance; if so, the next stream continues from a position."""
        if self._poller.is_synchronous or self._addition is not None or reached < self._horizon:
            return False
        if not self._acknowledgments.is_due(reached):
            return False
        self._flush(reached)
        self._tables.since, self._horizon = dict.fromkeys(self._tables.since, reached), reached
        self._stream.close()
        return True

    def _step(self, reached: int) -> bool:
        """Do what is due between transactions, and return whether tables were added."""
        tables, tracker = self._tables, self._tracker
        self._probe()
        complete = self._complete_up_to(reached)
        if reached < self._horizon:
            return False
        current_s, settled_s = self._committed_s + self._clock_offset_s, None
        has_progressed = bool(self._n_transactions)
        while self._probes and self._probes[0].end <= complete:
            time_s, _, published, _ = self._probes.popleft()
            current_s, has_progressed = max(current_s, time_s), True
            if published is not None:
                # Only now have all rows arrived that were written without the added columns.
                for table in () if published is self._extended else published.values():
                    tables.settle(table)
                self._extended, settled_s = published, time_s
        if tables.waiting and settled_s is not None:
            self._take_turn(reached, tables.waiting.values())
        if self._mirror.is_partial and not self._has_table(self._arriving()):
            self._mirror.is_partial, tables.has_changed = False, True
        is_due = reached > self._mirror.position and monotonic() - self._flushed_s > QUIET_S
        if self._objects_version != self._poller.version and tables.added():
            # The batch may have moved rows into a new partition.
            new = [each for each in tables.added() if each.oid not in tables.note.tables]
            self._objects.gaps.await_partitions(new, self._poller.relations)
        if is_due or self._n_transactions or tables.has_changed:
            self._flush(reached)
        tracker.position, tracker.current_s = reached, max(tracker.current_s, current_s)
        if has_progressed and monotonic() > self._recorded_s + RECORD_S and tracker.known_s > -inf:
            self._recorded_s = monotonic()
            self._mirror.record_time(time() - (self._recorded_s - tracker.known_s))
        stalled = tables.note.stalled.keys() - self._poller.withheld.keys()
        is_behind = bool(tables.added() or stalled or tables.refreshed())
        is_incomplete = is_behind or bool(tables.note.stalled)
        if settled_s is not None:
            self._report()
        if has_progressed:
            tracker.state, tracker.progressed_s = "following", monotonic()
            self._acknowledgments.record_progress()
            if not (self._postponement or self._hidden):
                tracker.recover()
        if self._postponement:
            if settled_s is not None and self._postponement.blockers.isdisjoint(writers(self._link)):
                raise OutdatedError(wait_s=self._postponement.next_wait_s)
            return False
        if tables.waiting:
            return False
        has_objects_due = tracker.wanted_s > self._objects_s or self._objects_version != self._poller.version
        if settled_s is not None and (has_objects_due or settled_s > self._next_objects_s):
            self._update_objects(frozenset())
        if settled_s is not None and not is_behind:
            tracker.settle(min(settled_s, self._objects_s))
        if self._addition is not None:
            return self._addition.copied.done() and self._end_addition(self._addition, reached)
        paused = self._paused()
        awaited = {*tables.note.stalled, *(each.oid for each in tables.added() + tables.refreshed())}
        if paused and paused == awaited:
            if settled_s is not None:
                self._report(min(settled_s, self._objects_s))
            return False
        has_new_table = any(each.oid not in self._problems for each in tables.added())
        is_awaited = self._added_s < tracker.wanted_s < self._described_s
        if is_incomplete and (has_new_table or is_awaited or monotonic() > self._next_addition_s):
            self._begin_addition()
        return False

    def _complete_up_to(self, reached: int) -> int:
        """Return the end of the log before which the stream has all commits; see `log_end`."""
        tracker, complete = self._tracker, max(reached, self._log_end.drained)
        if not self._n_transactions:
            self._log_end.examine([(x.source_s, x.end) for x in self._probes if x.end > complete])
        if reached < self._horizon <= complete:
            self._horizon = reached
        if reached < tracker.end <= complete:
            if tracker.verified_end == tracker.end:
                tracker.verified_end = reached
            tracker.end = reached
        return complete

    def _await_migrations(self) -> bool:
        """Wait until the catalog shows the DDL of all received transactions; return whether any was late."""
        started_s = monotonic()
        hidden = hidden_migrations(self._link, self._unconfirmed | self._hidden)
        was_late = hidden != self._hidden
        while hidden - self._hidden:
            is_slow = monotonic() > started_s + _VISIBLE_S
            if is_slow:
                self._tracker.fail(LockedError(_HIDDEN), started_s)
                if role_of(*self._link.run(f"SELECT {NAMES}")[0]) == "named":
                    break  # The commit may be waiting for its own acknowledgment.
            self._link.wait(0.25 if is_slow else 0.02)
            hidden = hidden_migrations(self._link, hidden)
        self._unconfirmed, self._hidden = set(), hidden
        return was_late

    def _probe(self) -> None:
        """Read the source's catalog, log position and clock, as far as they are due."""
        has_migration = self._await_migrations()
        now_s, tables, published = monotonic(), self._tables, None
        if (
            has_migration
            or tables.may_be_outdated
            or now_s > self._next_catalog_s
            or self._tracker.wanted_s > self._described_s
            or (self._n_transactions and self._poller.may_have_missed_ddl())
        ):
            tables.refresh()
            self._secure()
            if self._settings_version != self._poller.settings_version:
                self._read_settings()
            self._described_s, published = now_s, tables.published
            # The minimum is the query's cost; a stall of either side must not delay the next read.
            self._catalog_pauses_s.append(max(self._poller.cost_s / CATALOG_SHARE, 2 * (monotonic() - now_s)))
            self._next_catalog_s = now_s + max(CATALOG_S, min(self._catalog_pauses_s))
        elif not self._n_transactions and now_s - self._probed_s < CATALOG_S:
            return
        self._probed_s = monotonic()
        self._tracker.end, source_s = probe(self._link)
        # The states before its removal are incomplete. A table that is waiting must still get its turn.
        if tables.may_lack_partition and not tables.waiting:
            self._horizon, tables.may_lack_partition = max(self._horizon, self._tracker.end), False
        if published is not None and not (self._postponement or tables.waiting):
            self._tracker.verified_s, self._tracker.verified_end = now_s, self._tracker.end
        self._probes.append(_Probe(now_s, self._tracker.end, published, source_s))
        self._clock_offset_s = self._probed_s - source_s

    def _describe(self) -> dict[int, Table]:
        self._await_migrations()
        tables, catalog = self._poller.tables(), self._mapper.session.schemas()
        self._stream.is_synchronous = self._poller.is_synchronous
        self._conflicts = name_conflicts(tables.values(), catalog, self._options.publication)
        tables = {oid: each for oid, each in tables.items() if oid not in self._conflicts}
        self._mapper.identities.update(each for table in tables.values() for each in table.identities)
        for doubt in self._mapper.collations.check(self._link, tables.values()):
            self._mapper.notice(doubt)
        return tables

    def _mark_migrations(self) -> None:
        """Warn readers of DDL that is not applied yet, since the batch may have its transaction."""
        names = list(self._tables.names(self._tables.migrating()).values())
        if altered := self._poller.altered_views:
            names += (name for oid, name in self._own_views().items() if abs(oid) in altered)
        if names:
            self._objects.gaps.await_definitions(names)
            self._next_objects_s = -inf

    def _flush(self, position: int) -> None:
        self._secure()
        if self._n_transactions:
            self._mark_migrations()
        self._mirror.flush(position)
        while self._notices:
            _log.warning("%s", self._notices.pop(0))
        self._stream.acknowledge(position if self._addition is None else self._addition.held)
        self._tracker.position, self._tracker.progressed_s = position, monotonic()
        self._tracker.transactions += self._n_transactions
        self._tables.has_changed, self._n_transactions, self._flushed_s = False, 0, monotonic()

    def _begin_addition(self) -> None:
        tables, self._added_s = self._tables, self._described_s
        refreshed, paused = tables.refreshed(), self._paused()
        leaving = tables.names([*(tables.note.stalled.keys() - paused), *(each.oid for each in refreshed)])
        added = [each for each in tables.added() if each.oid not in paused] + refreshed
        try:
            replacement = self._replacement(leaving, added, stops_all=False)
        except FollowError as error:
            self._fail_addition({*leaving, *(each.oid for each in added)}, error)
            return
        if replacement.arriving:
            self._problems |= replacement.problems
            self._addition = Addition(
                replacement, self._mirror.position, self._options, self._tracker, self._addition_wait_s
            )
            self._report()
        else:
            self._finish_addition(replacement, self._mirror.position)

    def _end_addition(self, addition: Addition, reached: int) -> bool:
        self._addition, replacement = None, addition.replacement
        self._addition_s = monotonic() - self._added_s
        with closing(addition):
            try:
                copied: Copied = addition.copied.result()
            except CrescandoError as error:
                self._fail_addition({each.oid for each in replacement.arriving}, error)
                return False
            self._tables.refresh()
            replacement.exclude(copied.problems, copied.rejected)
            self._claim_memory_for(replacement)
            if not all(map(self._tables.can_continue, replacement.arriving)):
                return False
            if replacement.arriving:
                self._tables.since = dict.fromkeys(self._tables.since, reached)
                self._horizon, self._extended = max(reached, copied.position), None
            self._finish_addition(replacement, copied.position)
        return bool(replacement.arriving)

    def _finish_addition(self, replacement: Replacement, position: int) -> None:
        if replacement.leaving or replacement.arriving:
            self._apply(replacement, position)
        else:
            self._problems |= replacement.problems
            self._reject(replacement.rejected)
            self._stall()
        self._addition_wait_s, self._next_objects_s = COPY_WAIT_S, -inf
        has_failed = self._has_failed(replacement)
        self._report(self._added_s if has_failed else -inf)
        if has_failed:
            self._next_addition_s = monotonic() + retry_delay_s(FollowError(), monotonic() - self._added_s)

    def _fail_addition(self, oids: Set[int], error: CrescandoError) -> None:
        problem = explained(error)
        if isinstance(error, LockedError):
            problem = COPY_WAITS
            self._addition_wait_s = min(2 * self._addition_wait_s, _COPY_WAIT_S_MAX)
        if is_transient(error):
            self._delays.add(problem)
        self._problems |= dict.fromkeys(oids, problem)
        self._report(-inf if is_transient(error) else self._added_s)
        self._next_addition_s = monotonic() + retry_delay_s(error, monotonic() - self._added_s)
