"""Compare the followed tables with the source at one position, while both keep running.

A temporary slot copies some tables into a scratch store. Once the follower has passed that snapshot, its
tables are pinned, and the slot's stream brings the scratch copy to exactly their position.
"""

import secrets
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from time import monotonic

import crescando
from crescando.cluster.session.inspection import row_counts
from crescando_postgres.follow.changes.tables import OutdatedError, TableError, Tables
from crescando_postgres.follow.changes.turns import Turns
from crescando_postgres.follow.changes.values import UnfitValueError, convert_changed
from crescando_postgres.follow.connection import pgoutput, source
from crescando_postgres.follow.connection.driver import Address, Link, Secret
from crescando_postgres.follow.connection.source import Options
from crescando_postgres.follow.connection.stream import Progress, streaming
from crescando_postgres.follow.copying.replacement import Replacement
from crescando_postgres.follow.copying.snapshot import copy_tables
from crescando_postgres.follow.definitions.contents import describe
from crescando_postgres.follow.definitions.materialized import name_conflicts
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import read_relations
from crescando_postgres.follow.definitions.unpublished import suspended_parents
from crescando_postgres.follow.follower import OTHER_SOURCE, followed_note
from crescando_postgres.follow.problems import FollowError, TransientError
from crescando_postgres.follow.progress.tracker import Tracker
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import Note
from crescando_postgres.mirror import Mirror, PinnedMirror, mirrors

BATCH_ROWS = 1 << 22
"""Tables share a snapshot and the scratch store up to this many rows. A larger one is compared alone."""

ATTEMPTS = 5
"""How often a comparison is begun if locks or migrations interrupt it."""

STUCK_S = 30.0
"""How long the follower's position may stay before the snapshot without advancing."""

