"""Atomic loading of a file into a table.

Rows are staged in a bulk load while the file is read. If a later row changes how earlier ones must be read,
the attempt is discarded, the rest of the file is only profiled, and a second pass stages it under the final
rules.
"""

import codecs
import os
import re
import uuid
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import wait
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from datetime import UTC
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from crescando.catalog.names import PUBLIC, namespace_of, resolve_name
from crescando.client.bulk.chunks import CHUNK_BYTES_MAX
from crescando.client.bulk.load import Load
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.bulk.tickets import LoadOutcome, LoadRuleName
from crescando.client.data.arrow import arrow_table
from crescando.client.data.intake import convert_rows
from crescando.client.execution.handles import ControlHandle
from crescando.client.futures.procedures import call_back, procedure
from crescando.client.futures.workers import WorkerPool
from crescando.client.table import Table
from crescando.cluster.session.store import Session
from crescando.common.dates import dt
from crescando.common.logs import get_logger
from crescando.common.threads import Future
from crescando.compute.warming import hasten
from crescando.compute.warming.sources import FOR_LOADS
from crescando.errors import (
    ConstraintError,
    CrescandoError,
    FileError,
    LoadConflictError,
    RefusedError,
    SpecError,
    SqlError,
    StatementError,
    TypeMismatchError,
    UnknownTableError,
    ValueTooLongError,
    counted,
)
from crescando.expressions.binder.arguments import Where
from crescando.expressions.values.columns import column_from_list
from crescando.expressions.values.spellings import canonical_column
from crescando.files.base import Findings, Input, Options, RowBatch, as_numpy, shown
from crescando.files.columns import Columns
from crescando.files.dataset import Dataset
from crescando.files.dates import parse_with_format
from crescando.files.documents import ORIENTS
from crescando.files.inputs import open_input
from crescando.files.source import FORMATS, local_path
from crescando.schema import ColumnDef, DataType, TableSchema, check_table_name
from crescando.sql.lexer import Scanner
from crescando.sql.tokens import TokenCursor
from crescando.sql.type_names import read_type
from crescando.types import NAMELESS

LEASE_S = 600.0
"""How long the rows of a killed loader stay staged, and how long a commit may take."""

_LARGE_BYTES = 32 << 20
"""Loading a larger file takes longer than loading the compiled kernels."""

_log = get_logger("crescando.files")


@dataclass(frozen=True, slots=True)
class LoadReport:
    """The result of `load_file`. ``str(report)`` describes it.

    Attributes
    ----------
    schema : TableSchema
        The table's schema.
    rows : int
        The number of rows inserted or replaced.
    created : bool
        Whether the load created the table.
    position : int
        The log position at which the rows became visible.
    notes : tuple of str
        What was detected.
    warnings : tuple of str
        Decisions to check, each with the option that overrides it.
    """

    schema: TableSchema
    rows: int
    created: bool
    position: int
    notes: tuple[str, ...]
    warnings: tuple[str, ...]

    def __str__(self) -> str:
        lines = [*self.notes, *(f"warning: {each}" for each in self.warnings)]
        if self.created:
            lines.append("columns: " + ", ".join(f"{x.name} {x.type.value}" for x in self.schema.columns))
        table = f"{'new' if self.created else 'existing'} table {self.schema.name}"
        return "\n".join([*lines, f"loaded {self.rows:,} row{'s' * (self.rows != 1)} into {table}"])


