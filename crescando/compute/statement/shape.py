"""Statement shapes, operations and columns, which are the input of an engine, and their encoding.

A *shape* is a statement with its constants replaced by parameters, so statements that differ only in
constants share one. An *operation* is a shape with parameter values. Expression trees (`Term`) are typed,
immutable and canonical.

Decoding does not validate: `crescando.engine.validate` checks every received tree before use.
"""

import hashlib
import struct
from collections.abc import Iterator, Sequence
from enum import Enum, IntEnum
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, ClassVar, TypeGuard

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.string_heap import NO_STRINGS, StringArray
from crescando.compute.statement.functions import LOOKUP
from crescando.schema import DataType
from crescando.types import ProcessId, Scope

if TYPE_CHECKING:
    Scalar = None | bool | int | float | str | bytes
else:
    Scalar = Any  # The decoder takes no union of str and bytes.
"""A physical value: dates in days, timestamps in microseconds UTC, decimals as scaled integers."""


SHAPE_BYTES_MAX = 1 << 20
"""Longer encodings are refused before decoding. The nodes of the largest valid shape take about 700 KiB."""

STEPS_MAX = 1_024
"""Maximum writes per write batch, which must be a small part of one cycle. `decode_call` refuses more."""


class ColumnRef(msgspec.Struct, frozen=True, array_like=True, tag_field="node", tag="c", gc=False):
    """A column of the table, by catalog id."""

    column: int
    type: DataType


class Parameter(msgspec.Struct, frozen=True, array_like=True, tag_field="node", tag="p", gc=False):
    """The constant at `index` of an operation's parameters.

    If `many`, the parameter is a tuple of values (the right side of IN), each
    of `type` or None.
    """

    index: int
    type: DataType
    many: bool = False


class Apply(msgspec.Struct, frozen=True, array_like=True, tag_field="node", tag="a", gc=False):
    """An allow-listed operator or function applied to arguments; `type` is the result type."""

    op: str
    args: tuple[Term, ...]
    type: DataType


Term = ColumnRef | Parameter | Apply
"""A typed expression; a predicate has type BOOL."""


class Kind(Enum):
    """The kind of a statement."""

    READ = "read"
    INSERT = "insert"
    UPSERT = "upsert"
    UPDATE = "update"
    DELETE = "delete"

    # Faster than `Enum.__hash__`, which is implemented in Python.
    __hash__ = object.__hash__


class Aggregate(msgspec.Struct, frozen=True, array_like=True):
    """One aggregate of a read; `term` is None for count(*)."""

    function: str
    """One of count, sum, min, max, avg, count_distinct."""
    term: Term | None
    name: str


class Projection(msgspec.Struct, frozen=True, array_like=True):
    """One output column of a read."""

    name: str
    term: Term


class Assignment(msgspec.Struct, frozen=True, array_like=True):
    """``SET column = term`` of an update (the term sees the row before the update)."""

    column: int
    term: Term

    @property
    def computes_strings(self) -> bool:
        """Whether it can yield long values that are neither among its constants nor in the column."""
        kind = self.term.type
        return kind.is_textual and not kind.is_wide_decimal and not self._is_given(self.term)

    def _is_given(self, term: Term) -> bool:
        if not isinstance(term, Apply):
            return isinstance(term, Parameter) or term.column == self.column
        if term.op == "case":
            return all(map(self._is_given, (*term.args[1::2], term.args[-1])))
        if term.op in ("coalesce", "greatest", "least", "nullif", "fit_length"):
            return all(map(self._is_given, term.args))
        return term.op == LOOKUP


class Sort(msgspec.Struct, frozen=True, array_like=True):
    """One item of ORDER BY: an output column of a read."""

    output: int
    """Index into the projections."""
    is_descending: bool


