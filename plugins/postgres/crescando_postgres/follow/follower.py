"""The life cycle of a follower: its first start, standing by, retries, and the end of following."""

import dataclasses
import re
import threading
from collections.abc import Iterable, Set
from contextlib import closing
from time import monotonic
from typing import NoReturn, Self

from msgspec.structs import replace

import crescando
from crescando.catalog.names import RESTORED, SOURCE_VIEW
from crescando.common.logs import get_logger
from crescando.errors import MemoryFullError
from crescando_postgres.follow.changes.tables import COPY_WAIT_S, OutdatedError, TableError
from crescando_postgres.follow.changes.turns import Turns
from crescando_postgres.follow.changes.values import convert_changed
from crescando_postgres.follow.connection import source
from crescando_postgres.follow.connection.acknowledgments import lacks_standby
from crescando_postgres.follow.connection.driver import Address, Link, Secret
from crescando_postgres.follow.connection.source import Options, Slot
from crescando_postgres.follow.connection.stream import Stream
from crescando_postgres.follow.connection.timelines import has_forked, read_timelines
from crescando_postgres.follow.definitions.contents import describe
from crescando_postgres.follow.definitions.polling import Poller
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.problems import (
    FollowError,
    StaleLinkError,
    StoppedError,
    TransientError,
    cannot_resume,
    is_transient,
    retry_delay_s,
)
from crescando_postgres.follow.progress.tracker import Tracker
from crescando_postgres.follow.replication import Replication
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.placement import Advice
from crescando_postgres.follow.schema.records import Note
from crescando_postgres.follow.schema.source_settings import read_settings
from crescando_postgres.follow.schema.upgrades import is_upgrade_of
from crescando_postgres.follow.status import Status, running
from crescando_postgres.mirror import DivergedError, Mirror, end_mirror, mirror_times, mirrors

_log = get_logger(__name__)

_NAME_BYTES = 63
_STANDBY_S = 0.25
_UNLOCK_S = 2.0
OTHER_SOURCE = "the URL names another database than the one that the store follows"