def load_file(
    store: Session,
    path: str | os.PathLike[str],
    table: str,
    *,
    key: str | Sequence[str] | None = None,
    on_conflict: LoadRuleName = "fail",
    replace_where: Where = None,
    types: Mapping[str, DataType | str] | None = None,
    ignore: str | Sequence[str] = (),
    format: str | None = None,
    encoding: str | None = None,
    delimiter: str | None = None,
    quote: str = '"',
    header: bool | None = None,
    names: Sequence[str] = (),
    skip: int | None = None,
    skip_footer: int | None = None,
    null: str | Sequence[str] | None = None,
    decimal: str | None = None,
    date_order: str | None = None,
    date_formats: Mapping[str, str] | None = None,
    timezone: str | None = None,
    raw: bool = False,
    sheet: str | int | None = None,
    records: str | None = None,
    orient: str | None = None,
    progress: Callable[[int, int], None] | None = None,
) -> LoadReport:
    """Load CSV, TSV, JSON, xlsx, Parquet or Arrow files atomically, creating the table if it is missing.

    Options left at None are detected. Messages name them as on the command line: ``--date-order`` is
    `date_order`. Warnings are also logged to ``crescando.files``.

    Parameters
    ----------
    store : Session
        A store or one of its sessions.
    path : str or path
        A local file, which may be compressed, a folder, a glob pattern, or ``"-"`` for standard input.
    table : str
        The name, as ``table`` or ``schema.table``. An existing table matches in any case.
    key : str or sequence of str, optional
        The primary key of a new table.
    on_conflict : str
        For an existing or repeated key: ``"fail"``, ``"keep"`` the earlier row, or ``"replace"`` it.
    replace_where : Expr or str, optional
        Also delete the stored rows that match this predicate. Every row of the file must match it.
    types : mapping of str to DataType or str, optional
        Column types to use instead of inferred ones, named as in SQL.
    ignore : str or sequence of str
        Columns of the file to omit.
    format : str, optional
        ``"csv"``, ``"tsv"``, ``"jsonl"``, ``"json"``, ``"xlsx"``, ``"parquet"`` or ``"arrow"``.
    encoding : str, optional
        A Python codec name. The default is UTF-8, with or without a byte order mark.
    delimiter : str, optional
        One ASCII character.
    quote : str
        The quote character, or ``""`` for none.
    header : bool, optional
        Whether the first row holds column names.
    names : sequence of str
        Column names to use instead of the header's.
    skip, skip_footer : int, optional
        The number of lines above the header, and of non-empty lines below the data.
    null : str or sequence of str, optional
        The strings that stand for NULL in every column, in addition to an empty field.
    decimal : str, optional
        The decimal separator, ``"."`` or ``","``.
    date_order : str, optional
        ``"dmy"`` or ``"mdy"``.
    date_formats : mapping of str to str, optional
        A ``strptime`` format per column.
    timezone : str, optional
        The IANA time zone of timestamps without an offset.
    raw : bool
        Keep header names, spaces around strings, apostrophes before formulas, empty rows and repeated
        headers as written.
    sheet : str or int, optional
        The name of a workbook's sheet, or its number counted from 1.
    records : str, optional
        The keys that lead to the rows of a JSON document, as in ``"data.items"``.
    orient : str, optional
        Whether the members of a JSON object are ``"rows"``, ``"columns"``, or fields of a ``"single"`` row.
    progress : callable, optional
        Called with the bytes read and the file size. A second pass starts from zero.

    Raises
    ------
    FileError
        If an option or the file is invalid or ambiguous. Nothing is loaded.
    ConstraintError
        If a row violates a constraint of the table. Nothing is loaded.
    OperationError
        If the store cannot complete the load. ``applied`` reports the outcome.
    """
    name = local_path(path)
    options = Options(
        _strings("key", key),
        {column: _type(kind) for column, kind in (types or {}).items()},
        _strings("ignore", ignore),
        "\t" if delimiter in ("\\t", "tab") else delimiter,
        quote,
        header,
        _strings("names", names),
        skip,
        skip_footer,
        None if null is None else _strings("null", null),
        decimal,
        date_order,
        date_formats or {},
        timezone,
        raw,
        sheet,
        records,
        orient,
    )
    format = "arrow" if format == "feather" else format
    _check(options, format, on_conflict, encoding)
    if replace_where is not None and on_conflict != "fail":
        raise FileError("--on-conflict does not apply with --replace-where; omit it")
    catalog = store.schemas_nowait().result()
    try:
        check_table_name(table)
        table = resolve_name(table, catalog, ignores_case=True)
    except (SpecError, StatementError) as error:
        raise FileError(str(error)) from None
    existing = _find_table(store, table)
    if on_conflict != "fail" and not (existing.declared_key if existing else options.key):
        raise FileError(f"--on-conflict needs a primary key, and table {table!r} has none; see --key")
    findings, columns = Findings({"format": ""}), Columns(table, existing, options)
    try:
        with ExitStack() as stack:
            dataset = Dataset(stack, name, format, encoding and codecs.lookup(encoding).name, findings)
            findings.notes["format"] = f"format: {dataset.format}"
            findings.unit = "row" if dataset.format in ("parquet", "arrow", "xlsx") else "line"
            if dataset.size > _LARGE_BYTES:
                hasten(FOR_LOADS)
            rows = open_input(dataset, columns, options, findings)
            loader = _Loader(store, rows, columns, on_conflict, replace_where, findings, name)
            schema, outcome = loader.run(lambda: progress and progress(dataset.position, dataset.size))
    except FileError as error:
        error.path = findings.locate(error).path or name
        raise
    rows.report()
    if existing is None and "." in table and namespace_of(table, catalog) == PUBLIC:
        findings.warnings["schema"] = (
            f"{table!r} names no existing schema, so that is the whole name of the new table; "
            "to load into a schema, use CREATE SCHEMA first"
        )
    if missing := columns.missing():
        findings.warnings["missing"] = f"columns that the file lacks are NULL: {', '.join(missing)}"
    if defaulted := columns.defaulted():
        findings.notes["defaults"] = (
            f"columns that the file lacks take their defaults: {', '.join(defaulted)}"
        )
    if n_conflicts := outcome.kept + outcome.replaced:
        action = "skipped" if outcome.kept else "replaced"
        findings.notes["conflicts"] = f"{action} {counted(n_conflicts, 'row')} with a duplicate key"
    if replace_where is not None:
        findings.notes["deleted"] = f"deleted {counted(outcome.deleted, 'row')} matching --replace-where"
    notes, warnings = tuple(findings.notes.values()), tuple(findings.warnings.values())
    for warning in warnings:
        _log.warning("%s: %s", name, warning)
    n_rows = outcome.inserted + outcome.replaced
    return LoadReport(schema, n_rows, existing is None, outcome.position, notes, warnings)