class GroupFilter(msgspec.Struct, frozen=True, array_like=True):
    """The clauses that the client applies to the groups of a read; see `engine.group_filters`.

    Its columns are the keys followed by the aggregates. A process that has whole groups may omit those that
    fail `having`, or that lie beyond the first `limit` in the `order` of (term, is descending) pairs.

    Even without clauses, it promises that the client adds no rows of its own. A process that answers for the
    whole ring may then send the count of distinct values instead of the values.
    """

    having: Term | None = None
    order: tuple[tuple[Term, bool], ...] = ()
    limit: Parameter | None = None

    def terms(self) -> tuple[Term, ...]:
        """Return its expressions."""
        return tuple(x for x in (self.having, *(term for term, _ in self.order), self.limit) if x is not None)


class Returned(msgspec.Struct, frozen=True, array_like=True):
    """One RETURNING column of a write: from the old row if `is_before`, otherwise from the new row."""

    name: str
    column: ColumnRef
    is_before: bool


class Shape(msgspec.Struct, frozen=True, array_like=True):
    """A statement with its constants replaced by parameters.

    Attributes
    ----------
    kind : Kind
    table, schema_version : int
        Catalog id, and the schema version the statement was prepared against.
    where : Term or None
        The predicate; None matches every row. Not used by insert and upsert.
    projections : tuple of Projection
        Output columns of a read without aggregates.
    aggregates : tuple of Aggregate
    assignments : tuple of Assignment
        The SET clause of an update.
    columns : tuple of int
        Catalog ids of the target columns of an insert or upsert, whose parameters
        are `Column` values in this order.
    group_by : tuple of Term
        Grouping expressions of a read without projections. The read returns one row
        per distinct combination, with any aggregates.
    order : tuple of Sort
        The sort order for `limit`. Ties are broken by all output columns, ascending.
    limit : Parameter or None
        The maximum row count (INT64) of a read with projections.
    returning : tuple of Returned
        Output columns of a write.
    names : int
        Decides whether the statement is valid under another schema version. 0: if its column ids still
        exist. -1: never. Otherwise: if the names of its table and, if positive, of its columns still have
        this digest.
    """

    kind: Kind
    table: int
    schema_version: int
    where: Term | None = None
    projections: tuple[Projection, ...] = ()
    aggregates: tuple[Aggregate, ...] = ()
    assignments: tuple[Assignment, ...] = ()
    columns: tuple[int, ...] = ()
    group_by: tuple[Term, ...] = ()
    order: tuple[Sort, ...] = ()
    limit: Parameter | None = None
    returning: tuple[Returned, ...] = ()
    names: int = 0

    may_reuse: ClassVar[bool] = True
    """Whether a read may keep and reuse partial results. Only subclasses encode it."""

    group_filter: ClassVar[GroupFilter | None] = None
    """The groups that a read needs. Only subclasses encode it, and an engine may ignore it."""

    is_capped: ClassVar[bool] = False
    """Whether a read may fail with `LARGE_RESULT` once its rows exceed a page, or its partial groups are
    many. Its client then streams it, or merges it in passes.
    """

    @property
    def is_grouped(self) -> bool:
        """Whether a read returns groups or aggregates instead of rows."""
        return bool(self.aggregates or self.group_by)

    @property
    def may_grow(self) -> bool:
        """Whether the statement may add rows, strings or byte strings."""
        if self.assignments:
            return any(each.term.type.is_textual for each in self.assignments)
        return bool(self.columns)

    @property
    def computes_strings(self) -> bool:
        """Whether an update may assign a different long value to each row."""
        return bool(self.assignments) and any(each.computes_strings for each in self.assignments)

    @property
    def has_only_totals(self) -> bool:
        """Whether a read returns only sums and counts of numbers, and so retains nothing while it scans."""
        is_total = [
            x.function in ("sum", "count") and not (x.term and x.term.type.is_textual)
            for x in self.aggregates
        ]
        return not self.group_by and bool(is_total) and all(is_total)

    @property
    def checks_length(self) -> bool:
        """Whether an update computes a string that may not fit its column; then no row may change."""
        return any(
            type(x.term) is Apply and x.term.op in ("fit_length", "enum_value") for x in self.assignments
        )

    def encode(self) -> bytes:
        """Return the canonical encoding."""
        return _ENCODER.encode(self)

    @staticmethod
    def decode(data: bytes) -> Shape:
        """Decode the output of `encode`.

        Raises
        ------
        msgspec.DecodeError
            If `data` is malformed or too large.
        """
        if len(data) > SHAPE_BYTES_MAX:
            raise msgspec.DecodeError(
                f"a statement can have at most {SHAPE_BYTES_MAX} bytes, not {len(data)}"
            )
        return _decoder_of(data).decode(data)

    def digest(self) -> bytes:
        """Return the shape's id: the 128-bit digest of its canonical encoding."""
        return hashlib.blake2b(self.encode(), digest_size=16).digest()


