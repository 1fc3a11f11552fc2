"""Split the input of a COPY into rows and fields, wherever the client has divided it into messages."""

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from functools import cache
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from crescando.sql.lexicon import unescaped
from crescando.sql.parser.copy import Copy
from crescando_postgres.errors import PgError

BINARY_SIGNATURE = b"PGCOPY\n\xff\r\n\0"

ROW_BYTES_MAX = 64 << 20
"""The maximum size of one row of input."""

ARROW_BYTES_MIN = 1 << 13
"""The size of a block from which Arrow's reader repays its fixed cost."""

_INT16, _INT32 = struct.Struct(">h"), struct.Struct(">i")


class Absent(Enum):
    """Why a field has neither a value nor NULL."""

    DEFAULT = auto()
    """It is the marker of the option DEFAULT."""
    MISSING = auto()
    """Its row is too short. That is no error if ``ON_ERROR ignore`` skips the row for an earlier field."""


Field = bytes | Absent | None


class Block(NamedTuple):
    """Consecutive rows as columns of undecoded fields; `line_of` gives the line number of a row."""

    columns: Sequence[Sequence[Field] | pa.Array]
    line_of: Callable[[int], int]


class Splitter:
    """The base class of the formats.

    Attributes
    ----------
    line : int
        The number of the first line that has not been returned.
    has_ignored_data : bool
        Whether anything but white space has followed the end marker of the text format.
    """

    def __init__(self, copy: Copy, names: Sequence[str]) -> None:
        self._copy, self._names = copy, names
        self._rest, self._is_ended = b"", False
        self.line, self.has_ignored_data = 1, False

    @property
    def n_pending(self) -> int:
        """The number of bytes received of an incomplete row."""
        return len(self._rest)

    def blocks(self, data: bytes, is_last: bool) -> Iterator[Block]:
        """Yield the rows that `data` completes. An error in the format follows the rows before it."""
        self._rest += data
        yield from self._split(is_last)
        if len(self._rest) > ROW_BYTES_MAX:
            raise _too_long()

    def _split(self, is_last: bool) -> Iterator[Block]:
        raise NotImplementedError


def splitter(copy: Copy, names: Sequence[str]) -> Splitter:
    """Return the splitter for a statement's format and the names of its columns."""
    return {"text": _Text, "csv": _Csv, "binary": _Binary}[copy.format](copy, names)


def _malformed(message: str, hint: str = "") -> PgError:
    return PgError("22P04", message, hint=hint)


def missing_data(column: str) -> PgError:
    """Return the error of a row that ends before a column."""
    return _malformed(f'missing data for column "{column}"')


def _too_long() -> PgError:
    message = f"a row of COPY data is longer than {ROW_BYTES_MAX >> 20} MiB"
    return PgError("54000", message, hint="Check the format, and look for a quote that is not closed.")


