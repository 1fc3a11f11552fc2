"""Printing query results as aligned tables, CSV or JSON, without letting data control the terminal."""

import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, zip_longest
from typing import Any, NamedTuple

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.memory.pool import bytes_of
from crescando.schema import DataType

# Control characters except newline, line separators, bidirectional overrides and surrogates.
_UNSAFE = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_GAP = " | "
_HEADER_LINES = 2
_PADDING_MAX = 200
"""Keeps one long value from inflating every row of redirected output."""

ALIGNED_ROWS, ALIGNED_BYTES = 32_768, 32 << 20
"""A table is printed in parts of at least one of these sizes. A part can widen the columns of later ones."""


def printable(string: str) -> str:
    """Replace control characters, except newlines, with backslash escapes."""
    return _UNSAFE.sub(lambda found: ascii(found[0])[1:-1], string)


def count_rows(n: int) -> str:
    """Return ``1 row`` or ``1,234 rows``."""
    return "1 row" if n == 1 else f"{n:,} rows"


def print_data(pages: Iterable[Answer], mode: str, *, raw: bool = False) -> None:
    """Print all rows as ``csv``, or as ``json``: one array of objects on one line."""
    from crescando.files import write_answer

    printer: Any = _DataPrinter(is_json=mode == "json")
    write_answer(pages, printer, "jsonl" if mode == "json" else mode, raw=raw)
    printer.finish()


class _DataPrinter:
    """Prints the complete lines of CSV or JSON that `write_answer` writes."""

    def __init__(self, is_json: bool) -> None:
        self._is_json, self._has_begun = is_json, False

    def write(self, lines: bytes) -> None:
        if self._is_json:
            lines = (b"," if self._has_begun else b"[") + lines.rstrip(b"\n").replace(b"\n", b",")
        self._has_begun = True
        self._print(lines)

    def finish(self) -> None:
        if self._is_json:
            self._print(b"]\n" if self._has_begun else b"[]\n")

    def _print(self, data: bytes) -> None:
        if not sys.stdout.isatty():
            sys.stdout.flush()
            rest = memoryview(data)
            while rest:  # An unbuffered stream may write only a part.
                rest = rest[sys.stdout.buffer.write(rest) :]
        elif self._is_json:
            sys.stdout.write(_UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", data.decode()))
        else:
            sys.stdout.write(printable(data.decode().replace("\r\n", "\n")))


class _TableColumn(NamedTuple):
    cells: list[str]  # The name comes first.
    width: int
    is_number: bool


def print_table(pages: Iterator[Answer], max_rows: int, n_total: int | None = None) -> None:
    """Print a table and its number of rows, within the width of the terminal if there is one.

    With `max_rows`, only so many rows are shown, and unless `n_total` is known, one more page is fetched.
    """
    layout = TableLayout(shutil.get_terminal_size().columns if sys.stdout.isatty() else None)
    n_rows, n_bytes, part = 0, 0, list[Answer]()
    for page in pages:
        part.append(page.slice(0, max_rows - n_rows) if max_rows else page)
        n_rows += len(page)
        n_bytes += bytes_of(page._columns)
        if 0 < max_rows < n_rows:
            break
        if n_rows - layout.n_rows >= ALIGNED_ROWS or n_bytes >= ALIGNED_BYTES:
            sys.stdout.writelines(f"{line}\n" for line in layout.lines(part))
            n_bytes, part = 0, []
    sys.stdout.writelines(f"{line}\n" for line in layout.lines(part))
    if n_rows == layout.n_rows:
        print(f"({count_rows(n_rows)})")
        return
    has_more = n_total is None and any(map(len, pages))
    total = f"more than {count_rows(n_rows)}" if has_more else count_rows(n_total or n_rows)
    print(f"(first {max_rows:,} of {total}; for all: .maxrows 0, --max-rows 0)")


class TableLayout:
    """Aligns a table in parts. Columns beyond `width` continue in further blocks, and long values wrap."""

    def __init__(self, width: int | None) -> None:
        self._width = width
        self._column_widths: list[int] = []
        self.n_rows = 0
        """The rows of the parts so far."""

    def lines(self, pages: Sequence[Answer]) -> Iterator[str]:
        """Yield the lines of the next part. Only blocks repeat the header."""
        is_first, n_before = not self._column_widths, self.n_rows
        self.n_rows += sum(map(len, pages))
        if self.n_rows == n_before and not is_first:
            return
        columns, width = _columns(pages), self._width
        if not is_first:
            pairs = zip(columns, self._column_widths, strict=True)
            columns = [column._replace(width=max(column.width, earlier)) for column, earlier in pairs]
        self._column_widths = [column.width for column in columns]
        if width is None:
            columns = [each._replace(width=min(each.width, _PADDING_MAX)) for each in columns]
        if width is None or _width(columns) <= width:
            yield from islice(_block(columns, wrap=False), 0 if is_first else _HEADER_LINES, None)
            return
        labels = ["#", *map(str, range(n_before + 1, self.n_rows + 1))]
        numbers = _TableColumn(labels, len(str(self.n_rows)), True)
        block, room = [numbers], max(2, width - numbers.width - len(_GAP))
        if not is_first:
            yield ""
        for column in columns:
            if len(block) > 1 and _width([*block, column]) > width:
                yield from _block(block, wrap=True)
                yield ""
                block = [numbers]
            block.append(column._replace(width=min(column.width, room)))
        yield from _block(block, wrap=True)


def _columns(pages: Sequence[Answer]) -> list[_TableColumn]:
    from rich.cells import cell_len

    from crescando.client.data.arrow_results import result_array
    from crescando.client.data.arrow_strings import is_parsed

    columns = []
    for name, *stored in zip(pages[0].names, *(page._columns for page in pages), strict=True):
        kind, cells = stored[0].type, [_cell(name, DataType.STRING)]
        for each in stored:
            cells += [_cell(value, kind) for value in result_array(name, each, is_parsed).to_pylist()]
        columns.append(_TableColumn(cells, max(map(cell_len, set(cells))), kind.is_numeric))
    return columns


def _width(columns: list[_TableColumn]) -> int:
    return sum(column.width + len(_GAP) for column in columns) - len(_GAP)


def _block(columns: list[_TableColumn], *, wrap: bool) -> Iterator[str]:
    from rich.cells import cell_len, chop_cells

    def pad(cell: str, column: _TableColumn) -> str:
        padding = " " * (column.width - (len(cell) if cell.isascii() else cell_len(cell)))
        return padding + cell if column.is_number else cell + padding

    widths = [max(1, column.width) for column in columns]
    for index, row in enumerate(zip(*(column.cells for column in columns), strict=True)):
        for line in zip_longest(*map(chop_cells, row, widths), fillvalue="") if wrap else [row]:
            yield _GAP.join(map(pad, line, columns)).rstrip(" ")
        if index == 0:
            yield "-+-".join("-" * column.width for column in columns)


def _cell(value: Any, kind: DataType) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, str):
        return value if value.isprintable() else printable(value).replace("\n", "\\n")
    if isinstance(value, bytes):
        return f"\\x{value.hex()}"
    if isinstance(value, bool):
        return "true" if value else "false"
    if kind.is_decimal:
        return f"{value:f}"
    return str(np.float32(value) if kind is DataType.FLOAT32 else value)
