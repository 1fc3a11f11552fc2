"""Functions that assemble and quote strings. The binder converts arguments of other types to strings."""

import re
from collections.abc import Sequence
from functools import partial
from typing import AnyStr

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.unicode_escapes import decoded
from crescando.compute.expressions import case, string_parts
from crescando.compute.expressions.joining import constant, joined, rows_of, value_of
from crescando.compute.expressions.values import Value
from crescando.compute.functions import byte_vectors as vectors
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import aligned, constant_of, is_small, with_constants
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.schema import DataType

_define = partial(define, "formatting")

KEYWORDS = frozenset(
    """all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean
    both case cast char character check coalesce collate collation column concurrently constraint create cross
    current_catalog current_date current_role current_schema current_time current_timestamp current_user dec
    decimal default deferrable desc distinct do else end except exists extract false fetch float for foreign
    freeze from full grant greatest group grouping having ilike in initially inner inout int integer intersect
    interval into is isnull join lateral leading least left like limit localtime localtimestamp national
    natural nchar none normalize not notnull null nullif numeric offset on only or order out outer overlaps
    overlay placing position precision primary real references returning right row select session_user setof
    similar smallint some substring symmetric table tablesample then time timestamp to trailing treat trim
    true union unique user using values varchar variadic verbose when where window with xmlattributes
    xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize
    xmltable""".split()  # noqa: SIM905
)
"""The words that `quote_ident` quotes. Unlike the parser's, they can never change."""

_SPECIFIER = r"(?as)%(?:%|(?:(\d++)\$)?(-*+)(?:(\d++)|(\*)(?:(\d++)\$)?)?(.?))"
_NAME = r'(?a)[ \t\n\r\f]*+(?:"((?:[^"]|"")++)"|(?![\d$])((?:[\w$]|[^\0-\x7f])++))[ \t\n\r\f]*+(\.?)'
_INT4_MAX = (1 << 31) - 1


def check_length(length: int) -> None:
    """Raise `DataError` if a result would be longer than `STRING_LENGTH_MAX`."""
    if length > STRING_LENGTH_MAX:
        raise DataError("22003", f"a computed string can have at most {STRING_LENGTH_MAX:,} characters")


def _joined_columns(separator: Value, *parts: Value) -> Value | None:
    if is_small(separator, *parts) or not parts:
        return None
    separator, *columns = aligned(separator, *parts)
    return string_parts.separated(separator, columns)


@_define(
    "concat_ws",
    "concat_ws: text text -> text",
    accepts_null=True,
    is_variadic=True,
    size=lambda separator, *parts: separator * len(parts) + sum(parts),
    vector=_joined_columns,
    duckdb="concat_ws({all})",
)
def _joined(separator: str | None, *parts: str | None) -> str | None:
    """Joins the values that are not NULL with a separator. `concat` does so without one."""
    if separator is None:
        return None
    known = [each for each in parts if each is not None]
    check_length(sum(map(len, known)) + len(separator) * (len(known) - 1))
    return separator.join(known)


@_define(
    "quote_ident",
    "quote_ident: text -> text",
    size=lambda s: 2 * s + 2,
    vector=with_constants(partial(vectors.identifiers, keyword_bytes_max=max(map(len, KEYWORDS)))),
)
def quote_ident(name: str) -> str:
    """A name as SQL, quoted only if necessary."""
    if re.fullmatch("[a-z_][a-z0-9_]*", name) and name not in KEYWORDS:
        return name
    check_length(len(name) + name.count('"') + 2)
    return '"' + name.replace('"', '""') + '"'


_literals = with_constants(vectors.literals)


@_define("quote_literal", "quote_literal: text -> text", size=lambda s: 2 * s + 3, vector=_literals)
def _literal(value: str) -> str:
    """A value as a string literal."""
    quoted = "E" * ("\\" in value) + "'" + value.replace("'", "''").replace("\\", "\\\\") + "'"
    check_length(len(quoted))
    return quoted


@_define(
    "quote_nullable",
    "quote_nullable: text -> text",
    accepts_null=True,
    size=lambda s: 2 * s + 4,
    vector=lambda value: _literals(value) if value.valid is None else None,
)
def _nullable(value: str | None) -> str:
    """A value as a string literal, or the word `NULL`."""
    return "NULL" if value is None else _literal(value)


