"""The CSV and TSV reader.

Arrow parses the fields as strings. It accepts misplaced quotes and reports neither line numbers nor which
fields were quoted, so `_BlockIndex` locates the quotes and records of each block first.
"""

import re
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from crescando.errors import FileError, counted
from crescando.files.base import (
    SPACES,
    Cells,
    Findings,
    Indices,
    Mask,
    Options,
    RowBatch,
    as_numpy,
    shown,
)
from crescando.files.layout import STRAY_QUOTE, detect, quoted_field
from crescando.files.rows import check_totals, filtered, without_headers
from crescando.files.source import (
    RECORD_BYTES_MAX,
    LineBlock,
    SourceFile,
    count_lines,
    line_ends,
    split_lines,
)

# Placeholders for an opening quote and for NUL. Neither byte occurs in UTF-8.
_QUOTED = b"\xff"
_NUL = b"\xfe"

_BACKSLASH = "; a backslash does not escape a quote, so in Spark write with .option('escape', '\"')"
_SAMPLE_BYTES = 1 << 20
_NONE = np.zeros(0, np.int64)


class _BlockIndex:
    """The quote and record offsets of a block. `rest` is a trailing record whose quote is still open."""

    def __init__(self, data: bytes, line: int, delimiter: str, quote: str) -> None:
        self.data, self.line, self.rest = data, line, b""
        self._delimiter = delimiter
        self._bytes = np.frombuffer(data, np.uint8)
        self._opens = self._closes = self._padding = _NONE  # Offsets of quotes and spaces around them.
        self.fault: int | None = None
        """The offset of the first quote that is not closed at the end of a field."""
        self.is_open = False
        if quote and quote.encode() in data and not self._pair_quotes(quote):
            self._match_quotes(quote)
        if len(self._opens) > len(self._closes):
            self.fault = int(self._opens[-1])
            cut = int(self.starts[-1])
            self.data, self.rest = data[:cut], data[cut:]

    def _pair_quotes(self, quote: str) -> bool:
        """Locate quotes by parity, if all of them follow RFC 4180."""
        quotes = np.flatnonzero(self._bytes == ord(quote))
        opens, closes = quotes[::2], quotes[1::2]
        # The block ends with a line end, so index -1 is a valid neighbor too.
        before, after = self._bytes[opens - 1], self._bytes[closes + 1]
        allowed = np.zeros(256, np.bool_)
        allowed[list(f"\r\n{quote}{self._delimiter}".encode())] = True
        if not (allowed[before].all() and allowed[after].all()):
            return False
        self._opens, self._closes = opens[before != ord(quote)], closes[after != ord(quote)]
        self.is_open = len(opens) > len(closes)
        return True

    def _match_quotes(self, quote: str) -> None:
        """Locate quotes where some are inside unquoted fields or have spaces around them."""
        stops, pad = re.escape(self._delimiter) + r"\r\n", " *" * (self._delimiter != " ")
        pattern = f"(?<![^{stops}]){pad}{quoted_field(quote)}({re.escape(quote)}{pad}(?=[{stops}]))?"
        opens, closes, padding = [], [], []
        for found in re.finditer(pattern.encode(), self.data):
            opens.append(found.start(1) - 1)
            if not found[2]:
                self.is_open = found.end() == len(self.data)
                break
            closes.append(found.end(1))
            padding += [*range(found.start(), opens[-1]), *range(closes[-1] + 1, found.end())]
        self._opens, self._closes, self._padding = (np.array(x, np.int64) for x in (opens, closes, padding))

    def _is_outside(self, offsets: Indices) -> Mask:
        return np.asarray(np.searchsorted(self._opens, offsets) == np.searchsorted(self._closes, offsets))

    @cached_property
    def _line_ends(self) -> Indices:
        return line_ends(self._bytes)

    @cached_property
    def starts(self) -> Indices:
        """The offset of each record, followed by the end of the last."""
        return np.append(0, self._line_ends[self._is_outside(self._line_ends)] + 1)

    def lines(self, offsets: Any) -> Any:
        """Return the line numbers of byte offsets."""
        return self.line + np.searchsorted(self._line_ends, offsets)

    def widths(self) -> Indices:
        """Return the number of fields in each record, and finally in `rest`."""
        delimiters = np.flatnonzero(self._bytes == ord(self._delimiter))
        delimiters = delimiters[self._is_outside(delimiters)]
        return np.diff(np.searchsorted(delimiters, self.starts), append=len(delimiters)) + 1

    def are_blank(self) -> Mask:
        """Return which records consist of a line end only."""
        return np.asarray(np.isin(self._bytes[self.starts[:-1]], (10, 13)))

    def marked(self, kept: Mask | None = None) -> Any:
        """Return the kept records with `_QUOTED` after each opening quote and no padding around quotes."""
        data, opens = self._bytes[: len(self.data)], self._opens[self._opens < len(self.data)]
        if b"\0" in self.data:
            # Arrow's SSE 4.2 scan treats NUL as the end of its input and can miss a following delimiter.
            data = np.frombuffer(self.data.replace(b"\0", _NUL), np.uint8)
        if kept is not None or len(self._padding):
            mask = np.ones(len(data), np.bool_) if kept is None else np.repeat(kept, np.diff(self.starts))
            mask[self._padding[self._padding < len(data)]] = False
            data, opens = data[mask], opens - np.searchsorted(np.flatnonzero(~mask), opens)
        return pa.py_buffer(np.insert(data, opens + 1, ord(_QUOTED)) if len(opens) else data)


