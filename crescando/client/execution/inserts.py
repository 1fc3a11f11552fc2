"""Convert the rows of an insert or upsert to requests.

An input above `ROWS_MAX` rows or the request size limit is split by key range, so that each operation
involves few storage processes. The rows of a range keep their order, on which the bounds of its zones depend.
An atomic session splits only above the size limit: it loads the parts into a fork, whose fence can cost the
writes of other sessions their place in the order. Single rows take a fast path, `RowPlan`.
"""

import secrets
from asyncio import _get_running_loop
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Any, ClassVar

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.precisions import with_precision
from crescando.client.data.intake import TypedRows, convert_rows
from crescando.client.execution.defaults import (
    check_not_supplied,
    omitted_counts,
    sequence_defaults,
    with_defaults,
)
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.generated import nulls, with_generated_rows
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.partitioners import require_partitioner
from crescando.client.futures.waiting import wait
from crescando.common.threads import cannot_wait
from crescando.compute.statement.partition import (
    carries_positions,
    position_function,
    position_of,
    reference_positions,
    ring_positions,
    with_positions,
)
from crescando.compute.statement.ranges import ranges_of_positions
from crescando.compute.statement.shape import Column, Kind, Row, Shape
from crescando.engine.validate import with_name_check
from crescando.errors import StatementError, TableChangedError, TypeMismatchError, UnknownTableError
from crescando.expressions.binder.arguments import Returning, returning_of
from crescando.expressions.binder.fast_bind import PHYSICAL_TYPES
from crescando.expressions.binder.sizes import bytes_of_all, checked_size
from crescando.expressions.binder.template import ReturnedColumn, bind_returning
from crescando.expressions.parameters import fit_column
from crescando.expressions.values.columns import Mask, RowSplit, split_column, take
from crescando.expressions.values.fitting import fitted_column
from crescando.roles.protocol.requests import REQUEST_BYTES_MAX, Request
from crescando.schema import ColumnDef, CustomPartition, DataType, TableSchema
from crescando.sql.column_input import form_of, precision_of
from crescando.sql.constant import INTEGER_RANGE, is_list, normalise
from crescando.types import REFERENCE_POSITION, KeyRange

ROWS_MAX = 8_192
"""Rows per operation: a few hundred KiB, so that other work can run between the parts of a large insert."""

PART_BYTES = 8 << 20
"""Approximate size limit of each operation of a split insert."""

PARTS_PER_PASS = 40
"""Operations extracted in one pass over each column, while that column is in the CPU cache."""


def submit_rows(
    dispatcher: Dispatcher,
    kind: Kind,
    table: str,
    rows: object,
    nan_is_null: bool | None,
    returning: Returning,
    *,
    overrides_identity: bool = False,
) -> WriteHandle:
    """Submit an insert or upsert; see `Table.insert`. `overrides_identity` means OVERRIDING SYSTEM VALUE."""
    dispatcher.check_entry()
    schema = dispatcher.schema(table)
    returned = returning_of(returning, schema, is_delete=False)
    row, key = _single_row(rows), None
    if row is not None:
        key = (id(schema), kind, returned, tuple(row) if type(row) is dict else len(row))
        plan = dispatcher.statements.get(key)
        if plan is not None and (request := plan.request(row)) is not None:
            operation = dispatcher.send_one(request, plan.source, request.parameters)
            return dispatcher.track(
                WriteHandle(dispatcher.home, schema, request.shape.returning, (operation,))
            )
    rows, by_position = _peek_positional(rows)
    intake = convert_rows(schema, rows, fills_missing=kind is Kind.INSERT, nan_is_null=nan_is_null)
    if schema.has_rules:
        numbered = None
        if counts := omitted_counts(schema, intake, keys_only=kind is Kind.UPSERT):
            dispatcher.check_writable()
            steps = sequence_defaults(dispatcher.backend, counts, dispatcher.home.current_values)
            numbered = wait(steps, dispatcher.timeout_s, what="nextval()", flush=dispatcher.backend.flush)
        check_not_supplied(schema, intake, overrides_identity)
        intake = _completed(kind, schema, intake, numbered)
        if (
            intake.omitted
            or schema.has_generated
            or any(each.identity and each.identity.is_always for each in schema.columns)
        ):
            key = None
    bytes_max, borders = dispatcher.backend.request_bytes_max, dispatcher.backend.config.borders
    requests = list(
        load_requests(
            kind,
            schema,
            intake,
            returned,
            bytes_max,
            by_position=by_position,
            borders=borders,
            is_atomic=dispatcher.atomic_statements,
        )
    )
    source, shape = (
        _InsertSource(
            kind, (schema,), intake.definitions, returned, by_position, intake.omitted, overrides_identity
        ),
        requests[0].shape,
    )
    if (
        key is not None
        and key not in dispatcher.statements
        and not carries_positions(schema)
        and any(each.name == schema.partition_key for each in intake.definitions)
    ):
        # The column names are now known to be valid.
        plan = RowPlan(source, shape, bytes_max)
        if type(row) is dict:
            plan.use_keys(row)
        dispatcher.cache(key, plan)
    is_checked = type(schema.partition) is CustomPartition and dispatcher.home is dispatcher
    if is_checked and _get_running_loop() is None and not cannot_wait():
        require_partitioner(dispatcher, schema, is_fresh=False)  # The caller may never ask for the result.
    operations = dispatcher.send(requests, [source] * len(requests), [each.parameters for each in requests])
    return dispatcher.track(WriteHandle(dispatcher.home, schema, shape.returning, operations))


