"""Decide, in the driver's Python process, what the store does for one scan.

A small result is read at once and travels in a single task, which needs no Python worker. Tasks read any
other from the store. Groups are pushed only if they turn out to be small, so their number needs no estimate.

A read that fails here is left to the tasks and to Spark. They report the error, or give a sum that overflows
the meaning that the session's settings require.
"""

from __future__ import annotations

import json
import logging
import pickle
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from crescando.client.data.answer import Answer
from crescando.client.data.arrow_stored import expanded_bytes
from crescando.errors import CrescandoError, StatementError
from crescando.spark.arrow import arrow_rows, arrow_schema
from crescando.spark.pushdown.translation import Term, Translator, UntranslatableError, shared_type
from crescando.spark.reading import source_of
from crescando.spark.selection import Fragment, Selection
from crescando.spark.snapshots import frame_snapshot, release_frame
from crescando.spark.types import column_of, spark_type

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

logger = logging.getLogger(__name__)

CARRIED_BYTES = 2 << 20
"""The size of the largest result that passes through the driver."""


class Offer(msgspec.Struct, frozen=True):
    """What Spark would leave to one scan.

    Attributes
    ----------
    source, schema
        The pickled data source of the frame, and the JSON of its schema.
    keeps_layout : bool
        Whether a sample or a generated id depends on the partition and position of each row. Those must
        then be the same in all actions, whichever columns and however many rows they need.
    finished : tuple of str
        The ids of other frames, which no longer exist.
    """

    step: Literal["filters", "groups", "rows"]
    source: bytes
    schema: str
    parallelism: int
    keeps_layout: bool
    finished: tuple[str, ...] = ()
    filters: tuple[Term, ...] = ()
    keys: tuple[Term, ...] = ()
    aggregates: tuple[Term, ...] = ()
    columns: tuple[str, ...] | None = None
    order: tuple[Term, ...] = ()
    limit: int | None = None


class PlannedScan(msgspec.Struct, frozen=True):
    """Either `rows` as an Arrow stream, or the pickled `function` and `partitions` of Python tasks."""

    schema: str
    description: str
    rows: bytes | None = None
    function: bytes = b""
    partitions: tuple[bytes, ...] = ()


class Planner:
    """The Python end of ``Planner.java``. Any thread may call it."""

    class Java:
        implements = ("java.util.function.Function",)

    def apply(self, request: str) -> str:
        """Answer an `Offer`, in JSON."""
        offer = msgspec.json.decode(request, type=Offer)
        try:
            scan = _Scan(offer)
            reply: dict[str, object] = {"frame": scan.frame_id}
            if offer.step == "filters":
                reply["accepted"] = scan.accepted_filters()
            else:
                reply["scan"] = scan.groups() if offer.step == "groups" else scan.rows()
        except CrescandoError as error:
            reply = {"error": f"crescando.errors.{type(error).__name__}: {error}"}
        for frame_id in offer.finished:
            release_frame(frame_id)
        return msgspec.json.encode(reply).decode()


