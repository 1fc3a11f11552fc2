"""Validate untrusted statement shapes, parameters and transferred chunks before an engine uses them.

Clients run the statement checks to report mistakes early; storage processes repeat them because they do not
trust clients. Input that passes cannot make the engine raise, loop or read out of bounds: only allow-listed
operators are accepted, and all sizes are bounded.

A malformed statement raises `StatementError`. One that no longer matches the schema raises `StaleShape`, and
the client prepares it again. A malformed chunk from another process raises `InvariantError`.
"""

from collections.abc import Callable, Sequence
from hashlib import blake2b
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.system_columns import KEY_POSITION
from crescando.compute.functions import plugins
from crescando.compute.statement.functions import (
    CAST,
    LOOKUP,
    OPERATORS,
    aggregate_type,
    is_assignable,
    result_type,
)
from crescando.compute.statement.load_steps import Begin, Deletion, LoadWrite
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.relations import NO_JOINS
from crescando.compute.statement.row_keys import identifying_key, with_row_key
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    Column,
    ColumnRef,
    CopyShape,
    GroupFilter,
    JoinShape,
    Kind,
    MergeShape,
    Parameter,
    Projection,
    Row,
    Shape,
    Term,
)
from crescando.engine.base import TransferChunk
from crescando.errors import (
    InvariantError,
    KeyUpdateError,
    PredicateError,
    StatementError,
    TypeMismatchError,
)
from crescando.schema import ColumnDef, DataType, TableSchema

if TYPE_CHECKING:
    from crescando.compute.expressions.constants import is_float32, validate_column
else:
    lazy_import(globals(), "crescando.compute.expressions.constants", "is_float32", "validate_column")

DEPTH_MAX = 200
"""Maximum nesting of an expression; keeps recursive walks well below Python's recursion limit."""

NODES_MAX = 20_000
"""Maximum nodes per shape; a predicate of 5,000 comparisons has 15,001."""

OUTPUTS_MAX = 4_096
"""Maximum projections, aggregates or assignments per shape."""

NAMES_MAX = 64 * 1024
"""Maximum total length of the output names, which keeps a valid shape below `SHAPE_BYTES_MAX`."""

PARAMETERS_MAX = NODES_MAX
"""Maximum parameters per operation; an IN list counts as one."""

SCAN_ENGINE_ONLY = (
    "the log has a change of columns or a merge that only the scan engine can replay; open the store with "
    "that engine, and take a checkpoint"
)


class StaleShape(Exception):  # noqa: N818  # Signals the client to prepare again.
    """The shape refers to a table or column that does not exist or has a different type."""


def validate_shape(shape: Shape, schema: TableSchema) -> None:
    """Check a shape against the operator allow-list and its table's schema.

    Raises
    ------
    StaleShape
        If it refers to another table, or to a column that is missing or has another type, or if a schema
        change has altered its meaning; see `with_name_check`.
    StatementError
        If it is malformed under any schema.
    """
    if type(shape) is JoinShape:
        raise StatementError(NO_JOINS)
    if type(shape) in (CopyShape, MergeShape):
        raise StatementError(SCAN_ENGINE_ONLY)
    if shape.table != schema.id:
        raise StaleShape(f"the statement refers to table {shape.table}, not {schema.id}")
    _ShapeValidator(schema).shape(shape)
    is_older = shape.names and shape.schema_version != schema.version
    if is_older and shape.names != _names_digest(shape, schema, by_position=shape.names < 0):
        raise StaleShape(f"the name or the columns of table {schema.name!r} have changed")


