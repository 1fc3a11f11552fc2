"""The reader of one sheet of an .xlsx workbook: it finds the table among the cells that `xlsx` streams."""

from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from itertools import islice

import numpy as np

from crescando.errors import FileError
from crescando.files.base import Cells, Findings, Options, RowBatch, shown
from crescando.files.layout import SAMPLE_RECORDS, CsvRecord, find_header
from crescando.files.rows import check_totals, without_headers
from crescando.files.source import SourceFile
from crescando.files.xlsx import Cell, Sheet, Workbook, cell_name

_BATCH_CELLS = 1 << 18
_EMPTY = "", False

_Row = tuple[int, list[tuple[str, bool]]]
"""A row number and the fields. Strings count as quoted."""


class SheetReader:
    """Reads a sheet as batches of `Cells`."""

    def __init__(
        self, source: SourceFile, known: Collection[str], options: Options, findings: Findings
    ) -> None:
        self._source, self._options, self._findings = source, options, findings
        file = source.seekable()
        with _reading():
            self._book = Workbook(file)
            self._sheet = self._select()
            self._has_results, merged = self._book.scan(self._sheet)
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

    def batches(self, is_numeric: Callable[[str], bool]) -> Iterator[RowBatch]:
        """Yield all rows from the start. Columns that are declared numeric get the numbers behind codes."""
        numeric = {index for index, name in enumerate(self.layout.names, self._left) if is_numeric(name)}
        rows = (row for row in self._rows(numeric) if row[0] >= self.layout.start)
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

    def _select(self) -> Sheet:
        """Return the sheet in ``--sheet``, or else the first with values, preferring visible ones."""
        sheets, wanted = self._book.sheets, self._options.sheet
        if wanted is None:
            filled = [name for name, sheet in sheets.items() if self._has_values(sheet)]
            name = next(iter([x for x in filled if sheets[x].is_visible] or filled or sheets))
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

    def _has_values(self, sheet: Sheet) -> bool:
        return any(cell.value for _, cells in self._book.rows(sheet) for cell in cells)

    def _rows(self, numeric: Collection[int] = ()) -> Iterator[_Row]:
        """Yield the non-empty rows between the skipped ones."""
        lookahead: deque[_Row] = deque()
        with _reading():
            for number, cells in self._book.rows(self._sheet):
                if number <= (self._options.skip or 0):
                    continue
                found = {x.column: field for x in cells if (field := self._field(x, number, numeric))[0]}
                if any(value.strip() for value, _ in found.values()):
                    lookahead.append((number, [found.get(each, _EMPTY) for each in range(max(found) + 1)]))
                if len(lookahead) > (self._options.skip_footer or 0):
                    yield lookahead.popleft()

    def _field(self, cell: Cell, row: int, numeric: Collection[int]) -> tuple[str, bool]:
        """Return a cell's value, and whether it counts as quoted, which numbers do not."""
        if cell.result is not None and not self._check_result(cell, row):
            return _EMPTY
        if cell.kind == "error" and cell.value not in ("", "#N/A", *(self._options.null or ())):
            problem = f"{cell.value} is an error of the spreadsheet, not a value (see --null)"
            self._warn("error", cell, row, problem)
        if cell.number and cell.column in numeric:
            return cell.number, False
        return cell.value, cell.kind == "string"

    def _check_result(self, cell: Cell, row: int) -> bool:
        """Report a doubtful result of a formula, and return whether to load it.

        Libraries that cannot calculate store no result, or store 0 and mark the workbook for calculation.
        If other formulas of the sheet have results, a 0 can be genuine.
        """
        is_doubtful = cell.result == "zero" and self._book.needs_calculation
        if cell.result == "missing" or (is_doubtful and not self._has_results):
            self._warn("formula", cell, row, "the formula has no calculated result and is NULL")
            return False
        if is_doubtful and cell.value:
            problem = "the workbook is marked for recalculation, so this formula's 0 may be a placeholder"
            self._warn("placeholder", cell, row, problem)
        elif self._book.needs_calculation:
            self._findings.notes["formulas"] = "formulas: stored results, though marked for recalculation"
        return True

    def _warn(self, topic: str, cell: Cell, row: int, problem: str) -> None:
        if topic not in self._findings.warnings:
            fix = "recalculate and save the workbook in a spreadsheet program"
            self._findings.warnings[topic] = f"cell {cell_name(cell.column, row)}: {problem}; {fix}"


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except FileError, MemoryError:
        raise
    except Exception as error:  # The ZIP and XML parsers raise many kinds of errors.
        raise FileError(f"the file is truncated, damaged or not an .xlsx workbook ({error})") from error
