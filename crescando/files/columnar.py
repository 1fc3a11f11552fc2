"""Read Parquet and Arrow IPC files. Types come from their merged schemas, unless declared otherwise."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.arrow_strings import decoded, is_parsed
from crescando.client.data.inference import WIDE_SCALE, infer_type
from crescando.errors import FileError, TypeMismatchError
from crescando.files import casts
from crescando.files.base import Findings, Options, RowBatch, find_name, shown
from crescando.files.columns import Columns, first_failure
from crescando.files.dataset import Dataset
from crescando.files.declared import DeclaredStrings
from crescando.files.logical_types import LogicalTypes, have_same_timestamps, truncate_nanoseconds
from crescando.files.source import BLOCK_BYTES, SourceFile
from crescando.schema import DIGITS_MAX, DataType

_BATCH_ROWS = 65_536
_TRUNCATED = "nanoseconds were truncated to microseconds"


class _File:
    """One file. `types` has its columns, including a named pandas index that is stored only as a range."""

    def __init__(self, source: SourceFile, format: str, findings: Findings) -> None:
        self._source, self._format = source, format
        with self._reading():
            opened = _open_parquet(source, findings) if format == "parquet" else _open_arrow(source)
            schema, self._logical, n_rows, self._read = opened
            self.types = {x.name: self._values(x.name, pa.nulls(0, x.type), 0).type for x in schema}
        self.unknown = self._logical.unknown
        if len(self.types) < len(schema):
            name = max(schema.names, key=schema.names.count)
            raise FileError("the name occurs twice; rename one", column=name)
        ranges = {name: each for name, each in _index_ranges(schema) if name not in self.types}
        self.ranges = {name: each for name, each in ranges.items() if n_rows in (None, len(each))}
        self.partial_indexes = ranges.keys() - self.ranges.keys()
        """Range indexes that cover more rows than this file has, as in one part of a partitioned frame."""
        self.types = dict.fromkeys(self.ranges, pa.int64()) | self.types

    def batches(self, wanted: Sequence[str], strings: Collection[str]) -> Iterator[RowBatch]:
        """Yield some columns. Those that become plain `strings` may keep their dictionary encoding."""
        plain = [name for name in strings if name not in self._logical.conversions]
        encodable = [name for name in plain if self.types.get(name) == pa.string()]
        names, n_rows = [name for name in wanted if name in self.types and name not in self.ranges], 0
        with self._reading():
            for batch in self._read(names, encodable):
                rows = np.arange(n_rows, n_rows + len(batch))
                columns = {
                    name: array
                    if name in encodable and pa.types.is_dictionary(array.type)
                    else self._values(name, array, n_rows)
                    for name, array in zip(names, map(batch.column, names), strict=True)
                }
                for name in self.ranges.keys() & set(wanted):
                    columns[name] = pa.array(self.ranges[name].start + rows * self.ranges[name].step)
                if len(rows):
                    yield RowBatch(columns, rows + 1)
                n_rows += len(rows)
        if any(len(self.ranges[name]) != n_rows for name in self.ranges.keys() & set(wanted)):
            problem = "the pandas index in the metadata does not match the rows; omit it with --ignore"
            raise FileError(problem, column=next(iter(self.ranges)))

    def _values(self, name: str, stored: Any, n_before: int) -> Any:
        """Return the logical values of a column's batch, which follows `n_before` rows."""
        if (convert := self._logical.conversions.get(name)) is None:
            return decoded(stored)
        try:
            return decoded(convert(stored))
        except ValueError as error:
            row = n_before + first_failure(convert, stored) + 1
            raise FileError(f"{error}, or omit the column with --ignore", row, name) from error

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except pa.ArrowNotImplementedError as error:
            fix = "write it with another type or encoding"
            if "more than 64 bits" in str(error):
                fix = "in Polars, cast Int128 and UInt128 to Decimal(38, 0) or String"
            raise FileError(f"pyarrow cannot read the file ({str(error).strip()}); {fix}") from error
        except (pa.ArrowException, OSError, UnicodeError) as error:
            problem = f"the file is truncated, damaged or not {self._format.title()}"
            raise FileError(f"{problem} ({str(error).strip()})") from error


