"""The reader of one sheet of an .xlsx workbook. openpyxl streams its rows."""

from __future__ import annotations

import re
import warnings
import zipfile
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from datetime import datetime, time, timedelta
from itertools import islice, repeat
from typing import Any

import numpy as np

from crescando.errors import FileError
from crescando.files.base import Cells, Findings, Options, RowBatch, shown
from crescando.files.layout import SAMPLE_RECORDS, CsvRecord, find_header
from crescando.files.rows import check_totals, without_headers
from crescando.files.source import SourceFile

_BATCH_CELLS = 1 << 18
_EMPTY = "", False
_UNCOMPUTED = re.compile(rb"(?:</(?:\w+:)?f>|<(?:\w+:)?f\b[^<>]*/>)(?!\s*<(?:\w+:)?v>[^<])")
_MERGED = re.compile(rb'<(?:\w+:)?mergeCell ref="([A-Z]+(\d+):[A-Z]+\d+)"')

_Row = tuple[int, list[tuple[str, bool]]]
"""A row number and the fields. Strings count as quoted."""


class SheetReader:
    """Reads a sheet as batches of `Cells`."""

    def __init__(
        self, source: SourceFile, known: Collection[str], options: Options, findings: Findings
    ) -> None:
        self._source, self._options, self._findings = source, options, findings
        self._file = source.seekable()
        with _reading():
            self._sheet = self._select(self._open(has_values=True))
            self._has_gaps, merged = self._scan()
        rows = list(islice(self._rows(), SAMPLE_RECORDS))
        width = max((len(fields) for _, fields in rows), default=0)
        # Margins to the left of the table are not columns.
        self._left = min((next(n for n, x in enumerate(row) if x != _EMPTY) for _, row in rows), default=0)
        sample = []
        for number, fields in rows:
            values = [value for value, _ in fields[self._left :]] + [""] * (width - len(fields))
            sample.append(CsvRecord(values, [False] * len(values), number, number + 1))
        self.layout = find_header(sample, "", int, known, options, findings)
        if found := next((cells for cells, row in merged.items() if row >= self.layout.start), None):
            problem = "only the first cell of a merged range has the value; unmerge and fill them if needed"
            findings.warnings["merged"] = f"cells {found}: {problem}"

    def batches(self) -> Iterator[RowBatch]:
        """Yield all rows from the start of the sheet."""
        rows = (row for row in self._rows() if row[0] >= self.layout.start)
        last = None
        while chunk := list(islice(rows, 1 + _BATCH_CELLS // len(self.layout.names))):
            last = self._batch(chunk)
            if not self._options.raw:
                last = without_headers(last, self.layout, self._findings)
            if len(last.lines):
                yield last
        self._source.position = self._source.size
        if last and self._options.skip_footer is None:
            check_totals(last, False, self._findings)

    def _batch(self, rows: list[_Row]) -> RowBatch:
        left, right = self._left, self._left + len(self.layout.names)
        for number, fields in rows:
            if outside := [value for value, _ in fields[:left] + fields[right:] if value]:
                problem = f"{shown(outside[0])} is outside the table's columns; remove it, or name its column"
                raise FileError(problem, number)
        padded = ((fields + [_EMPTY] * (right - len(fields)))[left:right] for _, fields in rows)
        cells = (Cells.of(list(column)) for column in zip(*padded, strict=True))
        return RowBatch(
            dict(zip(self.layout.names, cells, strict=True)), np.array([each for each, _ in rows])
        )

    def _open(self, has_values: bool) -> Any:
        try:
            from openpyxl import load_workbook
        except ImportError:
            raise FileError("reading a workbook needs openpyxl; run pip install 'crescando[xlsx]'") from None
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # They concern styles and features that do not affect values.
            book = load_workbook(self._file, read_only=True, data_only=has_values, keep_links=False)
        for sheet in book.worksheets:
            sheet.reset_dimensions()  # Some writers declare too few rows.
        return book

    def _select(self, book: Any) -> Any:
        """Return the sheet in ``--sheet``, or else the first with values, preferring visible ones."""
        sheets, wanted = {sheet.title: sheet for sheet in book.worksheets}, self._options.sheet
        if wanted is None:
            filled = [name for name, sheet in sheets.items() if any(map(_has_value, sheet.values))]
            name = next(iter([x for x in filled if sheets[x].sheet_state == "visible"] or filled or sheets))
            if others := [repr(each) for each in filled if each != name]:
                self._findings.warnings["sheet"] = (
                    f"only sheet {name!r} was loaded, not {', '.join(others)}; select one with --sheet"
                )
        else:
            named = [x for x in sheets if isinstance(wanted, str) and x.casefold() == wanted.casefold()]
            numbered = [x for number, x in enumerate(sheets, 1) if str(number) == str(wanted)]
            if not (named or numbered):
                raise FileError(
                    f"--sheet names {wanted!r}, but the sheets are {', '.join(map(repr, sheets))}"
                )
            name = (named or numbered)[0]
        self._findings.notes["sheet"] = f"sheet: {name}"
        return sheets[name]

    def _scan(self) -> tuple[bool, dict[str, int]]:
        """Return whether a formula may lack a result, and merged ranges with their first rows.

        openpyxl's streaming mode reports neither.
        """
        has_gaps, merged, tail = False, dict[str, int](), b""
        with zipfile.ZipFile(self._file) as archive, archive.open(self._sheet._worksheet_path) as stream:
            while chunk := stream.read(1 << 20):
                data, tail = tail + chunk, chunk[-256:]
                has_gaps = has_gaps or _UNCOMPUTED.search(data) is not None
                ranges = {cells.decode(): int(row) for cells, row in _MERGED.findall(data)}
                merged |= dict(sorted(ranges.items(), key=lambda each: each[1])[-1:])
        return has_gaps, merged

    def _rows(self) -> Iterator[_Row]:
        """Yield the non-empty rows between the skipped ones."""
        lookahead: deque[_Row] = deque()
        with _reading():
            formulas = self._open(has_values=False)[self._sheet.title].rows if self._has_gaps else repeat(())
            for number, (cells, written) in enumerate(zip(self._sheet.rows, formulas, strict=False), 1):
                if number <= (self._options.skip or 0):
                    continue
                for cell, formula in zip(cells, written, strict=False):
                    if formula.data_type == "f" and cell.value is None and cell.data_type != "str":
                        self._warn("formula", formula, "the formula has no stored result and is NULL")
                fields = list(map(self._field, cells))
                while fields and fields[-1] == _EMPTY:
                    fields.pop()
                if any(value.strip() for value, _ in fields):
                    lookahead.append((number, fields))
                if len(lookahead) > (self._options.skip_footer or 0):
                    yield lookahead.popleft()

    def _field(self, cell: Any) -> tuple[str, bool]:
        """Return a cell as a string, and whether it counts as quoted, which numbers do not."""
        value = cell.value
        if value is None or value == "":
            return _EMPTY
        if isinstance(value, str):
            if cell.data_type == "e" and value != "#N/A" and value not in (self._options.null or ()):
                self._warn("error", cell, f"{value} is an error of the spreadsheet, not a value (see --null)")
            return value, cell.data_type != "e"
        if isinstance(value, bool):
            return str(value).lower(), False
        if isinstance(value, datetime):
            has_clock = value.time() != time() or re.search("[hs]", _codes(cell.number_format))
            return (value if has_clock else value.date()).isoformat(), True
        if isinstance(value, timedelta):
            hours, rest = divmod(abs(value), timedelta(hours=1))
            return f"{'-' * (value.days < 0)}{hours}:{str(rest).partition(':')[2]}", True
        if not isinstance(value, int | float):
            return value.isoformat(), True
        if isinstance(value, float) and value.is_integer() and abs(value) < 1e15:
            value = int(value)
        if isinstance(value, int) and value >= 0 and re.fullmatch("00+", cell.number_format):
            return f"{value:0{len(cell.number_format)}}", True  # A code, such as a postal code.
        return repr(value), False

    def _warn(self, topic: str, cell: Any, problem: str) -> None:
        fix = "recalculate and save the workbook in a spreadsheet program"
        self._findings.warnings.setdefault(topic, f"cell {cell.coordinate}: {problem}; {fix}")


def _has_value(row: tuple[Any, ...]) -> bool:
    return any(value is not None for value in row)


def _codes(number_format: str) -> str:
    """Return a number format without its literals and locale."""
    return re.sub(r'"[^"]*"|\\.|\[[^]]*\]', "", number_format).lower()


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except (FileError, MemoryError):
        raise
    except Exception as error:  # openpyxl passes on whatever its ZIP and XML parsers raise.
        raise FileError(f"the file is truncated, damaged or not an .xlsx workbook ({error})") from error
