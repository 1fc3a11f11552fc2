"""The micro-batches of a change stream, read from a feed on Spark's driver.

Tasks receive their rows from the driver, so a retried task sees the same ones. After a restart,
Spark replays the last uncommitted micro-batch, and the sink may keep either the original or the
replay. The following micro-batch starts at the original's end and must be correct for both:

- With a primary key, a replay may run ahead of that end. Every key that changed since is then
  delivered again, which is harmless.
- Without one, changes are not idempotent, so a replay stops exactly at the end. That is impossible
  only if the end's token is invalid, in which case the following micro-batch is a snapshot.
"""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from crescando.client.feeds.feed import Feed
from crescando.client.feeds.subscription import ChangeBatch, is_by_stored_key
from crescando.client.table import Table
from crescando.errors import DeadlineError, SpecError, StatementError, UnknownTableError
from crescando.schema import TableSchema
from crescando.spark.arrow import arrow_schema
from crescando.spark.change_rows import change_rows, change_schema, chunks, rewound_rows
from crescando.spark.connections import connected
from crescando.spark.options import StreamOptions
from crescando.spark.predicates.predicate import Predicate
from crescando.spark.predicates.resolution import resolve_predicate
from crescando.spark.predicates.sessions import ClassicSession
from crescando.spark.reading import parse_where

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructType

WAIT_S = 0.1
"""How long a trigger waits for a change."""

DRAIN_S = 1.0
"""After collecting writes for this long, a micro-batch fixes its end, so that writers cannot prolong it."""

REFRESH_SHARE = 0.25
"""An idle stream checkpoints a new token after this share of ``retain_s``."""

REPLAY_S = 60.0
"""How long a replay waits for a batch, unless the option ``timeout_s`` is set."""


@dataclass(frozen=True, slots=True)
class Offset:
    """The end of a micro-batch. Checkpoints store these fields as JSON, so they must stay compatible.

    Attributes
    ----------
    token : str
        Resumes the feed after the micro-batch; empty before the first.
    position : int
        The position of the last delivered change or snapshot.
    content : str
        What the micro-batch held, which determines how it is replayed.
    """

    token: str = ""
    position: int = -1
    content: Literal["nothing", "changes", "snapshot"] = "nothing"


def stream_schema(options: StreamOptions) -> StructType:
    """Look up the table, and return the schema of the stream."""
    with connected(options.target, options.timeout_s) as store:
        return change_schema(store.table(options.table, timeout_s=options.timeout_s).schema, options.columns)


def stream_predicate(options: StreamOptions, session: ClassicSession | None) -> Predicate | None:
    """Resolve the option ``where``. `ChangeStream` expects the result's SQL in its place."""
    if options.where is None:
        return None
    with connected(options.target, options.timeout_s) as store:
        table = store.table(options.table, timeout_s=options.timeout_s)
        return resolve_predicate(options.where, table.schema, session)


