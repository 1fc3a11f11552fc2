"""Translate the column types of a SQLite dump, so that each column holds its values exactly.

In SQLite a declared type only selects an *affinity*, and any column can hold any value. A column therefore
gets the first type that holds all its values, among those that its declaration suggests and then `_GENERAL`.
For example, ``NUMERIC(6,2)`` stays as it is if it holds 0.99, but becomes ``VARDECIMAL`` if it also holds
0.125, and ``DATETIME`` becomes ``BIGINT`` if it holds Unix times.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import pairwise

from crescando.cli.sqlite_values import NAME, Insert, Value, as_number, folded, literal, read_insert
from crescando.common.dates import dt
from crescando.errors import CrescandoError, StatementError
from crescando.schema import DataType
from crescando.sql.constant import parse_datetime
from crescando.sql.lexer import Scanner
from crescando.sql.lexicon import OPAQUE, STRING
from crescando.sql.parser import quote_name
from crescando.sql.tokens import Token, TokenCursor
from crescando.sql.type_names import read_type

_Test = Callable[[Value], bool]

_SUSPEND = re.compile(r"(?i)pragma\s+foreign_keys\s*=\s*(?:off|false|no|0)")
_CREATE = re.compile(rf"(?i)create\s+table\s+(?:if\s+not\s+exists\s+)?({NAME})\s*\(")
_DEFINITION = re.compile(r"(?i)create\s+(?:table|view)\b")
_DIALECT = re.compile(
    rf"(?i)(?P<create>^create\s+table\s+(?:if\s+not\s+exists\s+)?)(?P<table>{STRING})|{OPAQUE}"
    r'|\bas\s+(?P<type>real|int|integer|numeric)(?=\s*\))|\bdefault\s*"(?P<default>(?:[^"]|"")*)"'
)
"""What only SQLite reads as it does: a string as a table's name, a cast, and a quoted name as a default."""
_REFERENCE = re.compile(
    rf"(?i){OPAQUE}|(?:\bforeign\s+key\s*\((?P<own>[^()]*)\)\s*)?"
    rf"\breferences\s*(?P<parent>{NAME})\s*(?:\((?P<columns>[^()]*)\))?"
)
_CAST_TYPES = {"real": "DOUBLE", "int": "BIGINT", "integer": "BIGINT", "numeric": "VARDECIMAL"}

_TABLE_CONSTRAINTS = ("constraint", "primary", "unique", "check", "foreign")
_AFTER_TYPE = (*_TABLE_CONSTRAINTS, "not", "null", "default", "collate", "references", "generated", "as")
_AFFINITIES = {"INTEGER": "int", "TEXT": "char|clob|text", "BLOB": "blob|^$|^any$", "REAL": "real|floa|doub"}
_STRINGS = ("json", "jsonb", "string", "uuid")
"""Names that mean strings, although they have numeric affinity: SQLite stores the JSON ``'5'`` as 5."""

_GENERAL: dict[str, _Test] = {
    "BIGINT": lambda value: isinstance(value, int),
    "DOUBLE": lambda value: isinstance(value, float) or (isinstance(value, int) and float(value) == value),
    "VARDECIMAL": lambda value: isinstance(value, int | float) and math.isfinite(value),
    "TEXT": lambda value: isinstance(value, str),
    "BLOB": lambda value: isinstance(value, bytes),
}


def translated(commands: Iterable[tuple[int, str]], path: str = "") -> list[tuple[int, str]]:
    """Return the numbered commands of a script; those of a SQLite dump in the store's dialect.

    Raises `StatementError` if no type holds the values of a column.
    """
    commands = list(commands)
    if _is_iterdump([command for _, command in commands]):
        commands.insert(0, (commands[0][0], "PRAGMA foreign_keys=OFF"))
    if not (commands and _SUSPEND.fullmatch(commands[0][1])):
        return commands
    tables: dict[str, _Table] = {}
    definitions: dict[int, _Table] = {}
    for index, (line, command) in enumerate(commands):
        if _DEFINITION.match(command):
            command = _DIALECT.sub(_standard_form, command)
        if found := _CREATE.match(command):
            definitions[index] = tables[folded(found[1])] = _Table(command, found[1])
        elif insert := read_insert(command):
            if insert.table in tables:
                tables[insert.table].add(insert, f"{path}, line {line}" if path else f"line {line}")
            command = insert.sql()
        commands[index] = line, command
    for index, table in definitions.items():
        table.follow_parents(tables)
        commands[index] = commands[index][0], table.sql()
    return commands


