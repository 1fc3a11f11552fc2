"""Parses COPY and validates its options, for the server and the command line."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from crescando.errors import PostgresError
from crescando.sql.parser.cursor import Cursor

ALL = ("",)
"""The column list ``*``. No column has an empty name."""

_BOOLEANS = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}
_OLD_STRING_OPTIONS = ("delimiter", "null", "quote", "escape", "encoding")
_STRING_OPTIONS = (*_OLD_STRING_OPTIONS, "format", "default", "on_error", "log_verbosity", "reject_limit")
_COLUMN_OPTIONS = ("force_quote", "force_not_null", "force_null")


@dataclass(frozen=True, slots=True)
class Copy:
    """A COPY statement. It has a `table`, whose `columns` are empty for all of them, or a `query`."""

    is_in: bool
    table: str = ""
    columns: tuple[str, ...] = ()
    query: str = ""
    format: str = "text"
    delimiter: bytes = b"\t"
    null: bytes = b"\\N"
    has_header: bool = False
    matches_header: bool = False
    quote: bytes = b'"'
    escape: bytes = b'"'
    force_quote: tuple[str, ...] = ()
    force_not_null: tuple[str, ...] = ()
    force_null: tuple[str, ...] = ()
    schema: str = ""
    database: str = ""
    default: bytes | None = None
    """The field that stands for its column's default."""
    skips_errors: bool = False
    """Whether ``ON_ERROR ignore`` skips the rows whose values cannot be converted."""
    reject_limit: int | None = None
    log_verbosity: str = "default"

    @property
    def is_binary(self) -> bool:
        """Whether the format is binary."""
        return self.format == "binary"

    def forced(self, option: str, names: Sequence[str]) -> list[bool]:
        """Return whether an option such as ``force_quote`` applies to each of the copied columns."""
        listed: tuple[str, ...] = getattr(self, option)
        for name in () if listed == ALL else listed:
            if name not in names:
                raise PostgresError("42P10", f'{option.upper()} column "{name}" not referenced by COPY')
        return [listed == ALL or name in listed for name in names]


def read_copy(cursor: Cursor) -> Copy:
    """Read a whole COPY statement, with its options in parentheses or in the syntax of PostgreSQL 8."""
    options: dict[str, Any] = {}
    cursor.expect("copy")
    if cursor.accept("binary"):
        options["format"] = "binary"
    query = cursor.enclosed(lambda: cursor.source(";")) if cursor.key() == "(" else ""
    table, schema, database, *_ = ([] if query else _table(cursor)) + [""] * 3
    columns = cursor.enclosed(lambda: _names(cursor)) if table and cursor.key() == "(" else ()
    is_in = (cursor.expect("from", "to") if table else cursor.expect("to")) == "from"
    if cursor.accept("program") or cursor.peek().kind == "string":
        raise PostgresError(
            "42501",
            "COPY cannot use a file or a program on the server",
            hint="Use STDIN or STDOUT. psql's \\copy command reads and writes the client's files.",
        )
    cursor.expect("stdin", "stdout")
    if cursor.accept("using delimiters", "delimiters"):
        options["delimiter"] = cursor.value_of("string")
    cursor.accept("with")
    if cursor.key() == "(":
        cursor.enclosed(lambda: cursor.listed(lambda: _add(options, *_option(cursor))))
    else:
        while option := _old_option(cursor):
            _add(options, *option)
    if is_in and cursor.accept("where"):
        raise PostgresError(
            "0A000", "COPY FROM with WHERE is not supported", hint="Filter the input instead."
        )
    cursor.finish()
    return Copy(is_in, table, columns, query, schema=schema, database=database, **_checked(options, is_in))


def _table(cursor: Cursor) -> list[str]:
    """Read a name, and return its parts from the last to the first."""
    parts = [cursor.label()]
    while len(parts) < 3 and cursor.accept("."):
        parts.insert(0, cursor.label())
    return parts


