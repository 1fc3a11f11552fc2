"""Finds the settings on which an expression depends, among those that the store cannot take from a source."""

import re
from collections.abc import Iterator, Sequence

from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.types import UNKNOWN, Type
from crescando.sql.tree import Node

ASSUMED = {
    "array_nulls": "on",
    "extra_float_digits": "1",
    "intervalstyle": "postgres",
    "quote_all_identifiers": "off",
    "server_encoding": "UTF8",
    "standard_conforming_strings": "on",
    "timezone_abbreviations": "Default",
    "transform_null_equals": "off",
}
"""The values with which the store computes, whatever those of the source."""

LOCALES = ("lc_monetary", "lc_numeric", "lc_time")

_SETTABLE = (
    "array_nulls",
    "extra_float_digits",
    "intervalstyle",
    "standard_conforming_strings",
    "transform_null_equals",
)
_FIXES = {
    **{name: f"run SET {name} = {ASSUMED[name]} to accept that" for name in _SETTABLE},
    "datestyle": "use to_char, or run SET datestyle = ISO to accept that",
    "timezone_abbreviations": "write an offset or the full name of the zone",
    "search_path": "qualify the names in the functions that the view calls",
}

COUNTING_CHARACTERS = (
    *("length", "char_length", "character_length", "substr", "substring", "left", "right", "overlay"),
    *("lpad", "rpad", "position", "strpos", "reverse", "translate", "like", "ilike"),
)
"""With the encoding ``SQL_ASCII``, these take each byte for a character."""

_PRINTING = (
    *("cast", "dpipe", "concat", "concat_ws", "format", "text"),
    *("array_to_string", "quote_literal", "quote_nullable"),
)
_OF_FUNCTIONS = {
    **dict.fromkeys(("quote_ident", "format"), ("quote_all_identifiers",)),
    **dict.fromkeys(("to_char", "to_number"), LOCALES),
    **dict.fromkeys(("timezone", "make_timestamptz"), ("timezone_abbreviations",)),
    **dict.fromkeys(("octet_length", "bit_length", "md5", "ascii", "chr"), ("server_encoding",)),
}
_OF_STRINGS = {"interval": "intervalstyle", "timestamptz": "timezone_abbreviations"}
_USING_PATH = re.compile(
    r"current_schemas|format_type|to_reg\w+|has_\w+_privilege|pg_\w+_is_visible"
    r"|pg_get_(\w+def|expr|serial_sequence)|pg_(\w*relation|table|indexes)_size"
)


def setting_cause(name: str) -> str:
    """Return why a statement may not depend on a setting which the store ignores."""
    fix = _FIXES.get(name, "run this statement on the source")
    return f"the source would use another value of {name}, so the result can differ; {fix}"


def types_within(values: Sequence[Value]) -> Iterator[Type]:
    """Yield the types of values, and of their elements and fields."""
    pending = [each.type for each in values]
    for kind in pending:
        pending += (each.type for each in kind.fields or ())
        yield kind
        if kind.is_array:
            yield kind.element
    for each in values:
        yield from types_within(each.items)


def settings_used(node: Node, operands: Sequence[Value], result: Value) -> Iterator[str]:
    """Yield the settings on which a node depends whenever it is evaluated."""
    name = node.this if node.key == "function" else node.key
    yield from _OF_FUNCTIONS.get(name, ())
    is_json = node.key == "function" and result.type.name in ("json", "jsonb")
    if is_json or (name in _PRINTING and result.type.element.category == "string"):
        for kind in types_within(operands):
            if kind.is_float:
                yield "extra_float_digits"
            elif kind.name == "interval":
                yield "intervalstyle"
            elif kind.category == "time" and not is_json:
                yield "datestyle"
    elif name == "cast" and operands and operands[0].type.category == "string":
        if result.type.is_array:
            yield "array_nulls"
        if result.type.name in _OF_STRINGS:
            yield _OF_STRINGS[result.type.name]
    elif name == "current_setting" and operands[0].literal:
        yield operands[0].literal.pinned().lower()


def uses_session_path(node: Node, operands: Sequence[Value], result: Value) -> bool:
    """Return whether a node may resolve or print names when it runs, and so by the session's search path."""
    if node.key == "function" and _USING_PATH.fullmatch(node.this):
        return True
    return any(each.is_alias for each in types_within([*operands, result]))


def settings_of_syntax(node: Node, operands: Sequence[Value], result: Value) -> Iterator[str]:
    """Yield the settings on which the parsing of a node and its literals depends."""
    if node.key == "eq" and "null" in (node.this.unnest().key, node.expression.unnest().key):
        yield "transform_null_equals"
    if node.key == "string" and result.literal and result.literal.inspected(_has_backslash):
        yield "standard_conforming_strings"
    categories = {each.type.category for each in (*operands, result)}
    for written in (each.literal for each in operands if each.literal and each.type == UNKNOWN):
        if written.inspected(_has_null_element):
            yield "array_nulls"
        if not categories.isdisjoint(("interval", "time")) and written.inspected(_has_leading_minus):
            yield "intervalstyle"
        if "time" in categories and written.inspected(_may_have_zone):
            yield "timezone_abbreviations"


def _has_backslash(string: str) -> bool:
    return "\\" in string


def _has_null_element(string: str) -> bool:
    return "{" in string and "null" in string.lower()


def _has_leading_minus(string: str) -> bool:
    """In the style ``sql_standard``, it applies to all fields."""
    return string.lstrip().startswith("-")


def _may_have_zone(string: str) -> bool:
    return any(map(str.isdigit, string)) and any(each[-3:].isalpha() for each in string.split())
