"""The types that users define: enums and domains.

A column holds a copy of its type's definition, so a table's schema is all that a writer needs. The catalog
keeps the copies equal to the type's own entry; see `TableSchema.defined_type`.
"""

import re
from collections.abc import Mapping
from functools import lru_cache

import msgspec
from msgspec import Struct

from crescando.catalog.constraints import Check

TYPE_ENTRY = "crescando$type$"
"""Precedes a type's name in that of its catalog entry."""

DOMAIN_CHECK = "pg_domain$"
"""Begins the name of a check that a table has from a domain: ``pg_domain$POSITION$DOMAIN$CHECK``."""

VALUE = "value"
"""The column of a type's entry, to which the checks of a domain refer."""

OIDS = range(1 << 29, 1 << 30)
"""A type has an even OID, which survives a rename and a restore. The next one is that of its array."""

LABELS_MAX, LABEL_BYTES_MAX = 4_096, 63

_ARGUMENT = re.compile(r""", '(\[[0-9]{9,10},"(?:[^']|'')*+)'\)""")


class EnumType(Struct, frozen=True, array_like=True, cache_hash=True):
    """An ordered set of labels. A value is stored as its label."""

    oid: int
    name: str
    labels: tuple[str, ...]

    @property
    def argument(self) -> str:
        """The constant by which expressions pass the type to the engine's functions."""
        return _argument(self)

    @property
    def ranks(self) -> Mapping[str, int]:
        """The position of each label."""
        return _ranks(self)

    def rejection(self, label: str) -> str:
        """Return the message for a string that is not a label."""
        return f'invalid input value for enum {self.name}: "{label:.200}"'


@lru_cache(maxsize=1024)
def _argument(enum: EnumType) -> str:
    return msgspec.json.encode(enum).decode()


@lru_cache(maxsize=1024)
def _ranks(enum: EnumType) -> Mapping[str, int]:
    return {label: rank for rank, label in enumerate(enum.labels)}


@lru_cache(maxsize=64)
def enum_of(argument: str) -> EnumType | None:
    """Return the type with this `EnumType.argument`, or None if the string is not one."""
    try:
        return msgspec.json.decode(argument, type=EnumType)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None


def enums_in(sql: str) -> list[EnumType]:
    """Return the enums that a stored expression or query uses."""
    found = (enum_of(each.replace("''", "'")) for each in _ARGUMENT.findall(sql)) if "enum_" in sql else ()
    return [each for each in found if each]


class Domain(Struct, frozen=True, array_like=True):
    """The rules that a domain adds to its base type."""

    oid: int
    name: str
    default: str = ""
    nullable: bool = True
    checks: tuple[Check, ...] = ()
