"""Export of a table or query result.

Arrow's compute functions format the rows. Its CSV writer quotes either all strings or none and writes 1.0
as 1, which would not load back as the same table, and it has no JSON writer.
"""

import bz2
import gzip
import lzma
import os
import re
import stat
import sys
import uuid
import zipfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Any

import pyarrow as pa
import pyarrow.compute as pc

from crescando.catalog.constraints import quoted
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.catalog.names import DATABASE, resolve_name
from crescando.client.data.answer import Answer
from crescando.client.data.arrow_results import result_array
from crescando.client.data.arrow_strings import concat, is_parsed, json_string, json_values, spell
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.table import Table
from crescando.cluster.session.store import Session
from crescando.errors import FileError
from crescando.files.base import FORMULA, MARKERS, NULL, SPACES, TOTAL, plain_name, unique_names
from crescando.files.source import format_of, local_path
from crescando.schema import DataType, TableSchema

FORMATS = ("csv", "tsv", "jsonl", "parquet")
_BATCH_BYTES = 4 << 20
_SAMPLE_ROWS = 20_000
"""Slightly fewer than the 20,480 rows from which DuckDB detects the format of a file."""

_NO_FORMULA = (
    r"^[\s\xa0]*(?:[-+]*|[=@]|[-+][\d.,'’() \xa0]*\d(?:[eE][-+]?\d+|[.%)])?)[\s\xa0]*$"
    r"|^[\s\xa0]+[^-=+@－＝＋＠\pZ\pC]"
)
"""Strings that only begin like a formula: a lone sign, a numeral such as ``+49 30 123``, or indented text."""

_NEEDS_QUOTES = (
    rf"[,;|\t\r\n\x00\"]|^[{SPACES}'#\x{{feff}}]|[{SPACES}]$|^\\x|^(?i:sep=)"
    r"|^[-+−]?\.?\d[\d.'’\pZ]*(?:[eE][-+]?\d+)?$"
    rf"|^(?:|{TOTAL}|(?i:true|false|[-+]?(?:nan|inf|infinity))|{'|'.join(MARKERS[1:])}|\\N)$"
)
"""Strings that a reader could take for structure, NULL or another type."""


@dataclass(frozen=True, slots=True)
class ExportReport:
    """The result of `export_file`.

    Attributes
    ----------
    rows : int
        The number of rows written.
    position : int
        The log position at which they were read.
    """

    rows: int
    position: int


def export_file(
    store: Session,
    table: str | Table | Answer | AnswerStream,
    path: str | os.PathLike[str],
    *,
    format: str | None = None,
    raw: bool = False,
    progress: Callable[[int], None] | None = None,
) -> ExportReport:
    """Write a table, as of one log position, or a query result to a file, replacing it atomically.

    A pipe, a device or standard output is written directly.

    Parameters
    ----------
    store : Session
        A store or one of its sessions.
    table : str, Table, Answer or AnswerStream
        What to export. A table or view is read page by page. A stream is read to its end and closed.
    path : str or path
        A local file, or ``"-"`` for standard output. The suffix ``.gz``, ``.bz2``, ``.xz``, ``.zst`` or
        ``.zip`` compresses it.
    format : str, optional
        ``"csv"``, ``"tsv"``, ``"jsonl"`` or ``"parquet"``. By default the file name determines it.
    raw : bool
        In CSV and TSV, do not escape formulas or mark rows that are entirely NULL.
    progress : callable, optional
        Called with the number of rows written so far.

    Raises
    ------
    FileError
        If the format is unknown or the file cannot be written. An existing file is unchanged.
    TypeMismatchError
        If the format cannot hold a value. CSV and TSV hold all.
    UnknownTableError
        If the table does not exist.
    """
    name = local_path(path)
    named, compression = format_of(name)
    format = format or named or ("csv" if name == "-" else "")
    _check_format(format, name)
    if not isinstance(table, str | Table | Answer | AnswerStream):
        raise FileError(
            f"expected a table name, Table, Answer or AnswerStream to export, not {type(table).__name__}"
        )
    n_rows = 0

    def counted(pages: Iterable[Answer]) -> Iterator[Answer]:
        nonlocal n_rows
        for page in pages:
            yield page
            n_rows += len(page)
            if progress:
                progress(n_rows)

    with ExitStack() as stack:
        result = table if isinstance(table, Answer) else stack.enter_context(_stream_of(store, table))
        if isinstance(result, AnswerStream) and _needs_scale(store, table, result, format):
            result = result.read_all()
        is_paged = isinstance(result, AnswerStream)
        pages = counted([result] if isinstance(result, Answer) else result)
        try:
            with _replacing(name) as file, _compressing(file, compression, Path(name).stem) as stream:
                _write(pages, stream, format, raw, marks_empty=not raw, is_paged=is_paged)
        except BrokenPipeError:
            raise
        except OSError as error:
            raise FileError(f"cannot write the file: {error.strerror or error}", path=name) from error
    return ExportReport(n_rows, int(result.position))


