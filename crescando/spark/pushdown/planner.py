"""Decide, in the driver's Python process, what the store does for one scan.

A small result is read at once and is sent with its tasks, which then need no Python worker. Tasks read any
other from the store. Groups are pushed only if they turn out to be small, so their number needs no estimate.

A read that fails here is left to the tasks and to Spark. They report the error, or give a sum that overflows
the meaning that the session's settings require.
"""

import dataclasses
import logging
import pickle
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.catalog.constraints import quoted
from crescando.client.data.answer import Answer
from crescando.client.data.arrow_stored import expanded_bytes
from crescando.errors import CrescandoError, StatementError
from crescando.schema import DataType
from crescando.spark.arrow import arrow_rows, arrow_schema
from crescando.spark.catalog import (
    check_shared,
    declaration_of,
    insert_options,
    is_written,
    replacement_options,
    scan_options,
)
from crescando.spark.change_stream import stream_predicate
from crescando.spark.environment import local_defaults
from crescando.spark.options import batch_options, names_source, stream_options, write_options
from crescando.spark.predicates.predicate import CONDITION_OPTION, RESOLVED_OPTION
from crescando.spark.predicates.sessions import ClassicSession
from crescando.spark.pushdown.requests import (
    AnyRequest,
    CheckShared,
    Insert,
    IsWritten,
    Offer,
    Pin,
    Relation,
    ReplaceTable,
    ResolveStream,
    ResolveWrite,
    parse_schema,
)
from crescando.spark.pushdown.translation import Translator, UntranslatableError, shared_type
from crescando.spark.selection import Aggregate, Fragment, Selection
from crescando.spark.snapshots import Frame, frame_snapshot, pin_frames, release_frame
from crescando.spark.sources import source_of
from crescando.spark.types import column_of, spark_type
from crescando.spark.writing import replaced_rows

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

logger = logging.getLogger(__name__)

CARRIED_BYTES = 2 << 20
"""The size of the largest result that passes through the driver."""

MEASURED_BYTES = 256 << 20
"""The size of a join's input is measured if its estimate is at most this, since Spark may broadcast it."""


_REQUESTS: msgspec.json.Decoder[AnyRequest] = msgspec.json.Decoder(AnyRequest)


class PlannedScan(msgspec.Struct, frozen=True):
    """Either `rows` in Arrow with their partitions' `sizes`, or a pickled `function` and its `partitions`."""

    schema: str
    description: str
    rows: bytes | None = None
    sizes: tuple[int, ...] = ()
    function: bytes = b""
    partitions: tuple[bytes, ...] = ()
    n_rows: int | None = None
    n_bytes: int | None = None


class Planner:
    """The Python end of ``Planner.java``. Any thread may call it."""

    class Java:
        implements = ("java.util.function.BiFunction",)

    def apply(self, encoded: str, context: Any) -> str:
        """Answer a `Request`, in JSON. The `context` is a ``Planner.Context``."""
        request = _REQUESTS.decode(encoded)
        try:
            reply = {"result": _result_of(request, context)}
        except CrescandoError as error:
            reply = {"error": f"crescando.errors.{type(error).__name__}: {error}"}
        for frame_id in request.finished:
            release_frame(frame_id)
        return msgspec.json.encode(reply).decode()


def _result_of(request: AnyRequest, context: Any) -> object:
    match request:
        case Pin():
            frames = [_frame_of(each) for each in request.relations]
            pin_frames(frames, request.parallelism, ClassicSession(context.session))
            return [each.id for each in frames]
        case CheckShared(relation=relation):
            check_shared(relation.struct_type(), relation.options)
            return None
        case Insert(relation=relation) if relation.source:
            source = pickle.loads(relation.source)
            return insert_options({**source.defaults, **source.options}, request.given)
        case Insert(relation=relation):
            return insert_options(declaration_of(relation.struct_type()), request.given)
        case ReplaceTable(relation=relation):
            return replacement_options(declaration_of(relation.struct_type()), request.given)
        case ResolveWrite():
            return _resolved_write(request, context)
        case ResolveStream():
            given = local_defaults() | request.given
            where = stream_predicate(stream_options(given), ClassicSession(context.session))
            return given if where is None else given | {RESOLVED_OPTION: where.encode()}
        case IsWritten(relation=relation):
            return is_written(_frame_of(relation).options, request.given)
    scan = _Scan(request, ClassicSession(context.session))
    if request.step == "filters":
        return scan.accepted_filters()
    return scan.groups() if request.step == "groups" else scan.rows()