def validated_copy(shape: CopyShape, source: TableSchema) -> Shape:
    """Like `validate_shape`; return the read of the source that yields the computed columns."""
    if shape.where is not None or shape.returning or not shape.assignments:
        raise StatementError("a copy needs assignments, and can have no other clause")
    if len({each.column for each in shape.assignments if each.column >= 0}) < len(shape.assignments):
        raise StatementError("a copy must assign distinct columns")
    validator = _ShapeValidator(source)
    validator.is_write = True
    for each in shape.assignments:
        validator.term(each.term)
    outputs = tuple(Projection(str(each.column), each.term) for each in shape.assignments)
    return Shape(Kind.READ, source.id, source.version, projections=outputs)


def validate_fork(shape: CopyShape, table: TableSchema, source: TableSchema | None) -> None:
    """Raise `StatementError` unless the rows of `source` can replace those of a table."""

    def layout(each: TableSchema) -> object:
        names = each.partition_key, *each.primary_key
        return each.partition, [each.column(name).id if name else None for name in names]

    if source is None or source.id == table.id or shape.where is not None or shape.returning:
        raise StatementError("a fork needs two tables, and can have no clause")
    has_columns = {(x.id, x.type) for x in table.columns} <= {(x.id, x.type) for x in source.columns}
    if not has_columns or layout(table) != layout(source) or not (table.is_hidden or source.is_hidden):
        raise StatementError(f"table {table.name!r} and its fork have different layouts")


def validate_merge(shape: MergeShape, table: TableSchema, source: TableSchema) -> None:
    """Raise `StatementError` unless the rows of `source` can be merged into a table."""
    types = {each.id: each.type for each in source.columns}
    if shape.where is not None or shape.returning or types.pop(shape.action, None) is not DataType.INT8:
        raise StatementError("a merge needs a column of actions, and can have no clause but assignments")
    required = {each.id for each in table.columns if shape.inserts and not each.nullable}
    table = with_row_key(table) if KEY_POSITION in types else table  # Without it, rows are only inserted.
    keys = {table.column(name).id for name in (*identifying_key(table), *table.key_columns)}
    has_columns = types.items() <= {(x.id, x.type) for x in table.columns} and types.keys() >= keys | required
    if source.id == table.id or source.declared_key or not has_columns:
        raise StatementError(f"the staged rows of a merge lack the columns of table {table.name!r}")
    placements = [(x.partition, x.partition_key and [x.column(x.partition_key).id]) for x in (source, table)]
    if placements[0] != placements[1]:
        raise StatementError(f"the staged rows of a merge are not placed like table {table.name!r}")
    copied = {ColumnRef(key, kind) for key, kind in types.items() if key not in keys}
    if not all(x.term in copied and x.term == ColumnRef(x.column, x.term.type) for x in shape.assignments):
        raise StatementError("a merge can only copy staged columns that are not keys")


def group_schema(keys: Sequence[Term], aggregates: Sequence[Aggregate]) -> TableSchema:
    """Return the columns that a `GroupFilter` can use, which are named by their ids."""
    kinds = [each.type for each in keys]
    kinds += (aggregate_type(x.function, None if x.term is None else x.term.type) for x in aggregates)
    return TableSchema("groups", tuple(ColumnDef(str(n), kind, True, n) for n, kind in enumerate(kinds)), "")


def validate_group_filter(clauses: GroupFilter, schema: TableSchema) -> None:
    """Check a filter against its `group_schema`; raise `StatementError` if it is malformed."""
    validator = _ShapeValidator(schema)
    try:
        for term in clauses.terms():
            validator.term(term)
    except StaleShape as error:
        raise StatementError(f"the filter of the groups is malformed: {error}") from None
    if clauses.having is not None and clauses.having.type is not DataType.BOOL:
        raise TypeMismatchError("HAVING must be of type bool")
    if clauses.limit is not None and clauses.limit.type is not DataType.INT64:
        raise TypeMismatchError("LIMIT must be an int64")


