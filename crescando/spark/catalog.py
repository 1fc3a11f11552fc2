"""Options of tables declared with ``CREATE TABLE … USING crescando``.

Spark passes a catalog table's options to a Python data source only when it infers the schema.
Later scans receive just the catalog's copy of that schema, so the options are stored in its first
column's metadata. Ordinary metadata follows a column into frames, files and other tables, which
would then read the wrong table. The options therefore use a key that Spark treats as internal and
omits from tables created from a query and, since Spark 4.3, from every frame.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING

from crescando.errors import SpecError
from crescando.spark import versions
from crescando.spark.options import names_source

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

# One of Catalyst's INTERNAL_METADATA_KEYS. Its value is a string, which only file sources interpret.
_KEY = "__file_source_generated_metadata_col"
# Written by earlier releases, and still present in persistent metastores.
_OLD_KEY = "crescando.options"
_PREFIX = "option."
_SELECT_ROWS = ("url", "table", "query", "where")
_OF_WRITES = ("url", "tls", "client", "timeout_s", "table", "columns")


def declared_options(properties: Mapping[str, str]) -> dict[str, str] | None:
    """Return the ``OPTIONS`` clause among a new table's properties; None if this is no ``CREATE TABLE``."""
    if properties.get("provider", "").lower() != "crescando":
        return None
    return {
        name.removeprefix(_PREFIX): value for name, value in properties.items() if name.startswith(_PREFIX)
    }


def store_options(schema: StructType, options: Mapping[str, str]) -> None:
    """Record a table's options in its schema."""
    schema.fields[0].metadata = {_KEY: json.dumps(dict(options))}


def scan_options(schema: StructType, given: Mapping[str, str], *, is_shared: bool = True) -> dict[str, str]:
    """Return the options of a scan. Unless they name a table, its declaration completes them.

    Raises
    ------
    SpecError
        If no table is named, or if options select other rows than declared while Spark may apply them to
        other scans too (`is_shared`).
    """
    if names_source(given):
        # Before Spark 4.3, the key can also come from a frame's schema that was passed to load().
        declared = _stored_options(schema) if versions.installed() >= versions.SCAN_OPTIONS_SINCE else {}
        options = dict(given)
    else:
        declared = _stored_options(schema) or _old_options(schema)
        options = {**declared, **given}
    if not names_source(options):
        raise SpecError(
            "a read needs the option table. Spark does not pass on the options of a catalog table that was "
            "created with a column list, AS SELECT or saveAsTable: drop it, which keeps the stored rows, "
            "and declare it with CREATE TABLE name USING crescando OPTIONS (...)"
        )
    if is_shared and declared:
        _require_same_rows(declared, options)
    return options


def check_shared(schema: StructType, given: Mapping[str, str]) -> None:
    """Raise `SpecError` if the options of a catalog table's scan select other rows than declared."""
    if declared := _stored_options(schema) or _old_options(schema):
        _require_same_rows(declared, given if names_source(given) else {**declared, **given})


def insert_options(schema: StructType, given: Mapping[str, str]) -> dict[str, str]:
    """Return the options of a write to a catalog table, completed like those of a scan."""
    declared = {} if names_source(given) else _stored_options(schema) or _old_options(schema)
    if "query" in declared:
        raise SpecError("a catalog table with the option query cannot be written: write to one of its tables")
    return {**{name: value for name, value in declared.items() if name in _OF_WRITES}, **given}


def _require_same_rows(declared: Mapping[str, str], options: Mapping[str, str]) -> None:
    source = declared.get("table", "query")
    for name in _SELECT_ROWS:
        if options.get(name) != declared.get(name):
            raise SpecError(
                f"a scan cannot change the option {name} of the catalog table for {source!r} in "
                f"this session, which needs pushdown and Spark {versions.SCAN_OPTIONS_SINCE} to keep scans "
                "apart: use a WHERE clause, or "
                "spark.read.format('crescando').options(...).load()"
            )


def _stored_options(schema: StructType) -> dict[str, str]:
    return next((json.loads(field.metadata[_KEY]) for field in schema.fields if _KEY in field.metadata), {})


def _old_options(schema: StructType) -> dict[str, str]:
    """Return the options that an earlier release stored, unless the schema is that of a copy."""
    # Copies of a table inherit the old key, but Spark makes all of their columns nullable.
    if all(field.nullable for field in schema.fields):
        return {}
    return next((field.metadata[_OLD_KEY] for field in schema.fields if _OLD_KEY in field.metadata), {})