def _strings(option: str, given: Any) -> tuple[str, ...]:
    values = () if given is None else tuple(given) if isinstance(given, list | tuple | set) else (given,)
    if not all(isinstance(value, str) for value in values):
        raise FileError(f"{option} must be a string or a list of strings, not {given!r}")
    return values


def _find_table(store: Session, name: str) -> TableSchema | None:
    try:
        return store.table_nowait(name).result().schema
    except UnknownTableError:
        return None


def _type(kind: DataType | str) -> DataType:
    if isinstance(kind, DataType):
        return kind
    try:
        cursor = TokenCursor(str(kind), Scanner(str(kind)).tokens)
        found = read_type(cursor)
        if cursor.peek().kind != "end":
            raise cursor.error()
    except SqlError as error:
        raise FileError(f"--type {kind!r} is not valid: {str(error).splitlines()[0]}") from None
    return found


def _check(options: Options, format: str | None, on_conflict: str, encoding: str | None) -> None:
    value: Any
    for option, value, choices in (
        ("format", format, FORMATS),
        ("on-conflict", on_conflict, ("fail", "keep", "replace")),
        ("decimal", options.decimal, (".", ",")),
        ("date-order", options.date_order, ("dmy", "mdy")),
        ("orient", options.orient, ORIENTS),
        ("quote", str(options.quote), ('"', "'", "")),
    ):
        if value is not None and value not in choices:
            raise FileError(f"--{option} must be one of {', '.join(map(repr, choices))}, not {value!r}")
    if options.header is not None and not isinstance(options.header, bool):
        raise FileError(f"header must be True, False or None, not {options.header!r}")
    if not isinstance(options.records, str | None):
        raise FileError(f"records must be a string such as 'data.items', not {options.records!r}")
    value = options.delimiter
    if value is not None and not (
        isinstance(value, str) and re.fullmatch(r"(?![\r\n\"'])[\x01-\x7f]", value)
    ):
        raise FileError(f"--delimiter must be one ASCII character, not a quote or line end; got {value!r}")
    for option, value in (("skip", options.skip), ("skip-footer", options.skip_footer)):
        if value is not None and not (isinstance(value, int) and 0 <= value <= 10_000):
            raise FileError(f"--{option} must be a number of lines from 0 to 10,000, not {value!r}")
    moment = dt.datetime(2000, 1, 1, tzinfo=UTC)
    checks: list[tuple[str, Any, Callable[[str], object], str]] = [
        ("encoding", encoding, "a".encode, "cp1252"),
        ("timezone", options.timezone, lambda zone: zone == "UTC" or ZoneInfo(zone), "Europe/Paris"),
    ]
    for value in options.date_formats.values():
        checks.append(("date-format", value, lambda x: parse_with_format(moment.strftime(x), x), "%d/%m/%y"))
    for option, value, check, example in checks:
        try:
            if value is not None:
                check(value)
        except LookupError, ValueError, TypeError, OSError, re.error:
            raise FileError(f"--{option} {value!r} is not valid; an example is {example}") from None


def _prefetched(batches: Iterator[RowBatch]) -> Generator[RowBatch]:
    """Read one batch ahead in a thread; Arrow and the decompressors release the GIL."""
    reader = WorkerPool(1, "crescando-file")

    def read_next() -> Future[RowBatch | None]:
        future: Future[RowBatch | None] = Future()
        reader.submit(future, lambda: next(batches, None))
        return future

    future = read_next()
    try:
        while (batch := future.result()) is not None:
            future = read_next()
            yield batch
    finally:
        wait([future])  # The caller closes the file next.