def _names(cursor: Cursor) -> tuple[str, ...]:
    names = cursor.listed(cursor.label)
    ((name, count),) = Counter(names).most_common(1)
    if count > 1:
        raise PostgresError("42701", f'column "{name}" specified more than once')
    return tuple(names)


def _add(options: dict[str, Any], name: str, value: object) -> None:
    if name in options:
        raise PostgresError("42601", "conflicting or redundant options")
    if name not in (*_STRING_OPTIONS, *_COLUMN_OPTIONS, "header", "freeze"):
        raise PostgresError("42601", f'option "{name}" not recognized')
    if name in _STRING_OPTIONS and not isinstance(value, str):
        raise PostgresError("42601", f"{name} requires a parameter")
    if name in _COLUMN_OPTIONS and not isinstance(value, tuple):
        raise PostgresError("22023", f'argument to option "{name}" must be a list of column names')
    options[name] = value


def _option(cursor: Cursor) -> tuple[str, object]:
    def folded(*kinds: str) -> str:
        return cursor.take().value.lower() if cursor.peek().kind == "word" else cursor.value_of(*kinds)

    name = folded("quoted")
    if cursor.key() == "(":
        return name, cursor.enclosed(lambda: _names(cursor))
    if cursor.accept("*"):
        return name, ALL
    if sign := cursor.accept("-", "+"):
        return name, sign + cursor.value_of("number")
    return name, None if cursor.peek().kind == "operator" else folded("quoted", "string", "number")


def _old_option(cursor: Cursor) -> tuple[str, object] | None:
    if forced := cursor.accept("force quote", "force not null", "force null"):
        return forced.replace(" ", "_"), ALL if cursor.accept("*") else _names(cursor)
    if name := cursor.accept("csv", "binary"):
        return "format", name
    if name := cursor.accept("header", "freeze"):
        return name, None
    if name := cursor.accept(*_OLD_STRING_OPTIONS):
        cursor.accept("as")
        return name, cursor.value_of("string")
    return None


def _boolean(options: dict[str, Any], name: str) -> bool:
    value = options.get(name, "false")
    found = True if value is None else _BOOLEANS.get(str(value).lower())
    if found is None:
        raise PostgresError("42601", f"{name} requires a Boolean value")
    return found


def _checked(options: dict[str, Any], is_in: bool) -> dict[str, Any]:
    """Return the attributes of `Copy` for the options as they were written."""
    form = options.get("format", "text")
    if form not in ("text", "csv", "binary"):
        raise PostgresError("22023", f'COPY format "{form}" not recognized')
    if re.sub(r"[^a-z0-9]", "", options.get("encoding", "utf8").lower()) not in ("utf8", "unicode"):
        raise PostgresError(
            "0A000", "COPY supports only the encoding UTF8", hint="Convert the data, as with iconv."
        )
    # The store has nothing to freeze, so the option is only validated.
    _boolean(options, "freeze")
    matches_header = str(options.get("header")).lower() == "match"
    has_header, is_csv = matches_header or _boolean(options, "header"), form == "csv"
    if form == "binary" and (given := [name for name in ("delimiter", "null", "default") if name in options]):
        raise PostgresError("42601", f"cannot specify {given[0].upper()} in BINARY mode")
    if form == "binary" and has_header:
        raise PostgresError("0A000", "cannot specify HEADER in BINARY mode")
    if matches_header and not is_in:
        raise PostgresError("0A000", 'cannot use "match" with HEADER in COPY TO')
    if "default" in options and not is_in:
        raise PostgresError("0A000", "COPY DEFAULT cannot be used with COPY TO")
    for name in ("quote", "escape", *_COLUMN_OPTIONS):
        if name in options and not is_csv:
            raise PostgresError("0A000", f"COPY {name.replace('_', ' ')} available only in CSV mode")
        if name in options and name in _COLUMN_OPTIONS and is_in == (name == "force_quote"):
            direction = "TO" if is_in else "FROM"
            raise PostgresError(
                "0A000", f"COPY {name.replace('_', ' ')} only available using COPY {direction}"
            )
    return {
        "format": form,
        "has_header": has_header,
        "matches_header": matches_header,
        **_characters(options, is_csv),
        **_error_handling(options, is_in),
        **{name: options.get(name, ()) for name in _COLUMN_OPTIONS},
    }


