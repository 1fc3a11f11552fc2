"""Options of tables declared with ``CREATE TABLE … USING crescando``.

Spark passes a catalog table's options to a Python data source only when it infers the schema.
Later scans receive just that schema, so the options are stored in its first column's metadata.
Writes never use them: a query's columns can carry the metadata of the table that it *reads*.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

_KEY = "crescando.options"
_PREFIX = "option."


def declared_options(properties: Mapping[str, str]) -> dict[str, str] | None:
    """Return the ``OPTIONS`` clause among a new table's properties; None if this is no ``CREATE TABLE``."""
    if properties.get("provider", "").lower() != "crescando":
        return None
    return {
        name.removeprefix(_PREFIX): value for name, value in properties.items() if name.startswith(_PREFIX)
    }


def store_options(schema: StructType, options: Mapping[str, str]) -> None:
    """Record a table's options in its schema."""
    schema.fields[0].metadata = {_KEY: dict(options)}


def stored_options(schema: StructType) -> dict[str, str]:
    """Return the options that `store_options` recorded; empty if there are none."""
    return next((dict(field.metadata[_KEY]) for field in schema.fields if _KEY in field.metadata), {})
