"""Loading, extracting and looking up rows with PySpark.

Entry point: `load`, `extract` and `lookup`.
Reading order: options, types, writing, reading, frames.
"""

from __future__ import annotations

from crescando.spark.frames import extract, load, update_from
from crescando.spark.lookup import lookup
from crescando.spark.session import configure
from crescando.spark.types import spark_schema, table_schema

__all__ = ["configure", "extract", "load", "lookup", "spark_schema", "table_schema", "update_from"]