def with_name_check(shape: Shape, schema: TableSchema, *, by_position: bool = False) -> Shape:
    """Return a shape that becomes stale when its table or column names, or ``*``, would resolve differently.

    Other schema changes do not affect it, so that it keeps its position in the session's order. An insert
    that matches columns `by_position` depends on the table's name only.
    """
    outputs = (*(x.term for x in shape.projections), *shape.group_by, *(x.column for x in shape.returning))
    is_star = len({each.column for each in outputs if isinstance(each, ColumnRef)}) == len(schema.columns)
    return msgspec.structs.replace(
        shape, names=-1 if is_star else _names_digest(shape, schema, by_position=by_position)
    )


def _names_digest(shape: Shape, schema: TableSchema, *, by_position: bool) -> int:
    used = {*shape.columns, *(each.column for each in shape.assignments)}.union(
        *map(columns_of, terms_of(shape))
    )
    names = [schema.name, *(x.name for x in schema.columns if x.id in used and not by_position)]
    if schema.stalled_at:  # An older plan may combine the table with later states.
        names.append(str(schema.stalled_at))
    lengths = [x.enum or x.max_length for x in schema.columns if x.id in used and shape.checks_length]
    digest = int.from_bytes(
        blake2b(msgspec.msgpack.encode([*names, *lengths]), digest_size=7).digest(), "little"
    )
    return -2 - digest if by_position else 1 + digest


def columns_of(term: Term) -> frozenset[int]:
    """Return the ids of the columns that an expression reads."""
    return frozenset([each.column for each in _subterms((term,)) if type(each) is ColumnRef])


def _subterms(terms: tuple[Term, ...]) -> list[Term]:
    """Return some expressions and all their parts."""
    found = list(terms)
    for each in found:  # The loop also visits what it appends.
        if type(each) is Apply:
            found += each.args
    return found


def validate_parameters(shape: Shape, schema: TableSchema, parameters: tuple[Any, ...]) -> None:
    """Check an operation's parameters against its validated shape; raise `StatementError` on a mismatch."""
    if shape.kind in (Kind.INSERT, Kind.UPSERT):
        validate_rows(shape.columns, schema, parameters)
    else:
        validate_scalars(shape, parameters_of(shape), parameters)


def validate_scalars(shape: Shape, declared: tuple[Parameter, ...], parameters: tuple[Any, ...]) -> None:
    """Like `validate_parameters` for a statement without rows, given its `parameters_of`."""
    for parameter in declared:
        if parameter.index >= len(parameters):
            raise PredicateError(f"parameter {parameter.index} is missing")
        value = parameters[parameter.index]
        if not parameter.many:
            _validate_scalar(parameter, value)
            if parameter == shape.limit and (value is None or value < 0):
                raise StatementError(
                    f"LIMIT must be a non-negative number of rows, not {value}", sqlstate="2201W"
                )
            continue
        if not isinstance(value, tuple):
            raise TypeMismatchError(f"parameter {parameter.index} must be a tuple of values")
        for item in value:
            _validate_scalar(parameter, item)


def scalar_checker(shape: Shape, declared: tuple[Parameter, ...]) -> Callable[[tuple[Any, ...]], bool]:
    """Return a function that reports whether `validate_scalars` passes, and is quick for common values."""
    quick: list[tuple[int, bool, Any, int, int]] = []
    for each in declared:
        kind, stored = each.type, each.type.descriptor.stored
        high = 10**kind.precision if kind.is_decimal else 1 << 8 * PHYSICAL[kind].itemsize - 1
        low = 1 - high if kind.is_decimal else -high
        is_special = kind is DataType.FLOAT32 or each == shape.limit
        quick.append((each.index, each.many, None if is_special else stored, low, high))
    n_parameters = max((each.index + 1 for each in declared), default=0)

    def is_valid(parameters: tuple[Any, ...]) -> bool:
        if len(parameters) < n_parameters:
            return False
        for index, many, stored, low, high in quick:
            value = parameters[index]
            if not many:
                if type(value) is not stored or (stored is int and not low <= value < high):
                    break
            elif (
                type(value) is not tuple
                or {*map(type, value)} != {stored}
                or (stored is int and not low <= min(value) <= max(value) < high)
            ):
                break
        else:
            return True
        try:
            validate_scalars(shape, declared, parameters)
        except StatementError:
            return False
        return True

    return is_valid