def _resolved_write(request: ResolveWrite, context: Any) -> dict[str, str]:
    given = {name: value for name, value in request.given.items() if name != CONDITION_OPTION}
    if not names_source(given):
        return given  # The data source reports it.
    # A condition, like the option, confirms an overwrite.
    options = write_options({"replace_where": "true", **given}, overwrites=request.overwrites)
    options = replace(options, replace_where=options.replace_where if "replace_where" in given else None)
    session = ClassicSession(context.session)
    predicate = replaced_rows(options, parse_schema(request.schema), session, context.condition())
    return given | {"replace_where": predicate.written, RESOLVED_OPTION: predicate.encode()}


def _frame_of(relation: Relation) -> Frame:
    schema, given = relation.struct_type(), relation.options
    if relation.source:
        frame: Frame = pickle.loads(relation.source).reader(schema).frame
        return frame._replace(id=relation.id or frame.id, zone=relation.zone)
    if names_source(given):
        given = local_defaults() | given
    options = batch_options(scan_options(schema, given, is_shared=False))
    # A catalog table does not expire, and so neither does a temporary view of it.
    return Frame(relation.id, dataclasses.replace(options, lease_s=None), schema, relation.zone)


class _Scan:
    def __init__(self, offer: Offer, session: ClassicSession) -> None:
        frame = _frame_of(offer.relation)
        self._offer, self._schema = offer, frame.schema
        snapshot = frame_snapshot(frame, offer.parallelism, session)
        where = snapshot.where
        if where is not None and where.assumes_utc:  # A session without the rule has taken the snapshot.
            where.check_zone(session.zone)
        self._source = source_of(snapshot, where.sql if where else None)
        self._columns = {name: column_of(snapshot.schema, name) for name in self._schema.fieldNames()}
        # A column that is read as another type, such as a number as a string, compares differently.
        comparable = [
            x.name for x in self._schema if shared_type(x.dataType.json()) is self._columns[x.name].type
        ]
        self._translator = Translator(
            {name: self._columns[name] for name in comparable}, is_view=bool(snapshot.schema.view)
        )

    def accepted_filters(self) -> list[bool]:
        if not self._source.accepts_pushdown:
            return [False] * len(self._offer.filters)
        filters: tuple[Fragment, ...] = ()
        accepted = []
        for term in self._offer.filters:
            try:
                extended = (*filters, self._translator.fragment(term))
                self._source.check(extended)
            except UntranslatableError, StatementError:  # The latter if it exceeds a limit of the store.
                accepted.append(False)
            else:
                filters = extended
                accepted.append(True)
        return accepted

    def groups(self) -> PlannedScan | None:
        from pyspark.sql.types import StructType

        offer, translator = self._offer, self._translator
        if not (offer.allows_aggregates and self._source.accepts_pushdown):
            return None
        try:
            keys = tuple(map(translator.key, offer.keys))
            aggregates = tuple(map(translator.aggregate, offer.aggregates))
        except UntranslatableError:
            return None
        if not (keys or aggregates) or (keys and not offer.allows_reordering):
            return None
        schema = StructType()
        for index, key in enumerate(keys):
            schema.add(f"key{index}", spark_type(key.type))
        for index, each in enumerate(aggregates):
            schema.add(f"value{index}", spark_type(each.type), not each.function.startswith("count"))
        return self._carried(Selection(self._filters(), keys=keys, aggregates=aggregates), schema)

    def rows(self) -> PlannedScan:
        from pyspark import cloudpickle

        schema = self._pruned_schema()
        selection = self._selection(schema)
        row_bytes = self._source.row_bytes(selection.columns)
        n_rows = selection.limit
        if n_rows is None or n_rows * row_bytes > CARRIED_BYTES:
            n_rows = self._source.count(selection)
        is_small = n_rows is not None and n_rows * row_bytes <= CARRIED_BYTES
        if is_small and (carried := self._carried(selection, schema)):
            return carried
        partitions = self._source.partitions(selection)
        n_bytes = None if n_rows is None else n_rows * row_bytes
        if self._offer.is_joined and (n_bytes is None or n_bytes <= MEASURED_BYTES):
            n_rows, n_bytes = self._measured(selection)
        return PlannedScan(
            schema.json(),
            self._description(selection, f"Tasks: {len(partitions)}"),
            function=cloudpickle.dumps((partial(_read_task, schema), schema)),  # type: ignore[no-untyped-call]
            partitions=tuple(map(pickle.dumps, partitions)),
            n_rows=n_rows,
            n_bytes=n_bytes,
        )

    def _selection(self, schema: StructType) -> Selection:
        offer, columns = self._offer, tuple(self._columns[each.name].name for each in schema)
        selection = Selection(self._filters(), columns)
        is_allowed = self._source.accepts_pushdown and (offer.allows_reordering or not offer.order)
        if offer.limit is not None and is_allowed:
            with suppress(UntranslatableError):
                order = tuple(map(self._translator.sort_key, offer.order))
                return replace(selection, order=order, limit=offer.limit)
        return selection

    def _measured(self, selection: Selection) -> tuple[int | None, int | None]:
        """Count a result's rows and bytes. The store keeps a repeated string once, but Spark does not."""
        if not self._source.accepts_pushdown:
            answer, _ = self._source.rows(selection)
            return len(answer), expanded_bytes(answer._columns)
        totals = [Aggregate("count", None, DataType.INT64)]
        for column in self._columns.values():
            if column.name in selection.columns and column.type.is_textual:
                length = Fragment(f"length(CAST({quoted(column.name)} AS string))", {}, DataType.INT32)
                totals.append(Aggregate("sum", length, DataType.INT64))
        try:
            n_rows, *lengths = self._source.groups(
                Selection(selection.filters, aggregates=tuple(totals))
            ).rows()[0]
        except CrescandoError:  # The tasks report it, if it concerns them.
            return None, None
        return n_rows, 8 * n_rows * len(selection.columns) + int(sum(filter(None, lengths)))

    def _filters(self) -> tuple[Fragment, ...]:
        return tuple(map(self._translator.fragment, self._offer.filters))

    def _pruned_schema(self) -> StructType:
        from pyspark.sql.types import StructField, StructType

        fields, required = self._schema.fields, self._offer.columns
        if required is not None:
            # Rows cannot be read without a column.
            cheapest = min(fields, key=lambda each: self._columns[each.name].type.is_textual)
            fields = [each for each in fields if each.name in required] or [cheapest]
        return StructType([StructField(each.name, each.dataType, each.nullable) for each in fields])

    def _carried(self, selection: Selection, schema: StructType) -> PlannedScan | None:
        """Read a result now; return None if it is large or fails."""
        n_rows_max = CARRIED_BYTES // (8 * len(schema))
        try:
            if selection.columns:
                answer, sizes = self._source.rows(selection)
            else:
                limit = n_rows_max + 1 if selection.keys else None
                answer = self._source.groups(replace(selection, limit=limit))
                sizes = [len(answer)]
            if len(answer) > n_rows_max or expanded_bytes(answer._columns) > CARRIED_BYTES:
                return None
            rows = _arrow_stream(answer, schema, len(selection.keys))
        except CrescandoError as error:
            logger.info("leaving a read of %s to Spark's tasks: %s", self._source.name, error)
            return None
        return PlannedScan(
            schema.json(), self._description(selection, f"Rows: {len(answer)}"), rows, tuple(sizes)
        )

    def _description(self, selection: Selection, outcome: str) -> str:
        return ", ".join([self._source.name, *selection.explained(), outcome])


def _arrow_stream(answer: Answer, schema: StructType, n_keys: int) -> bytes:
    """Encode a result. Groups are sorted by their keys, as ``Limits.java`` sorts those of Spark."""
    import pyarrow as pa

    rows, sink = arrow_rows(answer._columns, arrow_schema(schema)), pa.BufferOutputStream()
    if n_keys:
        descending = rows.sort_by([(name, "descending") for name in rows.column_names[:n_keys]])
        rows = descending[::-1] if len(rows) else rows  # NULL comes first.
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_table(rows)
    return bytes(sink.getvalue())


def _read_task(schema: StructType, batches: Iterable[Any]) -> Iterator[Any]:
    """Read a partition, which Spark passes as the only value of the only batch."""
    (batch,) = batches
    yield from pickle.loads(batch.column(0)[0].as_py()).batches(arrow_schema(schema))
