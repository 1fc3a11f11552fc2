"""PostgreSQL's equivalents of the operators, casts and functions of the store's dialect.

A *pattern* is an expression in which ``$1``, ``$2`` and so on are the operands, and ``$0`` is the operation
as it is written. An empty pattern means that the dialects agree.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from crescando.compute.functions.registry import IMPLICIT, NAMES
from crescando.schema import ColumnDef
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.postgres.deparse import type_name
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.system import type_named
from crescando.sql.postgres.types import BOOL, DATE, FLOAT4, INT8, UNKNOWN, Type, type_of
from crescando.sql.tree import COMPARISONS, Node

_UTC = "({} AT TIME ZONE 'utc')"
_ARITHMETIC = ("add", "sub", "mul", "div", "mod")
TESTS = (*COMPARISONS, "in", "between", "nullsafeeq", "nullsafeneq")
_CHOICES = ("coalesce", "greatest", "least", "nullif", "ifnull")
_FIELDS = ("year", "quarter", "month", "day", "doy", "dow", "isodow", "week", "isoyear", "hour", "minute")
_MEANS = re.compile("avg|stddev.*|var.*")
# fmt: off
_SAME = frozenset({
    "coalesce", "greatest", "least", "nullif", "now", "current_timestamp", "current_date", "random", "mod",
    "gen_random_uuid", "position", "cardinality", "array_cat", "array_append", "array_prepend",
    "array_to_string", "array_position", "array_remove", "array_replace", "array_length", "abs",
})
# fmt: on
_PATTERNS = {
    "ifnull": "coalesce($1, $2)",
    "if": "CASE WHEN $1 THEN $2 ELSE $3 END",
    "contains": "strpos($1, $2) > 0",
    "ends_with": "right($1, length($2)) = $2",
    "bitand": "$1 & $2",
    "bitor": "$1 | $2",
    "widen": "$1::numeric",
    "truediv": "$1::float8 / $2",
    "sqrt": "sqrt($1::float8)",
    "power": "power($1::float8, $2::float8)",
    "date_diff": "$1 - $2",
    "micros_between": "(extract(epoch FROM $1 - $2) * 1000000)::bigint",
    "array_get": "($1)[$2]",
    "array_slice": "($1)[$2:$3]",
    "array_contains": "$1 @> $2",
    "array_overlaps": "$1 && $2",
    "array_has": "$2 = ANY ($1)",
}
_SHIFTS = {
    "date_add": "+ $2 * interval '1 day'",
    "date_sub": "- $2 * interval '1 day'",
    "add_months": "+ $2 * interval '1 month'",
    "add_micros": "+ $2 * interval '1 microsecond'",
}
_AGGREGATES = {
    "total": "coalesce(sum($1::float8), 0)",
    "median": "percentile_cont(0.5) WITHIN GROUP (ORDER BY $1)",
    "quantile_cont": "percentile_cont($2) WITHIN GROUP (ORDER BY $1)",
    "quantile_disc": "percentile_disc($2) WITHIN GROUP (ORDER BY $1)",
    "any_value": "min($1)",
    "mode": "mode() WITHIN GROUP (ORDER BY $1)",
}


class NoEquivalentError(Exception):
    """PostgreSQL has no expression that is known to mean the same."""


class Operand(NamedTuple):
    """A translated operand. One that `is_wide` is a decimal that the store computes as PostgreSQL does."""

    type: Type
    node: Node
    is_literal: bool
    is_wide: bool


def conversions(node: Node, operands: Sequence[Operand]) -> list[str]:
    """Return a pattern for each operand, which converts it as the store does."""
    names, key = {each.type.name for each in operands}, node.key
    is_compared = key in TESTS or (key == "function" and node.this in _CHOICES)

    def conversion(x: Operand) -> str:
        kind = x.type
        if key in ("paren", "is", "cast", "tuple"):
            return "$1"
        if kind.name in ("bpchar", "json", "jsonb") or (kind.name == "uuid" and not is_compared):
            return "$1" if kind.is_array else "$1::text"
        if key == "dpipe" and kind.category not in ("string", "unknown", "bytea", "array"):
            return _cast(x, Type("text"))
        if (is_compared or key == "sub") and "timestamptz" in names and kind.name in ("date", "timestamp"):
            return _cast(x, Type("timestamptz"))
        if is_compared and "bool" in names and kind.is_integer:
            return _cast(x, BOOL)
        if key in _ARITHMETIC or node.name == "sum":
            if kind == FLOAT4:
                return "$1::float8"
            if key in ("add", "sub", "mul") and x is operands[0] and names <= {"int2", "int4"}:
                return "$1::bigint"
        takes_integer = (
            key == "function" and node.this in NAMES and operands[0].type.category != "number"
        ) or (key in _ARITHMETIC and "date" in names)
        return "$1::integer" if kind == INT8 and takes_integer and node.name != "add_micros" else "$1"

    return list(map(conversion, operands))


def pattern(node: Node, operands: Sequence[Operand]) -> str:
    """Return the pattern of an operation, after `conversions`."""
    names = [each.type.name for each in operands]
    if node.key == "cast":
        return _cast(operands[0], type_of(ColumnDef("", node.args["to"].value)))
    if node.key == "function":
        return _aggregate(node, operands) if node.this in SIGNATURES else _call(node.this, operands)
    if node.key == "div" and "numeric" in names and not any(each.is_wide for each in operands):
        return "$0::float8"
    kinds = {("integer" if x.type.is_integer else x.type.name, x.is_literal) for x in operands}
    if node.key in _ARITHMETIC and kinds == {("integer", False), ("numeric", True)}:
        return "$0::float8"
    if node.key in ("add", "sub") and "interval" in names and names[0] != names[1]:
        at = names.index("interval")
        shifted = f"{{}} {'+' if node.key == 'add' else '-'} ${at + 1}"
        return _in_own_type(
            shifted, operands[1 - at].type, f"${2 - at}", has_time=_has_time(operands[at].node)
        )
    return ""


def assignment(value: Operand, kind: Type) -> str:
    """Return the pattern of a default for a column."""
    source = value.type
    if value.node.name in ("now", "current_timestamp") and kind.category == "string":
        return f"to_char({_UTC.format('$1')}, 'YYYY-MM-DD HH24:MI:SS')"
    is_implied = source.category in (kind.category, "time") and source.is_integer >= kind.is_integer
    return "$1" if source == UNKNOWN or is_implied else _cast(value, kind.base)


def output(kind: Type, wanted: Type) -> str:
    """Return the pattern that gives an output the type of its column in a view."""
    return "$1" if wanted.enum or kind.category == wanted.category == "string" else f"$1::{type_name(wanted)}"


def _cast(value: Operand, kind: Type) -> str:
    source, node = value.type, value.node
    if kind.enum:
        raise NoEquivalentError
    cast = f"::{type_name(kind)}"
    if kind == BOOL and source.is_integer:
        return str(int(node.value) != 0) if node.key == "number" else "$1 <> 0"
    if kind.is_integer and source == BOOL:
        return f"$1::integer{cast}"
    if kind.is_integer and source.category == "number" and not source.is_integer:
        return f"$1{cast}" if node.name == "round" and not node.expressions[1:] else f"trunc($1){cast}"
    if source.name == "timestamptz" != kind.name:
        local = _UTC.format("$1") + cast * (kind.name != "timestamp")
        return f"{local} || '+00'" if kind.category == "string" else local
    if kind.name == "timestamptz" and source.name in ("date", "timestamp"):
        return _UTC.format("$1::timestamp" if source == DATE else "$1")
    return f"$1{cast}"


def _has_time(interval: Node) -> bool:
    """Return whether an interval makes a timestamp of a date."""
    strings = " ".join(each.value for each in interval.walk() if each.key == "string")
    return not strings or bool(re.search("(?i)hour|min|sec|:", strings))


def _in_own_type(form: str, kind: Type, operand: str, *, has_time: bool = False) -> str:
    """Apply a function of timestamps in UTC, and convert its result back."""
    if kind.name == "timestamptz":
        return _UTC.format(f"({form.format(_UTC.format(operand))})")
    if kind == DATE:
        return f"({form.format(operand + '::timestamp')})" + "::date" * (not has_time)
    return form.format(operand)


def _field(name: str, kind: Type, operand: str) -> str:
    name = (NAMES[name].operator if name in NAMES else name).removeprefix("extract_")
    if name not in (*_FIELDS, "second", "epoch"):
        raise NoEquivalentError
    field = f"extract({name} FROM {_UTC.format(operand) if kind.name == 'timestamptz' else operand})"
    return {"epoch": field, "second": f"floor({field})::bigint"}.get(name, f"{field}::bigint")


def _aggregate(node: Node, operands: Sequence[Operand]) -> str:
    name = node.this
    if name in ("string_agg", "group_concat"):
        node.args.update(this="string_agg", expressions=[*node.expressions, Node("string", -1, ",")][:2])
    elif name == "count" and not operands:
        node.args["expressions"] = [Node("star")]
    elif name in _AGGREGATES and not any(
        map(node.args.get, ("over", "filter", "distinct", "order", "within"))
    ):
        return _AGGREGATES[name]
    elif name == "sum" and operands[0].type == INT8:
        return "$0::bigint"
    elif _MEANS.fullmatch(name) and operands[0].type.category == "number":
        return "" if operands[0].type.is_float or (name == "avg" and operands[0].is_wide) else "$0::float8"
    return ""


def _call(name: str, operands: Sequence[Operand]) -> str:
    entry = NAMES.get(name)
    own, parameters = entry.operator if entry else name, [f"${n + 1}" for n in range(len(operands))]
    if name in _SAME or own in _PATTERNS:
        return _PATTERNS.get(own, "")
    if found := operands and (_of_time(own, operands) or _rounding(own, operands)):
        return found
    if own == "concat":
        return " || ".join(
            f"({_cast(x, Type('text')).replace('$1', y)})" for x, y in zip(operands, parameters, strict=True)
        )
    if own == "array_of":
        return f"ARRAY[{', '.join(parameters)}]"
    if entry is None:
        raise NoEquivalentError
    parameters = [
        x + "::float8" * (y.type.name == "numeric" and entry.signatures[0].arguments[0].is_float)
        for x, y in zip(parameters, operands, strict=True)
    ]
    if entry.postgres:
        return f"{name if name in entry.postgres else entry.postgres[0]}({', '.join(parameters)})"
    for each in entry.overloads:  # Those with implicit arguments would use the session's zone.
        if each.name == "_" or any(x in IMPLICIT for x in each.arguments):
            continue
        if each.name == "cast":
            return f"$1::{type_name(type_named(each.result))}"
        kinds = entry.extended(each.arguments, len(parameters))
        if len(kinds) == len(parameters) and all(map(_fits, operands, map(type_named, kinds))):
            typed = [f"{x}::{type_name(type_named(y))}" for x, y in zip(parameters, kinds, strict=True)]
            if each.name.isidentifier():
                return f'"{each.name}"({", ".join(typed)})'
            return " ".join([*typed[:-1], each.name, typed[-1]])
    raise NoEquivalentError


def _fits(operand: Operand, kind: Type) -> bool:
    """Return whether an overload takes an operand. The store's dialect sees JSON and UUIDs as strings."""
    if operand.type == UNKNOWN or operand.type.is_stored_as_string:
        return kind.is_stored_as_string
    return is_implicit(operand.type, kind)