def find_source(store: Session, name: str) -> TableSchema | None:
    """Return the table or view that `export_file` reads for a name."""
    catalog = store.schemas_nowait().result()
    return catalog.get(resolve_name(name, catalog, ignores_case=True))


def _stream_of(store: Session, table: str | Table | AnswerStream) -> AnswerStream:
    if isinstance(table, AnswerStream):
        return table
    source = find_source(store, table) if isinstance(table, str) else None
    if source and source.kind == "view" and source.namespace.database == DATABASE:
        return store.stream(f"SELECT * FROM {quoted(source.namespace.schema)}.{quoted(source.local_name)}")
    # The internal form takes a stored name of any database, and returns the values in their stored types.
    name = table.name if isinstance(table, Table) else source.name if source else table
    return store._executors.stream_generated(f"SELECT * FROM {quoted(name)}", (), None)


def _needs_scale(store: Session, table: object, stream: AnswerStream, format: str) -> bool:
    """Return whether this is a view with a ``vardecimal``, whose type in Parquet depends on all rows."""
    if format != "parquet" or VARDECIMAL not in stream.types or not isinstance(table, str):
        return False
    source = find_source(store, table)
    return source is not None and source.kind == "view"


def write_answer(
    answer: Answer | Iterable[Answer], stream: IO[bytes], format: str, *, raw: bool = False
) -> None:
    """Write a query result, or its pages, to a binary stream. `format` and `raw` are as for `export_file`."""
    _check_format(format, "")
    pages = [answer] if isinstance(answer, Answer) else answer
    _write(iter(pages), stream, format, raw, marks_empty=False, is_paged=pages is answer)


def _check_format(format: str, path: str) -> None:
    if format not in FORMATS:
        raise FileError(f"unknown format; use one of {', '.join(FORMATS)} as suffix or --format", path=path)


@contextmanager
def _replacing(name: str) -> Iterator[IO[bytes]]:
    """Yield a temporary file that replaces `name` on success, or the pipe or device itself."""
    if name == "-":
        yield sys.stdout.buffer
        return
    if os.path.exists(name) and (not os.path.isfile(name) or re.match("/dev/(std|fd/)", name)):
        with open(name, "ab") as file:  # A pipe or device must not be replaced.
            yield file
        return
    path = Path(os.path.realpath(name))
    temporary = path.with_name(f".crescando-{uuid.uuid4().hex}.tmp")
    try:
        with temporary.open("xb") as file:
            with suppress(FileNotFoundError):
                temporary.chmod(stat.S_IMODE(path.stat().st_mode))
            yield file
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


