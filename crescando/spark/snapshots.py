"""The snapshot of a frame, which all of its scans and tasks read, in any process.

A pin is a log entry (RB13 §5.4), so they see the rows at its log position regardless of later writes.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from crescando.catalog.names import resolve_name
from crescando.client.bulk.part_reader import keep_alive
from crescando.client.bulk.pin import LEASE_S_DEFAULT
from crescando.cluster.session.pinned_snapshot import Pinned
from crescando.errors import CrescandoError, SnapshotExpiredError, SpecError
from crescando.expressions.binder.arguments import read_template
from crescando.expressions.binder.template import Prepared
from crescando.expressions.draws import new_seed
from crescando.expressions.expression import Expr, col
from crescando.roles.protocol.pins import PinHolding, PinnedRange, PinTicket, ReleasePin
from crescando.schema import TableSchema
from crescando.spark import keeper
from crescando.spark.connections import ConnectionInfo, connected, open_connection
from crescando.spark.files import forget, once, recall
from crescando.spark.options import ReadOptions
from crescando.spark.predicates.predicate import Predicate
from crescando.spark.predicates.resolution import resolve_predicate
from crescando.spark.predicates.sessions import ClassicSession
from crescando.spark.types import check_read
from crescando.spark.views import view_of_query, with_frame_types, with_sized_numerics
from crescando.sql.clock import Clock
from crescando.types import ProcessId

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

    from crescando.cluster.session.store import Store


class Frame(NamedTuple):
    """One ``load()``, or one statement's use of a catalog table, with everything that is derived from it.

    `zone` is the session's time zone when Spark analyzed the frame, if the optimizer rule has seen that.
    """

    id: str
    options: ReadOptions
    schema: StructType
    zone: str = ""


class Snapshot(msgspec.Struct, frozen=True):
    """A pin as plain data.

    Attributes
    ----------
    schema : TableSchema
        That of the table or view, with the types that Spark reads. A query has that of a view.
    time_s, seed
        These fix ``now()`` and ``random()``.
    parallelism : int or None
        Spark's default parallelism; None unless the optimizer rule took the snapshot.
    entries : tuple of TableSchema
        What SQL needs in addition to the pinned tables: schemas, types and the view of a query.
    frames : tuple of str
        The ids of the frames that share the pin.
    where : Predicate or None
        The resolved option of a frame.
    """

    target: ConnectionInfo
    timeout_s: float | None
    schema: TableSchema
    time_s: float
    seed: int
    parallelism: int | None
    ticket: PinTicket
    ranges: dict[int, tuple[PinnedRange, ...]]
    holdings: tuple[tuple[ProcessId, PinHolding], ...]
    entries: tuple[TableSchema, ...]
    frames: tuple[str, ...] = ()
    rerun: bool = False
    where: Predicate | None = None

    @property
    def result_key(self) -> str:
        """The key in `files` of what is computed only once: a table's partitions, or a query's result."""
        return f"result-{self.seed}"

    @property
    def clock(self) -> Clock:
        return Clock(start_s=self.time_s, statement_s=self.time_s)

    @contextmanager
    def opened(self) -> Iterator[Pinned]:
        """Yield the pin on this process's connection."""
        with explained_expiry(), connected(self.target, self.timeout_s) as store:
            keep_alive(store._dispatcher, self.ticket)
            pinned = Pinned(store._dispatcher, self.ticket, self.ranges, dict(self.holdings))
            pinned._entries = self.entries
            yield pinned

    @contextmanager
    def released_on_error(self) -> Iterator[None]:
        """Release the pin if the block, which validates a read, fails."""
        try:
            yield
        except CrescandoError:
            self.release()
            raise

    def keep(self, reads: Iterable[ReadOptions]) -> None:
        """Keep the pin while the application runs, unless all of its reads have an explicit lease."""
        if any(each.lease_s is None for each in reads):
            keeper.keep(self.target, self.ticket)

    def renew(self) -> None:
        """Renew the lease if that is due. The next read reports a failure."""
        with suppress(CrescandoError), connected(self.target, self.timeout_s) as store:
            keep_alive(store._dispatcher, self.ticket)

    def release(self) -> None:
        """Release the pin without connecting or waiting, since its cluster may be gone and it has a lease."""
        if (store := open_connection(self.target)) is not None:
            with suppress(CrescandoError):
                for holder in self.ticket.holders:
                    store._dispatcher.backend.snapshots.ask(holder, ReleasePin(self.ticket.pin))

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @staticmethod
    def decode(data: bytes) -> Snapshot:
        return msgspec.msgpack.decode(data, type=Snapshot)


@contextmanager
def explained_expiry() -> Iterator[None]:
    """Add the remedy to a `SnapshotExpiredError`."""
    try:
        yield
    except SnapshotExpiredError as error:
        raise SnapshotExpiredError(
            f"{error.reason} (a DataFrame keeps its snapshot: call load() or extract() again for a "
            "new one, or REFRESH TABLE for its temporary view)"
        ) from None