class _Lines(Splitter):
    """What the text and CSV formats share. The first line decides how all lines end."""

    def __init__(self, copy: Copy, names: Sequence[str], special: bytes, protected: bytes) -> None:
        """`special` starts a match of the pattern `protected`, inside which separators are data."""
        super().__init__(copy, names)
        self._special, self._newline, self._has_header = special, b"", copy.has_header
        self._row = re.compile(rb"(?:[^%b\r\n]++|%b)*+" % (re.escape(special), protected), re.DOTALL)
        separators = re.escape(special + copy.delimiter)
        self._field = re.compile(rb"(?:[^%b]++|%b)*+" % (separators, protected), re.DOTALL)
        self._markers: dict[bytes, Field] = {copy.null: None}
        if copy.default is not None:
            self._markers[copy.default] = Absent.DEFAULT

    def _split(self, is_last: bool) -> Iterator[Block]:
        data = self._rest
        if self._is_ended:
            self._ignore(data)
            return
        if not self._newline:
            end = _end(self._row, data, 2 if data.startswith(b"\\.") else 0)
            if not is_last and (end + 1 >= len(data) or data[end] not in b"\r\n"):
                return
            self._newline = next((each for each in (b"\r\n", b"\r") if data.startswith(each, end)), b"\n")
        newline = self._newline
        start, end = 0, self._complete(data)
        if is_last and end < len(data) and not re.match(self._end_marker(), data[end:]):
            data += newline
            if data[_end(self._row, data, end) :] == newline:
                end = len(data)
        if self._has_header and end:
            start = _end(self._row, data, 0) + len(newline)
            self._check_header(data[: start - len(newline)])
            self._has_header, self.line = False, self.line + data.count(newline, 0, start)
        if end > start:
            yield from self._block(data[start:end])
        self._rest = data[end:]
        if marker := re.match(self._end_marker(), self._rest):
            # In CSV, the line stays pending, since further input would make it a row.
            if self._copy.format == "text":
                self._is_ended = True
                self._ignore(self._rest[marker.end() :])
        elif self._rest:
            self._check_rest(is_last)

    def _end_marker(self) -> bytes:
        """Return the pattern of the line that ends the data."""
        raise NotImplementedError

    def _ignore(self, data: bytes) -> None:
        self.has_ignored_data |= bool(data.strip())
        self._rest = b""

    def _complete(self, data: bytes) -> int:
        """Return the end of the complete rows before the end marker, if there is one."""
        if self._newline == b"\n" and not any(each in data for each in (self._special, b"\\", b"\r")):
            return data.rfind(b"\n") + 1
        rows = rb"(?:(?!%b)%b%b)*+" % (self._end_marker(), self._row.pattern, self._newline)
        return _end(re.compile(rows, re.DOTALL), data, 0)

    def _check_rest(self, is_last: bool) -> None:
        end = _end(self._row, self._rest, 0)
        found, is_csv = self._rest[end : end + 2], self._copy.format == "csv"
        if found[:1] == b"\n" or (found[:1] == b"\r" and (is_last or len(found) == 2)):
            what = "newline" if found[:1] == b"\n" else "carriage return"
            hint = f"Use one line ending, and {'quote' if is_csv else 'escape'} a {what} that is data."
            raise _malformed(f"{'unquoted' if is_csv else 'literal'} {what} found in data", hint)
        if found == b"\\." and not is_csv and len(self._rest) > end + 3:
            raise _malformed("end-of-copy marker is not alone on its line")
        if is_last:
            raise _malformed("unterminated CSV quoted field" if is_csv else "incomplete backslash sequence")

    def _check_header(self, row: bytes) -> None:
        if not self._copy.matches_header:
            return
        fields = [self._copy.default if isinstance(x, Absent) else x for x in self._fields(row)]
        if len(fields) != len(self._names):
            raise _malformed(f"wrong number of fields in header line: expected {len(self._names)}")
        for number, (field, name) in enumerate(zip(fields, self._names, strict=True), 1):
            if field != name.encode():
                found = "null value" if field is None else f'"{field.decode(errors="replace"):.100}"'
                raise _malformed(
                    f'column name mismatch in header line field {number}: got {found}, expected "{name}"'
                )

    def _rows(self, block: bytes) -> Iterator[tuple[int, int]]:
        start = 0
        while start < len(block):
            end = _end(self._row, block, start)
            yield start, end
            start = end + len(self._newline)

    def _block(self, block: bytes) -> Iterator[Block]:
        first, count = self.line, len(self._names)

        @cache
        def lines() -> list[int]:
            found = [first]
            for start, end in self._rows(block):
                found.append(found[-1] + block.count(self._newline, start, end) + 1)
            return found

        def line_of(row: int) -> int:
            return lines()[row]

        if len(block) >= ARROW_BYTES_MIN and (columns := self._read_with_arrow(block)):
            yield Block(columns, line_of)
        else:
            rows: list[list[Field]] = []
            for start, end in self._rows(block):
                fields = self._fields(block[start:end])
                if self._copy.skips_errors:
                    fields += [Absent.MISSING] * (count - len(fields))
                if len(fields) != count:
                    break
                rows.append(fields)
            if rows:
                yield Block(list(zip(*rows, strict=True)), line_of)
            if len(fields) != count:
                self.line = line_of(len(rows))
                if len(fields) > count:
                    raise _malformed("extra data after last expected column")
                raise missing_data(self._names[len(fields)])
        self.line = first + block.count(self._newline)

    def _fields(self, row: bytes) -> list[Field]:
        """Split a row. It stops at the first field too many, since a wrong row may have millions."""
        markers, count = self._markers, len(self._names)
        if self._special not in row:
            return [markers.get(raw, raw) for raw in row.split(self._copy.delimiter, count)]
        fields: list[Field] = []
        start = 0
        while start <= len(row) and len(fields) <= count:
            raw = row[start : _end(self._field, row, start)]
            is_protected = self._special in raw and raw not in markers
            fields.append(self._unprotected(raw) if is_protected else markers.get(raw, raw))
            start += len(raw) + 1
        return fields

    def _read_with_arrow(self, block: bytes) -> list[pa.Array] | None:
        """Return the columns, or None if the block is invalid or Arrow's rules would differ."""
        newline, is_csv = self._newline, self._copy.format == "csv"
        # Arrow drops a byte order mark, and takes an empty line for a row of empty fields.
        if block.startswith((b"\xef\xbb\xbf", newline)) or 2 * newline in block or b"\0" in block:
            return None
        if self._copy.default is not None and self._copy.default in block:
            return None
        if self._special in block and not self._is_regular(block):
            return None
        names, quote = list(map(str, range(len(self._names)))), is_csv and self._copy.quote.decode()
        try:
            table = csv.read_csv(
                pa.py_buffer(block),
                csv.ReadOptions(use_threads=False, block_size=len(block) + 1, column_names=names),
                csv.ParseOptions(
                    delimiter=self._copy.delimiter.decode(), quote_char=quote, newlines_in_values=is_csv
                ),
                csv.ConvertOptions(
                    column_types=dict.fromkeys(names, pa.large_binary()),
                    null_values=[self._copy.null.decode()],
                    strings_can_be_null=True,
                    quoted_strings_can_be_null=False,
                ),
            )
        except pa.ArrowInvalid:
            return None
        return [column.combine_chunks() for column in table.columns]

    def _is_regular(self, block: bytes) -> bool:
        """Return whether Arrow finds the same fields, although the block has special characters."""
        raise NotImplementedError

    def _unprotected(self, raw: bytes) -> bytes:
        raise NotImplementedError


