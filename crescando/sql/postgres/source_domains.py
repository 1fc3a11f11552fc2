"""Tracks which values have a domain on their source, since that selects among overloads."""

from collections.abc import Sequence

from crescando.sql.postgres.bound_values import Value
from crescando.sql.tree import Node

UNTRACKED = "?"
"""The `Value.domain` of a column of a local table or view, which may have been derived from a domain."""

_OF_FIRST_ARGUMENT = (
    *("first_value", "last_value", "nth_value", "any_value"),
    *("array_reverse", "array_sort", "array_sample", "array_shuffle", "trim_array"),
)


def common_domain(values: Sequence[Value]) -> str:
    """Return the domain of CASE, UNION and the like, which all inputs must have."""
    domains = {each.domain for each in values}
    if len(domains) == 1:
        return domains.pop()
    return UNTRACKED if UNTRACKED in domains and "" not in domains else ""


def derived_domain(node: Node, operands: Sequence[Value], value: Value) -> str:
    """Return the domain of a built-in operation. Most take and return the base type."""
    if node.key in ("column", "paren", "subquery", "case", "field", "cast") or "query" in node.args:
        return value.domain
    if not any(each.domain for each in operands):
        return ""
    name, arguments = node.this if node.key == "function" else node.key, operands[: len(node.expressions)]
    if name in ("coalesce", "greatest", "least"):
        return common_domain(arguments)
    if name in ("lag", "lead"):
        return common_domain(arguments[::2])
    if name in _OF_FIRST_ARGUMENT:
        return operands[0].domain
    if name in ("mode", "percentile_disc"):
        return array_of(operands[-1].domain) if value.type.is_array else operands[-1].domain
    if name in ("array", "array_agg"):
        return array_of(common_domain(arguments))
    if not value.type.is_array and (name == "subscript" or (name == "unnest" and len(operands) == 1)):
        array = operands[0].domain
        return array.removesuffix("[]") if array.endswith(("[]", UNTRACKED)) else ""
    return UNTRACKED if value.type.is_array or name == "unnest" else ""


def array_of(domain: str) -> str:
    """Return the `Value.domain` of an array, given that of its elements."""
    return domain if domain in ("", UNTRACKED) else f"{domain}[]"
