"""Writes the calls of the store's internal functions as PostgreSQL's operators, casts and functions."""

from __future__ import annotations

import re

from crescando.constraints import quoted
from crescando.datatypes.array_literals import join_array
from crescando.engine.functions.elementwise import COMMENT
from crescando.engine.functions.registry import IMPLICIT, NAMES
from crescando.sql.lexicon import STRING
from crescando.sql.postgres.system import type_named
from crescando.user_types import enum_of
from crescando_postgres.catalog.overloads import SYMBOLS

_TOKEN = re.compile(rf'(?s){STRING}|"(?:[^"]|"")*+"|\w++\(?|.')
_LABEL = re.compile(rf'({STRING})::("(?:[^"]|"")*+")')
_INTEGER = re.compile(r"CAST\((-?\d+) AS int32\)")
_TEMPLATES = {
    "widen": "{}::numeric",
    "array_get": "({})[{}]",
    "array_slice": "({})[{}:{}]",
    "array_of_rows": "ARRAY{}",
    "array_dimension": "{}",
    "canonical": "{}",
    "array_contains": "({} @> {})",
    "array_overlaps": "({} && {})",
    "array_has": "({1} = ANY ({0}))",
    "add_micros": "({} + {} * '00:00:00.000001'::interval)",
    "add_months": "({} + {} * '1 mon'::interval)",
}
"""For the functions that the binder chooses without an overload."""


def with_public_calls(sql: str) -> str:
    """Return stored SQL with its calls rewritten. One without an equivalent stays as it is."""
    levels = [("", [list[str]()])]  # For each open parenthesis, its function and the parts of its arguments.
    for token in _TOKEN.findall(sql):
        if token.endswith("("):
            levels.append((token[:-1], [[]]))
        elif token == "," and levels[1:]:
            levels[-1][1].append([])
        else:
            if token == ")" and levels[1:]:
                name, parts = levels.pop()
                arguments = list(map("".join, parts))
                token = _call(name, [each.strip() for each in arguments]) or f"{name}({','.join(arguments)})"
            levels[-1][1][-1].append(token)
    return sql if levels[1:] else "".join(levels[0][1][0])


def _call(name: str, arguments: list[str]) -> str | None:
    if name.startswith("enum_") and (enum := enum_of(_content(arguments[-1]))):
        return _enum_call(name, ", ".join(arguments[:-1]), quoted(enum.name))
    if name == "array_of":
        if len(labels := list(filter(None, map(_LABEL.fullmatch, arguments)))) == len(arguments):
            array = join_array([_content(each[1]) for each in labels]).replace("'", "''")
            return f"'{array}'::{labels[0][2]}[]"
        return f"ARRAY[{', '.join(y[1] if (y := _INTEGER.fullmatch(x)) else x for x in arguments)}]"
    if (template := _TEMPLATES.get(name)) and template.count("{") == len(arguments):
        return template.format(*map(_operand, arguments))
    if found := _array_call(name, arguments):
        return found
    entry = NAMES.get(name)
    if entry is None or name in (*entry.postgres, *(each.name for each in entry.overloads)):
        return None
    for overload in entry.overloads:
        if len(kinds := entry.extended(overload.arguments, len(arguments))) != len(arguments):
            continue
        given = [each for each, kind in zip(arguments, kinds, strict=True) if kind not in IMPLICIT]
        if overload.name == "cast":
            return f"{_operand(given[0])}::{type_named(overload.result)}"
        if SYMBOLS.issuperset(overload.name):
            return f"({' '.join([*map(_operand, given[:-1]), overload.name, _operand(given[-1])])})"
        if overload.name.isidentifier() and overload.name != "_":
            return f"{overload.name}({', '.join(given)})"
    return None


def _array_call(name: str, arguments: list[str]) -> str | None:
    listed = ", ".join(arguments)
    if name in ("array_map", "array_any", "array_all") and COMMENT in arguments[1]:
        written = _content(arguments[1]).partition(COMMENT)[2]
        if name == "array_map":
            return f"{_operand(arguments[0])}::{written}" if written else arguments[0]
        return f"({_operand(arguments[2])} {written} {name[-3:].upper()} ({arguments[0]}))"
    if name in ("array_series", "array_decimal_series"):
        return f"ARRAY(SELECT generate_series({listed}))"
    if name == "array_cat" and arguments[2:]:
        return f"({' || '.join(arguments)})"
    if name == "first_mode" and " ORDER BY " in listed:
        return f"mode() WITHIN GROUP (ORDER BY {listed.rpartition(' ORDER BY ')[2]})"
    return None


def _enum_call(name: str, operand: str, enum: str) -> str:
    if name == "enum_range":
        return f"{name}({operand.replace('CAST(NULL AS string)', f'NULL::{enum}')})"
    if name == "enum_label" and operand in ("0", "-1"):
        return f"enum_{'first' if operand == '0' else 'last'}(NULL::{enum})"
    return f"{_operand(operand)}::{enum}" if name == "enum_value" else operand


def _content(string: str) -> str:
    return string[1:-1].replace("''", "'")


def _operand(sql: str) -> str:
    """Enclose an expression in parentheses if it has an operator outside any."""
    depth = 0
    for token in _TOKEN.findall(sql):
        depth += token.endswith("(") - (token == ")")
        if token in (" ", "-") and not depth:
            return f"({sql})"
    return sql