class Follower:
    """Keeps tables of a store equal to those of a publication, from construction until `close`.

    It runs on threads of its own, and retries after every failure. It is also a context manager.

    Parameters
    ----------
    store : Store
        The target. The caller closes it after the follower.
    url : str
        The libpq URL or connection string of the source.
    publication : str
        The name of the publication.
    slot : str, optional
        The replication slot to create; by default ``crescando_`` and the publication's name.
    password : str or callable, optional
        The source's password, unless libpq finds it. A function is called for each new connection.
    as_text : iterable of str
        Columns to store as text, each as ``schema.table.column``.
    recopy : bool
        Whether to copy the tables again if the slot cannot continue them, or after a restore.
    progress : bool
        Whether to show a progress bar if standard error is a terminal.
    stop_all : bool
        Whether a problem of one followed table stops all tables, so that they always have one state.
    partition_by : iterable of str
        Partition keys, each as ``column`` for all large tables that have it, or as ``schema.table.column``.
    reference : iterable of str
        Tables that every storage process holds whatever their size, each as ``schema.table``.

    Raises
    ------
    FollowError
        If an argument is invalid, or the store does not follow the publication yet and cannot begin to.
    """

    def __init__(
        self,
        store: crescando.Session,
        url: str,
        publication: str,
        *,
        slot: str | None = None,
        password: Secret = None,
        as_text: Iterable[str] = (),
        recopy: bool = False,
        progress: bool = False,
        stop_all: bool = False,
        partition_by: Iterable[str] = (),
        reference: Iterable[str] = (),
    ) -> None:
        address, note = Address(url, password), _note(store, publication)
        columns = frozenset(_listed(as_text))
        self._options = Options(
            address, publication, _slot(publication, slot, note), columns, recopy, progress, stop_all
        )
        advice = Advice(_listed(partition_by), frozenset(_listed(reference)))
        self._store, self._mapper = store, Mapper(store, columns, advice)
        self._tracker, self._stop = Tracker(publication, store), threading.Event()
        if recopy:
            tables = store.schemas().values()
            self._mapper.restored = {each.name for each in tables if (RESTORED, publication) in each.options}
        self._is_full = False
        """Whether the last attempt has run out of memory."""
        self._has_slot = False
        """Whether this is the active follower, and may have created the slot."""
        self._source = note.source if note else ""
        """The identity of the database with that slot."""
        if note is None:
            self._register()
        self._tracker.activate(mirror_times(store).get(publication))
        running[self._status] = store
        self._thread = threading.Thread(target=self._run, name="crescando-follow", daemon=True)
        self._thread.start()

    @property
    def status(self) -> Status:
        """The state, the lag and any problem."""
        status, tables = self._status(), self._store.schemas().values()
        own = [each for each in tables if each.followed == status.publication and each.is_listed]
        placements = {each.name: each.placement for each in own if not each.view}
        for partition, table in self._tracker.partitions.items():
            if table in placements:
                placements[partition] = placements[table]
        return dataclasses.replace(status, placements=placements)

    def _status(self) -> Status:
        """Return the status without the placements, which need the store's catalog."""
        status = self._tracker.status()
        problems = {} if status.state == "standby" else self._mapper.identities.current
        return dataclasses.replace(status, identity_problems=problems)

    def wait(self, timeout: float | None = None) -> None:
        """Wait until this follower has applied all that the source has durably committed by now.

        Raises
        ------
        FollowError
            If an attempt or a table fails for another reason than an outage, or the follower is closed.
        TimeoutError
            After ``timeout`` seconds.
        """
        self._tracker.wait(timeout)

    def close(self) -> None:
        """Stop. The tables stay read-only, and the source retains its log for the next follower."""
        self._stop.set()
        self._tracker.wake.set()
        self._thread.join()
        if self._has_slot:
            self._has_slot = False
            _log.warning("unless a follower resumes, %s", source.left_behind(self._options.slot))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _register(self, *, owns_slot: bool = False) -> None:
        """Check the source, and record the slot's name before it exists, so that no crash can orphan it."""
        options = self._options
        with Link(options.address, self._stop) as link:
            source.check_settings(link)
            Link(options.address, self._stop, is_replication=True).close()
            tables = describe(link, options.publication).values()
            slot, note = Slot(link, options.slot), Note(source.identify(link), options.slot)
            is_taken, settings = slot.exists(), read_settings(link).values
            if problem := lacks_standby(link):
                raise FollowError(problem)
        if _note(self._store, options.publication) is not None:  # Another server was faster.
            return
        if is_taken and not owns_slot:
            raise slot.taken(is_first_start=True)
        check_as_text(options.as_text, tables)
        self._mapper.advice.check(tables)
        # A backup of an earlier release has a partitioned table as a view, which the copy replaces.
        own_view = SOURCE_VIEW, options.publication
        views = {name for name, each in self._store.schemas().items() if own_view in each.options}
        self._mapper.check((each for each in tables if not each.is_materialized), views)
        with closing(Mirror(self._store, options.publication, convert_changed)) as mirror:
            if not mirror.note:
                mirror.note, mirror.settings = note.encode(), settings
                mirror.flush(0)
        self._source = note.source

    def _run(self) -> None:
        tracker = self._tracker
        try:
            while not self._stop.is_set():
                started_s = monotonic()
                try:
                    self._attempt()
                except StoppedError:
                    return
                except StaleLinkError:
                    continue
                except Exception as error:  # noqa: BLE001 - the tracker logs it
                    wasted_s = monotonic() - max(started_s, tracker.progressed_s)
                    tracker.state = "connecting" if is_transient(error) else "blocked"
                    self._is_full = isinstance(error, MemoryFullError)
                    tracker.fail(error, started_s)
                    delay_s = retry_delay_s(error, wasted_s)
                    tracker.wake.wait(delay_s)
                    tracker.wake.clear()
        finally:
            del running[self._status]
            tracker.close()

    def _attempt(self) -> NoReturn:
        with (
            Link(self._options.address, self._stop) as link,
            closing(Stream(link, self._options, self._stop)) as stream,
        ):
            link.end_survivors()
            while not Slot(link, self._options.slot).try_lock():
                self._has_slot = False
                self._tracker.stand_by()
                link.wait(_STANDBY_S)
            self._tracker.activate(mirror_times(self._store).get(self._options.publication))
            source.check_settings(link)
            if problem := lacks_standby(link):
                self._mapper.notice(problem)
            with Link(self._options.address, self._stop, is_replication=True) as other:
                timelines = read_timelines(other)
            suspects: set[int] = set()
            wait_s: int | None = COPY_WAIT_S
            failed: TableError | None = None
            poller, turns = Poller(link, self._options.publication), Turns()
            while True:
                position = self._tracker.position
                try:
                    self._replicate(poller, stream, timelines, turns, suspects, wait_s, failed)
                except TableError as error:
                    suspects, wait_s, failed = set(), COPY_WAIT_S, error
                except OutdatedError as error:
                    # Without a flush since, the copies of the earlier suspects were discarded.
                    suspects = {*error.oids, *(suspects if self._tracker.position == position else ())}
                    wait_s, failed = error.wait_s, None

    def _register_again(self, link: Link) -> Note:
        """Handle a store that has lost its state, by `unfollow` or by a restart without files."""
        options = self._options
        ended = f'the store no longer follows publication "{options.publication}"'
        if source.identify(link) != self._source or not Slot(link, options.slot).exists():
            _log.warning("%s", ended)
            self._has_slot = False
            raise StoppedError
        problem = f"{ended}, and {source.left_behind(options.slot)}"
        if not options.may_recopy:
            raise FollowError(problem)
        try:
            self._register(owns_slot=True)
        except TransientError:
            raise
        except FollowError as error:
            raise FollowError(f"{problem}. It cannot begin again: {error}") from None
        return followed_note(self._store, options.publication)

    def _replicate(
        self,
        poller: Poller,
        stream: Stream,
        timelines: list[tuple[int, int]],
        turns: Turns,
        suspects: set[int],
        wait_s: int | None,
        failed: TableError | None,
    ) -> NoReturn:
        options, link = self._options, poller.link
        note = _note(self._store, options.publication) or self._register_again(link)
        # Checked first, because the lock of another database gives no right to take over the mirror.
        identity = source.identify(link)
        is_upgraded = identity != note.source and is_upgrade_of(link, note)
        is_other = identity != note.source and not is_upgraded
        if is_other and not options.may_recopy:
            raise FollowError(f"{OTHER_SOURCE}; correct it, or start with --recopy to replace the tables")
        slot = Slot(link, options.slot)
        if is_other and slot.exists():
            raise slot.taken()  # This store has created no slot in that database.
        if identity != note.source:
            self._mapper.notice(f"if the former source still runs, {source.left_behind(options.slot)}")
        self._source, self._has_slot = identity, True
        with closing(Mirror(self._store, options.publication, convert_changed)) as mirror:
            end, note = source.probe(link)[0], Note.decode(mirror.note)
            mirror.note = replace(note, timelines=timelines).encode()
            is_rewound = end < mirror.position or has_forked(note.timelines, mirror.position, timelines)
            if is_other:
                # As at the first start, the slot is recorded before it exists.
                mirror.note = replace(note, source=identity, is_foreign=True, timelines=timelines).encode()
                mirror.flush(mirror.position and source.REWOUND)
            elif is_upgraded:
                # The new slot does not show whether the store has all that the old one had confirmed.
                self._mapper.notice("the source has been upgraded, so all tables are copied again")
                mirror.note = replace(note, source=identity, timelines=timelines).encode()
                mirror.flush(mirror.position and source.UPGRADED)
            elif is_rewound and mirror.position != source.UPGRADED and (options.may_recopy or slot.exists()):
                mirror.flush(mirror.position and source.REWOUND)
            self._tracker.position, self._tracker.end = mirror.position, end
            is_resumed = mirror.position not in (0, source.UPGRADED)
            loss = slot.loss(mirror.position) if is_resumed else None
            if loss and not options.may_recopy:
                raise loss
            is_new = bool(loss) or not is_resumed
            self._warn_of_advice(poller)
            replication = Replication(
                mirror, self._mapper, poller, turns, options, self._tracker, self._stop, stream
            )
            is_full, self._is_full = self._is_full, False
            if is_full:
                replication.make_room(needs_slot=is_new)
            if failed is not None:
                replication.leave_behind(failed)
            replication.copy(suspects, wait_s, needs_slot=is_new)
            try:
                replication.follow()
            except DivergedError as error:
                if not options.may_recopy:
                    raise cannot_resume(str(error)) from None
                raise OutdatedError(*Note.decode(mirror.note).tables) from None

    def _warn_of_advice(self, poller: Poller) -> None:
        """After the first start, advice that no longer fits the source must not stop the follower."""
        if self._mapper.advice != Advice():
            try:
                self._mapper.advice.check(poller.tables().values())
            except TransientError:
                raise
            except FollowError as error:
                self._mapper.notice(str(error))


