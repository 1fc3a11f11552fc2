"""Adapts `ChangeStream` to the streaming source interface of Spark 4.2 and later."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any

from pyspark.sql.datasource import DataSourceStreamReader, InputPartition
from pyspark.sql.streaming.datasource import ReadLimit, SupportsTriggerAvailableNow

from crescando.spark.change_stream import ChangeStream, Offset
from crescando.spark.predicates.predicate import Predicate, check_task


class StreamReader(DataSourceStreamReader, SupportsTriggerAvailableNow):
    """A table's changes.

    This is not a ``SimpleDataSourceStreamReader``, which replays a micro-batch in a task:
    each attempt of that task could read different rows.
    """

    def __init__(self, stream: ChangeStream, where: Predicate | None) -> None:
        self.stream, self.where = stream, where
        self.is_bounded = self.is_finished = False

    def initialOffset(self) -> dict[str, Any]:  # noqa: N802  # Spark's name.
        """Return the offset before the first snapshot."""
        return asdict(Offset())

    def prepareForTriggerAvailableNow(self) -> None:  # noqa: N802
        """End the run after one new micro-batch, which reaches the table's current state."""
        self.is_bounded = True

    def latestOffset(self, start: dict[str, Any], limit: ReadLimit) -> dict[str, Any]:  # noqa: N802
        """Read the next micro-batch and return its end."""
        if self.is_finished:
            return start
        self.is_finished = self.is_bounded
        begun = Offset(**start)
        end = self.stream.advance(begun)
        # Spark compares offsets as JSON strings, in which the order of keys matters.
        return start if end == begun else asdict(end)

    def partitions(self, start: dict[str, Any], end: dict[str, Any]) -> Sequence[InputPartition]:
        """Return a micro-batch's rows as partitions."""
        batches = self.stream.between(Offset(**start), Offset(**end))
        if not batches and self.where is not None and self.where.assumes_utc:
            return [InputPartition(None)]  # Only a task can check the zone.
        return list(map(InputPartition, batches))

    def read(self, partition: InputPartition) -> Iterator[Any]:
        """Return the rows that a partition carries."""
        check_task(self.where)
        return iter([] if partition.value is None else [partition.value])

    def stop(self) -> None:
        """Close the feed."""
        self.stream.close()