def _is_iterdump(commands: list[str]) -> bool:
    """Return whether a script has the form of Python's ``iterdump``, which lacks the shell's PRAGMA."""
    inserts = [each for each in commands if each[:6].upper() == "INSERT"]
    is_quoted = bool(inserts) and all(each.startswith('INSERT INTO "') for each in inserts)
    return is_quoted and (commands[0], commands[-1]) == ("BEGIN TRANSACTION", "COMMIT")


def _standard_form(found: re.Match[str]) -> str:
    if found["table"]:
        return found["create"] + _as_name(found["table"])
    if found["default"] is not None:
        return "DEFAULT " + literal(found["default"].replace('""', '"'))
    return f"AS {_CAST_TYPES[found['type'].lower()]}" if found["type"] else found[0]


def _as_name(name: str) -> str:
    """Return a name that may be written as a string in the standard form."""
    return quote_name(name[1:-1].replace("''", "'")) if name[0] == "'" else name


def _names(listed: str | None) -> list[str]:
    return list(map(folded, re.findall(NAME, listed or "")))


class _Table:
    """A CREATE TABLE statement, and the types that its rows leave possible."""

    def __init__(self, statement: str, name: str) -> None:
        self._statement, self._name = statement, name
        elements = _elements(Scanner(statement).tokens)
        self._columns = [_Column(statement, x) for x in elements if not x[0].is_word(*_TABLE_CONSTRAINTS)]
        self._by_name = {folded(each.name): each for each in self._columns}
        self._stored = [each for each in self._columns if not each.is_generated]
        self._key: list[str] = []
        self._references: list[tuple[list[str], str, list[str]]] = []
        """The columns, the parent table and the parent's columns of each foreign key."""
        for tokens in elements:
            own = [folded(tokens[0].text)]
            if (at := next((n for n, x in enumerate(tokens) if x.is_word("primary")), None)) is not None:
                is_listed = tokens[0].is_word(*_TABLE_CONSTRAINTS)
                self._key = [folded(x[0].text) for x in _elements(tokens[at:])] if is_listed else own
            for found in _REFERENCE.finditer(statement, tokens[0].start, tokens[-1].end):
                if found["parent"]:
                    columns = _names(found["own"]) or own
                    self._references.append((columns, folded(found["parent"]), _names(found["columns"])))

    def add(self, insert: Insert, location: str) -> None:
        """Apply the affinities to the rows of a statement, and rule out the types that do not hold them."""
        columns = [self._by_name.get(name) for name in insert.columns] or self._stored
        for row in insert.rows:
            for index, (column, value) in enumerate(zip(columns, row, strict=False)):
                if column is None or value is None:
                    continue
                row[index] = column.add(value)
                if not column.types:
                    raise StatementError(
                        f"{location}: no type holds both {literal(value):.60} and the earlier values of "
                        f"column {column.name} of table {self._name}, such as {literal(column.first):.60}; "
                        "convert them to one type in SQLite, or declare a column of numbers and strings "
                        "as TEXT in the dump",
                        sqlstate="42804",
                    )

    def follow_parents(self, tables: dict[str, _Table]) -> None:
        """Change foreign key columns to the types of the parent's columns, if their values fit."""
        for names, parent_name, parent_names in self._references:
            if (parent := tables.get(parent_name)) is None:
                continue
            for name, parent_column in zip(names, parent_names or parent._key, strict=False):
                if name in self._by_name and parent_column in parent._by_name:
                    self._by_name[name].prefer(_store_type(parent._by_name[parent_column].type))

    def sql(self) -> str:
        """Return the statement with the chosen types."""
        statement = self._statement
        for each in reversed(self._columns):
            statement = f"{statement[: each.start]}{each.name} {each.type}{statement[each.end :]}"
        return statement


def _elements(tokens: list[Token]) -> list[list[Token]]:
    """Split the first parenthesized list at its own commas."""
    elements: list[list[Token]] = []
    depth = 0
    for token in tokens:
        if depth == 1 and token.text == ")":
            break
        if (depth, token.text) in ((0, "("), (1, ",")):
            elements.append([])
        elif elements:
            elements[-1].append(token)
        depth += (token.text == "(") - (token.text == ")")
    return [each for each in elements if each]