class _Loader:
    """Stages and commits one file, and removes what it created if that fails."""

    def __init__(
        self,
        store: Session,
        rows: Input,
        columns: Columns,
        rule: LoadRuleName,
        replace_where: Where,
        findings: Findings,
        path: str,
    ) -> None:
        self._store, self._rows, self._columns, self._rule = store, rows, columns, rule
        self._replace_where, self._findings, self._path = replace_where, findings, path
        self._creation: ControlHandle[Table] | None = None
        self._table_id = -1
        self._is_profiled = False  # Whether a full pass has ended, so that the types are final.
        self._load: Load | None = None

    @procedure
    def run(self, advance: Callable[[], object]) -> tuple[TableSchema, LoadOutcome]:
        try:
            part = self._stage(advance) or self._stage(advance)
            if part is None or self._load is None:
                raise FileError("the file changed while it was read; load it again")
            schema, receipt = self._store.table(self._columns.table).schema, part.finish()
            try:
                return schema, self._load.commit([receipt], LEASE_S)
            except LoadConflictError as conflict:
                raise self._duplicate(schema, conflict) from conflict
            except KeyboardInterrupt as interrupt:
                interrupt.add_note("interrupted during the commit; the table has all of the rows or none")
                raise
        except BaseException as error:
            try:
                self._discard()
            except CrescandoError as failure:
                error.add_note(f"could not clean up table {self._columns.table!r}: {failure}")
            if isinstance(error, ConstraintError) and not isinstance(error, ValueTooLongError):
                raise self._located(error) from None
            raise

    def _stage(self, advance: Callable[[], object]) -> StagedPart | None:
        """Read the file once. Return None if it has to be read again."""
        rows, part, begun, is_staging, is_empty = self._rows, None, None, True, True
        with closing(_prefetched(rows.batches())) as batches:
            for batch in batches:
                batch, is_empty = rows.observe(batch), False
                if is_staging:
                    try:
                        types, is_compatible = rows.decide()
                        schema = self._columns.schema(types, is_empty)
                        layout = schema, self._columns.defaulted()
                        is_staging = part is None or (is_compatible and layout == begun)
                        batch = self._typed(schema, batch)
                    except FileError:
                        # Later rows can resolve an ambiguity, or turn the column into strings.
                        if self._is_profiled:
                            raise
                        is_staging = False
                    if is_staging:
                        part, begun = part or self._begin(schema), layout
                        try:
                            _write(part, batch, self._location)
                        except ConstraintError:
                            # Later rows can change how this one is read.
                            if self._is_profiled:
                                raise
                            is_staging = False
                    if not is_staging:
                        part = None
                        self._discard()
                call_back(advance)
        schema, self._is_profiled = self._columns.schema(rows.decide()[0], is_empty), True
        return (part or self._begin(schema)) if is_staging else None

    def _typed(self, schema: TableSchema, observed: RowBatch) -> RowBatch:
        """Return a batch with the table's columns, except those that are left to their defaults."""
        arrays, lines = self._rows.convert(observed)
        named = {self._columns.targets[name]: array for name, array in arrays.items()}
        defaulted = self._columns.defaulted()
        arrays = {
            name: named[name] if name in named else pa.nulls(len(lines))
            for name in schema.column_names
            if name not in defaulted
        }
        for column in map(schema.column, arrays):
            if (
                not (column.nullable or column.identity or column.generated)
                and arrays[column.name].null_count
            ):
                line = int(lines[as_numpy(arrays[column.name].is_null()).argmax()])
                reason = "a key" if column.name in schema.naming_columns else "NOT NULL"
                raise FileError(
                    f"the value is missing, but the column is {reason}; add it",
                    line,
                    column.name,
                    sqlstate="23502",
                )
        return RowBatch(arrays, lines)

    def _begin(self, schema: TableSchema) -> StagedPart:
        if self._columns.existing is None:
            self._creation = self._store.create_table_nowait(schema)
            try:
                self._table_id = self._creation.result().schema.id
            except RefusedError:
                self._creation = None
                raise
        job = f"{NAMELESS}file-{uuid.uuid4()}"
        self._load = self._store.begin_load(
            schema.name, job=job, rule=self._rule, replace_where=self._replace_where, lease_s=LEASE_S
        )
        self._load._keep()
        return self._store.stage(self._load.ticket, 0, 0)

    def _discard(self) -> None:
        """Abort the load, and drop the table if this loader created it and it is still empty."""
        load, self._load = self._load, None
        if load is not None:
            load.abort()
        if self._creation is not None:
            self._creation.result()
            with suppress(UnknownTableError):
                table = self._store.table_nowait(self._columns.table).result()
                # Another client may have recreated the table or written to it.
                if self._table_id in (-1, table.schema.id) and not table.count():
                    self._store.drop_table(table.name)
            self._creation, self._table_id = None, -1

    def _lines_with(self, schema: TableSchema, values: Mapping[str, object], n_lines: int) -> list[int]:
        """Find the first lines with these values by reading the file again, so that no rows are retained."""
        lines: list[int] = []
        if not values or values.keys() & self._columns.defaulted():
            return lines
        bare = TableSchema(schema.name, tuple(replace(schema.column(x), nullable=True) for x in values), "")
        for batch in self._rows.batches():
            batch = self._typed(schema, self._rows.observe(batch))
            taken = convert_rows(bare, {name: batch.columns[name] for name in values})
            found = arrow_table(bare.column_names, list(map(canonical_column, taken.columns)))
            equal = [
                as_numpy(_equals(found[name], bare.column(name).type, value))
                for name, value in values.items()
            ]
            lines += batch.lines[np.all(equal, axis=0)][:n_lines].tolist()
            if len(lines) >= n_lines:
                break
        return lines[:n_lines]

    def _located(self, error: ConstraintError) -> ConstraintError:
        """Return a violation with the lines of the offending rows, if they are in the file."""
        schema = self._columns.existing
        if schema is None or error.table != schema.name:
            return error
        values = dict(zip(error.columns, error.key, strict=False))
        lines = self._lines_with(schema, values, 2 if error.kind == "unique" else 1)
        if not lines:
            return error
        return _with_location(error, " and ".join(map(self._findings.location, lines)))

    def _location(self, line: int) -> str:
        location = self._findings.location(line)
        return location if self._findings.files else f"{self._path}, {location}"

    def _duplicate(self, schema: TableSchema, conflict: LoadConflictError) -> FileError:
        if not conflict.keys:
            return FileError(str(conflict), sqlstate="23505")
        key = dict(zip(schema.declared_key, conflict.keys[0], strict=True))
        lines = self._lines_with(schema, key, 2)
        where = f"already in table {schema.name!r}"
        if len(lines) > 1:
            where = f"also on {self._findings.location(lines[0])}"
        hint = "specify --on-conflict keep or --on-conflict replace"
        if self._replace_where is not None:
            hint = "extend --replace-where to the stored rows that have these keys"
        return FileError(
            f"duplicate key {shown(', '.join(map(str, key.values())))}, {where} "
            f"({counted(conflict.n_conflicts, 'conflict')} in total); remove the duplicates, or {hint}",
            max(lines, default=None),
            ", ".join(key),
            sqlstate="23505",
        )