class ReadShape(Shape, frozen=True, array_like=True):
    """A read of one table with optional fields; see `with_options`."""

    may_reuse: bool = True  # type: ignore[misc]
    group_filter: GroupFilter | None = None  # type: ignore[misc]
    is_capped: bool = False  # type: ignore[misc]


class JoinShape(Shape, frozen=True, array_like=True):
    """A read of several tables, whose output clauses apply to the joined rows; `table` is the driving one.

    Without a `relation`, it returns the *stamp* of `table`: a number that stays the same until the table's
    rows change. The first such read after a change supplies that number as its parameter.

    Attributes
    ----------
    relation : bytes
        The encoded `relations.Relation`.
    tables : tuple of int
        The ids of its tables in the catalog. If a copy drives the join, `table` is any of them.
    copies : tuple of int
        The ids of the `relations.Copied` tables, which the client supplies. The parameters end with two for
        each. A copy that storage may keep has an integer token, and its `relations.encode_copy`, or None if
        that has been sent before. A copy for one read has a float instead of the token: the share of its
        source's rows that it contains, which guides the join order.
    floats : bool
        Whether it may read any later state until it is answered, since no other request depends on its
        position. Its result reports the position that it has read.
    assumed : tuple of (int, int)
        The id and version of each table that it need not read, as long as that keeps its definition.
    """

    relation: bytes = b""
    tables: tuple[int, ...] = ()
    copies: tuple[int, ...] = ()
    floats: bool = False
    may_reuse: bool = True  # type: ignore[misc]
    assumed: tuple[tuple[int, int], ...] = ()
    group_filter: GroupFilter | None = None  # type: ignore[misc]
    is_capped: bool = False  # type: ignore[misc]

    @property
    def checked_tables(self) -> tuple[int, ...]:
        """The ids of all tables on whose definitions it depends."""
        return *self.tables, *dict(self.assumed)


class CopyShape(Shape, frozen=True, array_like=True):
    """An update that fills an empty table with the rows of the table `source`, which has the same keys.

    Each assignment computes a column from a row of the source. It names that column by its index, since the
    statement is prepared before the table has ids. A row is rejected if a `required` one would be NULL.

    Without assignments, it is a step of a commit, and replaces any rows that the table has.
    """

    required: tuple[int, ...] = ()
    source: int = -1

    @property
    def computes_strings(self) -> bool:
        """See `Shape.computes_strings`."""
        return self.may_grow


class Action(IntEnum):
    """What a staged row of a merge does."""

    UPDATE = 1
    DELETE = 2
    INSERT = 3


class MergeShape(Shape, frozen=True, array_like=True):
    """A step of a commit that applies the rows of the table `source`, which is placed like `table`.

    The source has some of the table's columns under the same ids, including its declared key, and the column
    `action`. An update sets the assigned columns of the row with the same key to those of the staged row. An
    insert replaces any such row, and is ignored unless the merge `inserts`. For a table without a declared
    key, updates and deletes need the columns of its row key (`row_keys`), and an insert only adds a row.

    The client validates the staged rows. So that replicas agree in any case, a row is ignored if the table
    cannot store its values, or if a second one changes or inserts the same key.

    Without a source, it only asks storage to prepare the commit of a bulk load. Its parameters are then the
    load's id and `Commit.winners`.
    """

    source: int = -1
    action: int = -1
    inserts: bool = False

    @property
    def is_of_load(self) -> bool:
        """Whether it has no source."""
        return self.source < 0

    @property
    def may_grow(self) -> bool:
        """See `Shape.may_grow`."""
        return self.inserts or any(each.term.type.is_textual for each in self.assignments)


