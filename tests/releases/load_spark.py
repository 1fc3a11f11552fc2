"""A Spark application that runs on the previous release: ``load_spark.py JOURNAL URL TLS ROWS``.

It appends batches of that many rows until its standard input closes. A local master repeats no failed task,
so every error fails its load.
"""

import itertools
import sys

from load_journal import Journal, until_input_ends
from pyspark.sql import SparkSession

from crescando.spark import configure


def main(path, url, tls, n_rows):
    journal, ended, n_rows = Journal(path), until_input_ends(), int(n_rows)
    builder = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
    spark = configure(builder.config("spark.driver.host", "127.0.0.1")).getOrCreate()

    def load(number):
        frame = spark.range(number * n_rows, (number + 1) * n_rows, numPartitions=2)
        frame = frame.selectExpr("id", f"{number} AS batch", "concat('row ', id % 1000) AS name")
        writer = frame.write.format("crescando").options(url=url, tls=tls, table="batches")
        writer.options(create_table=True, primary_key="id").mode("append").save()

    for number in itertools.count():
        journal.attempt("load", number, load, number)
        if ended.is_set():
            break
    spark.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
