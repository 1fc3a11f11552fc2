"""Strings and bytes, and the SQL types that a string column can be declared with."""

import re
from typing import NamedTuple

from crescando.catalog.datatypes.registry import Descriptor, PostgresType, register

_STRING_TYPE = re.compile(
    r"(uuid|jsonb?)|(?:(n?varchar|n?char(?:acter)? varying)|n?char(?:acter)?|bpchar) ?(?:\( ?(\d{1,10}) ?\))?"
)


class StringType(NamedTuple):
    """A string column's SQL type: text, varchar, bpchar, uuid, json or jsonb, and its length or 0."""

    name: str = "text"
    length: int = 0

    @staticmethod
    def of(declared: str, max_length: int) -> StringType:
        """Return the type of a column with these fields of `ColumnDef`."""
        found = _STRING_TYPE.fullmatch(declared.lower())
        if found and not found[1]:
            return StringType("varchar" if found[2] else "bpchar", max_length or int(found[3] or 0))
        return StringType("varchar", max_length) if max_length else StringType(found[1] if found else "text")

    def __str__(self) -> str:
        name = "char" if self.name == "bpchar" else self.name
        return f"{name}({self.length})" if self.length else name


_STRINGS = [
    PostgresType("text", 25, 1009, -1, "string", "text"),
    PostgresType("varchar", 1043, 1015, -1, "string", "character varying"),
    PostgresType("bpchar", 1042, 1014, -1, "string", "character", "char character nchar"),
    PostgresType("uuid", 2950, 2951, 16, "uuid", "uuid"),
    PostgresType("json", 114, 199, -1, "json", "json"),
    PostgresType("jsonb", 3802, 3807, -1, "json", "jsonb"),
]

# fmt: off
register(
    Descriptor(
        "string", str, "int32", "1", _STRINGS,
        arrow=lambda pa: pa.string(), duckdb="VARCHAR", spark="StringType",
        spellings="text varchar char character bpchar nchar nvarchar ntext clob uuid mediumtext longtext",
    ),
    Descriptor(
        "bytes", bytes, "int32", b"1", [PostgresType("bytea", 17, 1001, -1, "bytea", "bytea")],
        arrow=lambda pa: pa.binary(), duckdb="BLOB", spark="BinaryType",
        spellings="blob bytea binary varbinary mediumblob longblob",
    ),
)
# fmt: on
