"""``readStream.format("crescando")`` in Spark: checkpoints, replays and errors."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from pyspark.errors import PySparkException, StreamingQueryException

from crescando import Store
from crescando.cluster.embedded import Cluster
from examples import spark_stream
from tests.scale import full_only
from tests.spark.conftest import PATIENCE_S, needs_spark
from tests.spark.tables import fresh, keyed

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession


@needs_spark(4, 2)
def test_a_restart_replays_the_failed_micro_batch_and_continues(
    spark: SparkSession, store: Store[Cluster], at: dict[str, str], tmp_path: Path
) -> None:
    table = store.create_table(keyed(fresh("follow")))
    table.insert([{"id": 1, "amount": 1, "note": "a"}]).result()
    options = {**at, "table": table.name, "changes": "true", "keep": "all"}
    stream = spark.readStream.format("crescando").options(**options).load()
    assert stream.columns == ["id", "amount", "note", "_change", "_position"]
    seen: list[tuple[int, list[Any]]] = []

    def sink(changes: DataFrame, batch_id: int) -> None:
        seen.append((batch_id, [tuple(row)[:4] for row in changes.collect()]))
        if len(seen) == 2:
            raise RuntimeError("the sink failed")

    def run() -> None:
        writer = stream.writeStream.foreachBatch(sink).option("checkpointLocation", str(tmp_path))
        query = writer.trigger(availableNow=True).start()
        try:
            assert query.awaitTermination(int(PATIENCE_S))
        finally:
            query.stop()

    run()
    table.update("id = 1", set={"amount": 2}).result()
    with pytest.raises(StreamingQueryException, match="the sink failed"):
        run()
    table.delete("id = 1").result()
    run()
    assert seen == [
        (0, [(None, None, None, "snapshot"), (1, 1, "a", "upsert")]),
        (1, [(1, 2, "a", "upsert")]),
        (1, [(1, 2, "a", "upsert")]),
        (2, [(1, None, None, "remove")]),
    ]


@full_only
def test_the_option_changes_must_match_the_kind_of_read(
    spark: SparkSession, store: Store[Cluster], at: dict[str, str]
) -> None:
    options = {**at, "table": store.create_table(keyed(fresh("follow"))).name}
    with pytest.raises(PySparkException, match=r"use spark\.readStream"):
        spark.read.format("crescando").options(**options, changes=True).load().collect()
    stream = spark.readStream.format("crescando").options(**options).load()
    with pytest.raises(PySparkException, match="needs the option changes=true"):
        stream.writeStream.format("noop").trigger(availableNow=True).start().awaitTermination(int(PATIENCE_S))


@full_only
@needs_spark(4, 2)
def test_the_example_mirrors_the_table(spark: SparkSession, tmp_path: Path) -> None:
    assert spark_stream.run(spark, tmp_path, 2_000) == 0
