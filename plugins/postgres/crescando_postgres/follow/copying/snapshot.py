"""Copy tables from the snapshot that a new replication slot exports.

Only the creation of the slot waits for the source's transactions, and it precedes all table locks.
"""

import secrets
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from itertools import chain, islice
from typing import NamedTuple

import pyarrow as pa
from msgspec.structs import replace

import crescando
from crescando.catalog.constraints import quoted
from crescando.errors import CrescandoError, MemoryFullError, PostgresError
from crescando.sql.printer import quoted as literal
from crescando_postgres.copy.incoming import BLOCK_BYTES
from crescando_postgres.copy.splitting import splitter
from crescando_postgres.copy.tables import LEASE_S, quoted_names
from crescando_postgres.follow.changes.values import TEXT_FORMAT, UnfitValueError, convert
from crescando_postgres.follow.connection.driver import Link, replication_link
from crescando_postgres.follow.connection.source import Options, position_of
from crescando_postgres.follow.copying.giving_way import GAVE_WAY, GaveWayError, giving_way
from crescando_postgres.follow.definitions.polling import describe_again
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.problems import (
    FollowError,
    LockedError,
    SourceError,
    TransientError,
    is_refusal,
)
from crescando_postgres.follow.progress.tracker import Tracker, explained
from crescando_postgres.mirror import HiddenCopy

_CHANGED = "a table was altered or truncated as its copy began; the copy restarts"

_INSERTED_BATCHES = 1
"""A table with more batches is loaded. That is faster per row, but its steps take time for all tables."""


class Copied(NamedTuple):
    """The position from which the log continues the copies, and the problems of those that failed, by OID.

    `rejected` has the materialized views among them that would fail again with the same contents.
    """

    position: int
    problems: dict[int, str]
    rejected: set[int]


def copy_tables(
    options: Options,
    targets: Sequence[tuple[Table, HiddenCopy]],
    tracker: Tracker,
    stop: threading.Event,
    *,
    keeps_slot: bool = False,
    wait_s: int | None = None,
    exporter: Link | None = None,
    partitions: Mapping[int, Collection[int]] = {},
) -> Copied:
    """Fill tables from one snapshot. ``partitions`` limits some of them, by OID, to the rows of those.

    Raises `LockedError` if a table is locked, or a transaction delays the snapshot by more than ``wait_s``.
    Given a replication connection as ``exporter``, the slot is a temporary one that lasts as long as that.

    If a session of the source waits for the copy, the unfinished tables have the problem `GAVE_WAY`. That too
    raises `LockedError` if no table is finished, or a required one is not. With an ``exporter``, all are
    required, and with `Options.stops_all`, all but the materialized views.
    """
    tables = [table for table, _ in targets]
    essential = {each.oid for each in tables if exporter is not None or not each.is_materialized}
    required = essential if options.stops_all or exporter is not None else set()
    shows_progress = options.shows_progress and sys.stderr.isatty()
    slot = quoted(options.slot) if keeps_slot else f"crescando_copy_{secrets.token_hex(8)} TEMPORARY"
    if exporter is not None:
        slot = f"{quoted(options.slot)} TEMPORARY"
    with Link(options.address, stop) as link, giving_way(options.address, link):
        with _spinner(shows_progress), replication_link(options.address, stop, exporter) as exporter:
            position = _open_snapshot(link, exporter, slot, wait_s)
            # A rewritten table looks empty to an older snapshot. The locks prevent a rewrite, and the
            # comparison finds an earlier one.
            _lock(link, [each for each in tables if not each.is_materialized])
            current = describe_again(exporter, options.publication, tables)
        changed = {each.oid for each in tables if not _is_same(current.get(each.oid), each)}
        if changed & essential:
            raise TransientError(_CHANGED)
        problems = dict.fromkeys((each.oid for each in tables), GAVE_WAY)
        rejected = set()
        try:
            with _bar(link, tables, shows_progress) as advance:
                for table, target in targets:
                    link.run("RELEASE copying; SAVEPOINT copying")
                    if table.oid in changed or (
                        table.is_materialized and not _lock_materialized(link, table)
                    ):
                        if table.oid in required:
                            raise TransientError(_CHANGED)
                        continue
                    try:
                        _fill(link, table, target, partitions.get(table.oid), tracker, advance)
                        del problems[table.oid]
                    except CrescandoError as error:
                        if table.is_materialized and is_refusal(error):
                            rejected.add(table.oid)
                        elif not _concerns_one_table(error) or (options.stops_all and table.oid in essential):
                            raise
                        problems[table.oid] = explained(error)
                        _abandon(link)
                    if table.is_materialized:
                        link.run("ROLLBACK TO copying")
        except GaveWayError:
            unfinished = {oid for oid, problem in problems.items() if problem == GAVE_WAY}
            if unfinished & required or len(problems) == len(tables):
                raise
    return Copied(position, problems, rejected)