def _end(pattern: re.Pattern[bytes], data: bytes, start: int) -> int:
    found = pattern.match(data, start)
    assert found  # The patterns match the empty string.
    return found.end()


class _Text(_Lines):
    def __init__(self, copy: Copy, names: Sequence[str]) -> None:
        super().__init__(copy, names, b"\\", rb"\\[^.]")

    def _end_marker(self) -> bytes:
        return rb"\\\.%b" % self._newline

    def _is_regular(self, block: bytes) -> bool:
        return not re.search(rb"\\[%b\r\n]" % re.escape(self._copy.delimiter), block)

    def _read_with_arrow(self, block: bytes) -> list[pa.Array] | None:
        columns = super()._read_with_arrow(block)
        return list(map(self._unescaped, columns)) if columns and b"\\" in block else columns

    def _unescaped(self, column: pa.Array) -> pa.Array:
        mask = pc.match_substring(column, "\\").fill_null(False)
        if not mask.true_count:
            return column
        values = list(map(self._unprotected, column.filter(mask).to_pylist()))
        return pc.replace_with_mask(column, mask, pa.array(values, column.type))

    def _unprotected(self, raw: bytes) -> bytes:
        return unescaped(raw)


class _Csv(_Lines):
    def __init__(self, copy: Copy, names: Sequence[str]) -> None:
        quote, escape = re.escape(copy.quote), re.escape(copy.escape)
        escaped = rb"%b([%b%b])" % (escape, quote, escape)
        inside = rb"[^%b%b]++|%b[%b%b]|[^%b]" % (quote, escape, escape, quote, escape, quote)
        super().__init__(copy, names, copy.quote, rb"%b(?:%b)*+%b" % (quote, inside, quote))
        self._quoted = re.compile(rb"%b((?:%b)*+)%b" % (quote, inside, quote))
        self._escaped = re.compile(escaped)

    def _end_marker(self) -> bytes:
        # As in PostgreSQL 18, a line \. is a row, unless it is the last: psql before 18 sends one there.
        if len(self._names) == 1:
            return rb"\\\.%b\Z" % self._newline
        # With several columns, neither it nor an empty line is a whole row.
        return rb"\\\.[\r\n]*\Z"

    def _is_regular(self, block: bytes) -> bool:
        # PostgreSQL also recognizes a quote in the middle of a field.
        if self._copy.escape != self._copy.quote:
            return False
        data = np.frombuffer(block, np.uint8)
        quotes = np.flatnonzero(data == self._copy.quote[0])
        neighbors = np.concatenate([data[quotes[::2] - 1], data[quotes[1::2] + 1]])
        return not neighbors.tobytes().translate(None, b"\r\n" + self._copy.delimiter + self._copy.quote)

    def _unprotected(self, raw: bytes) -> bytes:
        return self._quoted.sub(lambda found: self._escaped.sub(rb"\1", found[1]), raw)