def is_fork(shape: Shape) -> TypeGuard[CopyShape]:
    """Return whether a write replaces the rows of its table by those of another."""
    return type(shape) is CopyShape and not shape.assignments


def reads_other_table(shape: Shape) -> bool:
    """Return whether a write is a merge or a fork, which cannot share a cycle with others."""
    return type(shape) is MergeShape or is_fork(shape)


def with_options(shape: Shape, **options: Any) -> Shape:
    """Return a read with other values in some of the fields that only subclasses encode."""
    if type(shape) is Shape:
        return ReadShape(*msgspec.structs.astuple(shape), **options)
    return msgspec.structs.replace(shape, **options)


if TYPE_CHECKING:
    StringValues = Sequence[Any]
else:
    StringValues = StringArray


class Column(msgspec.Struct, frozen=True, array_like=True):
    """The values of one column for a sequence of rows.

    Attributes
    ----------
    type : DataType
    values : ndarray, shape (n_rows,)
        The physical values: bool, int8 to int64, float32 or float64, int32 days or int64
        microseconds. For strings and bytes, int32 codes into `dictionary`. Undefined for
        NULL (0 by convention).
    valid : ndarray of bool, shape (n_rows,), or None
        False marks NULL; None means that no value is NULL.
    dictionary : StringArray
        For strings and bytes, the value of each code, in any order. Any sequence is
        accepted. Dictionaries in engine results have no duplicates.
    """

    type: DataType
    values: NDArray[Any]
    valid: NDArray[np.bool_] | None = None
    dictionary: StringValues = NO_STRINGS

    def __post_init__(self) -> None:
        if type(self.dictionary) is not StringArray:
            msgspec.structs.force_setattr(self, "dictionary", StringArray.of(self.dictionary))

    @property
    def strings(self) -> StringArray:
        """The dictionary, typed as `StringArray`."""
        assert isinstance(self.dictionary, StringArray)
        return self.dictionary

    def __len__(self) -> int:
        return len(self.values)

    def slice(self, start: int, stop: int) -> Column:
        """Return rows ``start:stop`` without copying the arrays."""
        valid = None if self.valid is None else self.valid[start:stop]
        return Column(self.type, self.values[start:stop], valid, self.dictionary)

    def slice_apart(self, start: int, stop: int) -> Column:
        """Return rows ``start:stop``, also slicing the dictionary if their codes are sequential."""
        part = self.slice(start, stop)
        codes, n = part.values, stop - start
        if n == 0 or len(self.dictionary) <= n:
            return part
        first = int(codes[0])
        if not (codes == np.arange(first, first + n)).all():
            return part
        return Column(self.type, codes - codes[0], part.valid, self.strings.slice(first, first + n))

    def keep(self, kept: NDArray[np.bool_]) -> Column:
        """Return the rows selected by a mask. The dictionary is shared."""
        valid = None if self.valid is None else self.valid[kept]
        return Column(self.type, self.values[kept], valid, self.dictionary)

    @staticmethod
    def join(columns: Sequence[Column]) -> Column:
        """Concatenate columns of one type, including their dictionaries."""
        if len(columns) == 1:
            return columns[0]
        kind, values = columns[0].type, np.concatenate([column.values for column in columns])
        valid = None
        if any(column.valid is not None for column in columns):
            valid = np.concatenate(
                [np.ones(len(c.values), np.bool_) if c.valid is None else c.valid for c in columns]
            )
        if not kind.is_textual:
            return Column(kind, values, valid)
        sizes = np.array([len(column.strings) for column in columns])
        starts = np.repeat(np.cumsum(sizes) - sizes, [len(column.values) for column in columns])
        codes = (starts + values).astype(PHYSICAL[kind])
        return Column(kind, codes, valid, StringArray.join([column.strings for column in columns]))

    def to_list(self) -> list[Scalar]:
        """Return the physical values as Python objects, with None for NULL."""
        if self.type.is_textual and self.valid is None:
            return list(map(self.strings.to_list().__getitem__, self.values.tolist()))
        if self.type.is_textual:
            # The codes of NULL rows are undefined and may lie outside the dictionary, which can be empty.
            strings, n = self.strings.to_list(), len(self.dictionary)
            values: list[Any] = [strings[c] if 0 <= c < n else None for c in self.values.tolist()]
        else:
            values = self.values.tolist()
        if self.valid is not None:
            for index in np.flatnonzero(~self.valid).tolist():
                values[index] = None
        return values


