"""The ``format("crescando")`` data source. Spark discovers it by the ``pyspark_`` package prefix.

These classes adapt `crescando.spark` to Spark's interfaces. Spark pickles them between
processes, so they hold options, columns and predicates, but never connections.
"""

import uuid
from collections.abc import Iterator, MutableMapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pyspark.sql.datasource import (
    DataSource,
    DataSourceArrowWriter,
    DataSourceReader,
    DataSourceStreamReader,
    InputPartition,
    WriterCommitMessage,
)
from pyspark.sql.types import StructType

from crescando.client.bulk.tickets import LoadTicket
from crescando.errors import SpecError
from crescando.spark import versions
from crescando.spark.arrow import arrow_schema
from crescando.spark.catalog import check_overwrite, declared_options, scan_options, store_options
from crescando.spark.change_stream import ChangeStream, stream_predicate, stream_schema
from crescando.spark.environment import driver_defaults
from crescando.spark.options import (
    WriteOptions,
    batch_options,
    is_stream,
    names_source,
    read_options,
    stream_options,
    write_options,
)
from crescando.spark.predicates.predicate import Predicate, check_task
from crescando.spark.pushdown.scan_rule import warn_once
from crescando.spark.selection import Selection
from crescando.spark.snapshots import Frame, fetch_schema, frame_snapshot
from crescando.spark.sources import AnyPartition, source_of
from crescando.spark.streaming import (
    EpochPart,
    abort_epoch,
    begin_stream,
    check_same_cluster,
    commit_epoch,
    stage_epoch,
)
from crescando.spark.types import columns_of, spark_schema
from crescando.spark.writing import TaskResult, abort, begin, commit, replaced_rows, stage

try:
    from pyspark.sql.datasource import DataSourceStreamArrowWriter
except ImportError:
    # Spark 4.0 lacks the class, and registers no vendor's data source if one package fails to import.
    DataSourceStreamArrowWriter = object  # type: ignore[assignment,misc]

__all__ = ["DefaultSource"]


class DefaultSource(DataSource):
    """A data source with snapshot reads, change streams and atomic writes."""

    def __init__(self, options: MutableMapping[str, str]) -> None:
        versions.require(versions.SOURCE_SINCE, "format('crescando')", "crescando.spark.load and extract")
        declared = declared_options(options)
        super().__init__(options if declared is None else declared)
        self.is_declaration = declared is not None
        # Spark creates one instance per frame and plans every query from a copy of it.
        self.frame_id = uuid.uuid4().hex
        self.defaults = driver_defaults(self.options) if names_source(self.options) else {}

    @classmethod
    def name(cls) -> str:
        """Return the name that users pass to ``format``."""
        return "crescando"

    def schema(self) -> StructType:
        """Return the schema of a read that does not specify one."""
        if is_stream(self.options) and not self.is_declaration:
            return stream_schema(stream_options(self.options, defaults=self.defaults))
        options = read_options(self.options, defaults=self.defaults)
        schema = spark_schema(fetch_schema(options), options.columns)
        if self.is_declaration:
            store_options(schema, {**self.defaults, **self.options})
        return schema

    def reader(self, schema: StructType) -> Reader:
        """Return a reader for these columns."""
        given = scan_options(schema, {**self.defaults, **self.options})
        return Reader(Frame(self.frame_id, batch_options(given), schema))

    def streamReader(self, schema: StructType) -> DataSourceStreamReader:  # noqa: N802  # Spark's name.
        """Return a reader of the table's changes."""
        if "table" not in self.options:
            raise SpecError(
                "a streaming read needs the option table, and cannot read a catalog table: use "
                "spark.readStream.format('crescando').options(...).load()"
            )
        options = stream_options(self.options, defaults=self.defaults)
        versions.require(
            versions.STREAM_READS_SINCE, f"a streaming read of table {options.table!r}", "a feed"
        )
        from pyspark_crescando.stream_reader import StreamReader

        where = Predicate.among(self.options) or stream_predicate(options, None)
        return StreamReader(ChangeStream(replace(options, where=where.sql if where else None), schema), where)

    def writer(self, schema: StructType, overwrite: bool) -> Writer:
        """Begin a load of these columns and return its writer."""
        options = self._write_options(overwrite)
        check_overwrite(options, schema)
        return Writer(*self._resolved(options, schema), schema)

    def streamWriter(self, schema: StructType, overwrite: bool) -> StreamWriter:  # noqa: N802  # Spark's name.
        """Return a stream writer; in output mode ``complete``, each epoch overwrites the table."""
        options = self._write_options(overwrite)
        if options.epoch is not None:
            raise SpecError("option epoch does not apply to a stream, whose epochs Spark numbers: omit it")
        if "url" in self.defaults:
            check_same_cluster(options)
        return StreamWriter(*self._resolved(options, schema), schema)

    def _resolved(self, options: WriteOptions, schema: StructType) -> tuple[WriteOptions, Predicate | None]:
        """Return the options with the store's form of ``replace_where``, and the resolved predicate."""
        if options.replace_where is None:
            return options, None
        replaced = Predicate.among(self.options) or replaced_rows(options, schema, None)
        return replace(options, replace_where=replaced.for_load()), replaced

    def _write_options(self, overwrite: bool) -> WriteOptions:
        if "table" not in self.options and "path" not in self.options:
            raise SpecError(
                "a write needs the option table, unless it is an INSERT into a declared table in a session "
                "with pushdown: use df.write.format('crescando').options(...).save() or "
                "INSERT INTO ... WITH (options)"
            )
        return write_options(self.options, overwrites=overwrite, defaults=self.defaults)


