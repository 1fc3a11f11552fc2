"""Admit the joins that an engine receives, and keep their translations and copies of tables."""

from collections import OrderedDict
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

import msgspec
import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value, from_column, recode
from crescando.compute.statement.owned_ranges import WHOLE, coverage
from crescando.compute.statement.relations import JoinRefusedError, Lack, decode_copy, is_narrowed
from crescando.compute.statement.shape import Column, Operation
from crescando.engine.base import Rows
from crescando.engine.scan.joins.translations import Translations
from crescando.errors import StatementError, TypeMismatchError
from crescando.schema import DataType, TableSchema
from crescando.types import FULL_RING, REFERENCE_RANGE, KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.compute.columns.frame_of_reference import FrameOfReference
    from crescando.compute.expressions.constants import validate_column
    from crescando.compute.statement.row_keys import with_row_key
    from crescando.engine.join_plan import JoinPlan
    from crescando.engine.scan.programs.states import TableState, TableStates
    from crescando.engine.storage.table import ScanTable
    from crescando.engine.validate import StaleShape, fits, validate_scalars
else:
    lazy_import(globals(), "crescando.compute.columns.frame_of_reference", "FrameOfReference")
    lazy_import(globals(), "crescando.compute.expressions.constants", "validate_column")
    lazy_import(globals(), "crescando.compute.statement.row_keys", "with_row_key")
    lazy_import(globals(), "crescando.engine.scan.programs.states", "TableState")
    lazy_import(globals(), "crescando.engine.storage.table", "ScanTable")
    lazy_import(globals(), "crescando.engine.validate", "StaleShape", "fits", "validate_scalars")

COPY_BYTES_MAX = 256 << 20
"""The memory limit of an engine's copies of tables; the least recently used is evicted."""


class TableCopy:
    """Rows that a client has read: a `share` of their source. Raises `StatementError` if they are invalid."""

    def __init__(self, schema: TableSchema, data: bytes, share: float = 1.0) -> None:
        try:
            columns = decode_copy(data)
        except (msgspec.MsgspecError, ValueError, TypeError, IndexError) as error:
            raise StatementError(f"a copy of table {schema.name!r} is malformed: {error}") from None
        self.schema, self.columns, self._readable = schema, columns, with_row_key(schema)
        self._share = share
        for column, values in columns.items():
            definition = self._readable.column_by_id(column)
            if definition is None or not (
                values.type is definition.type or is_narrowed(values.type, definition.type)
            ):
                raise TypeMismatchError(f"a copy of table {schema.name!r} has an unknown column")
            validate_column(definition.name, values)
        if len(set(map(len, columns.values()))) != 1:
            raise StatementError(f"the columns of a copy of table {schema.name!r} have different lengths")
        self.n_rows = len(next(iter(columns.values())))
        self._states: dict[frozenset[int], TableState] = {}

    def state(self, wanted: frozenset[int]) -> TableState:
        """Return a table with exactly the columns that a join reads, as its programs expect."""
        if wanted not in self._states:
            # A copy is scanned once for each join, so bounds by zone would not repay their cost.
            self._states[wanted] = TableState(self._table(wanted), dict.fromkeys(self.columns, 0))
            self._states[wanted].share = self._share
        return self._states[wanted]

    def _table(self, wanted: frozenset[int]) -> ScanTable:
        columns = tuple(each for each in self._readable.columns if each.id in (wanted or self.columns))
        schema = TableSchema(self.schema.name, columns, "")
        table = ScanTable(schema, (FULL_RING,))
        zeros: I64 = np.zeros(self.n_rows, np.int64)
        no_keys = Column(DataType.INT8, np.zeros(self.n_rows, np.int8))
        values = dict.fromkeys(table.key_ids, _stored(no_keys, DataType.INT64))
        for each in columns:
            value, dictionary = _stored(self.columns[each.id], each.type), table.dictionaries.get(each.id)
            values[each.id] = value if dictionary is None else recode(value, dictionary)
        table.append(0, values, zeros.view(np.uint64))
        return table


def _stored(column: Column, kind: DataType) -> Value:
    """Return a column of a copy. Narrowed numbers are stored as they are, which spares encoding them."""
    if column.type is kind:
        return from_column(column)
    return Value(kind, cast("Any", FrameOfReference(column.values, 0, 1, PHYSICAL[kind])), column.valid)


