"""The Parquet reader."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from crescando.client.data.arrow import arrow_table
from crescando.client.data.columns import null_column
from crescando.client.data.inference import WIDE_SCALE, infer_type
from crescando.errors import FileError, TypeMismatchError
from crescando.files.base import Batch, Findings, Options, shown
from crescando.files.columns import Columns, first_failure
from crescando.files.source import BLOCK_BYTES, Source
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema

_BATCH_ROWS = 65_536


class ParquetInput:
    """Reads typed batches. It has the methods of `StringInput`, but its schema never changes."""

    def __init__(self, source: Source, columns: Columns, options: Options, findings: Findings) -> None:
        self._source, self._findings = source, findings
        with _reading():
            # Nanoseconds, the default unit of INT96, overflow outside the years 1677 to 2262.
            self._file = pq.ParquetFile(
                source.seekable(),
                buffer_size=1 << 18,
                pre_buffer=False,
                coerce_int96_timestamp_unit="us",
                page_checksum_verification=True,
            )
            fields = self._file.schema_arrow
        if len(set(fields.names)) < len(fields):
            raise FileError(
                "the name occurs twice; rename one", column=max(fields.names, key=fields.names.count)
            )
        self._types, self._casts = {}, {}
        for name in columns.add(fields.names):
            stored = fields.field(name).type
            kind = self._types[name] = columns.declared(name) or self._infer(name, stored)
            is_spelled = kind is DataType.STRING and (_is_wide(stored) or pa.types.is_time(stored))
            if is_spelled or columns.option(name, options.types):
                self._casts[name] = _arrow_type(kind)
        self._schema = columns.schema(self._types)

    def batches(self) -> Iterator[Batch]:
        """Yield all rows from the start of the file."""
        n_rows = 0
        for batch in self._read(list(self._types)):
            first, n_rows = n_rows + 1, n_rows + len(batch)
            self._source.position = self._source.size * n_rows // max(1, self._file.metadata.num_rows)
            yield Batch({name: batch[name] for name in self._types}, np.arange(first, n_rows + 1))

    def observe(self, batch: Batch) -> Batch:
        """Return the batch; its values cannot change the schema."""
        return batch

    def decide(self) -> tuple[TableSchema, bool]:
        """Return the schema."""
        return self._schema, True

    def convert(self, batch: Batch) -> Batch:
        """Apply the casts. Staging performs the lossless conversions."""
        arrays = dict(batch.columns)
        for name, kind in self._casts.items():
            array, cast = arrays[name], partial(_cast, kind=kind)
            try:
                arrays[name] = cast(array)
            except pa.ArrowNotImplementedError:
                raise FileError(f"{array.type} cannot become {kind}; check --type", column=name) from None
            except ValueError:
                row = first_failure(cast, array)
                problem = f"{shown(str(array[row]))} is not a valid {self._types[name].value}; check --type"
                raise FileError(problem, int(batch.lines[row]), name) from None
        return Batch(arrays, batch.lines)

    def _read(self, names: list[str]) -> Iterator[Any]:
        with _reading():
            for index in range(self._file.num_row_groups):
                group = self._file.metadata.row_group(index)
                n_rows = min(_BATCH_ROWS, 1 + BLOCK_BYTES * group.num_rows // max(1, group.total_byte_size))
                yield from self._file.iter_batches(n_rows, [index], names, use_threads=False)

    def _infer(self, name: str, stored: Any) -> DataType:
        if _is_wide(stored):
            candidates = [DataType.INT64]
            if pa.types.is_decimal(stored):
                scales = sorted(range(DIGITS_MAX + 1), key=lambda n: abs(n - min(stored.scale, WIDE_SCALE)))
                candidates = [DataType.decimal(DIGITS_MAX, scale) for scale in scales]
            for kind in candidates:
                with suppress(pa.ArrowInvalid):
                    for batch in self._read([name]):
                        batch[name].cast(_arrow_type(kind))
                    return kind
        elif not pa.types.is_time(stored):
            try:
                return infer_type(name, pa.nulls(0, stored))
            except TypeMismatchError:
                raise FileError(
                    f"no column type holds {stored}; omit it with --ignore", column=name
                ) from None
        self._findings.warnings[name] = f"column {name!r} is string, because no other type holds its {stored}"
        return DataType.STRING


def _is_wide(kind: Any) -> bool:
    return bool(kind == pa.uint64() or (pa.types.is_decimal(kind) and kind.precision > DIGITS_MAX))


def _arrow_type(kind: DataType) -> Any:
    return arrow_table(["x"], [null_column(ColumnDef("x", kind), 0)]).schema.types[0]


def _cast(array: Any, kind: Any) -> Any:
    if pa.types.is_timestamp(array.type) and pa.types.is_timestamp(kind):
        return array.cast(kind, safe=array.type.unit != "ns")  # An explicit type drops nanoseconds.
    return array.cast(kind)


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except (pa.ArrowException, OSError, UnicodeError) as error:
        raise FileError(f"the file is truncated, damaged or not Parquet ({str(error).strip()})") from error
