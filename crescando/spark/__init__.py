"""PySpark functions that load, extract and look up rows.

`pyspark_crescando` builds the ``format("crescando")`` data source on the same modules.
"""

from crescando.spark.declaration import declare_tables
from crescando.spark.frames import extract, load, update_from
from crescando.spark.lookup import lookup, lookup_udf
from crescando.spark.session import configure
from crescando.spark.types import spark_schema, table_schema

__all__ = [
    "configure",
    "declare_tables",
    "extract",
    "load",
    "lookup",
    "lookup_udf",
    "spark_schema",
    "table_schema",
    "update_from",
]