class JoinReads:
    """The joins of an engine, and of the readers of its pins."""

    def __init__(self) -> None:
        self.translations = Translations()
        self._copies: OrderedDict[tuple[ProcessId, int], tuple[TableCopy, int]] = OrderedDict()

    def forget(self) -> None:
        """Free the copies and the translations; they are sent or built again when they are needed."""
        self.translations.clear()
        self._copies.clear()

    @property
    def kept_bytes(self) -> int:
        """The approximate memory of the copies and the translations. Any thread may read this."""
        return self._copy_bytes + self.translations.n_bytes

    @property
    def _copy_bytes(self) -> int:
        """The copies count both as received and as tables."""
        return 2 * sum(n_bytes for _, n_bytes in self._copies.copy().values())

    def admit(self, plan: JoinPlan, operation: Operation, ranges: tuple[KeyRange, ...]) -> TableStates:
        """Return the states of the copies that a valid join names, or raise its refusal."""
        shape = plan.shape
        n_own = len(operation.parameters) - 2 * len(shape.copies)
        if n_own < 0:
            raise StatementError("a join lacks the parameters of its copies")
        own, sent = operation.parameters[:n_own], operation.parameters[n_own:]
        validate_scalars(shape, plan.parameters, own)
        if coverage(ranges, FULL_RING) != WHOLE and (missing := plan.placement.remote - set(shape.copies)):
            references = plan.placement.references
            if missing & references and coverage(ranges, REFERENCE_RANGE) != WHOLE:
                raise JoinRefusedError(Lack.NOT_SHARED)
            if missing - references and not _holds_rows(plan, own, ranges):
                raise JoinRefusedError(Lack.NOT_LOCAL)
        triples = zip(shape.copies, sent[::2], sent[1::2], strict=True)
        copies = [self._copy(operation.sender, plan.schemas[x], token, data) for x, token, data in triples]
        states = {}
        for table, copy in zip(shape.copies, copies, strict=True):
            if (
                copy is None
                or copy.schema != plan.schemas[table]
                or not copy.columns.keys() >= plan.stored[table]
            ):
                raise JoinRefusedError(Lack.COPY_MISSING)
            states[table] = copy.state(frozenset(plan.stored[table]))
        return states

    def _copy(self, sender: ProcessId, schema: TableSchema, token: Any, data: Any) -> TableCopy | None:
        if type(token) is float and 0 <= token <= 1:
            return TableCopy(schema, data, token)
        if type(token) is not int:
            raise TypeMismatchError("the token of a copy must be an integer")
        key = sender, token
        if data is not None and key not in self._copies:
            copy = TableCopy(schema, data)
            for other, (old, _) in list(self._copies.items()):
                if (other[0], old.schema.id, old.columns.keys()) == (sender, schema.id, copy.columns.keys()):
                    del self._copies[other]
            while self._copies and self._copy_bytes + 2 * len(data) > COPY_BYTES_MAX:
                self._copies.popitem(last=False)
            self._copies[key] = copy, len(data)
        if key not in self._copies:
            return None
        self._copies.move_to_end(key)
        return self._copies[key][0]


def _holds_rows(plan: JoinPlan, parameters: tuple[Any, ...], ranges: tuple[KeyRange, ...]) -> bool:
    """Return whether the filters of a join keep it within a process's ranges, as those of one tenant do."""
    return plan.can_be_pruned and all(coverage(ranges, x) == WHOLE for x in plan.remote_ranges(parameters))


def read_stamp(read: Operation, schemas: Mapping[int, TableSchema], stamps: dict[int, list[int]]) -> Rows:
    """Return the result of a `JoinShape` without a relation."""
    shape = read.shape
    if shape.table not in schemas or schemas[shape.table].version != shape.schema_version:
        raise StaleShape(f"table {shape.table} has been altered or dropped")
    if len(read.parameters) != 1 or not fits(DataType.INT64, read.parameters[0]):
        raise TypeMismatchError("a stamp must be an int64")
    stamp = stamps.setdefault(shape.table, [])
    stamp[:] = stamp or read.parameters
    number, position, scope = np.array([[read.number], [read.position], [0]], np.int64)
    column = Column(DataType.INT64, np.array(stamp, np.int64))
    return Rows(number, position, scope, (read.scope,), np.arange(2), ("stamp",), (column,))


def refusal_kind(error: Exception) -> str:
    """Return the `Failed.kind` for an error of planning or admitting a join."""
    if isinstance(error, JoinRefusedError):
        return error.lack.name
    return "schema" if isinstance(error, StaleShape) else "invalid"
