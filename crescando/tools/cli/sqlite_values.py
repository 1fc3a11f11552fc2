"""Read the INSERT statements of SQLite's dumps, and write their values as PostgreSQL's constants."""

import math
import re
from typing import NamedTuple

from crescando.sql.lexicon import NUMERAL, QUOTED, STRING

Value = int | float | str | bytes | None
"""A value of one of SQLite's five storage classes."""

NAME = rf"(?:{QUOTED}|{STRING}|\w++)"
"""A name, which SQLite also takes from a string."""

_HEAD = re.compile(
    rf"(?i)(?P<verb>insert(?:\s+or\s+\w+)?|replace)\s+into\s+(?P<table>{NAME})\s*"
    rf"(?:\((?P<columns>\s*{NAME}\s*(?:,\s*{NAME}\s*)*)\)\s*)?values\s*\("
)
_PART = rf"{STRING}|char\((?:10|13)\)"
_REPLACEMENT = rf",({STRING}),char\((10|13)\)\)"
# The shell's notation for line breaks depends on its release: char(10), replace() or unistr().
_VALUE = re.compile(
    rf"(?i)\s*(?:(?P<null>null)|(?P<number>[-+]?(?:{NUMERAL}|inf))|x'(?P<blob>(?:[0-9a-f]{{2}})*+)'"
    rf"|(?P<parts>(?:{_PART})(?:\|\|(?:{_PART}))*)|unistr\((?P<escaped>{STRING})\)"
    rf"|(?:replace\(){{1,2}}(?P<replaced>{STRING})(?P<replacements>(?:{_REPLACEMENT}){{1,2}}))"
    r"\s*(?P<end>,|\)\s*,\s*\(|\))"
)
_ESCAPE = re.compile(r"\\(?:\\|u([0-9A-Fa-f]{4}))")
_NUMBER = re.compile(rf"[ \t\r\n]*[-+]?{NUMERAL}[ \t\r\n]*")


class Insert(NamedTuple):
    """An INSERT of constants, with its names as they are written. `tail` is the SQL after its rows."""

    verb: str
    table: str
    columns: list[str]
    rows: list[list[Value]]
    tail: str

    def sql(self) -> str:
        """Return the statement with PostgreSQL's constants."""
        columns = f" ({', '.join(self.columns)})" if self.columns else ""
        rows = ",".join(f"({','.join(map(literal, row))})" for row in self.rows)
        return f"{self.verb} INTO {self.table}{columns} VALUES {rows}{self.tail}"


def read_insert(statement: str) -> Insert | None:
    """Parse a statement if it inserts only constants."""
    if (head := _HEAD.match(statement)) is None:
        return None
    rows: list[list[Value]] = [[]]
    at = head.end()
    while found := _VALUE.match(statement, at):
        rows[-1].append(_value(found))
        at = found.end()
        if found["end"] == ")":
            columns = re.findall(NAME, head["columns"] or "")
            return Insert(head["verb"], head["table"], columns, rows, statement[at:])
        if found["end"] != ",":
            rows.append([])
    return None


def unquoted(name: str) -> str:
    """Return a name without its quotes."""
    if name[0] in "\"`'":
        return name[1:-1].replace(2 * name[0], name[0])
    return name.removeprefix("[").removesuffix("]")


def folded(name: str) -> str:
    """Return a name without its quotes and in lower case, since SQLite ignores case."""
    return unquoted(name).lower()


def as_number(string: str) -> int | float | str:
    """Return the number that a string spells, or else the string."""
    if not _NUMBER.fullmatch(string):
        return string
    is_integer = re.fullmatch(r"\s*[-+]?[0-9]{1,99}\s*", string) and -(1 << 63) <= int(string) < 1 << 63
    return int(string) if is_integer else float(string)


def literal(value: Value) -> str:
    """Return a value as a constant. A float has its shortest form, so 0.99 fits a decimal column."""
    if value is None:
        return "NULL"
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, bytes):
        return f"X'{value.hex()}'"
    return {math.inf: "'Infinity'", -math.inf: "'-Infinity'"}.get(value) or repr(value)


def _value(found: re.Match[str]) -> Value:
    if number := found["number"]:
        return float(number) if number.lower().endswith("inf") else as_number(number)
    if found["parts"]:
        parts = re.findall(f"(?i){_PART}", found["parts"])
        return "".join(_content(each) if each[0] == "'" else chr(int(each[5:-1])) for each in parts)
    if found["escaped"]:
        return _ESCAPE.sub(lambda x: chr(int(x[1], 16)) if x[1] else "\\", _content(found["escaped"]))
    if found["replaced"]:
        string = _content(found["replaced"])
        for mark, code in re.findall(f"(?i){_REPLACEMENT}", found["replacements"]):
            string = string.replace(_content(mark), chr(int(code)))
        return string
    return None if found["null"] else bytes.fromhex(found["blob"])


def _content(string: str) -> str:
    return string[1:-1].replace("''", "'")
