"""Parse a COPY statement and validate its options."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from crescando.sql.postgres import Token, tokens
from crescando_postgres.errors import PgError

ALL = ("",)
"""The column list ``*``. No column has an empty name."""

BINARY_SIGNATURE = b"PGCOPY\n\xff\r\n\0"

_BOOLEANS = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}
_STRING_OPTIONS = ("format", "delimiter", "null", "quote", "escape", "encoding")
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

    @property
    def is_binary(self) -> bool:
        """Whether the format is binary."""
        return self.format == "binary"

    def forced(self, option: str, names: Sequence[str]) -> list[bool]:
        """Return whether an option such as ``force_quote`` applies to each of the copied columns."""
        listed: tuple[str, ...] = getattr(self, option)
        for name in () if listed == ALL else listed:
            if name not in names:
                raise PgError("42P10", f'{option.upper()} column "{name}" not referenced by COPY')
        return [listed == ALL or name in listed for name in names]


def parse_copy(text: str) -> Copy:
    """Parse a COPY statement, with its options in parentheses or in the syntax of PostgreSQL 8."""
    return _Parser(text).statement()


class _Parser:
    def __init__(self, text: str) -> None:
        self._text, self._at = text, 0
        self._tokens = [*tokens(text), Token("end", "", len(text))]
        self._options: dict[str, str | tuple[str, ...] | None] = {}

    def statement(self) -> Copy:
        self._expect("copy")
        if self._accept("binary"):
            self._set("format", "binary")
        query = self._query() if self._accept("(") else ""
        table = "" if query else self._table()
        columns = self._names(")") if table and self._accept("(") else ()
        is_in = bool(table) and self._accept("from")
        if not is_in:
            self._expect("to")
        if self._accept("program") or self._tokens[self._at].kind == "string":
            raise PgError(
                "42501",
                "COPY cannot use a file or a program on the server",
                hint="Use STDIN or STDOUT. psql's \\copy command reads and writes the client's files.",
            )
        if not self._accept("stdin"):
            self._expect("stdout")
        if self._accept("using", "delimiters") or self._accept("delimiters"):
            self._set("delimiter", self._take("string"))
        self._accept("with")
        if self._accept("("):
            self._option_list()
        else:
            self._old_options()
        if is_in and self._accept("where"):
            raise PgError("0A000", "COPY FROM with WHERE is not supported", hint="Filter the input instead.")
        self._accept(";")
        self._take("end")
        return Copy(is_in, table, columns, query, **_checked(self._options, is_in))

    def _accept(self, *words: str) -> bool:
        ahead = self._tokens[self._at : self._at + len(words)]
        is_found = tuple(each.value for each in ahead if each.kind in ("word", "operator")) == words
        self._at += len(words) * is_found
        return is_found

    def _expect(self, word: str) -> None:
        if not self._accept(word):
            raise self._syntax_error()

    def _take(self, *kinds: str) -> str:
        if self._tokens[self._at].kind not in kinds:
            raise self._syntax_error()
        self._at += 1
        return self._tokens[self._at - 1].value

    def _syntax_error(self) -> PgError:
        token = self._tokens[self._at]
        near = f'or near "{token.text:.100}"' if token.kind != "end" else "end of input"
        return PgError("42601", f"syntax error at {near}", position=token.start + 1)

    def _query(self) -> str:
        start, depth = self._tokens[self._at].start, 1
        self._expect_more(")")
        while depth:
            self._expect_more(";")
            token = self._tokens[self._at]
            depth += {"(": 1, ")": -1}.get(token.value, 0) if token.kind == "operator" else 0
            self._at += 1
        return self._text[start : token.start]

    def _expect_more(self, forbidden: str) -> None:
        token = self._tokens[self._at]
        if token.kind == "end" or (token.kind, token.value) == ("operator", forbidden):
            raise self._syntax_error()

    def _table(self) -> str:
        parts = [self._take("word", "quoted")]
        while self._accept("."):
            parts.append(self._take("word", "quoted"))
        if parts[:-1] not in ([], ["public"], ["crescando", "public"]):
            hint = "COPY names a table of the schema public; for a system catalog, copy a query."
            raise PgError("42P01", f'relation "{".".join(parts)}" does not exist', hint=hint)
        return parts[-1]

    def _names(self, closing: str = "") -> tuple[str, ...]:
        names = [self._take("word", "quoted")]
        while self._accept(","):
            names.append(self._take("word", "quoted"))
        if closing:
            self._expect(closing)
        ((name, count),) = Counter(names).most_common(1)
        if count > 1:
            raise PgError("42701", f'column "{name}" specified more than once')
        return tuple(names)

    def _set(self, name: str, value: str | tuple[str, ...] | None) -> None:
        if name in self._options:
            raise PgError("42601", "conflicting or redundant options")
        if name not in (*_STRING_OPTIONS, *_COLUMN_OPTIONS, "header", "freeze"):
            raise PgError("42601", f'option "{name}" not recognized')
        if name in _STRING_OPTIONS and not isinstance(value, str):
            raise PgError("42601", f"{name} requires a parameter")
        if name in _COLUMN_OPTIONS and not isinstance(value, tuple):
            raise PgError("22023", f'argument to option "{name}" must be a list of column names')
        self._options[name] = value

    def _option_list(self) -> None:
        while True:
            name = self._take("word", "quoted")
            if self._accept("("):
                self._set(name, self._names(")"))
            elif self._accept("*"):
                self._set(name, ALL)
            elif self._tokens[self._at].kind == "operator":
                self._set(name, None)
            else:
                self._set(name, self._take("word", "quoted", "string", "number"))
            if not self._accept(","):
                return self._expect(")")

    def _old_options(self) -> None:
        while (token := self._tokens[self._at]).kind == "word" and token.value != "where":
            forced = next((name for name in _COLUMN_OPTIONS if self._accept(*name.split("_"))), None)
            if forced:
                self._set(forced, ALL if self._accept("*") else self._names())
            elif self._accept("csv") or self._accept("binary"):
                self._set("format", token.value)
            elif self._accept("header") or self._accept("freeze"):
                self._set(token.value, None)
            elif token.value in _STRING_OPTIONS[1:]:
                self._at += 1
                self._accept("as")
                self._set(token.value, self._take("string"))
            else:
                return


def _boolean(options: dict[str, Any], name: str) -> bool:
    value = options.get(name, "false")
    found = True if value is None else _BOOLEANS.get(str(value).lower())
    if found is None:
        raise PgError("42601", f"{name} requires a Boolean value")
    return found


def _checked(options: dict[str, Any], is_in: bool) -> dict[str, Any]:
    """Return the attributes of `Copy` for the options as they were written."""
    form = options.get("format", "text")
    if form not in ("text", "csv", "binary"):
        raise PgError("22023", f'COPY format "{form}" not recognized')
    if re.sub(r"[^a-z0-9]", "", options.get("encoding", "utf8").lower()) not in ("utf8", "unicode"):
        raise PgError(
            "0A000", "COPY supports only the encoding UTF8", hint="Convert the data, as with iconv."
        )
    # The store has nothing to freeze, so the option is only validated.
    _boolean(options, "freeze")
    matches_header = str(options.get("header")).lower() == "match"
    has_header, is_csv = matches_header or _boolean(options, "header"), form == "csv"
    if form == "binary" and (given := [name for name in ("delimiter", "null") if name in options]):
        raise PgError("42601", f"cannot specify {given[0].upper()} in BINARY mode")
    if form == "binary" and has_header:
        raise PgError("0A000", "cannot specify HEADER in BINARY mode")
    if matches_header and not is_in:
        raise PgError("0A000", 'cannot use "match" with HEADER in COPY TO')
    for name in ("quote", "escape", *_COLUMN_OPTIONS):
        if name in options and not is_csv:
            raise PgError("0A000", f"COPY {name.replace('_', ' ')} available only in CSV mode")
        if name in options and name in _COLUMN_OPTIONS and is_in == (name == "force_quote"):
            direction = "TO" if is_in else "FROM"
            raise PgError("0A000", f"COPY {name.replace('_', ' ')} only available using COPY {direction}")
    return {
        "format": form,
        "has_header": has_header,
        "matches_header": matches_header,
        **_characters(options, is_csv),
        **{name: options.get(name, ()) for name in _COLUMN_OPTIONS},
    }


def _characters(options: dict[str, Any], is_csv: bool) -> dict[str, bytes]:
    delimiter = options.get("delimiter", "," if is_csv else "\t").encode()
    null = options.get("null", "" if is_csv else "\\N").encode()
    quote = options.get("quote", '"').encode()
    found = {"delimiter": delimiter, "quote": quote, "escape": options.get("escape", quote.decode()).encode()}
    for name, value in found.items():
        if len(value) != 1:
            raise PgError("0A000", f"COPY {name} must be a single one-byte character")
        if value in b"\r\n":
            raise PgError("22023", f"COPY {name} cannot be newline or carriage return")
    if b"\r" in null or b"\n" in null:
        raise PgError("22023", "COPY null representation cannot use newline or carriage return")
    if not is_csv and re.match(rb"[\\.a-z0-9]", delimiter):
        raise PgError("22023", f'COPY delimiter cannot be "{delimiter.decode()}"')
    if is_csv and delimiter == quote:
        raise PgError("22023", "COPY delimiter and quote must be different")
    if delimiter in null:
        raise PgError("0A000", "COPY delimiter must not appear in the NULL specification")
    if is_csv and quote in null:
        raise PgError("0A000", "CSV quote character must not appear in the NULL specification")
    return {**found, "null": null}