class _Scan:
    def __init__(self, offer: Offer) -> None:
        from pyspark.sql.types import StructType

        self._offer, self._schema = offer, StructType.fromJson(json.loads(offer.schema))
        reader = pickle.loads(offer.source).reader(self._schema)
        self.frame_id: str = reader.frame_id
        snapshot = frame_snapshot(reader.options, self._schema, self.frame_id, offer.parallelism)
        self._source = source_of(snapshot, reader.options.where)
        self._columns = {name: column_of(snapshot.schema, name) for name in self._schema.fieldNames()}
        # A column that is read as another type, such as a number as a string, compares differently.
        comparable = [
            x.name for x in self._schema if shared_type(x.dataType.json()) is self._columns[x.name].type
        ]
        self._translator = Translator({name: self._columns[name] for name in comparable})

    def accepted_filters(self) -> list[bool]:
        filters: tuple[Fragment, ...] = ()
        accepted = []
        for term in self._offer.filters:
            try:
                extended = (*filters, self._translator.fragment(term))
                self._source.check(extended)
            except (UntranslatableError, StatementError):  # The latter if it exceeds a limit of the store.
                accepted.append(False)
            else:
                filters = extended
                accepted.append(True)
        return accepted

    def groups(self) -> PlannedScan | None:
        from pyspark.sql.types import StructType

        offer, translator = self._offer, self._translator
        try:
            keys = tuple(map(translator.key, offer.keys))
            aggregates = tuple(map(translator.aggregate, offer.aggregates))
        except UntranslatableError:
            return None
        if not (keys or aggregates) or (keys and offer.keeps_layout):
            return None
        schema = StructType()
        for index, key in enumerate(keys):
            schema.add(f"key{index}", spark_type(key.type))
        for index, each in enumerate(aggregates):
            schema.add(f"value{index}", spark_type(each.type), not each.function.startswith("count"))
        return self._carried(Selection(self._filters(), keys=keys, aggregates=aggregates), schema)

    def rows(self) -> PlannedScan:
        from pyspark import cloudpickle

        offer, schema = self._offer, self._pruned_schema()
        selection = Selection(self._filters(), tuple(self._columns[each.name].name for each in schema))
        n_carried = CARRIED_BYTES // self._source.row_bytes(selection.columns)
        if not offer.keeps_layout and offer.limit is not None and offer.limit <= n_carried:
            with suppress(UntranslatableError):
                order = tuple(map(self._translator.sort_key, offer.order))
                if first := self._carried(replace(selection, order=order, limit=offer.limit), schema):
                    return first
        n_rows = self._source.count(selection)
        is_small = not offer.keeps_layout and n_rows is not None and n_rows <= n_carried
        if is_small and (carried := self._carried(selection, schema)):
            return carried
        partitions = self._source.partitions(selection, n_rows)
        return PlannedScan(
            schema.json(),
            self._description(selection, f"Tasks: {len(partitions)}"),
            function=cloudpickle.dumps((partial(_read_task, schema), schema)),  # type: ignore[no-untyped-call]
            partitions=tuple(map(pickle.dumps, partitions)),
        )

    def _filters(self) -> tuple[Fragment, ...]:
        return tuple(map(self._translator.fragment, self._offer.filters))

    def _pruned_schema(self) -> StructType:
        from pyspark.sql.types import StructField, StructType

        fields, required = self._schema.fields, self._offer.columns
        if required is not None and not self._offer.keeps_layout:
            # Rows cannot be read without a column.
            cheapest = min(fields, key=lambda each: self._columns[each.name].type.is_textual)
            fields = [each for each in fields if each.name in required] or [cheapest]
        return StructType([StructField(each.name, each.dataType, each.nullable) for each in fields])

    def _carried(self, selection: Selection, schema: StructType) -> PlannedScan | None:
        """Read a result now; return None if it is large or fails."""
        n_rows_max = CARRIED_BYTES // (8 * len(schema))
        try:
            answer = self._source.read(
                replace(selection, limit=n_rows_max + 1) if selection.keys else selection
            )
            if len(answer) > n_rows_max or expanded_bytes(answer._columns) > CARRIED_BYTES:
                return None
            rows = _arrow_stream(answer, schema)
        except CrescandoError as error:
            logger.info("leaving a read of %s to Spark's tasks: %s", self._source.name, error)
            return None
        return PlannedScan(schema.json(), self._description(selection, f"Rows: {len(answer)}"), rows)

    def _description(self, selection: Selection, outcome: str) -> str:
        return ", ".join([self._source.name, *selection.explained(), outcome])


def _arrow_stream(answer: Answer, schema: StructType) -> bytes:
    import pyarrow as pa

    rows, sink = arrow_rows(answer._columns, arrow_schema(schema)), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_table(rows)
    return bytes(sink.getvalue())


def _read_task(schema: StructType, batches: Iterable[Any]) -> Iterator[Any]:
    """Read a partition, which Spark passes as the only value of the only batch."""
    (batch,) = batches
    yield from pickle.loads(batch.column(0)[0].as_py()).batches(arrow_schema(schema))
