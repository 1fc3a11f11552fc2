"""The cells of an .xlsx workbook (ECMA-376), as strings.

openpyxl locates the parts of the package. Strings, formats and cells are parsed here, because it loses
escapes in strings, the date formats of some locales, and whether a result belongs to a formula.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import time, timedelta
from functools import lru_cache
from typing import IO, Literal, NamedTuple
from xml.etree.ElementTree import Element, iterparse

from crescando.common.dates import dt
from crescando.errors import FileError

_MAIN = "{http://schemas.openxmlformats.org/spreadsheetml/2006/main}"
_BOOLEANS = {"0": "false", "1": "true", "false": "false", "true": "true"}
_STYLES = "xl/styles.xml"
_ESCAPE = re.compile(
    r"_x([Dd][89ABab]\w\w)__x([Dd][C-Fc-f]\w\w)_|_x((?![Dd][89A-Fa-f])\w{4})_".replace(r"\w", "[0-9A-Fa-f]")
)
"""A UTF-16 surrogate pair, or any other code unit. A lone surrogate is no character and stays as written."""

_LOCAL_FORMATS = {
    # Some East Asian ids are a date in one locale and a time in another, so their value decides.
    **dict.fromkeys([*range(27, 37), *range(50, 59), *range(71, 75), 81], "y-m-d"),
    **dict.fromkeys([32, 33, 75, 76, 78, 80], "h:mm:ss"),
    77: "y-m-d h:mm",
    79: "[h]:mm:ss",
}
"""Equivalents of the built-in East Asian and Thai formats (ECMA-376 §18.8.30), which openpyxl lacks."""

_THAI_CODES = str.maketrans("วดปชนท", "dmyhms")
_LITERAL = re.compile(r'"[^"]*"|[\\_*].|\[(?!(?:h+|m+|s+)\])[^]]*\]|am/pm')
_FIRST_TIMESTAMP = 61
"""The serial number of 1900-03-01. Below it, a value in a time format is a duration, such as 24:00."""

_RESULT = re.compile(rb"(?:</(?:\w+:)?f>|<(?:\w+:)?f\b[^<>]*/>)\s*<(?:\w+:)?v(?:\s[^<>/]*)?>(?![0.]*<)[^<]")
"""A formula with a result other than a placeholder."""
_PLACEHOLDER = re.compile(r"[0.]*")
_MERGED = re.compile(rb'<(?:\w+:)?mergeCell ref="([A-Z]+(\d+):[A-Z]+\d+)"')


class Cell(NamedTuple):
    """A cell. A formula's `result` is ``zero`` if it is 0 or empty, which writers use as placeholders."""

    column: int
    value: str
    kind: Literal["string", "number", "error"]
    result: Literal["missing", "zero", "other"] | None


class Sheet(NamedTuple):
    """A worksheet and its path in the archive."""

    path: str
    is_visible: bool