def column_bytes(column: Column | None) -> int:
    """Return the approximate size of a column in memory."""
    if column is None:
        return 0
    strings: Any = column.dictionary  # A `StringArray`, whose properties are too slow for this path.
    return int(column.values.nbytes + strings.heap.nbytes + strings.offsets.nbytes)


class Row(Sequence[Column]):
    """The parameters of a one-row insert or upsert, as a sequence of columns that are built on first access.

    `values` holds physical values that fit the dtypes of `types`, with None for NULL.
    """

    __slots__ = ("_columns", "types", "values")

    def __init__(self, types: tuple[DataType, ...], values: tuple[Any, ...]) -> None:
        self.types = types
        self.values = values
        self._columns: tuple[Column, ...] | None = None

    @staticmethod
    def join(rows: Sequence[Row]) -> tuple[Column, ...]:
        """Convert rows with the same types to columns."""
        return tuple(map(column_of, rows[0].types, zip(*[row.values for row in rows], strict=True)))

    def __len__(self) -> int:
        return len(self.types)

    def __getitem__(self, index: Any) -> Any:
        if self._columns is None:
            self._columns = Row.join((self,))
        return self._columns[index]

    def __iter__(self) -> Iterator[Column]:
        yield from self[:]

    def __repr__(self) -> str:
        return f"Row({self.types!r}, {self.values!r})"


def column_of(kind: DataType, values: Sequence[Any]) -> Column:
    """Convert a few physical values, with None for NULL, to a column."""
    valid = np.array([value is not None for value in values]) if None in values else None
    codes: dict[Any, int] = {}
    if kind in _TEXTUAL:
        values = [0 if value is None else codes.setdefault(value, len(codes)) for value in values]
    elif valid is not None:
        values = [0 if value is None else value for value in values]
    return Column(
        kind, np.array(values, PHYSICAL[kind]), valid, StringArray.of(codes) if codes else NO_STRINGS
    )


ATOMIC = -2
"""The `Operation.step` of a single write that changes all its rows or none; see `engine.atomic_writes`."""


class Operation(msgspec.Struct, frozen=True, gc=False):
    """A delivered operation, ready to execute.

    Attributes
    ----------
    position : int
        Log position; operations execute in ascending order.
    sender : ProcessId
    number : int
        The sender's sequence number.
    shape : Shape
    parameters : tuple
        Physical constants in the order of `Parameter.index` (a tuple for IN);
        for insert and upsert, one `Column` per entry of ``shape.columns``, possibly as a `Row`.
    scope : Scope
        The key ranges for which this process reports results.
    step : int
        Index within a write batch, whose writes are consecutive; negative outside a write batch.
    """

    position: int
    sender: ProcessId
    number: int
    shape: Shape
    parameters: tuple[Any, ...]
    scope: Scope
    step: int = -1


# MessagePack extension 1 is a NumPy array (dtype name and data); extension 2 is a `StringArray`.


def _array_buffers(values: NDArray[Any]) -> list[bytes | memoryview]:
    head = values.dtype.str.encode()
    return [bytes([len(head)]) + head, np.ascontiguousarray(values).data]