def fetch_schema(options: ReadOptions) -> TableSchema:
    """Fetch the current schema of the table, view or query."""
    with connected(options.target, options.timeout_s) as store:
        return _as_read(store, options, _schema(store, options))


def _schema(store: Store[Any], options: ReadOptions) -> TableSchema:
    store.tables(timeout_s=options.timeout_s)  # This refreshes the cached catalog.
    if options.query is not None:
        return view_of_query(store, options.query)
    catalog = store._dispatcher.catalog()
    found = catalog.get(resolve_name(options.table, catalog, ignores_case=True))
    return found if found is not None and found.view else store.table(options.table).schema


def _as_read(store: Store[Any], options: ReadOptions, schema: TableSchema) -> TableSchema:
    """Return a definition with the types in which Spark reads its columns."""
    schema = with_frame_types(schema)
    # The columns of a stored view may be declared as strings in Spark's catalog.
    return schema if options.query is None else with_sized_numerics(schema, store._dispatcher.catalog())


def take_snapshot(options: ReadOptions) -> Snapshot:
    """Pin the table, or the tables that the view or query uses."""
    return take_snapshots([options], None)[0]


def take_snapshots(reads: Sequence[ReadOptions], parallelism: int | None) -> list[Snapshot]:
    """Like `take_snapshot`, with one pin for several reads of a store."""
    target, timeout_s = reads[0].target, reads[0].timeout_s
    with connected(target, timeout_s) as store:
        queries = {each: _schema(store, each) for each in reads if each.query is not None}
        if not all(each.view_sources for each in queries.values()):
            raise SpecError("option query reads no table; run it with spark.sql instead")
        names = [each.table for each in reads if each.query is None]
        names += [source.table for each in queries.values() for source in each.view_sources]
        lease_s = max(each.lease_s or LEASE_S_DEFAULT for each in reads)
        pinned = store.pin(*names, lease_s=lease_s, timeout_s=timeout_s)
        schemas = {x: _as_read(store, x, queries.get(x) or pinned.ticket.schema(x.table)) for x in reads}
    time_s = time.time()
    return [
        Snapshot(
            target=each.target,
            timeout_s=each.timeout_s,
            schema=schemas[each],
            time_s=time_s,
            seed=new_seed(),
            parallelism=parallelism,
            ticket=pinned.ticket,
            ranges={table: tuple(ranges) for table, ranges in pinned._ranges.items()},
            holdings=tuple(pinned._holdings.items()),
            entries=(*pinned._entries, queries[each]) if each in queries else pinned._entries,
            rerun=each.rerun,
        )
        for each in reads
    ]


def pin_frames(frames: Sequence[Frame], parallelism: int, session: ClassicSession) -> None:
    """Take one snapshot of each store for the frames that have none yet."""
    by_store: dict[str, list[Frame]] = {}
    for frame in frames:
        if recall(f"frame-{frame.id}") is None:
            by_store.setdefault(frame.options.target.url, []).append(frame)
    for sharing in by_store.values():
        for frame, snapshot in zip(sharing, _checked_snapshots(sharing, parallelism, session), strict=True):
            once(f"frame-{frame.id}", snapshot.encode)


def frame_snapshot(
    frame: Frame, parallelism: int | None = None, session: ClassicSession | None = None
) -> Snapshot:
    """Take a snapshot when a frame is first planned, and return the same one for every later plan."""
    return Snapshot.decode(
        once(f"frame-{frame.id}", lambda: _checked_snapshots([frame], parallelism, session)[0].encode())
    )


def _checked_snapshots(
    frames: Sequence[Frame], parallelism: int | None, session: ClassicSession | None
) -> list[Snapshot]:
    snapshots = take_snapshots([each.options for each in frames], parallelism)
    ids, checked = tuple(each.id for each in frames), []
    for frame, snapshot in zip(frames, snapshots, strict=True):
        with snapshot.released_on_error():
            check_read(frame.schema, snapshot.schema)
            where = None
            if written := frame.options.where:
                where = resolve_predicate(written, snapshot.schema, session and session.in_zone(frame.zone))
        checked.append(msgspec.structs.replace(snapshot, frames=ids, where=where))
    checked[0].keep(each.options for each in frames)
    return checked


def check_where(schema: TableSchema, where: Expr) -> None:
    """Raise `StatementError` unless the store accepts a predicate on a table or view."""
    if schema.view:
        schema = TableSchema(schema.name, schema.columns, "").with_ids(0)
    Prepared(read_template([col(schema.columns[0].name)], where), schema).request(())


def release_frame(frame_id: str) -> None:
    """Release the snapshot of a frame that the optimizer rule has seen disappear."""
    if encoded := forget(f"frame-{frame_id}"):
        snapshot = Snapshot.decode(encoded)
        forget(snapshot.result_key)
        if any(recall(f"frame-{each}") for each in snapshot.frames):
            return
        if snapshot.parallelism is not None:  # Otherwise it may have readers that the rule does not know.
            keeper.discard(snapshot.ticket.pin)
            snapshot.release()