class ChangeStream:
    """The source of one run of a query. It connects on first use, and can be pickled until then."""

    def __init__(self, options: StreamOptions, schema: StructType) -> None:
        self._options, self._schema, self._arrow = options, schema, arrow_schema(schema)
        self._resources = ExitStack()
        self._live: tuple[Table, Feed] | None = None
        self._key: tuple[str, ...] | None = None  # The primary key; None until the table was first checked.
        self._checkpointed = ""
        """A token of the checkpoint, which determines how the sink identifies rows."""
        self._by_stored_key = False
        self._end = Offset()
        """The offset of the open feed."""
        self._invalid: Offset | None = None
        """An offset that a replay found invalid. Another replica might still accept its token."""
        self._refresh_at_s = 0.0  # When an idle stream next checkpoints a token.
        self._planned: tuple[Offset, Offset, list[pa.RecordBatch]] | None = None

    def advance(self, start: Offset) -> Offset:
        """Read the micro-batch after `start` and return its end, or `start` if none is due."""
        with self._explained():
            if self._live is None or start != self._end:
                self.close()
                self._checkpointed = start.token
                after = "" if start == self._invalid else start.token
                self._live = self._resources.enter_context(self._subscribed(after))
                self._end = start
            table, feed = self._live
            batches, token = self._collect(table, feed), feed.token
        now_s = time.monotonic()
        if token is None or not (batches or (token != start.token and now_s >= self._refresh_at_s)):
            return start
        if batches:
            end = Offset(token, batches[-1].position, "snapshot" if batches[0].is_snapshot else "changes")
        else:
            end = Offset(token, start.position)
        self._planned = start, end, chunks(change_rows(batches, self._arrow))
        self._end, self._refresh_at_s = end, now_s + REFRESH_SHARE * self._options.retain_s
        return end

    def between(self, start: Offset, end: Offset) -> list[pa.RecordBatch]:
        """Return a micro-batch's rows, one record batch per task; replay it if an earlier run read it."""
        if start == end or end.content == "nothing":
            return []
        if self._planned is None or self._planned[:2] != (start, end):
            self.close()
            with self._explained():
                self._planned = start, end, chunks(self._replay(start, end))
        return self._planned[2]

    def close(self) -> None:
        """Close the feed and release the connection."""
        self._live = None
        self._resources.close()

    def _collect(self, table: Table, feed: Feed) -> list[ChangeBatch]:
        """Return either one snapshot or the available changes."""
        batches: list[ChangeBatch] = []
        bound_at_s, last = time.monotonic() + DRAIN_S, None
        while (batch := feed.poll(0.0 if batches else WAIT_S)) is not None:
            if batch.is_snapshot:
                self._check(table.schema)
                return [batch]
            batches.append(batch)
            if last is None and time.monotonic() > bound_at_s:
                last = table.select(limit=1, timeout_s=self._options.timeout_s).position
            if not self._is_by_write or (last is not None and batch.position >= last):
                break
        return batches

    def _replay(self, start: Offset, end: Offset) -> pa.Table:
        """Read a micro-batch again. A snapshot of a keyless table is rewound to `end` if possible."""
        self._checkpointed = end.token
        batches = self._history(start.token if end.content == "changes" else "", end.position)
        if batches and batches[0].is_snapshot and not self._key:
            undone = self._history(end.token, batches[0].position)
            if not (undone and undone[0].is_snapshot):
                return rewound_rows(batches[0], undone, end.position, self._arrow)
            self._invalid = end
        return change_rows(batches, self._arrow)

    def _history(self, after: str, position: int) -> list[ChangeBatch]:
        """Return the changes from a token to a past position, or one snapshot if some are unavailable.

        Unless the feed delivers write by write, the changes are one batch that extends to the present.
        """
        batches: list[ChangeBatch] = []
        timeout_s = self._options.timeout_s or REPLAY_S
        with self._subscribed(after) as (table, feed):
            deadline_s = time.monotonic() + timeout_s
            while time.monotonic() < deadline_s:
                batch = feed.poll(0.0 if batches else WAIT_S)
                if batch is None:
                    # A feed that awaits a snapshot is silent too, but its token does not advance.
                    if feed.token not in (None, batches[-1].token if batches else after):
                        return batches
                    time.sleep(WAIT_S)
                elif batch.is_snapshot:
                    self._check(table.schema)
                    return [batch]
                elif not self._is_by_write:
                    return [batch]
                elif batch.position > position:
                    return batches
                else:
                    batches.append(batch)
                    deadline_s = time.monotonic() + timeout_s
        raise DeadlineError(
            f"the stream of table {self._options.table!r} could not replay its last micro-batch within "
            f"{timeout_s:g} s: check the cluster, or raise the option timeout_s, and restart the query"
        )

    @property
    def _is_by_write(self) -> bool:
        """Whether the feed delivers one batch per write, instead of merging changes by key."""
        return self._options.keep == "all" or not self._key

    @contextmanager
    def _subscribed(self, after: str) -> Iterator[tuple[Table, Feed]]:
        options = self._options
        with connected(options.target, options.timeout_s) as store:
            table = store.table(options.table, timeout_s=options.timeout_s)
            self._by_stored_key = self._needs_stored_key(table.schema)
            self._check(table.schema)
            with table.subscribe(
                parse_where(options.where),
                keep=options.keep,
                after=after or None,
                retain_s=options.retain_s,
                by_stored_key=self._by_stored_key,
            ) as feed:
                yield table, feed

    def _needs_stored_key(self, table: TableSchema) -> bool:
        """Return whether the sink does not identify rows by the table's declared key."""
        if table.unique_key == table.primary_key:
            return False
        omits_key = not set(table.unique_key).issubset(self._schema.names)
        return omits_key or self._options.by_stored_key or is_by_stored_key(self._checkpointed)

    def _check(self, table: TableSchema) -> None:
        """Raise an error unless the table still yields the query's columns and has the same primary key."""
        current = change_schema(table, self._options.columns).simpleString()
        if current != self._schema.simpleString():
            raise SpecError(
                f"the columns of table {table.name!r} differ from those of the stream: call load() again, "
                f"without a schema, and restart the query (the stream has {self._schema.simpleString()}; "
                f"the table yields {current})"
            )
        key = table.primary_key if self._by_stored_key else table.unique_key
        if omitted := [name for name in key if name not in self._schema.names]:
            raise SpecError(
                f"a stream of table {table.name!r} identifies rows by column {omitted[0]!r}: add it to the "
                "option columns"
            )
        if self._key not in (None, key):
            raise SpecError(
                f"the primary key of table {table.name!r} changed from {self._key} to {key}: "
                "adapt the sink and restart the query"
            )
        self._key = key

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Add the fix to errors that a change of the table causes."""
        name = self._options.table
        try:
            yield
        except UnknownTableError:
            raise SpecError(
                f"table {name!r} was dropped, so its stream cannot continue: create it again and restart "
                "the query, which then begins with a snapshot"
            ) from None
        except StatementError as error:
            raise SpecError(
                f"the stream no longer fits table {name!r} ({error}): correct the options columns and where, "
                "call load() again and restart the query"
            ) from None