def _encode_array(value: Any) -> Any:
    if isinstance(value, np.ndarray):
        return msgspec.msgpack.Ext(1, b"".join(_array_buffers(value)))
    if isinstance(value, StringArray):
        return msgspec.msgpack.Ext(2, value.to_wire())
    raise TypeError(f"cannot serialise {type(value).__qualname__}")


_FIXED_EXTENSIONS = {1: b"\xd4", 2: b"\xd5", 4: b"\xd6", 8: b"\xd7", 16: b"\xd8"}


def _extension(code: int, buffers: list[bytes | memoryview]) -> list[bytes | memoryview]:
    """Return a MessagePack extension as a list of buffers, without copying its data."""
    size = sum(buffer.nbytes if isinstance(buffer, memoryview) else len(buffer) for buffer in buffers)
    if size in _FIXED_EXTENSIONS:
        head = _FIXED_EXTENSIONS[size]
    else:
        width = 0 if size < 1 << 8 else 1 if size < 1 << 16 else 2
        head = bytes([0xC7 + width]) + size.to_bytes(1 << width, "big")
    return [head + bytes([code]), *buffers]


def _encode_columns(columns: tuple[Column, ...]) -> list[bytes | memoryview]:
    """Encode columns as `_ENCODER` does, but as a list of buffers that avoids copying the arrays."""
    n = len(columns)
    buffers: list[bytes | memoryview] = [bytes([0x90 + n]) if n < 16 else b"\xdc" + n.to_bytes(2, "big")]
    for column in columns:
        buffers += (b"\x94", _ENCODER.encode(column.type))
        buffers += _extension(1, _array_buffers(column.values))
        buffers += [b"\xc0"] if column.valid is None else _extension(1, _array_buffers(column.valid))
        buffers += _extension(2, column.strings.wire_buffers())
    return buffers


