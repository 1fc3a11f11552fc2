"""Copy tables from the snapshot that a new replication slot exports."""

from __future__ import annotations

import secrets
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

import pyarrow as pa

import crescando
from crescando.constraints import quoted
from crescando.errors import CrescandoError, PostgresError
from crescando.mirror import HiddenCopy
from crescando.sql.printer import quoted as literal
from crescando_postgres.copy.incoming import BLOCK_BYTES
from crescando_postgres.copy.splitting import splitter
from crescando_postgres.copy.tables import LEASE_S, quoted_names
from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.problems import FollowError, SourceError, TransientError
from crescando_postgres.follow.publication import Table, describe
from crescando_postgres.follow.source import Options, position_of
from crescando_postgres.follow.tracker import Tracker
from crescando_postgres.follow.values import TEXT_FORMAT, UnfitValueError, convert

_CHANGED = "a table was altered or truncated as its copy began; the copy restarts"


def copy_tables(
    options: Options,
    targets: Sequence[tuple[Table, HiddenCopy]],
    tracker: Tracker,
    stop: threading.Event,
    *,
    keeps_slot: bool = False,
) -> int:
    """Fill empty tables, and return the position from which the log continues them."""
    tables = [table for table, _ in targets]
    with Link(options.address, stop) as link, _bar(link, tables, options.shows_progress) as advance:
        position = _open_snapshot(link, options, tables, stop, keeps_slot)
        for table, target in targets:
            load, part = target.begin_load()
            try:
                for rows in _read(link, table, target.schema.columns):
                    part.write(rows, nan_is_null=False)
                    tracker.copied_rows += len(rows)
                    advance(table, len(rows))
                load.commit([part.finish()], LEASE_S)
            except BaseException:
                with suppress(CrescandoError):
                    load.abort()
                raise
    return position


def _open_snapshot(
    link: Link, options: Options, tables: Sequence[Table], stop: threading.Event, keeps_slot: bool
) -> int:
    slot = quoted(options.slot) if keeps_slot else f"crescando_copy_{secrets.token_hex(8)} TEMPORARY"
    with Link(options.address, stop, is_replication=True) as exporter:
        [[_, lsn, snapshot, _]] = exporter.run(
            f"CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput EXPORT_SNAPSHOT"
        )
        link.run(
            f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {literal(snapshot)}"
        )
        # A rewritten table looks empty to an older snapshot. The queries take locks that prevent a rewrite,
        # and the comparison finds an earlier one. LOCK TABLE would need more than column privileges.
        try:
            link.run("".join(f"SELECT FROM {_relation(each)} LIMIT 0;" for each in tables))
        except SourceError as error:
            raise TransientError(_CHANGED) if error.sqlstate == "42P01" else error from None
        # This connection could wait behind DDL that waits for the other, which the source cannot detect.
        exporter.run("SET lock_timeout = '2s'")
        current = describe(exporter, options.publication)
    if any(current.get(each.oid) != each for each in tables):
        raise TransientError(_CHANGED)
    return position_of(lsn)


def _relation(table: Table) -> str:
    """A table that inherits from another is published by itself."""
    return table.sql if table.is_partitioned else f"ONLY {table.sql}"


def _read(link: Link, table: Table, columns: Sequence[crescando.ColumnDef]) -> Iterator[pa.Table]:
    names = [each.name for each in columns]
    link.run(
        f"COPY (SELECT {quoted_names(names)} FROM {_relation(table)} "
        f"WHERE {table.row_filter or 'true'}) TO STDOUT"
    )
    lines, data = splitter(TEXT_FORMAT, names), bytearray()
    try:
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
    except PostgresError as error:
        raise FollowError(
            f"cannot copy table {table}: {error}; publish fewer of its columns or rows"
        ) from None


@contextmanager
def _bar(link: Link, tables: Sequence[Table], is_wanted: bool) -> Iterator[Callable[[Table, int], None]]:
    if not (is_wanted and sys.stderr.isatty()):
        yield lambda table, n_rows: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    # A table that was never analyzed has no estimate; assume rows of 100 bytes.
    [[estimate]] = link.run(f"""
        SELECT coalesce(sum(CASE WHEN reltuples > 0 THEN reltuples ELSE pg_relation_size(oid) / 100 END), 0)
        FROM unnest(ARRAY{[each.oid for each in tables]}::oid[]) root
            LEFT JOIN pg_partition_tree(root) ON isleaf JOIN pg_class ON oid = coalesce(relid, root)""")
    parts = TextColumn("{task.description}", markup=False), BarColumn(), "{task.completed:,} rows"
    with Progress(*parts, TimeRemainingColumn(), console=Console(stderr=True), redirect_stdout=False) as bar:
        task = bar.add_task("waiting for the source's open transactions", total=float(estimate) or None)
        yield lambda table, n_rows: bar.update(task, advance=n_rows, description=f"copying {table}")
        bar.update(task, total=bar.tasks[0].completed, description="copied")
