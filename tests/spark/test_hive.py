"""A session with Hive support, whose analyzer differs before Spark 4.3."""

import os
import subprocess
import sys

from tests.scale import full_only
from tests.spark.conftest import PATIENCE_S, needs_spark
from tests.spark.declared import Declared, clause

JOB = """
import sys
from crescando.spark import configure
from pyspark.sql import SparkSession

builder = SparkSession.builder.master("local[1]").config("spark.ui.enabled", "false").enableHiveSupport()
spark = configure(builder).getOrCreate()
spark.sql(f"CREATE TEMPORARY VIEW v USING crescando OPTIONS ({sys.argv[1]})")


def process(batch, _):
    batch.sparkSession.sql("INSERT INTO v WITH ('write' = 'update') VALUES (0, 9), (7, 9)")
    batch.sparkSession.sql("INSERT INTO v REPLACE WHERE day = 1 VALUES (8, 1)")


writer = spark.readStream.text("input").writeStream.foreachBatch(process)
writer.trigger(availableNow=True).start().awaitTermination()
"""


@full_only
@needs_spark(4, 1)
def test_a_micro_batch_keeps_the_options_of_its_writes(spark, store, at, tmp_path):
    table = Declared(spark, store, at)
    (tmp_path / "input").mkdir()
    (tmp_path / "input" / "line").write_text("one batch")
    command, variables = [sys.executable, "-c", JOB, clause(table.options)], {"SPARK_LOCAL_IP": "127.0.0.1"}
    subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=True, timeout=2 * PATIENCE_S)
    assert table.stored() == {0: 9, 2: 2, 3: 0, 5: 2, 8: 1}