def _concerns_one_table(error: CrescandoError) -> bool:
    return isinstance(error, FollowError | MemoryFullError) and not isinstance(error, TransientError)


def _is_same(current: Table | None, table: Table) -> bool:
    """A refresh is no reason to restart, or frequent ones would prevent any copy."""
    return current is not None and replace(current, refresh=table.refresh) == table


def _lock_materialized(link: Link, view: Table) -> bool:
    """Lock a materialized view until the savepoint is rolled back, if it has the contents of the snapshot.

    A lock for the whole copy would make that give way to each refresh.
    """
    with suppress(LockedError, SourceError):
        if link.run(f"""
            SELECT FROM {view.sql} LIMIT 0;
            SELECT FROM pg_class WHERE oid = {view.oid} AND oid = {literal(view.sql)}::regclass
                AND relfilenode = pg_relation_filenode(oid)"""):
            return True
    link.run("ROLLBACK TO copying")
    return False


def _fill(
    link: Link,
    table: Table,
    target: HiddenCopy,
    partitions: Collection[int] | None,
    tracker: Tracker,
    advance: Callable[[Table, int], None],
) -> None:
    def count(rows: pa.Table) -> None:
        tracker.copied_rows += len(rows)
        advance(table, len(rows))

    batches = _read(link, table, target.schema.columns, partitions)
    first = list(islice(batches, _INSERTED_BATCHES + 1))
    if len(first) <= _INSERTED_BATCHES:
        for rows in first:
            target.insert(rows)
            count(rows)
        return
    load, part = target.begin_load()
    try:
        for rows in chain(first, batches):
            part.write(rows, nan_is_null=False)
            count(rows)
        load.commit([part.finish()], LEASE_S)
    except BaseException:
        with suppress(CrescandoError):
            load.abort()
        raise


def _abandon(link: Link) -> None:
    """End a failed COPY, and keep the snapshot and the locks for the other tables."""
    link.cancel_copy()
    link.run("ROLLBACK TO copying")


