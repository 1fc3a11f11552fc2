"""The JSON Lines reader.

Arrow parses blocks of flat, uniformly typed objects. It rounds long numbers and rejects mixed types, so
other blocks are parsed line by line with their numbers kept as written.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import json as arrow_json

from crescando.errors import FileError
from crescando.files.base import Batch, Cells, Findings, as_numpy, matches, shown
from crescando.files.source import Source, count_lines
from crescando.schema import COLUMNS_MAX

_FLAT = r"(?:\{[^{[\r\n]*\}\r?\n)+"
_LONG_NUMBER = r".*:\s*-?(?:[\d.]{16}|[\d.]+[eE]).*"
_CELLS_MAX = 1 << 22
"""Bounds a batch whose objects have few keys in common."""


class JsonReader:
    """Reads JSON Lines as batches of `Cells`, in which strings count as quoted."""

    def __init__(self, source: Source, findings: Findings) -> None:
        self._source, self._findings = source, findings

    def batches(self) -> Iterator[Batch]:
        """Yield all rows from the start of the file."""
        for data, line, _ in self._source.blocks():
            batch = self._read_flat(data.rstrip() + b"\n", line)
            yield from [batch] if batch else self._read_lines(data, line)

    def _read_flat(self, data: bytes, line: int) -> Batch | None:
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
        except (pa.ArrowException, UnicodeError):
            return None
        return Batch(columns, np.arange(line, line + len(table))) if len(table) == count_lines(data) else None

    def _read_lines(self, data: bytes, first: int) -> Iterator[Batch]:
        rows: dict[int, dict[str, Any]] = {}
        names: dict[str, Any] = {}
        for line, content in enumerate(data.splitlines(), first):
            if content.strip():
                rows[line] = _parse(content.decode(), line)
                names.update(rows[line])
                if len(names) > COLUMNS_MAX or len(names) * len(rows) > _CELLS_MAX:
                    yield self._batch(rows, names)
                    rows, names = {}, {}
        if rows:
            yield self._batch(rows, names)

    def _batch(self, rows: dict[int, dict[str, Any]], names: dict[str, Any]) -> Batch:
        columns = {}
        for name in names:
            fields = [row.get(name) for row in rows.values()]
            if not {dict, list}.isdisjoint(map(type, fields)):
                self._findings.notes["nested", name] = f"column {name!r}: nested values are JSON strings"
                fields = [_ENCODER.encode(x).decode() if type(x) in (dict, list) else x for x in fields]
            codes = {value: code for code, value in enumerate(dict.fromkeys(fields))}
            columns[name] = Cells(
                pa.array([_LITERALS.get(value, value) for value in codes], pa.string()),
                np.array([type(value) is str for value in codes]),
                np.fromiter(map(codes.__getitem__, fields), np.int32, len(fields)),
            )
        return Batch(columns, np.array(list(rows)))


def _typed_cells(array: Any) -> Cells:
    encoded = array.dictionary_encode("encode")
    values = encoded.dictionary.cast(pa.string())
    if array.type == pa.float64():
        values = pc.replace_substring_regex(values, r"^(-?\d+)$", r"\1.0")
    quoted = as_numpy(values.is_valid()) & (array.type == pa.string())
    return Cells(values.fill_null(""), quoted, as_numpy(encoded.indices))


def _parse(content: str, line: int) -> dict[str, Any]:
    try:
        row = None if content.lstrip().startswith("[") else _DECODER.decode(content)
        if re.search(r"\\u[dD]", content):
            _ENCODER.encode(row)  # Rejects a lone surrogate.
    except json.JSONDecodeError as error:
        raise FileError(
            f"invalid JSON at character {error.colno} ({error.msg}); write one complete object per line", line
        ) from None
    except (UnicodeError, RecursionError):
        raise FileError("the object has invalid Unicode or is nested too deeply; repair it", line) from None
    except FileError as error:
        error.line = line
        raise
    if not isinstance(row, dict):
        raise FileError(
            f"expected one JSON object per line, not {shown(content)}; convert an array with jq -c '.[]'",
            line,
        )
    return row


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