class _Binary(Splitter):
    _has_begun = False

    def _split(self, is_last: bool) -> Iterator[Block]:
        if not (self._has_begun or self._skip_header(is_last)):
            return
        data, first, count = self._rest, self.line, len(self._names)
        starts: list[int] = []
        start, error = 0, None
        try:
            while not self._is_ended:
                (found,) = _INT16.unpack_from(data, start)
                if found == -1:
                    self._is_ended, start = True, start + 2
                elif found != count:
                    raise _malformed(f"row field count is {found}, expected {count}")
                else:
                    end = _binary_row_end(data, start + 2, count)
                    starts.append(start + 2)
                    start = end
        except struct.error:
            error = _malformed("unexpected EOF in COPY data") if is_last and start < len(data) else None
        except PgError as malformed:
            error = malformed
        if starts:
            yield Block(list(_binary_columns(data, starts, count)), lambda row: first + row)
        self._rest, self.line = data[start:], first + len(starts)
        if error:
            raise error
        if self._is_ended and self._rest:
            raise _malformed("received copy data after EOF marker")

    def _skip_header(self, is_last: bool) -> bool:
        data, size = self._rest, len(BINARY_SIGNATURE)
        if not BINARY_SIGNATURE.startswith(data[:size]) or (is_last and len(data) < size):
            raise _malformed("COPY file signature not recognized")
        flags, extension = struct.unpack_from(">Ii", data, size) if len(data) >= size + 8 else (0, 0)
        if flags >> 16:
            raise _malformed("unrecognized critical flags in COPY file header")
        self._has_begun = len(data) >= size + 8 + extension
        if not 0 <= extension <= ROW_BYTES_MAX or (is_last and not self._has_begun):
            raise _malformed("invalid COPY file header")
        if self._has_begun:
            self._rest = data[size + 8 + extension :]
        return bool(self._has_begun)


def _binary_row_end(data: bytes, at: int, count: int) -> int:
    """Return the end of `count` fields, or raise `struct.error` if they are incomplete."""
    unpack = _INT32.unpack_from
    for _ in range(count):
        (size,) = unpack(data, at)
        if 0 <= size <= ROW_BYTES_MAX:
            at += size + 4
        elif size == -1:
            at += 4
        else:
            raise _too_long() if size > 0 else _malformed("invalid field size")
    if at > len(data):
        raise struct.error
    return at


def _binary_columns(data: bytes, starts: list[int], count: int) -> Iterator[pa.Array]:
    """Yield the columns of complete rows, given where their first fields start."""
    size_at = np.ndarray(len(data) - 3, ">i4", data, strides=(1,))
    at = np.array(starts)
    for _ in range(count):
        sizes = size_at[at]
        ends = at + 4 + np.maximum(sizes, 0)
        # In this array, the fields alternate with the gaps between them.
        offsets = np.column_stack([at + 4, ends]).astype(np.int64).ravel()
        buffers = [None, pa.py_buffer(offsets), pa.py_buffer(data)]
        segments = pa.Array.from_buffers(pa.large_binary(), len(offsets) - 1, buffers)
        yield segments.take(pa.array(np.arange(0, len(offsets), 2), mask=sizes < 0))
        at = ends