def _open_snapshot(link: Link, exporter: Link, slot: str, wait_s: int | None) -> int:
    [[usual_timeout]] = exporter.run("SHOW lock_timeout")
    exporter.run(f"SET lock_timeout = '{wait_s or 0}s'")
    [[_, lsn, snapshot, _]] = exporter.run(f"CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput EXPORT_SNAPSHOT")
    link.run(f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {literal(snapshot)}")
    exporter.run(f"SET lock_timeout = {literal(usual_timeout)}")
    return position_of(lsn)


def _lock(link: Link, tables: Sequence[Table]) -> None:
    """Lock all tables, with their partitions and indexes, or none."""
    rows = link.run(f"SELECT oid FROM unnest({_oids(tables)}) oid WHERE has_table_privilege(oid, 'SELECT')")
    lockable = {int(oid) for [oid] in rows}
    locks = [f"LOCK {_relation(each)} IN ACCESS SHARE MODE NOWAIT" for each in tables if each.oid in lockable]
    # Only a query locks indexes, or a table on which the user has just column privileges.
    for table in tables:
        # A query of its parent would open a foreign partition, whose server may be unreachable.
        has_foreign = any(each.is_foreign for each in table.absent)
        relations = _readable_leaves(link, table) if has_foreign else [_relation(table)]
        locks += [f"SELECT FROM {each} LIMIT 0" for each in relations]
    link.run("SAVEPOINT unlocked")
    try:
        link.run_when_unlocked(";".join([*locks, "SAVEPOINT copying"]), undo="ROLLBACK TO unlocked")
    except SourceError as error:
        raise TransientError(_CHANGED) if error.sqlstate in ("42P01", "3F000") else error from None


def _oids(tables: Sequence[Table]) -> str:
    return f"ARRAY{[each.oid for each in tables]}::oid[]"


def _relation(table: Table) -> str:
    """A table that inherits from another is published by itself."""
    return table.sql if table.is_partitioned else f"ONLY {table.sql}"


def _leaves(table: Table) -> list[int]:
    return [oid for oid, file in table.files if file]


def _readable_leaves(link: Link, table: Table) -> list[str]:
    """Return what to read instead of a table that has `absent` partitions, if the source's user may."""
    if not table.absent:
        return []
    rows = link.run(f"""
        SELECT oid::regclass FROM pg_class WHERE oid = ANY (ARRAY{_leaves(table)}::oid[])
            AND has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')
            AND NOT row_security_active(oid)""")
    return [f"ONLY {table.sql}", *(name for [name] in rows)] if len(rows) == len(_leaves(table)) else []


def rows_query(
    link: Link, table: Table, outputs: str, partitions: Collection[int] | None = None, sampling: str = ""
) -> str:
    """Return the query for a table's published rows, or for those of some partitions."""
    condition, leaves = _condition(link, table, partitions), _readable_leaves(link, table)
    if table.absent and not leaves:
        condition = f"({condition}) AND ({_condition(link, table, _leaves(table))})"
    return " UNION ALL ".join(
        f"SELECT {outputs} FROM {each} {sampling} WHERE {condition}" for each in leaves or [_relation(table)]
    )


def _condition(link: Link, table: Table, partitions: Collection[int] | None) -> str:
    if partitions is not None:
        # Unlike a test of tableoid, the constraints let the source skip the other partitions.
        rows = link.run(f"""
            SELECT coalesce(pg_get_partition_constraintdef(oid), 'true')
            FROM unnest(ARRAY{sorted(partitions)}::oid[]) oid""")
        return " OR ".join(f"({constraint})" for [constraint] in rows) or "false"
    if table.filter_oid is None:
        return "true"
    [[condition]] = link.run(
        f"SELECT pg_get_expr(prqual, prrelid) FROM pg_publication_rel WHERE oid = {table.filter_oid}"
    )
    return condition


def _read(
    link: Link, table: Table, columns: Sequence[crescando.ColumnDef], partitions: Collection[int] | None
) -> Iterator[pa.Table]:
    names = [each.name for each in columns]
    lines, data = splitter(TEXT_FORMAT, names), bytearray()
    try:
        link.run(f"COPY ({rows_query(link, table, quoted_names(names), partitions)}) TO STDOUT")
        while link.is_copying:
            data += b"".join(link.receive(BLOCK_BYTES // 16))
            if len(data) >= BLOCK_BYTES or not link.is_copying:
                for block in lines.blocks(bytes(data), not link.is_copying):
                    yield pa.table(list(map(convert, columns, block.columns)), names)
                data.clear()
    except UnfitValueError as error:
        name = f"{table}.{error.column.name}"
        raise FollowError(
            f"the store cannot hold a value of column {name} ({error}); "
            f"change the value on the source, or start with --as-text {name}"
        ) from None
    except SourceError as error:
        problem = f"cannot copy table {table}: {error}"
        if any(each.is_foreign for each in table.absent):
            problem += "; if that concerns a foreign partition, GRANT the source's user SELECT on the others"
        raise FollowError(problem) from None
    except PostgresError as error:
        raise FollowError(
            f"cannot copy table {table}: {error}; publish fewer of its columns or rows"
        ) from None


def _spinner(is_wanted: bool) -> AbstractContextManager[object]:
    if not is_wanted:
        return nullcontext()
    from rich.console import Console
    from rich.live import Live
    from rich.spinner import Spinner

    spinner = Spinner("line", "waiting for the source's open transactions")
    return Live(spinner, console=Console(stderr=True), transient=True, redirect_stdout=False)


@contextmanager
def _bar(link: Link, tables: Sequence[Table], is_wanted: bool) -> Iterator[Callable[[Table, int], None]]:
    """Show the progress of a copy. The estimate needs the tables' locks, so ``link`` must hold them."""
    if not is_wanted:
        yield lambda table, n_rows: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    # A table that was never analyzed has no estimate; assume rows of 100 bytes.
    locked = [each for each in tables if not each.is_materialized]
    [[estimate]] = link.run(f"""
        SELECT coalesce(sum(CASE WHEN reltuples > 0 THEN reltuples ELSE pg_relation_size(oid) / 100 END), 0)
        FROM unnest({_oids(locked)}) root
            LEFT JOIN pg_partition_tree(root) ON isleaf JOIN pg_class ON oid = coalesce(relid, root)""")
    parts = TextColumn("{task.description}", markup=False), BarColumn(), "{task.completed:,} rows"
    with Progress(*parts, TimeRemainingColumn(), console=Console(stderr=True), redirect_stdout=False) as bar:
        task = bar.add_task("copying", total=float(estimate) or None)
        yield lambda table, n_rows: bar.update(task, advance=n_rows, description=f"copying {table}")
        bar.update(task, total=bar.tasks[0].completed, description="copied")
