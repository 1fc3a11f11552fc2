"""Selection of the reader for a format, and the columns that folder names add to its rows."""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace

import numpy as np

from crescando.errors import FileError
from crescando.files.base import FILE_STRIDE, Cells, Findings, Input, Options, RowBatch
from crescando.files.columnar import ColumnarInput
from crescando.files.columns import Columns
from crescando.files.dataset import Dataset
from crescando.files.delimited import DelimitedReader
from crescando.files.documents import read_json
from crescando.files.inference import StringInput
from crescando.files.jsonlines import JsonReader
from crescando.files.layout import FileLayout
from crescando.files.source import SourceFile
from crescando.files.workbook import SheetReader
from crescando.schema import DataType

_Read = Callable[[SourceFile, Findings], Iterator[RowBatch]]
_LAID_OUT = ("csv", "tsv", "xlsx")
_STRINGS = (*_LAID_OUT, "json", "jsonl")
_APPLIES_TO = {
    "delimiter": ("csv", "tsv"),
    **dict.fromkeys(("header", "names"), (*_LAID_OUT, "json")),
    **dict.fromkeys(("skip", "skip_footer"), _LAID_OUT),
    **dict.fromkeys(("null", "decimal", "date_order", "date_formats"), _STRINGS),
    "sheet": ("xlsx",),
    **dict.fromkeys(("records", "orient"), ("json",)),
}


def open_input(dataset: Dataset, columns: Columns, options: Options, findings: Findings) -> Input:
    """Return the rows of a dataset."""
    for option, formats in _APPLIES_TO.items():
        is_for_folders = dataset.partitions and option.startswith("date")
        if not (dataset.format in formats or is_for_folders or getattr(options, option) in (None, (), {})):
            flag = option.replace("_", "-").replace("formats", "format")
            raise FileError(f"--{flag} does not apply to {dataset.format}; omit it")
    if options.quote != '"' and dataset.format not in ("csv", "tsv"):
        raise FileError(f"--quote does not apply to {dataset.format}; omit it")
    if not dataset.partitions:
        return _contents(dataset, columns, options, findings)
    return _Partitioned(dataset, columns, options, findings)


def _contents(dataset: Dataset, columns: Columns, options: Options, findings: Findings) -> Input:
    """Return the `Input` for the dataset's format. The first file determines the layout."""
    format, taken = dataset.format, set(columns.targets.values())
    known = dict.fromkeys(
        x for x in (columns.existing.column_names if columns.existing else ()) if x not in taken
    )
    if format in ("parquet", "arrow"):
        return ColumnarInput(dataset, columns, options, findings)

    def strings(read: _Read, layout: FileLayout | None = None) -> Input:
        return StringInput(lambda: dataset.batches(read), layout, columns, options, findings)

    if format == "jsonl":
        return strings(lambda source, own: JsonReader(source, own).batches())
    if format == "json":
        return strings(lambda source, own: read_json(source, known, options, own))
    if format == "xlsx":
        with dataset.open(0) as (source, own):
            sheet = SheetReader(source, known, options, own)

        def is_numeric(name: str) -> bool:
            declared = columns.declared(name) if columns.targets.get(name) else None
            return declared is not None and declared.is_numeric

        def read_sheet(other: SourceFile, own: Findings) -> Iterator[RowBatch]:
            return (sheet if other is source else SheetReader(other, known, options, own)).batches(is_numeric)

        return strings(read_sheet, sheet.layout)
    default = "," if format == "csv" else "\t"
    with dataset.open(0) as (source, own):
        first = DelimitedReader(source, default, known, options, own)

    def read_delimited(other: SourceFile, own: Findings) -> Iterator[RowBatch]:
        reader = first if other is source else DelimitedReader(other, default, known, options, own)
        # The delimiter is evidence for the decimal separator, which is decided once for all files.
        if reader.layout.delimiter != first.layout.delimiter:
            problem = f"the delimiter is {reader.layout.delimiter!r}, but {first.layout.delimiter!r} in"
            raise FileError(f"{problem} {dataset.paths[0]}; load them separately")
        if not set(reader.layout.names) & set(first.layout.names):
            problem = f"the header has no name in common with that of {dataset.paths[0]}"
            raise FileError(f"{problem}; specify --no-header, or load them separately")
        return reader.batches()

    return strings(read_delimited, first.layout)


class _Partitioned:
    """An `Input` that appends the partition columns. Their types are inferred from one row per file."""

    def __init__(self, dataset: Dataset, columns: Columns, options: Options, findings: Findings) -> None:
        cells = {name: _partition_cells(values) for name, values in dataset.partitions.items()}
        batch = RowBatch(cells, np.arange(len(dataset.paths)) * FILE_STRIDE + 1)
        self._folders = StringInput(lambda: iter([batch]), None, columns, replace(options, null=()), findings)
        batch = self._folders.observe(batch)
        self._types = self._folders.decide()[0]
        self._values = self._folders.convert(batch).columns
        self._contents = _contents(dataset, columns, options, findings)
        self._columns, self._findings = columns, findings

    def batches(self) -> Iterator[RowBatch]:
        return self._contents.batches()

    def observe(self, batch: RowBatch) -> RowBatch:
        self._columns.repeated.update(batch.columns)
        return self._contents.observe(batch)

    def decide(self) -> tuple[dict[str, DataType], bool]:
        types, is_compatible = self._contents.decide()
        return types | self._types, is_compatible

    def convert(self, batch: RowBatch) -> RowBatch:
        arrays, lines = self._contents.convert(batch)
        return RowBatch(
            arrays | {x: each.take(lines // FILE_STRIDE) for x, each in self._values.items()}, lines
        )

    def report(self) -> None:
        self._contents.report()
        self._folders.report()
        for name in sorted(self._types.keys() & self._columns.repeated):
            self._findings.warn(FileError("the folder names replaced the files' own values", column=name))


def _partition_cells(values: list[str | None]) -> Cells:
    """Quote the values unless all are spelled as a program prints numbers or Booleans."""
    plain = r"-?(?:0|[1-9]\d*)(?:\.(?:0|\d*[1-9]))?|true|false"
    is_string = not all(re.fullmatch(plain, value) for value in values if value)
    return Cells.of([(value or "", is_string and value is not None) for value in values])