def unfollow(store: crescando.Session, url: str | None, publication: str, *, password: Secret = None) -> None:
    """Drop a publication's slot, and make its tables ordinary ones. Close its followers first.

    If the source no longer exists, pass None as ``url``, which changes only the store.

    Raises
    ------
    FollowError
        If the store does not follow the publication, a follower is active, or the source is unreachable.
    """
    note = followed_note(store, publication)
    if url is None:
        end_mirror(store, publication)
        _log.warning("if the source still exists, run SELECT pg_drop_replication_slot('%s') there", note.slot)
        return
    with Link(Address(url, password), threading.Event()) as link:
        if source.identify(link) != note.source and not is_upgrade_of(link, note):
            raise FollowError(f"{OTHER_SOURCE}; correct it, or omit it if that database is gone")
        slot, end_s = Slot(link, note.slot), monotonic() + _UNLOCK_S
        while not slot.try_lock():
            if monotonic() > end_s:
                raise FollowError(f'a follower of publication "{publication}" is active; stop it first')
            link.wait()
        slot.drop()
        end_mirror(store, publication)


def followed_note(store: crescando.Session, publication: str) -> Note:
    """Return the state of a publication's follower, or raise `FollowError` if the store has none."""
    if (note := _note(store, publication)) is None:
        raise FollowError(
            f'the store does not follow a publication "{publication}"; check the name and the store'
        )
    return note