def parameters_of(shape: Shape) -> tuple[Parameter, ...]:
    """Return the distinct parameters of a shape, ordered by index."""
    return parameters_in(terms_of(shape) + (shape.group_filter.terms() if shape.group_filter else ()))


def parameters_in(terms: tuple[Term, ...]) -> tuple[Parameter, ...]:
    """Return the distinct parameters of some expressions, ordered by index."""
    found = dict.fromkeys([each for each in _subterms(terms) if type(each) is Parameter])
    return tuple(sorted(found, key=attrgetter("index")))


def terms_of(shape: Shape) -> tuple[Term, ...]:
    """Return all top-level expressions of a shape: predicate, outputs, assignments and limit."""
    roots: list[Term] = [] if shape.where is None else [shape.where]
    roots += shape.group_by
    for returned in shape.returning:
        roots.append(returned.column)
    if shape.limit is not None:
        roots.append(shape.limit)
    for parts in (shape.projections, shape.aggregates, shape.assignments):
        for part in parts:
            if part.term is not None:
                roots.append(part.term)
    return tuple(roots)


def _validate_scalar(parameter: Parameter, value: Any) -> None:
    if value is None or fits(parameter.type, value):
        return
    if type(value) is not parameter.type.descriptor.stored:
        raise TypeMismatchError(
            f"parameter {parameter.index} is {type(value).__qualname__}, not {parameter.type.value}"
        )
    raise TypeMismatchError(f"parameter {parameter.index} does not fit {parameter.type.value}")


def fits(kind: DataType, value: Any) -> bool:
    """Return whether `value` is a non-NULL physical value of the type."""
    stored: Any = kind.descriptor.stored
    if type(value) is not stored:
        return False
    if type(value) is not int:
        # An inexact float32 would be compared as a float64 but rounded by a cast.
        return kind is not DataType.FLOAT32 or is_float32(value)
    if kind.is_decimal:
        return bool(abs(value) < 10**kind.precision)
    return value >> 8 * PHYSICAL[kind].itemsize - 1 in (0, -1)


def validate_rows(column_ids: tuple[int, ...], schema: TableSchema, parameters: tuple[Any, ...]) -> None:
    """Check the input columns of an insert, upsert or load chunk.

    Raises `StaleShape` if a column is not in the schema, and `StatementError` for a wrong type or length.
    """
    row: object = parameters
    if type(row) is Row:
        types = {column.id: column.type for column in schema.columns}
        position = (DataType.INT64,) if carries_positions(schema) else ()
        if row.types == (*map(types.get, column_ids), *position) and not (
            position and row.values[-1] is None
        ):
            return
    length = None
    if parameters and carries_positions(schema):
        parameters, positions = parameters[:-1], parameters[-1]
        if not isinstance(positions, Column) or positions.type is not DataType.INT64:
            raise StatementError(f"rows of table {schema.name!r} must end with their ring positions")
        validate_column("ring position", positions)
        length = len(positions)
    if len(parameters) != len(column_ids):
        raise StatementError(f"expected values for {len(column_ids)} columns, got {len(parameters)}")
    for column_id, values in zip(column_ids, parameters, strict=True):
        definition = schema.column_by_id(column_id)
        if definition is None:
            raise StaleShape(f"column {column_id} does not exist")
        if not isinstance(values, Column) or values.type is not definition.type:
            raise TypeMismatchError(f"column {definition.name!r} takes {definition.type.value} values")
        validate_column(definition.name, values)
        if length is not None and len(values) != length:
            raise StatementError("columns of one insert have different lengths")
        length = len(values)