class Workbook:
    """An open workbook.

    Attributes
    ----------
    sheets : dict
        The worksheets by name.
    needs_calculation : bool
        Whether the writer asks spreadsheet programs to calculate all formulas when they open the file.
    """

    def __init__(self, file: IO[bytes]) -> None:
        try:
            from openpyxl.reader.excel import ExcelReader
            from openpyxl.xml.constants import SHARED_STRINGS
        except ImportError:
            raise FileError("reading a workbook needs openpyxl; run pip install 'crescando[xlsx]'") from None
        reader = ExcelReader(file, read_only=True, keep_links=False)
        reader.read_manifest()
        reader.read_workbook()
        self._archive, self._epoch = reader.archive, reader.wb.epoch
        self.sheets = {
            _unescape(sheet.name): Sheet(relation.target, sheet.state == "visible")
            for sheet, relation in reader.parser.find_sheets()
            if relation.target in reader.valid_files and "chartsheet" not in relation.Type
        }
        # openpyxl reports a missing attribute as true.
        settings = self._elements(reader.parser.workbook_part_name, "calcPr")
        self.needs_calculation = any(each.get("fullCalcOnLoad") in ("1", "true") for each in settings)
        strings = reader.package.find(SHARED_STRINGS)
        self._strings = list(map(_string, self._elements(strings.PartName[1:], "si"))) if strings else []
        self._formats = self._read_formats() if _STYLES in reader.valid_files else {}

    def rows(self, sheet: Sheet) -> Iterator[tuple[int, list[Cell]]]:
        """Yield the number and the stored cells of each row. Rows count from 1 and columns from 0."""
        from openpyxl.utils import column_index_from_string

        number = 0
        for row in self._elements(sheet.path, "row"):
            number, column, cells = int(float(row.get("r", number + 1))), 0, []
            for element in row.findall(_MAIN + "c"):
                letters = element.get("r", "").rstrip("0123456789")
                column = column_index_from_string(letters) if letters else column + 1
                cells.append(self._cell(element, column - 1))
            yield number, cells

    def scan(self, sheet: Sheet) -> tuple[bool, dict[str, int]]:
        """Return whether a formula has a result other than zero, and merged ranges with their first rows."""
        has_results, merged, tail = False, dict[str, int](), b""
        with self._archive.open(sheet.path) as stream:
            while chunk := stream.read(1 << 20):
                data, tail = tail + chunk, chunk[-256:]
                has_results = has_results or _RESULT.search(data) is not None
                ranges = {cells.decode(): int(row) for cells, row in _MERGED.findall(data)}
                merged |= dict(sorted(ranges.items(), key=lambda each: each[1])[-1:])
        return has_results, merged

    def _elements(self, path: str, name: str) -> Iterator[Element]:
        tag = _MAIN + name
        with self._archive.open(path) as stream:
            for _, element in iterparse(stream):
                if element.tag == tag:
                    yield element
                    element.clear()

    def _read_formats(self) -> dict[int, str]:
        """Return the number format of each cell style."""
        from openpyxl.styles.numbers import BUILTIN_FORMATS

        codes = BUILTIN_FORMATS | _LOCAL_FORMATS
        for formats in self._elements(_STYLES, "numFmts"):
            codes |= {int(each.attrib["numFmtId"]): each.get("formatCode", "") for each in formats}
        ids = [int(each.get("numFmtId", 0)) for all_ in self._elements(_STYLES, "cellXfs") for each in all_]
        return {style: codes.get(each, "") for style, each in enumerate(ids)}

    def _cell(self, element: Element, column: int) -> Cell:
        stored_type, stored = element.get("t", "n"), element.findtext(_MAIN + "v")
        if stored_type == "inlineStr" and (inline := element.find(_MAIN + "is")) is not None:
            stored = _string(inline)
        elif stored and stored_type in ("s", "str", "inlineStr"):
            stored = self._strings[int(stored)] if stored_type == "s" else _unescape(stored)
        elif not stored and stored_type != "str":
            stored = None
        result: Literal["missing", "zero", "other"] | None = None
        if element.find(_MAIN + "f") is not None:
            result = "missing" if stored is None else "zero" if _PLACEHOLDER.fullmatch(stored) else "other"
        if not stored or stored_type not in ("n", "d", "b"):
            return Cell(column, stored or "", "error" if stored_type == "e" else "string", result)
        if stored_type == "b":
            return Cell(column, _BOOLEANS[stored.strip()], "number", result)
        code = self._formats.get(int(element.get("s") or 0), "")
        if stored_type == "d":
            from openpyxl.utils.datetime import from_ISO8601

            return Cell(column, _temporal(from_ISO8601(stored), _format_kind(code)), "string", result)
        return Cell(column, *self._number(stored, code), result)

    def _number(self, stored: str, code: str) -> tuple[str, Literal["string", "number", "error"]]:
        value = int(stored) if stored.lstrip("-").isdigit() else float(stored)
        if kind := _format_kind(code):
            from openpyxl.utils.datetime import from_excel

            is_duration = kind == "duration" or (
                kind == "time" and (value < 0 or 1 <= value < _FIRST_TIMESTAMP)
            )
            try:
                return _temporal(from_excel(value, self._epoch, timedelta=is_duration), kind), "string"
            except OverflowError, ValueError:
                return "#VALUE!", "error"
        if isinstance(value, float) and value.is_integer() and abs(value) < 1e15:
            value = int(value)
        if isinstance(value, int) and value >= 0 and len(code) > 1 and not code.strip("0"):
            return f"{value:0{len(code)}}", "string"  # A code, such as a postal code.
        return repr(value), "number"


def _unescape(text: str) -> str:
    """Decode ``_xHHHH_``. One pass is enough for ``_x005F_``, the underscore that protects a literal one."""
    return _ESCAPE.sub(lambda match: bytes.fromhex("".join(match.groups(""))).decode("utf-16-be"), text)


def _string(element: Element) -> str:
    """Return a plain or rich string, without its phonetic hints."""
    runs = (element, *element.findall(_MAIN + "r"))
    return "".join(_unescape(run.findtext(_MAIN + "t", "")) for run in runs)


@lru_cache(maxsize=1024)
def _format_kind(code: str) -> str | None:
    """Return ``date``, ``time``, ``timestamp`` or ``duration`` for a number format, or None for a number."""
    codes = _LITERAL.sub("", code.lower().translate(_THAI_CODES)).partition(";")[0]
    has_digits = re.search("[0#?]|general", re.sub(r"(?<=[s\]])[.,]0+", "", codes))
    if has_digits and not re.search(r"yy|dd|[h\]]:", codes):  # Other letters are a unit, as in 0.00 USD.
        return None
    if "[" in codes:
        return "duration"
    has_day = re.search("[dy]|bb|mmm|^g*e", codes)  # b, g and e are years of other calendars.
    if re.search("[hs]", codes):
        return "timestamp" if has_day else "time"
    return "date" if has_day or "m" in codes else None


def _temporal(value: dt.date | time | timedelta, kind: str | None) -> str:
    if isinstance(value, timedelta):
        hours, rest = divmod(abs(value), timedelta(hours=1))
        return f"{'-' * (value.days < 0)}{hours}:{str(rest).partition(':')[2]}"
    if isinstance(value, dt.datetime) and value.time() == time() and kind in ("date", None):
        value = value.date()
    return value.isoformat()
