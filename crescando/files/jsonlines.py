"""The JSON Lines reader.

Arrow parses blocks of flat, uniformly typed objects. It rounds long numbers and rejects mixed types, so
other blocks are parsed line by line with their numbers kept as written.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache, partial
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import json as arrow_json

from crescando.catalog.datatypes.array_literals import join_array
from crescando.errors import FileError
from crescando.files.base import Cells, Findings, RowBatch, as_numpy, matches, shown
from crescando.files.source import SourceFile, count_lines, split_lines
from crescando.schema import COLUMNS_MAX

_FLAT = r"(?:\{[^{[\r\n]*\}\r?\n)+"
_LONG_NUMBER = r".*:\s*-?(?:[\d.]{16}|[\d.]+[eE]).*"
_SURROGATE = re.compile(r"\\u[dD]")
_BATCH_BYTES = 8 << 20
_CELLS_MAX = 1 << 22
"""A batch ends at this many cells, which bounds it when its objects have few keys in common."""


class JsonReader:
    """Reads JSON Lines as batches of `Cells`, in which strings count as quoted."""

    def __init__(self, source: SourceFile, findings: Findings) -> None:
        self._source, self._findings = source, findings

    def batches(self) -> Iterator[RowBatch]:
        """Yield all rows from the start of the file."""
        for block, line, _ in self._source.blocks():
            for data in split_lines(block):
                batch = self._read_flat(data.rstrip() + b"\n", line)
                yield from [batch] if batch else object_batches(_parse_lines(data, line), self._findings)
                line += count_lines(data)

    def _read_flat(self, data: bytes, line: int) -> RowBatch | None:
        """Parse a block with Arrow, or return None if it must be parsed line by line."""
        whole = pa.array([data], pa.binary())
        if not matches(whole, _FLAT)[0]:
            return None
        options = arrow_json.ReadOptions(use_threads=False, block_size=len(data) + 1)
        try:
            sample = arrow_json.read_json(
                pa.BufferReader(data[: data.find(b"\n", 1 << 16) + 1 or None]), options
            )
            schema = pa.schema(
                each if each.type in (pa.int64(), pa.float64(), pa.bool_()) else each.with_type(pa.string())
                for each in sample.schema
            )
            if len(schema) * count_lines(data) > _CELLS_MAX or (
                pa.float64() in schema.types and matches(whole, _LONG_NUMBER)[0]
            ):
                return None
            strict = arrow_json.ParseOptions(explicit_schema=schema, unexpected_field_behavior="error")
            table = arrow_json.read_json(pa.BufferReader(data), options, strict)
            table.validate(full=True)
            columns = {name: _typed_cells(table[name].combine_chunks()) for name in table.column_names}
        except pa.ArrowException, UnicodeError:
            return None
        if len(table) != count_lines(data):
            return None
        parsed = cache(lambda: [row for _, row in _parse_lines(data, line)])
        for each in schema:
            if each.type == pa.float64() or (each.type == pa.int64() and b"-0" in data):
                read = partial(lambda name: _cells([row.get(name) for row in parsed()]), each.name)
                columns[each.name] = columns[each.name]._replace(as_written=read)
        return RowBatch(columns, np.arange(line, line + len(table)))


def object_batches(objects: Iterable[tuple[int, dict[str, Any]]], findings: Findings) -> Iterator[RowBatch]:
    """Collect decoded objects with their line numbers into batches."""
    rows: list[tuple[int, dict[str, Any]]] = []
    names: dict[str, Any] = {}
    size = 0
    for each in objects:
        rows.append(each)
        names.update(each[1])
        # Measuring every row would double the cost.
        if len(rows) < 64 or len(rows) % 64 == 0:
            size += len(repr(each)) * (1 if len(rows) < 64 else 64)
        if len(names) > COLUMNS_MAX or len(names) * len(rows) > _CELLS_MAX or size > _BATCH_BYTES:
            yield _batch(rows, names, findings)
            rows, names, size = [], {}, 0
    if rows:
        yield _batch(rows, names, findings)


def _batch(rows: list[tuple[int, dict[str, Any]]], names: Iterable[str], findings: Findings) -> RowBatch:
    columns = {}
    for name in names:
        fields = [row.get(name) for _, row in rows]
        if not {dict, list}.isdisjoint(map(type, fields)):
            findings.notes["nested", name] = f"column {name!r}: nested values are JSON strings"
            fields = [_ENCODER.encode(x).decode() if type(x) in (dict, list) else x for x in fields]
        columns[name] = _cells(fields)
    return RowBatch(columns, np.array([line for line, _ in rows]))


def _cells(fields: list[Any]) -> Cells:
    codes = {value: code for code, value in enumerate(dict.fromkeys(fields))}
    return Cells(
        pa.array([_LITERALS.get(value, value) for value in codes], pa.string()),
        np.array([type(value) is str for value in codes]),
        np.fromiter(map(codes.__getitem__, fields), np.int32, len(fields)),
    )


def _typed_cells(array: Any) -> Cells:
    encoded = array.dictionary_encode("encode")
    values = encoded.dictionary.cast(pa.string())
    if array.type == pa.float64():
        values = pc.replace_substring_regex(values, r"^(-?\d+)$", r"\1.0")
    quoted = as_numpy(values.is_valid()) & (array.type == pa.string())
    return Cells(values.fill_null(""), quoted, as_numpy(encoded.indices))


def _parse_lines(data: bytes, first: int) -> Iterator[tuple[int, dict[str, Any]]]:
    for line, content in enumerate(data.splitlines(), first):
        if not content.strip():
            continue
        string = content.decode()
        try:
            row, end = decode(string, len(string) - len(string.lstrip()))
            if string[end:].strip():
                raise json.JSONDecodeError("Extra data", string, end)
        except json.JSONDecodeError as error:
            fix = "write one complete object per line, or specify --format json"
            raise FileError(f"invalid JSON at character {error.colno} ({error.msg}); {fix}", line) from None
        except FileError as error:
            error.line = line
            raise
        if not isinstance(row, dict):
            raise FileError(
                f"expected one JSON object per line, not {shown(string)}; see --format json", line
            )
        yield line, row


def decode(string: str, start: int) -> tuple[Any, int]:
    """Return the value at an offset, and its end. Numbers are bytes, as written.

    Raises ``JSONDecodeError`` for bad syntax, and `FileError` without a line for other faults.
    """
    try:
        value, end = _DECODER.raw_decode(string, start)
        if _SURROGATE.search(string, start, end):
            _ENCODER.encode(value)  # Rejects a lone surrogate.
    except UnicodeError, RecursionError:
        raise FileError("the object has invalid Unicode or is nested too deeply; repair it") from None
    return value, end


def array_literals(strings: Any) -> Any:
    """Rewrite the JSON arrays among strings in PostgreSQL's syntax. Raises ValueError for a malformed one."""
    return pa.array(
        [x if x is None or x[-1:] != "]" else _array_literal(x) for x in strings.to_pylist()], pa.string()
    )


def _array_literal(string: str) -> str:
    try:
        items, end = decode(string, 0)
    except FileError:
        raise ValueError from None
    if end < len(string) or list in map(type, items):
        raise ValueError
    return join_array([x if x is None or type(x) is str else _ENCODER.encode(x).decode() for x in items])


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    made = dict(pairs)
    if len(made) < len(pairs):
        name = Counter(name for name, _ in pairs).most_common(1)[0][0]
        raise FileError("the key occurs twice in one object; remove one", column=name)
    return made


class _Number(bytes):
    """A number as written."""

    __slots__ = ()


def _number(token: str) -> _Number:
    return _Number(token, "ascii")


_LITERALS = {None: "", True: "true", False: "false"}
_DECODER = json.JSONDecoder(
    object_pairs_hook=_object, parse_int=_number, parse_float=_number, parse_constant=_number
)
_ENCODER = msgspec.json.Encoder(enc_hook=lambda number: msgspec.Raw(bytes(number)))