_DTYPES = {
    np.dtype(order + name).str.encode(): np.dtype(order + name)
    for name in ("b1", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f4", "f8")
    for order in "<>"
}
"""The dtypes accepted on the wire. Untrusted dtype names are never passed to NumPy."""


def _decode_array(code: int, data: memoryview) -> Any:
    if code == 2:
        return StringArray.from_wire(bytes(data))
    if code != 1:
        raise ValueError(f"unknown MessagePack extension {code}")
    split = 1 + data[0]
    dtype = _DTYPES.get(bytes(data[1:split]))
    if dtype is None:
        raise ValueError(f"unsupported array dtype {bytes(data[1:split])!r}")
    if dtype.kind == "b" and len(data) > split and int(np.frombuffer(data, np.uint8, -1, split).max()) > 1:
        raise ValueError("a bool must be 0 or 1")  # Kernels disagree on the meaning of other bytes.
    return np.frombuffer(bytes(data[split:]), dtype)


def _accept_array(_type: Any, value: Any) -> Any:
    if isinstance(value, (np.ndarray, StringArray)):
        return value
    raise TypeError(f"expected an array, not {type(value).__qualname__}")


_ENCODER = msgspec.msgpack.Encoder(enc_hook=_encode_array, order="deterministic")
_SHAPE_DECODER = msgspec.msgpack.Decoder(Shape)
_READ_DECODER: msgspec.msgpack.Decoder[Shape] = msgspec.msgpack.Decoder(ReadShape)
_COPY_DECODER: msgspec.msgpack.Decoder[Shape] = msgspec.msgpack.Decoder(CopyShape)
_MERGE_DECODER: msgspec.msgpack.Decoder[Shape] = msgspec.msgpack.Decoder(MergeShape)
_JOIN_DECODER: msgspec.msgpack.Decoder[Shape] = msgspec.msgpack.Decoder(JoinShape)
_FIELDS_DECODER = msgspec.msgpack.Decoder(list[msgspec.Raw])
_N_FIELDS = len(Shape.__struct_fields__)
_LONGER_ARRAYS = frozenset(_ENCODER.encode([None] * n)[:1] for n in range(_N_FIELDS + 1, 17))
"""The first byte of an array has its length up to 15, and is the same for all longer ones."""
_BOOLEANS = _ENCODER.encode(False), _ENCODER.encode(True)
_CONSTANTS_DECODER = msgspec.msgpack.Decoder(tuple[Any, ...], ext_hook=_decode_array)
_COLUMNS_DECODER = msgspec.msgpack.Decoder(tuple[Column, ...], ext_hook=_decode_array, dec_hook=_accept_array)


def _decoder_of(data: bytes) -> msgspec.msgpack.Decoder[Shape]:
    """Recognize a subclass by its first own field, so that stored shapes keep their meaning."""
    if data[:1] not in _LONGER_ARRAYS or len(fields := _FIELDS_DECODER.decode(data)) <= _N_FIELDS:
        return _SHAPE_DECODER
    if bytes(fields[0]) == _ENCODER.encode(Kind.UPDATE):
        if len(fields) == len(CopyShape.__struct_fields__):
            return _COPY_DECODER
        if len(fields) == len(MergeShape.__struct_fields__):
            return _MERGE_DECODER
    return _READ_DECODER if bytes(fields[_N_FIELDS]) in _BOOLEANS else _JOIN_DECODER


# A `Row` has the same encoding as its columns, but is written and read without creating arrays.
_Ext = msgspec.msgpack.Ext
_ROW_DECODER = msgspec.msgpack.Decoder(list[tuple[DataType, _Ext, _Ext | None, _Ext]])
_ROW_BYTES_MAX = 1 << 14
_TEXTUAL = {x: x.descriptor.stored is bytes for x in PHYSICAL if x.is_textual}  # Whether it is binary.
_CELLS = {
    kind: (b"\x03" + dtype.str.encode(), struct.Struct("=4s" + ("q" if dtype == np.int64 else dtype.char)))
    for kind, dtype in PHYSICAL.items()
}
_ONE_STRING = struct.Struct("<BBQII")
_NULL, _NO_STRINGS = _encode_array(np.zeros(1, np.bool_)), _encode_array(NO_STRINGS)


def _encode_row(row: Row) -> bytes:
    cells = []
    for kind, value in zip(row.types, row.values, strict=True):
        head, cell = _CELLS[kind]
        valid, strings = None, _NO_STRINGS
        if value is None:
            value, valid = 0, _NULL
        elif kind in _TEXTUAL:
            data = value if _TEXTUAL[kind] else value.encode()
            value, strings = 0, _Ext(2, _ONE_STRING.pack(_TEXTUAL[kind], 4, 1, 0, len(data)) + data)
        cells.append((kind._value_, _Ext(1, cell.pack(head, value)), valid, strings))
    return _ENCODER.encode(cells)


def decode_row(data: bytes) -> Row | None:
    """Decode the parameters of an insert or upsert; None unless they are one short, canonical row."""
    if len(data) > _ROW_BYTES_MAX:
        return None
    types, values = [], []
    try:
        for kind, array, valid, strings in _ROW_DECODER.decode(data):
            expected, cell = _CELLS[kind]
            head, value = cell.unpack(array.data)
            if head != expected or array.code != 1 or (value is True and bytes(array.data)[-1] != 1):
                return None
            if valid is None and kind in _TEXTUAL:
                body = bytes(strings.data)[_ONE_STRING.size :]
                header = _ONE_STRING.unpack_from(strings.data)
                if value or strings.code != 2 or header != (_TEXTUAL[kind], 4, 1, 0, len(body)):
                    return None
                value = body if _TEXTUAL[kind] else body.decode()
            elif strings != _NO_STRINGS or (valid is not None and (value or valid != _NULL)):
                return None
            types.append(kind)
            values.append(value if valid is None else None)
    except msgspec.MsgspecError, struct.error, ValueError:
        return None
    return Row(tuple(types), tuple(values))


class CallPayload(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The payload of one message: an index into the shapes that are sent with it, and encoded parameters.

    For a write batch, these describe the first write and `then` holds the others in order.
    """

    shape: int
    parameters: bytes
    then: tuple[CallPayload, ...] = ()

    @property
    def steps(self) -> tuple[CallPayload, ...]:
        """All writes of the batch, or just this call."""
        return (self, *self.then)


_CALL_DECODER = msgspec.msgpack.Decoder(CallPayload)
_SHAPES_DECODER = msgspec.msgpack.Decoder(tuple[bytes, ...])


_WITH_ROWS = Kind.INSERT, Kind.UPSERT
_NO_STEPS = _ENCODER.encode(())


def encode_parameters(shape: Shape, parameters: tuple[Any, ...] | Row) -> bytes:
    """Encode an operation's parameters."""
    if not isinstance(parameters, tuple) and isinstance(parameters, Row):
        return _encode_row(parameters)
    if _are_columns(parameters):
        return b"".join(_encode_columns(parameters))
    return _ENCODER.encode(parameters)


def _are_columns(parameters: tuple[Any, ...]) -> bool:
    # Hot path: checking the first parameter rules out most operations.
    has_columns = bool(parameters) and type(parameters[0]) is Column and len(parameters) < 1 << 16
    return has_columns and all(type(each) is Column for each in parameters)


def decode_parameters(shape: Shape, data: bytes) -> tuple[Any, ...]:
    """Decode the output of `encode_parameters`: columns for an insert or upsert, otherwise constants."""
    if shape.kind in _WITH_ROWS:
        return _COLUMNS_DECODER.decode(data)
    values = _CONSTANTS_DECODER.decode(data)
    for value in values:
        if type(value) is list:
            return tuple([tuple(each) if type(each) is list else each for each in values])
    return values


def encode_call(shape: int, parameters: bytes, then: tuple[CallPayload, ...] = ()) -> bytes:
    """Encode a message payload; `shape` indexes the submission's shapes."""
    return _ENCODER.encode(CallPayload(shape, parameters, then))


def encode_calls(shape: int, parameters: Sequence[tuple[Any, ...]]) -> tuple[bytes, list[int]]:
    """Return the concatenated `encode_call` payloads of many operations of one shape, and their lengths."""
    constants = list(map(_ENCODER.encode, parameters))
    lengths = list(map(len, constants))
    heads = {length: _call_header(shape, length) for length in set(lengths)}
    payload_sizes = {length: len(head) + length + len(_NO_STEPS) for length, head in heads.items()}
    if len(heads) == 1:
        (head,) = heads.values()
        payload = head + (_NO_STEPS + head).join(constants) + _NO_STEPS
    else:
        parts = zip(map(heads.__getitem__, lengths), constants, repeat(_NO_STEPS))
        payload = b"".join(chain.from_iterable(parts))
    return payload, list(map(payload_sizes.__getitem__, lengths))


def _call_header(shape: int, n_bytes: int) -> bytes:
    """Return the bytes that precede `n_bytes` of parameters in the payload of a single operation."""
    return encode_call(shape, bytes(n_bytes))[: -n_bytes - len(_NO_STEPS)]


def decode_call(data: bytes) -> CallPayload:
    """Decode the output of `encode_call`.

    Raises `msgspec.DecodeError` if it is malformed, or is a write batch that is nested or too long.
    """
    call = _CALL_DECODER.decode(data)
    # A commit has no shape of its own, and only its size is limited.
    is_long = len(call.then) >= STEPS_MAX and call.shape >= 0
    if call.then and (is_long or any(step.then for step in call.then)):
        raise msgspec.DecodeError(f"a write batch can have at most {STEPS_MAX} writes and cannot be nested")
    return call


def encode_shapes(shapes: tuple[bytes, ...]) -> bytes:
    """Encode the list of encoded shapes that a submission's payloads refer to."""
    return _ENCODER.encode(shapes)


def decode_shapes(data: bytes) -> tuple[bytes, ...]:
    """Decode the output of `encode_shapes`."""
    return _SHAPES_DECODER.decode(data)