class DelimitedReader:
    """Reads a delimited file as batches of `Cells`."""

    def __init__(
        self, source: SourceFile, default: str, known: Collection[str], options: Options, findings: Findings
    ) -> None:
        self._source, self._options, self._findings = source, options, findings
        head = b""
        for block in source.blocks():
            head += block.data
            if block.is_last:
                head = self._without_footer(head)
            if len(head) >= RECORD_BYTES_MAX or len(head.lstrip()) >= _SAMPLE_BYTES:
                break
        self.layout = detect(head, default, known, options, findings)

    def batches(self) -> Iterator[RowBatch]:
        """Yield all rows from the start of the file."""
        layout, rest = self.layout, b""
        n_empty, last = 0, None
        for data, line, is_last in self._blocks():
            data, line = rest + data, line - count_lines(rest)
            if data and not data.endswith((b"\n", b"\r")):
                data += b"\n"
            scan = _BlockIndex(data, line, layout.delimiter, self._options.quote)
            rest = scan.rest
            batch, n_records = self._parse(scan)
            if rest and (is_last or not scan.is_open or len(rest) > RECORD_BYTES_MAX):
                raise FileError(
                    "the quote that opens this field is not closed at the end of a field; close it and "
                    "double any quote inside it, or specify --quote '' if quotes are ordinary characters"
                    + _BACKSLASH
                    * (b'\\"' in rest),
                    int(scan.lines(scan.fault)),
                    layout.names[min(scan.widths()[-1], len(layout.names)) - 1],
                )
            if n_empty := n_empty + n_records - len(batch.lines):
                self._findings.notes["empty"] = f"skipped {counted(n_empty, 'empty row')}"
            if not self._options.raw:
                batch = without_headers(batch, layout, self._findings)
            last = batch if len(batch.lines) else last
            if is_last and last and self._options.skip_footer is None:
                check_totals(last, not layout.quotes_all, self._findings)
            if len(batch.lines):
                yield batch

    def _blocks(self) -> Iterator[LineBlock]:
        """Yield the lines between the header and the footer."""
        skip = self.layout.start
        for data, line, is_last in self._source.blocks():
            line += count_lines(data[:skip])
            data, skip = data[skip:], max(0, skip - len(data))
            data = self._without_footer(data) if is_last else data
            n_left = len(data)
            for part in split_lines(data):
                n_left -= len(part)
                yield LineBlock(part, line, is_last and not n_left)
                line += count_lines(part)

    def _without_footer(self, data: bytes) -> bytes:
        for _ in range(self._options.skip_footer or 0):
            if not (data := data.rstrip(b"\r\n\t ,;|")):
                raise FileError("--skip-footer is too large for this file; specify fewer lines")
            data = data[: max(data.rfind(b"\n"), data.rfind(b"\r")) + 1]
        return data

    def _parse(self, scan: _BlockIndex) -> tuple[RowBatch, int]:
        """Return the rows that are not empty, and the number of records."""
        # Arrow would store a value per column for each blank line.
        has_blanks = scan.data[:1] in b"\r\n" or any(x in scan.data for x in (b"\n\n", b"\n\r", b"\r\r"))
        kept = self._regular_records(scan) if self._options.raw or has_blanks else None
        try:
            arrays = self._read(scan.marked(kept))
        except pa.ArrowInvalid:
            kept = self._regular_records(scan)
            arrays = self._read(scan.marked(kept))
        n_records, has_breaks = count_lines(scan.data), False
        lines = np.arange(scan.line, scan.line + n_records)
        if len(arrays[0]) != n_records:
            borders = scan.lines(scan.starts)
            if has_breaks := bool(len(long := borders[:-1][np.diff(borders) > 1])):
                self._findings.notes.setdefault("breaks", f"fields with line breaks: first on line {long[0]}")
            lines, n_records = borders[:-1] if kept is None else borders[:-1][kept], len(borders) - 1
        is_marked = b"\0" in scan.data or self._options.quote.encode() in scan.data
        columns = [_cells(array, is_marked) for array in arrays]
        empty = np.full(len(lines), not self._options.raw)
        for cells in columns:
            if not empty.any():
                break
            blank = as_numpy(pc.binary_length(pc.utf8_trim(cells.values, SPACES))) == 0
            is_padding = self.layout.quotes_all and len(columns) > 1
            empty &= (blank if is_padding else blank & ~cells.quoted)[cells.codes]
        batch = RowBatch(dict(zip(self.layout.names, columns, strict=True)), lines)
        if has_breaks:
            self._check_quotes(batch)
        # Writers spell a row of NULL as empty fields, which in a single column is a blank line.
        if len(doubtful := lines[empty]):
            problem = "is empty and was skipped, like any such row; if they are rows of NULL, specify --raw"
            self._findings.warnings.setdefault("empty", f"line {doubtful[0]} {problem}")
        return filtered(batch, ~empty) if empty.any() else batch, n_records

    def _check_quotes(self, batch: RowBatch) -> None:
        """Warn about a field that has as many delimiters per line break as a row, as between stray quotes."""
        delimiter, per_row = self.layout.delimiter, len(batch.columns) - 1
        for name, cells in batch.columns.items():
            breaks = as_numpy(pc.count_substring_regex(cells.values, r"[\r\n]+"))
            found = as_numpy(pc.count_substring(cells.values, delimiter))
            # Prose has commas. Other delimiters are evidence even if some of the rows are irregular.
            is_rows = found == breaks * per_row if delimiter == "," else 2 * found >= breaks * per_row
            if len(suspects := np.flatnonzero((breaks > 0) & is_rows)):
                row, value = cells.first(suspects)
                problem = FileError(f"the quoted field {shown(value)} {STRAY_QUOTE}", batch.lines[row], name)
                self._findings.warnings.setdefault("stray quote", str(problem))

    def _read(self, buffer: Any) -> list[Any]:
        names, kind = list(map(str, range(len(self.layout.names)))), pa.dictionary(pa.int32(), pa.binary())
        if not buffer.size:
            return [pa.array([], kind)] * len(names)
        table = csv.read_csv(
            pa.BufferReader(buffer),
            csv.ReadOptions(use_threads=False, block_size=buffer.size + 1, column_names=names),
            csv.ParseOptions(
                delimiter=self.layout.delimiter,
                quote_char=self._options.quote or False,
                ignore_empty_lines=False,
            ),
            csv.ConvertOptions(column_types=dict.fromkeys(names, kind), null_values=[]),
        )
        return [each.chunk(0) if each.num_chunks == 1 else each.combine_chunks() for each in table.columns]

    def _regular_records(self, scan: _BlockIndex) -> Mask:
        """Return which records have one field per column. All others must be blank."""
        names, delimiter, widths = self.layout.names, self.layout.delimiter, scan.widths()[:-1]
        for index in np.flatnonzero((widths != len(names)) & ~scan.are_blank()):
            record = scan.data[scan.starts[index] : scan.starts[index + 1]].decode()
            if record.strip(f"{SPACES}\r\n\x1a{delimiter}"):
                width, is_last = widths[index], index >= len(widths) - 5
                fix = "add the missing fields" if width < len(names) else f"quote values with {delimiter!r}"
                raise FileError(
                    f"expected {counted(len(names), 'field')} but found {width} in {shown(record.rstrip())}; "
                    f"{fix}, or specify --delimiter, or --skip for a title"
                    + ", or --skip-footer for a footer"
                    * bool(is_last),
                    int(scan.lines(scan.starts[index])),
                    names[min(width, len(names) - 1)],
                )
        return np.asarray(widths == len(names))


def _cells(array: Any, is_marked: bool) -> Cells:
    values, quoted = array.dictionary, np.zeros(len(array.dictionary), np.bool_)
    if is_marked:
        quoted = as_numpy(pc.starts_with(values, _QUOTED))
        values = pc.replace_substring(pc.replace_substring(values, _QUOTED, b""), _NUL, b"\0")
    return Cells(values.view(pa.string()), quoted, as_numpy(array.indices))
