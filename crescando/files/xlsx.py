"""The cells of an .xlsx workbook (ECMA-376), as strings.

Reading a cell exactly needs its number format, the escapes in its string, and whether its value is the result
of a formula. openpyxl and calamine each lose some of these, so the XML is parsed here.
"""

import re
from collections.abc import Iterator
from decimal import Decimal
from functools import lru_cache
from typing import IO, Literal, NamedTuple
from xml.etree.ElementTree import Element

from crescando.files import cell_formats
from crescando.files.package import Package

_BOOLEANS = {"0": "false", "1": "true", "false": "false", "true": "true"}
_ESCAPE = re.compile(
    r"_x([Dd][89ABab]\w\w)__x([Dd][C-Fc-f]\w\w)_|_x((?![Dd][89A-Fa-f])\w{4})_".replace(r"\w", "[0-9A-Fa-f]")
)
"""A UTF-16 surrogate pair, or any other code unit. A lone surrogate is no character and stays as written."""

_RESULT = re.compile(rb"(?:</(?:\w+:)?f>|<(?:\w+:)?f\b[^<>]*/>)\s*<(?:\w+:)?v(?:\s[^<>/]*)?>(?![0.]*<)[^<]")
"""A formula with a result other than a placeholder."""
_PLACEHOLDER = re.compile(r"[0.]*")
_MERGED = re.compile(rb'<(?:\w+:)?mergeCell ref="([A-Z]+(\d+):[A-Z]+\d+)"')


class Cell(NamedTuple):
    """A cell. A formula's `result` is ``zero`` if it is 0 or empty, which writers use as placeholders.

    If the format displays a number as a code, `value` is that string and `number` has the digits.
    """

    column: int
    value: str
    kind: Literal["string", "number", "error"]
    result: Literal["missing", "zero", "other"] | None
    number: str | None = None