class Reader(DataSourceReader):
    """A read of some columns, at the position at which its frame was first planned.

    It must not implement ``pushFilters`` or any other pushdown: Spark caches one read plan per
    frame, so whatever one query pushed would also apply to the frame's other scans.
    `crescando.spark.pushdown` takes its place where it can.
    """

    def __init__(self, frame: Frame) -> None:
        self.frame = frame

    def partitions(self) -> Sequence[InputPartition]:
        """Pin the table and return one partition per task."""
        frame = self.frame
        snapshot = frame_snapshot(frame)
        warn_once("create the session with crescando.spark.configure, without Spark Connect")
        selection = Selection(columns=columns_of(snapshot.schema, frame.schema.fieldNames()))
        where = snapshot.where
        parts = source_of(snapshot, where.sql if where else None).partitions(selection)
        return [InputPartition((part, where)) for part in parts]

    def read(self, partition: InputPartition) -> Iterator[Any]:
        """Read one task's part."""
        part: AnyPartition = partition.value[0]
        check_task(partition.value[1])
        return part.batches(arrow_schema(self.frame.schema))


@dataclass
class Message(WriterCommitMessage):
    """The result of one task of a batch write."""

    staged: TaskResult


class Writer(DataSourceArrowWriter):
    """Writes a DataFrame as one atomic load."""

    def __init__(self, options: WriteOptions, replaced: Predicate | None, schema: StructType) -> None:
        self.options, self.replaced = options, replaced
        self.ticket = begin(options, schema, options.epoch).encode()

    def write(self, iterator: Iterator[Any]) -> Message:
        """Stage one task's rows."""
        check_task(self.replaced)
        options = self.options
        return Message(stage(options.target, LoadTicket.decode(self.ticket), iterator, options.timeout_s))

    def commit(self, messages: list[Any]) -> None:
        """Commit the rows of the task attempts that Spark kept."""
        commit(self.options, LoadTicket.decode(self.ticket), (each and each.staged for each in messages))

    def abort(self, messages: list[Any]) -> None:
        """Abort the load of a failed job."""
        abort(self.options, LoadTicket.decode(self.ticket))


@dataclass
class EpochMessage(WriterCommitMessage):
    """The result of one task of an epoch."""

    epoch: EpochPart


class StreamWriter(DataSourceStreamArrowWriter):
    """Writes one epoch of a stream.

    For each epoch, Spark creates one instance for the tasks and another for the commit, without indicating
    which is which. Only the former is pickled, so the load begins in `__getstate__`.
    """

    def __init__(self, options: WriteOptions, replaced: Predicate | None, schema: StructType) -> None:
        self.options, self.replaced = options, replaced
        self.write_schema = schema
        self.ticket = b""

    def __getstate__(self) -> dict[str, Any]:
        if not self.ticket:
            self.ticket = begin_stream(self.options, self.write_schema).encode()
        return self.__dict__

    def write(self, iterator: Iterator[Any]) -> EpochMessage:
        """Stage one task's rows."""
        check_task(self.replaced)
        return EpochMessage(stage_epoch(self.options, LoadTicket.decode(self.ticket), iterator))

    def commit(self, messages: list[Any], batchId: int) -> None:  # noqa: N803  # Spark's name.
        """Commit the epoch's rows, unless it was already committed."""
        commit_epoch(self.options, [each.epoch for each in messages if each is not None], batchId)

    def abort(self, messages: list[Any], batchId: int) -> None:  # noqa: N803
        """Abort the load of a failed epoch, which Spark will retry."""
        abort_epoch(self.options, [each.epoch for each in messages if each is not None])