def validate_chunk(chunk: TransferChunk, schema: TableSchema) -> None:
    """Check that a chunk from another engine matches the table's schema version and columns."""
    what = f"a chunk of table {schema.name!r}"
    _check_version(what, chunk, schema)
    kinds = [(column.name, column.type) for column in schema.columns]
    if not schema.primary_key:
        kinds += [("hidden key", DataType.INT64)] * 2
    _validate_chunk_columns(what, chunk, kinds)


def validate_staged(chunk: TransferChunk, schema: TableSchema, kinds: list[tuple[int, DataType]]) -> None:
    """Check that a chunk of staged rows matches the schema version and the (column id, type) pairs."""
    what = f"a staged chunk of table {schema.name!r}"
    _check_version(what, chunk, schema)
    _validate_chunk_columns(what, chunk, [(str(column_id), kind) for column_id, kind in kinds])


def _check_version(what: str, chunk: TransferChunk, schema: TableSchema) -> None:
    if chunk.version != schema.version:
        raise InvariantError(
            f"{what} has schema version {chunk.version}, but the current version is {schema.version}"
        )


def _validate_chunk_columns(what: str, chunk: TransferChunk, kinds: list[tuple[str, DataType]]) -> None:
    positions, columns = chunk.position, chunk.columns
    if len(columns) != len(kinds) or positions.dtype != np.uint64 or positions.ndim != 1:
        raise InvariantError(
            f"{what} has {len(columns)} columns (expected {len(kinds)}) or invalid ring positions"
        )
    for (name, kind), column in zip(kinds, columns, strict=True):
        if column.type is not kind or len(column) != len(positions):
            raise InvariantError(f"{what} has a column {name!r} of the wrong type or length")
        try:
            validate_column(name, column)
        except TypeMismatchError as error:
            raise InvariantError(f"{what} is malformed: {error}") from error


def validate_load(begin: Begin, schema: TableSchema) -> None:
    """Check that a bulk load supplies the columns that its kind of write needs.

    Raises `StaleShape` if a column is not in the schema, and `StatementError` otherwise.
    """
    if len(set(begin.columns)) != len(begin.columns):
        raise StatementError("a column is specified twice")
    supplied = set()
    for column_id in begin.columns:
        column = schema.column_by_id(column_id)
        if column is None:
            raise StaleShape(f"column {column_id} does not exist")
        supplied.add(column.name)
    name, write = f"table {schema.name!r}", begin.write
    missing = schema.required_keys - supplied
    if missing:
        raise StatementError(f"key column {min(missing)!r} of {name} is missing")
    if not schema.declared_key and write not in (LoadWrite.INSERT, LoadWrite.OVERWRITE):
        raise StatementError(f"{name} has no primary key, which {write.value} requires")
    if write is LoadWrite.DELETE and supplied != schema.key_columns.union(schema.global_key):
        raise StatementError(f"a bulk delete from {name} takes only key columns; remove the others")
    if write is LoadWrite.UPDATE and supplied == schema.key_columns:
        raise StatementError(f"a bulk update of {name} requires at least one non-key column")
    if write in (LoadWrite.INSERT, LoadWrite.OVERWRITE):
        lacking = [each.name for each in schema.columns if not each.nullable and each.name not in supplied]
        if lacking:
            raise StatementError(
                f"column {lacking[0]!r} of {name} is not nullable and must be supplied", sqlstate="23502"
            )


def validate_deletion(deletion: Deletion, schema: TableSchema) -> None:
    """Check the delete of a load that replaces some rows. The errors are those of `validate_shape`."""
    shape = deletion.shape
    if shape.kind is not Kind.DELETE or shape.where is None or shape.returning or shape.names:
        raise StatementError("the rows that a load replaces must be selected by a predicate alone")
    validate_shape(shape, schema)
    validate_parameters(shape, schema, deletion.parameters)


