"""Printing query results as aligned tables, CSV or JSON, without letting data control the terminal."""

from __future__ import annotations

import io
import re
import shutil
import sys
from collections.abc import Iterator
from itertools import zip_longest
from typing import Any, NamedTuple

import numpy as np

from crescando.client.data.answer import Answer
from crescando.schema import DataType

# Control characters except newline, line separators, bidirectional overrides and surrogates.
_UNSAFE = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_GAP = " | "
_PADDING_MAX = 200
"""Keeps one long value from inflating every row of redirected output."""


def printable(string: str) -> str:
    """Replace control characters, except newlines, with backslash escapes."""
    return _UNSAFE.sub(lambda found: ascii(found[0])[1:-1], string)


def count_rows(n: int) -> str:
    """Return ``1 row`` or ``1,234 rows``."""
    return "1 row" if n == 1 else f"{n:,} rows"


def print_data(answer: Answer, mode: str, *, raw: bool = False) -> None:
    """Print all rows as ``csv``, or as ``json``: one array of objects on one line."""
    from crescando.files import write_answer

    buffer = io.BytesIO()
    write_answer(answer, buffer, "jsonl" if mode == "json" else mode, raw=raw)
    data = buffer.getvalue()
    if mode == "json":
        data = b"[%b]\n" % data.rstrip(b"\n").replace(b"\n", b",")
    if not sys.stdout.isatty():
        sys.stdout.flush()
        rest = memoryview(data)
        while rest:  # An unbuffered stream may write only a part.
            rest = rest[sys.stdout.buffer.write(rest) :]
    elif mode == "json":
        sys.stdout.write(_UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", data.decode()))
    else:
        sys.stdout.write(printable(data.decode().replace("\r\n", "\n")))


class _TableColumn(NamedTuple):
    cells: list[str]  # The name comes first.
    width: int
    is_number: bool


def print_table(answer: Answer, n_rows: int) -> None:
    """Print the first `n_rows` rows, within the width of the terminal if there is one."""
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    sys.stdout.writelines(f"{line}\n" for line in table_lines(answer, n_rows, width))


def table_lines(answer: Answer, n_rows: int, width: int | None) -> Iterator[str]:
    """Yield an aligned table. Columns beyond `width` continue in further blocks, and long values wrap."""
    from rich.cells import cell_len

    from crescando.client.data.arrow_results import result_array
    from crescando.client.data.arrow_strings import is_parsed

    columns, head = [], answer.slice(0, n_rows)
    for name, stored in zip(head.names, head._columns, strict=True):
        kind, values = stored.type, result_array(name, stored, is_parsed)
        cells = [_cell(name, DataType.STRING), *(_cell(value, kind) for value in values.to_pylist())]
        columns.append(_TableColumn(cells, max(map(cell_len, set(cells))), kind.is_numeric))
    if width is None:
        yield from _block([x._replace(width=min(x.width, _PADDING_MAX)) for x in columns], wrap=False)
    elif _width(columns) <= width:
        yield from _block(columns, wrap=False)
    else:
        numbers = _TableColumn(["#", *map(str, range(1, len(head) + 1))], len(str(len(head))), True)
        block, room = [numbers], max(2, width - numbers.width - len(_GAP))
        for column in columns:
            if len(block) > 1 and _width([*block, column]) > width:
                yield from _block(block, wrap=True)
                yield ""
                block = [numbers]
            block.append(column._replace(width=min(column.width, room)))
        yield from _block(block, wrap=True)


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