class _Outlet:
    """A file as a writer sees it, which cannot close it."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._has_failed = file, False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def write(self, data: bytes) -> int:
        return len(data) if self._has_failed else self._file.write(data)

    def close(self) -> None:
        pass

    @contextmanager
    def cut_off_on_error(self) -> Iterator[None]:
        """Discard what is written after an error. In a pipe, a trailer would make the file look complete."""
        try:
            yield
        except BaseException:
            self._has_failed = True
            raise


@contextmanager
def _compressing(file: IO[bytes], compression: str | None, member: str) -> Iterator[Any]:
    outlet: Any = _Outlet(file)
    with ExitStack() as stack:
        stream: Any = file
        match compression:
            case "gzip":
                stream = stack.enter_context(gzip.GzipFile(member, "wb", 6, outlet))
            case "bz2":
                stream = stack.enter_context(bz2.open(outlet, "wb"))
            case "xz":
                stream = stack.enter_context(lzma.open(outlet, "wb"))
            case "zstd":
                stream = stack.enter_context(pa.CompressedOutputStream(outlet, "zstd"))
            case "zip":
                archive = stack.enter_context(zipfile.ZipFile(outlet, "w", zipfile.ZIP_DEFLATED))
                stream = stack.enter_context(archive.open(member, "w", force_zip64=True))
        with outlet.cut_off_on_error():
            yield stream


def _table(format: str, is_paged: bool, page: Answer) -> Any:
    def as_string(kind: DataType) -> bool:
        if format == "parquet" and kind is VARDECIMAL:
            return is_paged  # A later page may need another scale.
        if format == "parquet":  # Its own intervals have only milliseconds.
            return kind.is_packed and not (kind.descriptor.element or kind.precision)
        return is_parsed(kind) and not (format == "jsonl" and kind.descriptor.element)

    arrays = map(partial(result_array, as_string=as_string), page.names, page._columns)
    return pa.Table.from_arrays(list(arrays), list(page.names))


def _write(
    pages: Iterator[Answer], stream: Any, format: str, raw: bool, marks_empty: bool, is_paged: bool = False
) -> None:
    if not (page := next(pages)).names:
        raise FileError(f"a result without columns cannot be written as {format}; select a column")
    first, kinds = _table(format, is_paged, page), page.types
    names, tables = (
        unique_names(first.column_names),
        chain([first], map(partial(_table, format, is_paged), pages)),
    )
    if format == "parquet":
        import pyarrow.parquet as pq

        schema, outlet = first.rename_columns(names).schema, _Outlet(stream)
        with pq.ParquetWriter(outlet, schema, write_page_checksum=True) as writer, outlet.cut_off_on_error():
            for table in tables:
                writer.write_table(table.rename_columns(names))
        return
    batches = (batch for table in tables for batch in _batches(table))
    blocks: Iterator[Any]
    if format == "jsonl":
        blocks = (_json_lines(columns, names, kinds) for columns in batches)
    else:
        delimiter = "," if format == "csv" else "\t"
        rows = (_csv_lines(columns, kinds, delimiter, raw, marks_empty) for columns in batches)
        blocks = _with_header(rows, first, delimiter, raw)
    for lines in blocks:
        joined = pc.binary_join(pa.ListArray.from_arrays([0, len(lines)], lines), "\n")
        stream.write(joined.cast(pa.binary())[0].as_py() + b"\n")


def _batches(table: Any) -> Iterator[list[Any]]:
    """Yield the columns of each batch that has rows."""
    for batch in table.to_batches(1 + _BATCH_BYTES * len(table) // max(1, table.nbytes)):
        if len(batch):
            yield [x.cast(pa.string()) if x.type == pa.large_string() else x for x in batch.columns]


def _json_lines(columns: list[Any], names: list[str], kinds: Sequence[DataType]) -> Any:
    parts: list[Any] = []
    for index, (name, column, kind) in enumerate(zip(names, columns, kinds, strict=True)):
        parts += f"{',' if index else '{'}{json_string(name)}:", _json_values(column, kind).fill_null("null")
    return concat(*parts, "}")


def _csv_lines(
    columns: list[Any], kinds: Sequence[DataType], delimiter: str, raw: bool, marks_empty: bool
) -> Any:
    fields = map(partial(_csv_fields, raw=raw), columns, kinds)
    lines = pc.binary_join_element_wise(*fields, delimiter, null_handling="replace")
    if not marks_empty:
        return lines
    is_empty = pc.equal(lines, delimiter * (len(columns) - 1))  # Loading skips such a row.
    return pc.if_else(is_empty, delimiter.join(_null_row(columns)), lines)


def _with_header(blocks: Iterator[Any], table: Any, delimiter: str, raw: bool) -> Iterator[Any]:
    """Yield the header, then the blocks of lines.

    DuckDB takes quotes for ordinary characters unless its sample has one. If a later row may need the
    first quote, the first name is quoted instead. Deciding that holds back a bounded number of lines.
    """
    names, head, n_rows, n_bytes = table.column_names, [], 0, 0
    is_quoted = [name != plain_name(name) or name[:1].isdigit() for name in names]
    has_strings = any(each in (pa.string(), pa.large_string()) for each in table.schema.types)
    while has_strings and not any(is_quoted) and (lines := next(blocks, None)) is not None:
        head.append(lines)
        if pc.any(pc.match_substring(lines[: _SAMPLE_ROWS - n_rows], '"')).as_py():
            break
        n_rows, n_bytes = n_rows + len(lines), n_bytes + lines.nbytes
        is_quoted[0] = n_rows > _SAMPLE_ROWS or n_bytes > _BATCH_BYTES
    yield pa.array([delimiter.join(_csv_strings(pa.array(names), raw, pa.array(is_quoted)).to_pylist())])
    yield from chain(head, blocks)


def _null_row(columns: list[Any]) -> list[str]:
    """Return the fields of a row that is entirely NULL, of which one must not be empty.

    Among numbers, Booleans or dates, all readers take ``""`` for NULL. Elsewhere it may be the empty string.
    """
    fields = [""] * len(columns)
    for index, column in enumerate(columns):
        if pa.types.is_primitive(column.type) and column.null_count < len(column):
            fields[index] = '""'
            return fields
    return [NULL, *fields[1:]]


def _json_values(array: Any, kind: DataType) -> Any:
    return pc.replace_substring(array, "NaN", '"NaN"') if kind.is_wide_decimal else json_values(array)


def _csv_fields(array: Any, kind: DataType, raw: bool) -> Any:
    if array.type != pa.string() or kind.is_wide_decimal:
        return spell(array)
    return _csv_strings(array, raw or kind is not DataType.STRING, False)


def _csv_strings(strings: Any, raw: bool, always_quoted: Any) -> Any:
    if not raw:
        is_formula = pc.match_substring_regex(strings, "^" + FORMULA)
        if pc.any(is_formula).as_py():
            is_harmless = pc.match_substring_regex(strings, _NO_FORMULA)
            strings = pc.if_else(pc.and_not(is_formula, is_harmless), concat("'", strings), strings)
    quoted = pc.or_(pc.match_substring_regex(strings, _NEEDS_QUOTES), always_quoted)
    return pc.if_else(quoted, concat('"', pc.replace_substring(strings, '"', '""'), '"'), strings)