def _of_time(name: str, operands: Sequence[Operand]) -> str:
    first, last = operands[0], operands[-1]
    if name == "interval":
        if not operands[1:]:
            return "$1::interval"
        unit = last.node.value.lower()
        one = "3 months" if unit.startswith("quarter") else f"1 {unit}"
        return f"$1::float8 * interval '{one}'" if unit.isalpha() else ""
    if name in _SHIFTS:
        is_interval = last.type.name == "interval"
        shift = _SHIFTS[name][:4] if is_interval else _SHIFTS[name]
        has_time = _has_time(last.node) if is_interval else name == "add_micros"
        return _in_own_type(f"{{}} {shift}", first.type, "$1", has_time=has_time)
    if name == "date_trunc":
        return _in_own_type("date_trunc($1, {})", last.type, "$2")
    if name in ("extract", "date_part"):
        return _field(str(first.node.value).lower(), last.type, "$2")
    if name.startswith("extract_"):
        return _field(name, first.type, "$1")
    return _cast(first, DATE) if name == "date" else ""


def _rounding(name: str, operands: Sequence[Operand]) -> str:
    if name not in ("round", "trunc", "floor", "ceil", "sign"):
        return ""
    kind, places = operands[0].type, ", $2::integer" * bool(operands[1:])
    if kind.is_integer:
        return f"{name}($1::numeric{places})::bigint"
    if not kind.is_float or not (places or name == "round"):
        return "$0"
    if not places:  # PostgreSQL rounds a float's ties to even.
        return "trunc(2 * $1) - trunc($1)"
    # The store truncates a float as it prints, and rounds its binary value. A cast keeps only 15 digits.
    binary = f"trunc($1)::text::numeric + (($1 - trunc($1)) * 2 ^ 62)::bigint / {2**62}::numeric(43,24)"
    return f"{name}({binary if name == 'round' else '$1::text::numeric'}{places})::float8"