class _Opened(NamedTuple):
    """A file of either format. `read` yields batches with at least the given columns."""

    schema: Any
    logical: LogicalTypes
    n_rows: int | None
    read: Callable[[list[str], Collection[str]], Iterator[Any]]


def _open_parquet(source: SourceFile, findings: Findings) -> _Opened:
    # Nanoseconds, the default unit of INT96, overflow outside the years 1677 to 2262.
    open_file = partial(
        pq.ParquetFile,
        source.seekable(),
        buffer_size=1 << 18,
        pre_buffer=False,
        coerce_int96_timestamp_unit="us",
        page_checksum_verification=True,
    )
    file = open_file()
    logical = LogicalTypes(file.schema_arrow, file.metadata)

    def check_int96(index: int, n_rows: int, names: list[str]) -> None:
        """Warn if reading a row group in microseconds drops nanoseconds."""
        exact = open_file(metadata=file.metadata, coerce_int96_timestamp_unit="ns")
        readings = (each.iter_batches(n_rows, [index], names, use_threads=False) for each in (file, exact))
        for coarse, fine in zip(*readings, strict=True):
            for name in names:
                if not have_same_timestamps(coarse.column(name), fine.column(name)):
                    findings.warn(FileError(_TRUNCATED, column=name))

    def read(names: list[str], encodable: Collection[str]) -> Iterator[Any]:
        n_read, strings = 0, (pa.string(), pa.large_string())
        encodable = [x.name for x in file.schema_arrow if x.name in encodable and x.type in strings]
        int96 = [name for name in names if name in logical.int96]
        for index in range(file.num_row_groups):
            group = file.metadata.row_group(index)
            n_rows = min(_BATCH_ROWS, 1 + BLOCK_BYTES * group.num_rows // max(1, group.total_byte_size))
            if int96:
                check_int96(index, n_rows, int96)
            repetitive = [
                each.path_in_schema
                for each in map(group.column, range(group.num_columns))
                if each.path_in_schema in encodable and _is_repetitive(each)
            ]
            reader = open_file(metadata=file.metadata, read_dictionary=repetitive) if repetitive else file
            for batch in reader.iter_batches(n_rows, [index], names, use_threads=False):
                n_read += len(batch)
                source.position = source.size * n_read // max(1, file.metadata.num_rows)
                yield batch

    return _Opened(file.schema_arrow, logical, file.metadata.num_rows, read)


def _is_repetitive(chunk: Any) -> bool:
    """Return whether a Parquet column chunk is little more than indexes into its dictionary."""
    # Other encodings cannot be read as a dictionary.
    is_plain = {"PLAIN", "RLE", "BIT_PACKED", "PLAIN_DICTIONARY", "RLE_DICTIONARY"}.issuperset(
        chunk.encodings
    )
    return bool(is_plain and chunk.total_uncompressed_size < 4 * chunk.num_values)


def _open_arrow(source: SourceFile) -> _Opened:
    file = source.seekable()
    magic, size = file.read(4), file.seek(0, 2)
    file.seek(0)
    if magic == b"FEA1":
        from pyarrow import feather

        table = feather.read_table(file, use_threads=False)
        schema, stored = table.schema, iter(table.to_batches())
    elif magic == b"ARRO":
        reader = pa.ipc.open_file(file)
        schema, stored = reader.schema, map(reader.get_batch, range(reader.num_record_batches))
    else:
        stored = pa.ipc.open_stream(file)
        schema = stored.schema

    def read(names: list[str], encodable: Collection[str]) -> Iterator[Any]:
        for batch in stored:
            batch.validate(full=True)  # The IPC reader trusts offsets and indices.
            source.position = source.size * file.tell() // size
            n_rows = min(_BATCH_ROWS, 1 + BLOCK_BYTES * len(batch) // max(1, batch.get_total_buffer_size()))
            yield from (batch.slice(start, n_rows) for start in range(0, len(batch), n_rows))

    return _Opened(schema, LogicalTypes(schema), None, read)


def _index_ranges(schema: Any) -> Iterator[tuple[str, range]]:
    with suppress(ValueError, TypeError, LookupError):  # Absent or foreign metadata.
        for index in schema.pandas_metadata["index_columns"]:
            if isinstance(index, dict) and index["kind"] == "range" and index["name"] is not None:
                yield str(index["name"]), range(index["start"], index["stop"], index["step"])


class ColumnarInput:
    """An `Input` whose types never change."""

    def __init__(self, dataset: Dataset, columns: Columns, options: Options, findings: Findings) -> None:
        self._dataset, self._options, self._findings = dataset, options, findings
        self._stored: dict[str, Any] = {}  # Each column's Arrow type, merged over the files.
        for index in range(len(dataset.paths)):
            with dataset.open(index) as (source, own):
                self._merge(_File(source, dataset.format, own), columns)
        self._types: dict[str, DataType] = {}
        self._casts: set[str] = set()  # The columns that `convert` must cast.
        for name in columns.add(self._stored):
            stored = self._stored[name]
            kind = columns.declared(name) or self._infer(name, stored)
            if kind is DataType.TIMESTAMP_NTZ and options.timezone and not columns.declared(name):
                kind = DataType.TIMESTAMP
            self._types[name] = kind
            given = columns.option(name, options.types)
            if given or (kind is DataType.STRING and casts.is_formatted(stored)):
                self._casts.add(name)
            if options.timezone and kind is DataType.TIMESTAMP and pa.types.is_timestamp(stored):
                self._casts.add(name)
            if options.timezone and kind.descriptor.element is DataType.TIMESTAMP:
                self._casts.add(name)
            if kind is DataType.STRING and pa.types.is_nested(stored) and not columns.form(name):
                findings.notes["nested", name] = f"column {name!r}: nested values are JSON strings"

    def _merge(self, file: _File, columns: Columns) -> None:
        options, existing = self._options, columns.existing
        for name in sorted(file.partial_indexes):
            self._warn(name, "this pandas index is not stored with the rows; write it with index=True")
        overridden = {find_name(key, file.types) for key in (*options.types, *options.ignore)}
        for name, kind in file.types.items():
            if name in file.unknown and name not in overridden:
                raise FileError(
                    f"the extension type {file.unknown[name]!r} is not supported; load the {kind} that "
                    "encodes it with --type, or omit it with --ignore",
                    column=name,
                )
            if name in file.ranges and existing and not find_name(name, existing.column_names):
                self._warn(name, "the table has no column for this pandas index, so it was not loaded")
                continue
            earlier = self._stored.setdefault(name, kind)
            if (common := kind if earlier == kind else _common_type(earlier, kind)) is not None:
                self._stored[name] = common
            elif name not in overridden:
                problem = f"the type is {kind} here, but {earlier} in an earlier file; specify --type"
                raise FileError(problem, column=name)

    def batches(self) -> Iterator[RowBatch]:
        """Yield all rows from the start."""
        strings = {name for name, kind in self._types.items() if kind is DataType.STRING} - self._casts
        return self._read(list(self._types), strings)

    def observe(self, batch: RowBatch) -> RowBatch:
        """Return the batch; its values cannot change the types."""
        return batch

    def decide(self) -> tuple[dict[str, DataType], bool]:
        """Return the types."""
        return self._types, True

    def convert(self, batch: RowBatch) -> RowBatch:
        """Apply the casts. Staging performs the lossless conversions."""
        arrays = dict(batch.columns)
        for name, array in arrays.items():
            kind = self._types[name]
            if pa.types.is_temporal((kind.descriptor.element or kind).descriptor.arrow(pa)):
                arrays[name] = truncate_nanoseconds(array, partial(self._warn, name, _TRUNCATED))
        for name in [name for name in arrays if name in self._casts]:
            array, kind = arrays[name], self._types[name]
            cast = partial(casts.cast, kind=kind, timezone=self._options.timezone)
            try:
                arrays[name] = cast(array)
            except pa.ArrowNotImplementedError:
                problem = f"{array.type} cannot become {kind.value}; check --type, or omit it with --ignore"
                raise FileError(problem, column=name) from None
            except ValueError, OverflowError:
                row = first_failure(cast, array)
                problem = "a date or time is infinite or out of range; correct it"
                with suppress(ValueError, OverflowError):  # Python cannot hold such a value either.
                    problem = f"{shown(str(array[row]))} is not a valid {kind.value}; check --type"
                raise FileError(problem, int(batch.lines[row]), name) from None
            if pa.types.is_temporal(array.type) and not is_parsed(kind):
                self._check_temporal(name, array, kind)
        for name, array in arrays.items():
            if array.type == pa.string():
                strings = DeclaredStrings(name, array, batch.lines, self._findings)
                arrays[name] = strings.for_type(self._types[name], self._options.timezone)
        return RowBatch(arrays, batch.lines)

    def report(self) -> None:
        """Do nothing; findings are added as they arise."""

    def _check_temporal(self, name: str, array: Any, kind: DataType) -> None:
        is_zoned = getattr(array.type, "tz", None) is not None
        if kind is DataType.TIMESTAMP and not is_zoned and not self._options.timezone:
            self._warn(name, "the values have no time zone and were read as UTC; see --timezone")
        if kind in (DataType.TIMESTAMP_NTZ, DataType.DATE) and is_zoned:
            self._warn(name, f"{kind.value} has no time zone, so the values are in UTC; see --type")

    def _warn(self, name: str, problem: str) -> None:
        self._findings.warn(FileError(problem, column=name))

    def _read(self, names: list[str], strings: Collection[str] = ()) -> Iterator[RowBatch]:
        return self._dataset.batches(
            lambda source, own: _File(source, self._dataset.format, own).batches(names, strings)
        )

    def _infer(self, name: str, stored: Any) -> DataType:
        """Choose a type that holds all values of a column."""
        if pa.types.is_nested(stored):
            return DataType.STRING
        if casts.is_wide(stored):
            return self._narrowed(name, stored)
        try:
            return infer_type(name, pa.nulls(0, stored))
        except TypeMismatchError:
            raise FileError(f"no column type holds {stored}; omit it with --ignore", column=name) from None

    def _narrowed(self, name: str, stored: Any) -> DataType:
        """Choose the type of a wide number: a 64-bit one if the values fit, since that is faster."""
        candidates, precision, scale = [DataType.INT64], 20, 0
        if pa.types.is_decimal(stored):
            precision, scale = stored.precision, stored.scale
            scales = sorted(range(DIGITS_MAX + 1), key=lambda n: abs(n - min(scale, WIDE_SCALE)))
            candidates = [DataType.decimal(DIGITS_MAX, each) for each in scales]
        for batch in self._read([name]):
            for array in batch.columns.values():
                candidates = [kind for kind in candidates if _fits(array, kind)]
        if candidates:
            return candidates[0]
        return DataType.decimal(precision, scale) if 0 <= scale <= precision <= PRECISION_MAX else VARDECIMAL


def _fits(numbers: Any, kind: DataType) -> bool:
    try:
        numbers.cast(kind.descriptor.arrow(pa))
    except pa.ArrowInvalid:
        return False
    return True


def _common_type(first: Any, second: Any) -> Any:
    """Return the type of a column whose files disagree, or None. Staging checks that each value fits."""
    if pa.types.is_nested(first) and pa.types.is_nested(second):
        return first
    with suppress(pa.ArrowException):
        schemas = [pa.schema({"x": each}) for each in (first, second)]
        return pa.unify_schemas(schemas, promote_options="permissive").types[0]
    return None