_RECEIVE_BYTES = 1 << 16


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result for one table.

    Attributes
    ----------
    table : str
        Its name in the store.
    problem : str or None
        How it differs from the source, or why it could not be compared; None if it is equal.
    """

    table: str
    problem: str | None = None


def verify(
    store: crescando.Session,
    url: str,
    publication: str,
    *,
    password: Secret = None,
    as_text: Iterable[str] = (),
) -> list[Comparison]:
    """Compare each published table with its copy, and return the results by name. A follower must be running.

    Raises
    ------
    FollowError
        If the store does not follow this publication, the source is unreachable, or the follower is stuck.
    """
    note, address = followed_note(store, publication), Address(url, password)
    options = Options(address, publication, "", frozenset([as_text] if isinstance(as_text, str) else as_text))
    with Link(address, threading.Event()) as link:
        if source.identify(link) != note.source:
            raise FollowError(f"{OTHER_SOURCE}; correct it")
        _wait_until(store, publication, link, source.probe(link)[0])
        published, note = describe(link, publication), followed_note(store, publication)
        behind = {note.tables[oid].name: problem for oid, problem in note.stalled.items()}
        behind |= suspended_parents(read_relations(link), published.values(), store.schemas())
        found = [Comparison(name, f"it is behind its source: {problem}") for name, problem in behind.items()]
        omitted = name_conflicts(published.values(), store.schemas(), publication)
        compared = [x for x in published.values() if x.oid not in note.stalled and x.oid not in omitted]
        for batch in _batches(store, compared):
            found += _compare_patiently(store, options, link, batch)
    return sorted(found, key=lambda each: each.table)


def _batches(store: crescando.Session, tables: Sequence[Table]) -> Iterator[dict[int, int]]:
    """Yield the row counts of some tables, by OID."""
    stored = {name for name, each in store.schemas().items() if each.followed}
    batch, counts = dict[int, int](), row_counts(store, stored.intersection(x.stored_name for x in tables))
    for table in tables:
        n_rows = counts.get(table.stored_name, 0)
        if batch and sum(batch.values()) + n_rows > BATCH_ROWS:
            yield batch
            batch = {}
        batch[table.oid] = n_rows
    if batch:
        yield batch


def _compare_patiently(
    store: crescando.Session, options: Options, link: Link, batch: dict[int, int]
) -> list[Comparison]:
    for _ in range(ATTEMPTS):
        options = options._replace(slot=f"crescando_verify_{secrets.token_hex(8)}")
        try:
            with (
                crescando.open() as scratch,
                Link(options.address, threading.Event(), is_replication=True) as own,
            ):
                return _Comparer(store, scratch, options, link, own).compare(batch)
        except TableError as error:
            reason = str(error)
        except OutdatedError, UnfitValueError:
            reason = "migrations or values that the store cannot hold"
        except TransientError as error:
            reason = str(error)
        link.wait(1.0)
    raise FollowError(
        f"the comparison was interrupted {ATTEMPTS} times, the last time by: {reason}; retry later"
    )


class _Comparer:
    """One attempt. The temporary slot belongs to the replication connection ``own``, and ends with it."""

    def __init__(
        self, store: crescando.Session, scratch: crescando.Session, options: Options, link: Link, own: Link
    ) -> None:
        self._store, self._scratch, self._options, self._link, self._own = store, scratch, options, link, own
        self._mapper = Mapper(scratch, options.as_text, is_quiet=True)

    def compare(self, batch: dict[int, int]) -> list[Comparison]:
        options, publication = self._options, self._options.publication
        with closing(Mirror(self._scratch, publication, convert_changed)) as mirror:
            mirror.note = Note("", "").encode()
            tables = Tables(mirror, self._mapper, partial(describe, self._link, publication), Turns())
            wanted = [each for each in tables.published.values() if each.oid in batch]
            copies = Replacement(mirror, self._mapper, {}, wanted, stops_all=False)
            copies.stage()
            targets, tracker = list(copies.targets.items()), Tracker(publication)
            start, problems, rejected = copy_tables(
                options, targets, tracker, threading.Event(), exporter=self._own
            )
            copies.exclude(problems, rejected)
            copies.apply()
            tables.replace((), copies.arriving, start)
            _wait_until(self._store, publication, self._link, start)
            with closing(PinnedMirror(self._store, publication)) as actual:
                self._replay(tables, start, actual.position)
                tables.refresh()
                if any(tables.published.get(each.oid) != each for each in copies.arriving):
                    raise OutdatedError
                mirror.flush(actual.position)
                with closing(PinnedMirror(self._scratch, publication)) as expected:
                    found = [_compared(each, actual, expected, batch[each.oid]) for each in copies.arriving]
        omitted = {each for each in copies.rejected if each.stored_name not in self._store.schemas()}
        failed = [each for each in wanted if each.oid in copies.problems and each not in omitted]
        return found + [Comparison(each.stored_name, copies.problems[each.oid]) for each in failed]

    def _replay(self, tables: Tables, start: int, end: int) -> None:
        """Apply the transactions that commit before a position."""
        reached, transaction = start, 0
        with streaming(self._options, start, lambda: Progress(start), threading.Event(), self._own) as stream:
            while reached < end:
                for message in map(bytes, stream.receive(_RECEIVE_BYTES)):
                    if message[0] == pgoutput.KEEPALIVE:
                        reached = reached if transaction else max(reached, *pgoutput.keepalive(message))
                    elif (kind := message[pgoutput.KIND]) == pgoutput.BEGIN:
                        if (transaction := pgoutput.begin(message)[0]) >= end:
                            return
                    elif kind == pgoutput.COMMIT:
                        reached, transaction = pgoutput.commit(message)[0], 0
                    else:
                        tables.apply(kind, message, transaction)
                if not stream.is_copying:
                    raise TransientError("the source has shut down")


def _wait_until(store: crescando.Session, publication: str, link: Link, position: int) -> None:
    """Wait until the store's tables have reached a position."""
    reached, end_s = -1, 0.0
    while (now := mirrors(store)[publication].position) < position:
        if now != reached:
            reached, end_s = now, monotonic() + STUCK_S
        elif monotonic() > end_s:
            raise FollowError(
                f"the follower has not advanced for {STUCK_S:g} s; start it, or see its log for the problem"
            )
        link.wait()


def _compared(table: Table, actual: PinnedMirror, expected: PinnedMirror, n_rows: int) -> Comparison:
    name = table.stored_name
    stored = actual.tables.get(name)
    if stored is None or not stored.followed:
        return Comparison(name, "it has not arrived; see the follower's status")
    if stored.stalled_at or Note.decode(actual.note).refreshes.get(table.oid, "") != table.refresh:
        return Comparison(name, "it is behind its source; see the follower's status")
    ours, theirs = ([(x.name, x.type) for x in each.tables[name].columns] for each in (actual, expected))
    if ours != theirs:
        return Comparison(
            name, "its columns differ; pass the follower's --as-text, or retry after the migration"
        )
    n_missing, n_extra = actual.difference(expected, name, n_rows)
    if not (n_missing or n_extra):
        return Comparison(name)
    return Comparison(
        name, f"rows of the source that it lacks: {n_missing:,}; rows that only it has: {n_extra:,}"
    )