def _listed(names: Iterable[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)


def check_as_text(as_text: Set[str], tables: Iterable[Table]) -> None:
    """Raise `FollowError` unless the tables have all of these columns."""
    known = {f"{name}.{x.name}" for table in tables for name in table.qualified_names for x in table.columns}
    if unknown := as_text - known:
        raise FollowError(f"--as-text {min(unknown)} names no published column; write SCHEMA.TABLE.COLUMN")


def check_name(publication: str) -> None:
    """Raise `FollowError` unless a string can be the name of a publication."""
    if (
        not (publication.isprintable() and 0 < len(publication.encode()) <= _NAME_BYTES)
        or "://" in publication
    ):
        raise FollowError(f"the publication must be a name of 1 to {_NAME_BYTES} bytes")


def _note(store: crescando.Session, publication: str) -> Note | None:
    check_name(publication)
    state = mirrors(store).get(publication)
    return Note.decode(state.note) if state and state.note else None


def _slot(publication: str, given: str | None, note: Note | None) -> str:
    if given is not None and not re.fullmatch(f"[a-z0-9_]{{1,{_NAME_BYTES}}}", given):
        raise FollowError(f"a slot's name has 1 to {_NAME_BYTES} lower-case letters, digits and underscores")
    if note is None:
        return given or re.sub("[^a-z0-9]", "_", f"crescando_{publication.lower()}")[:_NAME_BYTES]
    if given not in (None, note.slot):
        raise FollowError(f'the store follows this publication with the slot "{note.slot}"; omit --slot')
    return note.slot