def _with_location(error: ConstraintError, location: str) -> ConstraintError:
    cause = f"{error.cause} ({location})"
    located = type(error)(error.kind, error.table, error.constraint, error.columns, error.key, cause)
    vars(located).update(vars(error), cause=cause)
    return located


def _equals(array: Any, kind: DataType, value: Any) -> Any:
    if kind.is_packed and value is not None:
        (value,) = canonical_column(column_from_list([value], ColumnDef("value", kind))).to_list()
    return (
        array.is_null() if value is None else pc.equal(array, pa.scalar(value, array.type)).fill_null(False)
    )


def _write(part: StagedPart, batch: RowBatch, location: Callable[[int], str]) -> None:
    for name, array in batch.columns.items():
        if array.nbytes <= CHUNK_BYTES_MAX or array.type not in (pa.string(), pa.binary()):
            continue
        if (row := pc.index(pc.greater(pc.binary_length(array), CHUNK_BYTES_MAX), True).as_py()) >= 0:
            problem = f"the value exceeds the row limit of {CHUNK_BYTES_MAX >> 20} MiB; shorten it"
            raise FileError(problem, int(batch.lines[row]), name)
    try:
        part.write(batch.columns)
    except ConstraintError as error:
        if isinstance(error, TypeMismatchError) and error.row is not None:  # A string is too long.
            raise _with_location(error, location(int(batch.lines[error.row]))) from None
        raise
    except TypeMismatchError as error:
        if error.row is not None:  # It counts within the batch.
            line = int(batch.lines[error.row])
            raise FileError(error.problem, line, error.column, sqlstate=error.sqlstate) from error
        raise FileError(f"{error}, or specify --type", sqlstate=error.sqlstate) from error