class _Column:
    """A column definition, whose name and type lie between the offsets `start` and `end`.

    `types` has the SQL names of the types that hold its values so far, the best first, each with its test.
    """

    def __init__(self, statement: str, tokens: list[Token]) -> None:
        after = next((n for n, x in enumerate(tokens) if n and x.is_word(*_AFTER_TYPE)), len(tokens))
        self.name, self.start, self.end = _as_name(tokens[0].text), tokens[0].start, tokens[after - 1].end
        self.is_generated = any(x.is_word("as") and y.text == "(" for x, y in pairwise(tokens))
        self.first: Value = None
        declared = statement[tokens[1].start : self.end] if after > 1 else ""
        matching = (name for name, words in _AFFINITIES.items() if re.search(words, declared.lower()))
        self._affinity = next(matching, "TEXT" if declared.lower() in _STRINGS else "NUMERIC")
        self.types = _suggested_types(declared, self._affinity) | _GENERAL

    @property
    def type(self) -> str:
        """The best type that holds the values so far."""
        return next(iter(self.types))

    def prefer(self, kind: DataType | None) -> None:
        """Choose a type if it holds the values."""
        self.types = {
            name: holds for name, holds in self.types.items() if _store_type(name) is kind
        } or self.types

    def add(self, value: Value) -> Value:
        """Rule out the types that do not hold a value. Return it as SQLite would store it in this column."""
        if self._affinity == "TEXT" and isinstance(value, int | float):
            value = repr(value)
        elif self._affinity not in ("TEXT", "BLOB") and isinstance(value, str):
            value = as_number(value)
        if self._affinity == "REAL" and isinstance(value, int):
            value = float(value)
        elif self._affinity == "INTEGER" and isinstance(value, float) and abs(value) < 1 << 63:
            value = int(value) if value.is_integer() else value
        self.types = {name: holds for name, holds in self.types.items() if holds(value)}
        self.first = value if self.first is None else self.first
        return value


def _suggested_types(declared: str, affinity: str) -> dict[str, _Test]:
    """Return the types that a declaration suggests, the best first."""
    kind = _store_type(declared)
    if kind is DataType.STRING or declared.lower() in _STRINGS:
        return {declared: _GENERAL["TEXT"]}
    if kind is DataType.BYTES:
        return {declared: _GENERAL["BLOB"]}
    if kind is DataType.BOOL:
        return {declared: _is_boolean}
    if kind is not None and (kind is DataType.DATE or kind.is_timestamp):
        later = {"DATETIME": DataType.TIMESTAMP_NTZ, "TIMESTAMP": DataType.TIMESTAMP}
        return {name: partial(_is_moment, each) for name, each in ({declared: kind} | later).items()}
    if kind is not None and kind.precision:
        sized = {declared: partial(_is_decimal, kind)} if "(" in declared else {}
        return sized | {"VARDECIMAL": _GENERAL["VARDECIMAL"]}
    if kind is not None and kind.descriptor.parse and not kind.is_wide_decimal:
        return {declared: partial(_is_spelled_exactly, kind)}
    names = {"INTEGER": "BIGINT", "TEXT": "TEXT", "REAL": "DOUBLE", "NUMERIC": "VARDECIMAL"}
    name = names.get(affinity, "BLOB" if "blob" in declared.lower() else "TEXT")
    return {name: _GENERAL[name]}


def _store_type(declared: str) -> DataType | None:
    with suppress(CrescandoError):
        cursor = TokenCursor(declared, Scanner(declared).tokens)
        kind = read_type(cursor)
        return kind if cursor.peek().kind == "end" else None
    return None


def _is_boolean(value: Value) -> bool:
    if isinstance(value, str):
        return value.lower() in ("t", "f", "true", "false")
    return isinstance(value, int) and value in (0, 1)


def _is_decimal(kind: DataType, value: Value) -> bool:
    if not _GENERAL["VARDECIMAL"](value):
        return False
    numerator, denominator = Decimal(repr(value)).as_integer_ratio()
    units, rest = divmod(abs(numerator) * 10**kind.scale, denominator)
    return bool(rest == 0 and units < 10**kind.precision)


def _is_moment(kind: DataType, value: Value) -> bool:
    """Return whether a string fits a date or timestamp type. As in SQLite, UTC is the default zone."""
    if not isinstance(value, str):
        return False
    try:
        moment = parse_datetime(value)
    except CrescandoError:
        return False
    if moment.tzinfo:
        return kind is DataType.TIMESTAMP
    return kind is not DataType.DATE or moment.time() == dt.time()


def _is_spelled_exactly(kind: DataType, value: Value) -> bool:
    """Return whether a type such as ``time`` prints a string as it was written, apart from final zeros."""
    parse, format = kind.descriptor.parse, kind.descriptor.format
    if not (isinstance(value, str) and parse and format):
        return False
    with suppress(ValueError, OverflowError):
        return format(parse(value)) in (value, f"{value}:00", re.sub(r"\.0+$|(\.\d+?)0+$", r"\1", value))
    return False
