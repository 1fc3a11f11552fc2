"""Options of tables declared with ``CREATE TABLE … USING crescando``.

Spark passes a catalog table's options to a Python data source only when it infers the schema.
Later scans receive just the catalog's copy of that schema, so the options are stored in its first
column's metadata. Ordinary metadata follows a column into frames, files and other tables, which
would then read the wrong table. The options therefore use a key that Spark treats as internal and
omits from tables created from a query and, since Spark 4.3, from every frame.
"""

import hashlib
import json
from collections.abc import Mapping
from typing import TYPE_CHECKING

from crescando.errors import SpecError
from crescando.spark import versions
from crescando.spark.files import once, recall
from crescando.spark.options import ReadOptions, WriteOptions, connection_options, names_source
from crescando.spark.predicates.predicate import CONDITION_OPTION

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

# One of Catalyst's INTERNAL_METADATA_KEYS. Its value is a string, which only file sources interpret.
_KEY = "__file_source_generated_metadata_col"
# Written by earlier releases, and still present in persistent metastores.
_OLD_KEY = "crescando.options"
# Names a table that is declared in part. Without pushdown, only ordinary metadata reaches a write, and only
# if Spark casts or renames a column. The application therefore also remembers its own declarations.
_PARTIAL_KEY = "crescando.part_of"
_PREFIX = "option."
_SELECT_ROWS = ("url", "table", "query", "where")
_OF_READS = ("where", "rerun", "lease_s")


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
    if "where" in options and "table" in options:
        schema.fields[0].metadata[_PARTIAL_KEY] = options["table"]
        once(_partial_file(options["table"]), lambda: True)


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
        declared = declaration_of(schema)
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
    if declared := declaration_of(schema):
        _require_same_rows(declared, given if names_source(given) else {**declared, **given})


def declaration_of(schema: StructType) -> dict[str, str]:
    """Return the options that a catalog table's schema records."""
    return _stored_options(schema) or _old_options(schema)


def insert_options(declared: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Return the options of a write through a declaration, which applies unless they name another table."""
    if names_source(given):
        options = dict(given)
    elif "query" in declared:
        raise SpecError("a declaration with the option query cannot be written: write to one of its tables")
    else:
        options = {name: value for name, value in declared.items() if name not in _OF_READS} | dict(given)
    # Every overwrite has one of these options, whether its mode or an option requests it.
    is_overwrite = not options.keys().isdisjoint(("confirm_overwrite", "replace_where", CONDITION_OPTION))
    if "where" in declared and is_overwrite and _same_name(options, declared):
        options.setdefault("replace_where", declared["where"])
        if options["replace_where"] != declared["where"]:
            options["replace_where"] = f"({declared['where']}\n) AND ({options['replace_where']}\n)"
    return options


def replacement_options(declared: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Like `insert_options`, for a write that Spark means to replace the declaration, which stays instead."""
    if declared and not _same_name({**declared, **given}, declared):
        raise SpecError(
            f"the catalog table is not declared for table {given['table']!r}: write with save(), or drop "
            "the catalog table first"
        )
    if {"table", "where"} <= declared.keys() and "replace_where" not in given:
        raise SpecError(
            f"replacing the catalog table would overwrite all of table {declared['table']!r}, not only "
            f"its rows where {declared['where']}: use insertInto or INSERT OVERWRITE"
        )
    return insert_options(declared, given)


def check_overwrite(options: WriteOptions, written: StructType) -> None:
    """Raise `SpecError` if an overwrite that the optimizer rule has not seen may mean only some rows."""
    if options.write != "overwrite" or options.replace_where or options.varying_inputs is not None:
        return
    is_marked = any(each.metadata.get(_PARTIAL_KEY) == options.table for each in written.fields)
    if is_marked or recall(_partial_file(options.table)):
        raise SpecError(
            f"table {options.table!r} is declared with the option where, which an overwrite cannot apply "
            "without pushdown: repeat it as the option replace_where, or replace all rows with "
            "crescando.spark.load"
        )


def is_written(read: ReadOptions, given: Mapping[str, str]) -> bool:
    """Return whether the options of a write name the table of a read."""
    target, _ = connection_options({name: given.get(name) for name in ("url", "tls")})
    return target.url == read.target.url and _same_name(given, {"table": read.table})


def _partial_file(table: str) -> str:
    name = table.strip().removeprefix("public.").encode()
    return f"partial-{hashlib.blake2b(name, digest_size=16).hexdigest()}"


def _same_name(first: Mapping[str, str], second: Mapping[str, str]) -> bool:
    names = {each.get("table", "").strip().removeprefix("public.") for each in (first, second)}
    return len(names) == 1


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