class _ShapeValidator:
    """Checks the clauses and types of a shape in one pass, and limits its size."""

    def __init__(self, schema: TableSchema) -> None:
        self.schema = schema
        self.n_nodes = 0
        self.is_write = False

    def shape(self, shape: Shape) -> None:
        self.is_write = shape.kind is not Kind.READ
        self._clauses(shape)
        if shape.where is not None and self.term(shape.where) is not DataType.BOOL:
            raise TypeMismatchError("a predicate must be of type bool")
        for returned in shape.returning:
            self.term(returned.column)
        for assignment in shape.assignments:
            column = self._column(assignment.column)
            if column.name in self.schema.key_columns:
                raise KeyUpdateError(f"key column {column.name!r} cannot be updated; delete and insert")
            kind = self.term(assignment.term)
            if not is_assignable(column.type, kind):
                raise TypeMismatchError(
                    f"column {column.name!r} is {column.type.value} and cannot take {kind.value}; use cast"
                )
        for projection in shape.projections:
            self.term(projection.term)
        for key in shape.group_by:
            self.term(key)
        for aggregate in shape.aggregates:
            aggregate_type(aggregate.function, None if aggregate.term is None else self.term(aggregate.term))
        if shape.group_filter is not None:
            if not shape.is_grouped or (shape.group_filter.terms() and not shape.group_by):
                raise StatementError("only a read with GROUP BY can filter its groups")
            validate_group_filter(shape.group_filter, group_schema(shape.group_by, shape.aggregates))

    def _clauses(self, shape: Shape) -> None:
        """Check that the shape has exactly the clauses that its kind allows."""
        outputs = (shape.projections, shape.aggregates, shape.group_by, shape.assignments, shape.columns)
        if max(map(len, (*outputs, shape.order, shape.returning))) > OUTPUTS_MAX:
            raise StatementError(f"a statement can have at most {OUTPUTS_MAX} outputs", sqlstate="54011")
        names = [projection.name for projection in shape.projections]
        names += [aggregate.name for aggregate in shape.aggregates]
        names += [returned.name for returned in shape.returning]
        if sum(map(len, names)) > NAMES_MAX:
            raise StatementError(f"output names exceed {NAMES_MAX} characters in total; use shorter aliases")
        expected = {
            Kind.READ: (bool(shape.projections), bool(shape.aggregates), bool(shape.group_by), False, False),
            Kind.UPDATE: (False, False, False, True, False),
            Kind.DELETE: (False, False, False, False, False),
            Kind.INSERT: (False, False, False, False, True),
            Kind.UPSERT: (False, False, False, False, True),
        }[shape.kind]
        if tuple(map(bool, outputs)) != expected or (shape.projections and shape.is_grouped):
            raise StatementError(f"{shape.kind.value} statement has missing or unsupported clauses")
        if shape.kind is Kind.READ:
            self._read(shape)
        elif shape.order or shape.limit is not None:
            raise StatementError("only a read can have ORDER BY or LIMIT")
        if shape.kind in (Kind.INSERT, Kind.UPSERT):
            self._insert(shape)
        assigned = [assignment.column for assignment in shape.assignments]
        if len(set(assigned)) != len(assigned):
            raise StatementError("a column is assigned twice", sqlstate="42701")

    def _read(self, shape: Shape) -> None:
        if not (shape.projections or shape.is_grouped):
            raise StatementError("a read requires at least one output column")
        if shape.returning:
            raise StatementError("only a write can have RETURNING")
        if shape.order and shape.limit is None:
            raise StatementError("ORDER BY without LIMIT must be applied by the client")
        if any(not 0 <= sort.output < len(shape.projections) for sort in shape.order):
            raise StatementError("ORDER BY refers to an output column that does not exist")
        if shape.limit is None:
            return
        if shape.is_grouped:
            raise StatementError("LIMIT on groups must be applied by the client")
        if self._parameter(shape.limit, many=False) is not DataType.INT64:
            raise TypeMismatchError("LIMIT must be an int64")

    def _insert(self, shape: Shape) -> None:
        if shape.where is not None:
            raise StatementError(f"{shape.kind.value} does not take a predicate")
        if len(set(shape.columns)) != len(shape.columns):
            raise StatementError("a column is specified twice")
        names = {self._column(column_id).name for column_id in shape.columns}
        missing = self.schema.required_keys - names
        if missing:
            raise StatementError(f"key column {min(missing)!r} is missing")
        if shape.kind is Kind.UPSERT and not self.schema.primary_key:
            raise StatementError(f"table {self.schema.name!r} has no primary key, which upsert requires")

    def term(self, term: Term, depth: int = 1) -> DataType:
        """Check an expression and return its type."""
        self.n_nodes += 1
        if self.n_nodes > NODES_MAX:
            raise PredicateError(
                f"a statement can have at most {NODES_MAX} nodes; simplify it", sqlstate="54001"
            )
        if depth > DEPTH_MAX:
            raise PredicateError(
                f"an expression can nest at most {DEPTH_MAX} deep; simplify it", sqlstate="54001"
            )
        if isinstance(term, ColumnRef):
            if self._column(term.column).type is not term.type:
                raise StaleShape(f"column {term.column} is not {term.type.value}")
            return term.type
        if isinstance(term, Parameter):
            return self._parameter(term, many=False)
        return self._apply(term, depth)

    def _column(self, column_id: int) -> ColumnDef:
        column = self.schema.column_by_id(column_id)
        if column is None:
            raise StaleShape(f"column {column_id} does not exist")
        return column

    def _parameter(self, term: Parameter, *, many: bool) -> DataType:
        if term.many is not many:
            raise PredicateError("a list of values is allowed only on the right of IN")
        if not 0 <= term.index < PARAMETERS_MAX:
            raise PredicateError(f"parameter {term.index} is out of bounds")
        return term.type

    def _apply(self, term: Apply, depth: int) -> DataType:
        if term.op == LOOKUP:
            return self._lookup(term, depth)
        if plugins.is_plugin(term.op):
            self._plugin(term.op)
        kinds = []
        for index, argument in enumerate(term.args):
            if term.op == "in" and index == 1:
                self.n_nodes += 1
                if not isinstance(argument, Parameter):
                    raise PredicateError("IN takes a list of constants")
                kinds.append(self._parameter(argument, many=True))
            else:
                kinds.append(self.term(argument, depth + 1))
        found = result_type(term.op, kinds, term.type if term.op == CAST else None)
        if self.is_write and term.op in OPERATORS and OPERATORS[term.op].is_read_only:
            raise StatementError(
                f"a write cannot depend on {_host_library(term.op)}, since hosts may differ; "
                "compute the value in a query",
                sqlstate="0A000",
            )
        if found is not term.type:
            raise TypeMismatchError(f"{term.op!r} returns {found.value}, not {term.type.value}")
        return found

    def _plugin(self, op: str) -> None:
        if self.is_write:
            raise StatementError(
                f"this write cannot call function plug-in {plugins.name_of(op)!r}, since the log must replay "
                "without it; use UPDATE or DELETE in SQL, or compute the value first",
                sqlstate="0A000",
            )
        plugins.require(op)

    def _lookup(self, term: Apply, depth: int) -> DataType:
        match term.args:
            case (key, Parameter() as keys, Parameter() as values):
                self.n_nodes += 2
                kinds = self.term(key, depth + 1), *(self._parameter(x, many=True) for x in (keys, values))
                if kinds == (DataType.INT64, DataType.INT64, term.type):
                    return term.type
        raise TypeMismatchError("'lookup' takes an int64, a list of int64 and a list of its result type")


def _host_library(op: str) -> str:
    """Return what makes a function read-only, as an error names it."""
    if op.startswith("collat"):
        return "a collation"
    return "the names of time zones in a column" if op.startswith("zone_") else f"the function {op}"