def _completed(
    kind: Kind, schema: TableSchema, rows: TypedRows, numbered: Mapping[str, Column] | None = None
) -> TypedRows:
    rows = with_defaults(schema, rows, keys_only=kind is Kind.UPSERT, numbered=numbered)
    return with_generated_rows(schema, rows, is_upsert=kind is Kind.UPSERT)


def _peek_positional(rows: Any) -> tuple[Any, bool]:
    """Return the input, unconsumed, and whether its rows are tuples or lists without field names."""
    head = rows
    if isinstance(rows, Iterator) and not hasattr(rows, "__arrow_c_stream__"):
        head = list(islice(rows, 1))
        rows = chain(head, rows)
    if type(head) not in (list, tuple) or not head:
        return rows, False
    return rows, type(head[0]) in (list, tuple) or not isinstance(head[0], (tuple, Mapping))


def _single_row(rows: Any) -> Any:
    """Return the input's only row, or None. A dict may still turn out to hold columns."""
    kind = type(rows)
    if (kind is list or kind is tuple) and len(rows) == 1 and type(rows[0]) in (tuple, dict, list):
        return rows[0]
    is_row = kind is dict or (kind is tuple and rows and not isinstance(rows[0], (tuple, list, Mapping)))
    return rows if is_row else None


class RowPlan:
    """Converts single rows with the same columns to requests, without building arrays."""

    def __init__(
        self, source: _InsertSource, shape: Shape, bytes_max: int, generated: Container[int] = ()
    ) -> None:
        (schema,), columns = source.schemas, source.definitions
        self.source, self._schema, self._shape = source, schema, shape
        self._names = [column.name for column in columns]
        self._types = tuple(column.type for column in columns)
        # Strings up to this length cannot make the request too large.
        most = min(1 << 16, bytes_max // len(columns) // 4 - 8)
        self._checks: list[tuple[int, Any, int, int]] = [
            (
                index,
                PHYSICAL_TYPES.get(x.type),
                *INTEGER_RANGE.get(x.type, (0, min(x.max_length or most, most))),
            )
            for index, x in enumerate(columns)
            if index not in generated
        ]
        """For each column, the Python type that needs no conversion, and the range of values or lengths."""
        self._forms = list(map(form_of, columns))
        self._precisions = [(n, x) for n, x in enumerate(map(precision_of, columns)) if x is not None]
        self._labels = [(n, x.enum.ranks) for n, x in enumerate(columns) if x.enum and n not in generated]
        self._key = None
        self._is_reference = schema.is_reference
        if schema.partition_key:
            self._key, self._position = self._names.index(schema.partition_key), position_function(schema)
        else:
            self._types += (DataType.INT64,)  # See `with_positions`.

    def use_keys(self, keys: Iterable[str]) -> None:
        """Expect dicts with these keys, whose case may differ from that of the columns."""
        written = {self._schema.column_meant_by(each): each for each in keys}
        self._names = [written.get(name, name) for name in self._names]

    def request(self, row: Any) -> Request | None:
        """Return the request, or None if `convert_rows` must convert the row or report its error."""
        values = list(map(row.__getitem__, self._names) if type(row) is dict else row)
        for index, exact, low, high in self._checks:
            value = values[index]
            if type(value) is exact:
                if exact is int:
                    if low <= value <= high:
                        continue
                elif exact is str:
                    form = self._forms[index]
                    if value.isascii() and len(value) <= high and (form is None or form.is_normal(value)):
                        continue
                elif exact is not bytes and value == value:
                    continue
            column = self.source.definitions[index]
            if is_list(value):
                return None  # In a dict, this can also be a column of values.
            try:
                value = values[index] = fit_column(normalise(value), column)
            except TypeMismatchError:
                return None
            if value != value or (isinstance(value, (str, bytes)) and len(value) > high):
                return None
            if value and column.type.is_timestamp and not TIMESTAMP_MIN <= value <= TIMESTAMP_MAX:
                return None
        for index, digits in self._precisions:
            if values[index] is not None:
                values[index] = with_precision(self._types[index], values[index], digits)
        for index, labels in self._labels:
            if values[index] not in labels and values[index] is not None:
                return None
        if self._key is None:
            position = REFERENCE_POSITION if self._is_reference else secrets.randbits(64)
            values.append(position - (position >> 63 << 64))  # The same bits as a signed integer.
        else:
            key = values[self._key]
            position = position_of(self._schema, None) if key is None else self._position(key)
        return Request(
            self._shape, Row(self._types, tuple(values)), (KeyRange(position, position),), schema=self._schema
        )


def row_plan(
    shape: Shape,
    schema: TableSchema,
    columns: tuple[ColumnDef, ...],
    bytes_max: int,
    generated: Container[int] = (),
) -> RowPlan | None:
    """Return the fast path for single rows, if the table has one. The caller supplies the `Rebindable`.

    The values at the indexes `generated` are physical and valid, or None for an identity column.
    """
    omits_key = schema.partition_key and all(each.name != schema.partition_key for each in columns)
    if omits_key or isinstance(schema.partition, CustomPartition):
        return None
    return RowPlan(_InsertSource(shape.kind, (schema,), columns, (), False), shape, bytes_max, generated)


def insert_shape(
    kind: Kind, schema: TableSchema, columns: tuple[ColumnDef, ...], returning: tuple[ReturnedColumn, ...]
) -> Shape:
    """Return the shape of an insert or upsert."""
    ids = tuple(column.id for column in columns)
    return Shape(kind, schema.id, schema.version, columns=ids, returning=bind_returning(returning, schema))


def place_rows(schema: TableSchema, names: Sequence[str], columns: Sequence[Column]) -> NDArray[np.uint64]:
    """Return the ring positions of rows; random ones in a table without a partition key."""
    if schema.is_reference:
        return reference_positions(columns[0].values)
    if not schema.partition_key:
        return np.random.default_rng().integers(1 << 64, size=len(columns[0]), dtype=np.uint64)
    if schema.partition_key not in names:
        return np.full(len(columns[0]), position_of(schema, None), np.uint64)
    return ring_positions(schema, columns[names.index(schema.partition_key)])


def load_requests(
    kind: Kind,
    schema: TableSchema,
    intake: TypedRows,
    returning: tuple[ReturnedColumn, ...] = (),
    bytes_max: int = REQUEST_BYTES_MAX,
    *,
    by_position: bool = False,
    borders: Callable[[], Sequence[int]] = tuple,
    is_atomic: bool = False,
) -> Iterator[Request]:
    """Yield the requests that insert or upsert rows; raise `StatementError` if a row exceeds `bytes_max`.

    `borders` returns the ring positions at which key ranges start, as far as they are known. An insert that
    `is_atomic` is split only if it exceeds `bytes_max`.
    """
    shape, positions = _bind(kind, schema, intake, returning, by_position)
    columns = with_positions(schema, intake.columns, positions)
    n_rows, n_bytes = intake.n_rows, bytes_of_all(columns)
    if (is_atomic or n_rows <= ROWS_MAX) and n_bytes <= bytes_max:
        yield Request(shape, columns, ranges_of_positions(positions), schema=schema)
        return
    rows_max = max(1, min(ROWS_MAX, min(PART_BYTES, bytes_max) * n_rows // n_bytes))
    # Generated keys and skipped duplicates depend on the order of all rows.
    part_of = _parts(positions, () if schema.has_rules else borders(), rows_max)
    for first in range(0, int(part_of.max()) + 1, PARTS_PER_PASS):
        split = RowSplit.of_parts(part_of, first, PARTS_PER_PASS)
        parts = [split_column(column, split) for column in columns]
        for parameters, rows in zip(zip(*parts, strict=True), split.parts(), strict=True):
            yield from _split_to_fit(schema, shape, parameters, positions[rows], bytes_max)


def _bind(
    kind: Kind,
    schema: TableSchema,
    intake: TypedRows,
    returning: tuple[ReturnedColumn, ...],
    by_position: bool,
) -> tuple[Shape, NDArray[np.uint64]]:
    """Return the statement's shape and the rows' ring positions."""
    shape = insert_shape(kind, schema, intake.definitions, returning)
    if schema.has_rules:
        shape = replace(shape, names=-1)  # The rows contain the defaults of this version.
    else:
        shape = with_name_check(shape, schema, by_position=by_position and not returning)
    return shape, place_rows(schema, [definition.name for definition in intake.definitions], intake.columns)


def _split_to_fit(
    schema: TableSchema,
    shape: Shape,
    columns: tuple[Column, ...],
    positions: NDArray[np.uint64],
    bytes_max: int,
) -> Iterator[Request]:
    """Yield rows as one request, halving them while they exceed `bytes_max` because of uneven row sizes."""
    n_rows = len(positions)
    if n_rows == 1 or bytes_of_all(columns) <= bytes_max:
        yield checked_size(Request(shape, columns, ranges_of_positions(positions), schema=schema), bytes_max)
        return
    rows = np.arange(n_rows)
    for half in (rows[: n_rows // 2], rows[n_rows // 2 :]):
        yield from _split_to_fit(
            schema, shape, tuple(take(column, half) for column in columns), positions[half], bytes_max
        )


def _parts(positions: NDArray[np.uint64], borders: Sequence[int], rows_max: int) -> NDArray[np.int64]:
    """Return each row's part, which has up to `rows_max` consecutive rows of one key range."""
    rows = np.arange(len(positions))
    if len(borders) < 2:
        return rows // rows_max
    range_of = np.array(sorted(borders), np.uint64).searchsorted(positions, side="right")
    # A stable sort of narrow integers takes linear time.
    order = range_of.astype(np.min_scalar_type(len(borders))).argsort(kind="stable")
    counts = np.bincount(range_of)
    starts_part = (rows - (counts.cumsum() - counts).repeat(counts)) % rows_max == 0
    # Numbering the parts by their first rows lets the storage processes work at the same time.
    numbers = order[starts_part].argsort().argsort()
    part_of = np.empty(len(rows), np.int64)
    part_of[order] = numbers[starts_part.cumsum() - 1]
    return part_of


@dataclass(frozen=True, slots=True)
class _InsertSource:
    """The `Rebindable` of inserts and upserts."""

    may_be_split: ClassVar[bool] = True

    kind: Kind
    schemas: tuple[TableSchema]
    definitions: tuple[ColumnDef, ...]
    returning: tuple[ReturnedColumn, ...]
    by_position: bool  # Whether rows match columns by order instead of by name.
    omitted: Mapping[str, Mask] = field(
        default_factory=dict
    )  # Of the whole input, which may have been split.
    overrides_identity: bool = False

    def rebind(self, inputs: Any, catalog: Catalog) -> tuple[Request, None]:
        table = self.schemas[0].name
        schema = catalog.get(table)
        if schema is None:
            raise UnknownTableError(table, tuple(catalog))
        before = self.schemas[0]
        is_altered, returned = schema.id == before.id, bind_returning(self.returning, before)
        is_star = len({each.column.column for each in returned}) == len(before.columns)
        if is_altered and is_star and schema.column_names != before.column_names:
            # The write's handle already holds the names of the returned columns.
            raise TableChangedError(
                f"table {table!r} now has different returning columns; nothing was written, retry"
            )
        columns = tuple(inputs)  # They may end with ring positions.
        given = {
            each: nulls(each, len(values)) if each.generated else values
            for each, values in zip(self.definitions, columns, strict=False)
            if each.name not in self.omitted or not self.omitted[each.name].all()
        }
        if is_altered and self.by_position and len(schema.columns) >= len(given):
            definitions = schema.columns[: len(given)]
        else:
            definitions = tuple(schema.column(definition.name) for definition in given)
        n_rows, omitted = len(columns[0]), {}
        for old, new in zip(given, definitions, strict=True):
            if old.type is not new.type:
                raise TypeMismatchError(
                    f"column {old.name!r} changed from {old.type.value} to {new.type.value}"
                )
            if old.name in self.omitted and (old.default, old.identity) != (new.default, new.identity):
                if new.identity or len(self.omitted[old.name]) != n_rows:
                    raise TableChangedError(f"the default of column {old.name!r} has changed; retry")
                omitted[old.name] = self.omitted[old.name]
        columns = tuple(map(partial(fitted_column, table), definitions, given.values()))
        rows = TypedRows(n_rows, definitions, columns, omitted)
        check_not_supplied(schema, rows, self.overrides_identity)
        intake = _completed(self.kind, schema, rows)
        if not intake.columns:
            raise StatementError(f"table {table!r} no longer has defaults; nothing was written")
        shape, positions = _bind(self.kind, schema, intake, self.returning, self.by_position)
        columns = with_positions(schema, intake.columns, positions)
        return Request(shape, columns, ranges_of_positions(positions), schema=schema), None