def _integer(string: str) -> int:
    if not (found := re.fullmatch(r"(?a)\s*+([-+]?)(?=\d)0*+(\d*+)\s*", string)):
        raise DataError("22P02", "the width of a format specifier must be an integer")
    if abs(number := int(f"{found[1]}0{found[2][:11]}")) > _INT4_MAX:
        raise DataError("22003", "a number in a format specifier is out of range")
    return number


class _Formatter:
    """Replaces the specifiers of one call in turn."""

    def __init__(self, values: Sequence[str | None], length: int) -> None:
        self._values, self._length, self._position = values, length, 0

    def _argument(self, position: str | None) -> str | None:
        self._position = _integer(position) if position else self._position + 1
        if not 1 <= self._position <= len(self._values):
            raise DataError("22023", f"format() has no argument {self._position}")
        return self._values[self._position - 1]

    def __call__(self, found: re.Match[str]) -> str:
        if found[0] == "%%":
            return "%"
        position, minus, digits, star, width_position, kind = found.groups()
        if kind not in ("s", "I", "L"):
            raise DataError(
                "22023", "a format specifier must end with s, I or L; write %% for a percent sign"
            )
        written = self._argument(width_position) if star else digits
        width, value = 0 if written is None else _integer(written), self._argument(position)
        if kind != "I":
            string = _nullable(value) if kind == "L" else value or ""
        elif value is None:
            raise DataError("22004", "NULL cannot be formatted as an identifier")
        else:
            string = quote_ident(value)
        self._length += max(len(string), abs(width)) - len(found[0])
        check_length(self._length)
        return string.ljust(abs(width)) if minus or width < 0 else string.rjust(width)


def _formatted_columns(template: Value, *values: Value) -> Value | None:
    """Compute ``format`` for a constant template whose specifiers are all ``%s``."""
    if is_small(template, *values) or not (written := constant_of(template)):
        return None
    first, *literals = written.split("%s")
    if "%" in first + "".join(literals) or not 0 < len(literals) <= len(values):
        return None
    columns, parts = aligned(template, *values)[1:], [constant(first.encode())]
    for column, literal in zip(columns, literals, strict=False):
        parts += rows_of(column), constant(literal.encode())
    if len(written) + sum(int(each.lengths.max()) for each in parts) > STRING_LENGTH_MAX:
        return None
    return value_of(joined(parts, columns[0].size), DataType.STRING)


@_define(
    "format",
    "format: text -> text",
    accepts_null=True,
    is_variadic=True,
    size=lambda template, *values: template * (1 + sum(values)),
    vector=_formatted_columns,
)
def _format(template: str | None, *values: str | None) -> str | None:
    """Inserts values for `%s`, names for `%I` and literals for `%L`, with optional positions and widths."""
    return template and re.sub(_SPECIFIER, _Formatter(values, len(template)), template)


@_define("initcap", "initcap: text -> text", can_fail=False, vector=with_constants(vectors.capitalized))
def _capitalized(string: str) -> str:
    """Each word in lower case, with an initial capital."""
    return case.capitalized(string)


@_define(
    "overlay",
    "overlay: text text int4 int4? -> text",
    "overlay: bytea bytea int4 int4? -> bytea",
    size=lambda string, new, *_: 2 * string + new,
    vector=with_constants(vectors.overlaid),
)
def _overlay[AnyStr: (bytes, str)](
    string: AnyStr, new: AnyStr, start: int, count: int | None = None
) -> AnyStr:
    """Replaces the part at a position, by default one as long as the replacement."""
    if start < 1:
        raise DataError("22011", "the position of overlay must be positive")
    if (end := start + (len(new) if count is None else count)) > _INT4_MAX:
        raise DataError("22003", "integer out of range")
    check_length(len(result := string[: start - 1] + new + string[max(end - 1, 0) :]))
    return result


@_define("parse_ident", "parse_ident: text bool? -> _text")
def _names(string: str, is_strict: bool = True) -> list[str]:
    """The parts of a qualified name. Unless it is strict, any characters after them are ignored."""
    names, at, part = [], 0, re.compile(_NAME)
    while found := part.match(string, at):
        (quoted, plain, dot), at = found.groups(), found.end()
        names.append(quoted.replace('""', '"') if quoted else re.sub("[A-Z]+", lambda x: x[0].lower(), plain))
        if not dot:
            break
    if not found or (is_strict and at < len(string)):
        raise DataError("22023", "string is not a valid identifier")
    return names


@_define(
    "unistr", "unistr: text -> text", vector=with_constants(partial(vectors.without_escapes, DataType.STRING))
)
def _unistr(string: str) -> str:
    """The string with its Unicode escapes resolved."""
    return decoded(string, has_letters=True)