class Sheet(NamedTuple):
    """A worksheet and its part in the package."""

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
        self._package = package = Package(file)
        if (main := package.workbook()) is None:
            raise ValueError("it has no workbook part")
        links = package.relationships(main)
        self.sheets: dict[str, Sheet] = {}
        for sheet in package.elements(main, "sheet"):
            link = links.get(next((value for key, value in sheet.items() if key.endswith("}id")), ""))
            if link and link.kind != "chartsheet":
                is_visible = sheet.get("state", "visible") == "visible"
                self.sheets[_unescape(sheet.attrib["name"])] = Sheet(link.part, is_visible)

        def is_set(element: str, attribute: str) -> bool:
            return any(each.get(attribute) in ("1", "true") for each in package.elements(main, element))

        self._is_1904 = is_set("workbookPr", "date1904")
        self.needs_calculation = is_set("calcPr", "fullCalcOnLoad")
        self._strings: list[str] = []
        if strings := package.find(main, "sharedStrings", ".sharedStrings+xml", "xl/sharedStrings.xml"):
            namespace = package.namespace(strings)
            self._strings = [_string(each, namespace) for each in package.elements(strings, "si")]
        self._formats = self._read_formats(package.find(main, "styles", ".styles+xml", "xl/styles.xml"))

    def rows(self, sheet: Sheet) -> Iterator[tuple[int, list[Cell]]]:
        """Yield the number and the stored cells of each row. Rows count from 1 and columns from 0."""
        number, namespace = 0, self._package.namespace(sheet.path)
        for row in self._package.elements(sheet.path, "row"):
            number, column, cells = int(float(row.get("r", number + 1))), -1, []
            for element in row.findall(namespace + "c"):
                letters = element.get("r", "").rstrip("0123456789")
                column = _column_index(letters) if letters else column + 1
                cells.append(self._cell(element, column, namespace))
            yield number, cells

    def scan(self, sheet: Sheet) -> tuple[bool, dict[str, int]]:
        """Return whether a formula has a result other than zero, and merged ranges with their first rows."""
        has_results, merged, tail = False, dict[str, int](), b""
        with self._package.open(sheet.path) as stream:
            while chunk := stream.read(1 << 20):
                data, tail = tail + chunk, chunk[-256:]
                has_results = has_results or _RESULT.search(data) is not None
                ranges = {cells.decode(): int(row) for cells, row in _MERGED.findall(data)}
                merged |= dict(sorted(ranges.items(), key=lambda each: each[1])[-1:])
        return has_results, merged

    def _read_formats(self, styles: str | None) -> dict[int, str]:
        """Return the number format of each cell style."""
        codes, elements = dict(cell_formats.BUILT_IN), self._package.elements
        for formats in elements(styles, "numFmts"):
            codes |= {int(each.attrib["numFmtId"]): each.get("formatCode", "") for each in formats}
        ids = [int(each.get("numFmtId", 0)) for all_ in elements(styles, "cellXfs") for each in all_]
        return {style: codes.get(each, "") for style, each in enumerate(ids)}

    def _cell(self, element: Element, column: int, namespace: str) -> Cell:
        stored_type, stored = element.get("t", "n"), element.findtext(namespace + "v")
        if stored_type == "inlineStr" and (inline := element.find(namespace + "is")) is not None:
            stored = _string(inline, namespace)
        elif stored and stored_type in ("s", "str", "inlineStr"):
            stored = self._strings[int(stored)] if stored_type == "s" else _unescape(stored)
        elif not stored and stored_type != "str":
            stored = None
        result: Literal["missing", "zero", "other"] | None = None
        if element.find(namespace + "f") is not None:
            result = "missing" if stored is None else "zero" if _PLACEHOLDER.fullmatch(stored) else "other"
        if not stored or stored_type not in ("n", "d", "b"):
            return Cell(column, stored or "", "error" if stored_type == "e" else "string", result)
        if stored_type == "b":
            return Cell(column, _BOOLEANS[stored.strip().lower()], "number", result)
        code = self._formats.get(int(element.get("s") or 0), "")
        kind = cell_formats.temporal_kind(code)
        if stored_type == "d":
            return Cell(column, cell_formats.from_iso(stored.strip(), kind, self._is_1904), "string", result)
        value = int(stored) if stored.lstrip("-").isdigit() else float(stored)
        if kind:
            try:
                return Cell(column, cell_formats.from_serial(value, kind, self._is_1904), "string", result)
            except OverflowError, ValueError:
                return Cell(column, "#VALUE!", "error", result)
        if value.is_integer():
            # The binary value of a long code, such as 1.23456789012345E+18, has other last digits.
            whole = value if isinstance(value, int) else int(Decimal(repr(value)))
            value = whole if abs(whole) < 1e15 else value
            if shown := cell_formats.as_code(whole, code):
                return Cell(column, shown, "string", result, repr(value))
        return Cell(column, repr(value), "number", result)


def cell_name(column: int, row: int) -> str:
    """Return a reference such as ``B2``."""
    name = str(row)
    while column >= 0:
        name, column = chr(ord("A") + column % 26) + name, column // 26 - 1
    return name


@lru_cache(maxsize=1024)
def _column_index(letters: str) -> int:
    if not re.fullmatch("[A-Za-z]{1,3}", letters):
        raise ValueError(f"{letters!r:.20} is not a column")
    return sum((ord(x) - ord("A") + 1) * 26**n for n, x in enumerate(reversed(letters.upper()))) - 1


def _unescape(text: str) -> str:
    """Decode ``_xHHHH_``. One pass is enough for ``_x005F_``, the underscore that protects a literal one."""
    return _ESCAPE.sub(lambda match: bytes.fromhex("".join(match.groups(""))).decode("utf-16-be"), text)


def _string(element: Element, namespace: str) -> str:
    """Return a plain or rich string, without its phonetic hints."""
    runs = (element, *element.findall(namespace + "r"))
    return "".join(_unescape(run.findtext(namespace + "t", "")) for run in runs)