def _error_handling(options: dict[str, Any], is_in: bool) -> dict[str, Any]:
    if "on_error" in options and not is_in:
        raise PostgresError("22023", "COPY ON_ERROR cannot be used with COPY TO")
    skips_errors = _choice(options, "on_error", ("stop", "ignore")) == "ignore"
    if skips_errors and options.get("format") == "binary":
        raise PostgresError("42601", "only ON_ERROR STOP is allowed in BINARY mode")
    limit = _reject_limit(options["reject_limit"]) if "reject_limit" in options else None
    if limit and not skips_errors:
        raise PostgresError("22023", "COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE")
    verbosity = _choice(options, "log_verbosity", ("default", "verbose", "silent"))
    return {"skips_errors": skips_errors, "reject_limit": limit, "log_verbosity": verbosity}


def _choice(options: dict[str, Any], name: str, choices: tuple[str, ...]) -> str:
    """Return the value of an option that is one of `choices`, by default the first."""
    value: str = options.get(name, choices[0])
    if value.lower() not in choices:
        hint = f"Use one of: {', '.join(choices)}."
        raise PostgresError("22023", f'COPY {name.upper()} "{value:.100}" not recognized', hint=hint)
    return value.lower()


def _reject_limit(value: str) -> int:
    if not re.fullmatch(r"\s*[+-]?\d{1,100}\s*", value, re.ASCII):
        raise PostgresError("22P02", f'invalid input syntax for type bigint: "{value:.100}"')
    limit = int(value)
    if limit >= 1 << 63:
        raise PostgresError("22003", f'value "{value}" is out of range for type bigint')
    if limit <= 0:
        raise PostgresError("22023", f"REJECT_LIMIT ({limit}) must be greater than zero")
    return limit


def _characters(options: dict[str, Any], is_csv: bool) -> dict[str, bytes]:
    delimiter = options.get("delimiter", "," if is_csv else "\t").encode()
    markers = {"null": options.get("null", "" if is_csv else "\\N").encode()}
    if "default" in options:
        markers["default"] = options["default"].encode()
    quote = options.get("quote", '"').encode()
    found = {"delimiter": delimiter, "quote": quote, "escape": options.get("escape", quote.decode()).encode()}
    for name, value in found.items():
        if len(value) != 1:
            raise PostgresError("0A000", f"COPY {name} must be a single one-byte character")
        if value in b"\r\n":
            raise PostgresError("22023", f"COPY {name} cannot be newline or carriage return")
    for name, marker in markers.items():
        if b"\r" in marker or b"\n" in marker:
            raise PostgresError("22023", f"COPY {name} representation cannot use newline or carriage return")
    if not is_csv and re.match(rb"[\\.a-z0-9]", delimiter):
        raise PostgresError("22023", f'COPY delimiter cannot be "{delimiter.decode()}"')
    if is_csv and delimiter == quote:
        raise PostgresError("22023", "COPY delimiter and quote must be different")
    for name, marker in markers.items():
        place = f"the {name.upper()} specification"
        if delimiter in marker:
            raise PostgresError("0A000", f"COPY delimiter must not appear in {place}")
        if is_csv and quote in marker:
            raise PostgresError("0A000", f"CSV quote character must not appear in {place}")
    if markers["null"] == markers.get("default"):
        raise PostgresError("0A000", "NULL specification and DEFAULT specification cannot be the same")
    return found | markers
