"""What becomes of ``citext`` where a source does not find the operators and functions of its extension.

PostgreSQL looks those up in the search path, and otherwise casts the operands to ``text``. Sorting, grouping
and the comparison of composite values use the operator class of the type, which needs no path.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from crescando.sql.postgres import meanings
from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.types import RECORD
from crescando.sql.search_path import Name

OVERLOADED = {
    *("=", "<>", "<", "<=", ">", ">=", "~", "!~", "~~", "!~~", "nullif"),
    *("min", "max", "strpos", "replace", "split_part", "translate"),
    *("regexp_match", "regexp_matches", "regexp_replace", "regexp_split_to_array", "regexp_split_to_table"),
}
"""The operators and functions whose result differs between ``citext`` and ``text``."""


def citext_schemas(parameter_domains: Iterable[str]) -> list[str]:
    """Return the schemas that have the type, given `SourceObjects.parameter_domains`."""
    return sorted(each.schema for each in map(Name.parse, parameter_domains) if each.local == meanings.CITEXT)


def has_citext(operands: Sequence[Value]) -> bool:
    """Return whether an operand is ``citext``, or a field of one if all are row constructors."""
    if all(each.type == RECORD and not each.absence for each in operands):
        operands = [field for each in operands for field in each.items]
    return meanings.CITEXT in map(meanings.source_type, operands)


def as_text(operand: Value) -> Value:
    """Cast ``citext`` to ``text``, in a value or in the fields of a row."""
    if operand.type == RECORD:
        return replace(operand, items=tuple(map(_scalar_as_text, operand.items)))
    return _scalar_as_text(operand)


def _scalar_as_text(value: Value) -> Value:
    is_citext = meanings.source_type(value) == meanings.CITEXT
    return replace(value, meaning=meanings.typed(value.meaning)) if is_citext else value
