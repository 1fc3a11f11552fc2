"""Convert statements and load steps to and from their stored form (`format`)."""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from crescando.composition.durability import format as stored
from crescando.composition.durability.logged_columns import column_of
from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.compute.statement.load_steps import (
    Abort,
    Begin,
    Commit,
    Deletion,
    LoadRule,
    LoadStep,
    LoadWork,
    LoadWrite,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.shape import (
    Apply,
    Assignment,
    Column,
    ColumnRef,
    CopyShape,
    Kind,
    MergeShape,
    Operation,
    Parameter,
    Shape,
    Term,
)
from crescando.errors import InvariantError
from crescando.schema import DataType
from crescando.types import ProcessId

REPLAYER = ProcessId("client", "recovery")
"""The sender of replayed operations."""

_COPY, _MERGE = "copy", "merge"

_LAZY_COALESCE = "lazy_coalesce"
"""In the log, ``coalesce`` evaluates all arguments, so that replay rejects the rows that an old write did."""

Replayed = Operation | LoadStep | stored.Change


def statement_of(shape: Shape) -> stored.Statement:
    """Return a write statement in its logged form; RETURNING does not affect rows and is omitted."""
    kind, columns = shape.kind.value, shape.columns
    if isinstance(shape, CopyShape):
        kind, columns = _COPY, (shape.source, *shape.required)
    elif isinstance(shape, MergeShape):
        kind, columns = _MERGE, (shape.source, shape.action, int(shape.inserts))
    return stored.Statement(
        kind,
        shape.table,
        shape.schema_version,
        columns,
        None if shape.where is None else _stored_expression(shape.where),
        tuple((each.column, _stored_expression(each.term)) for each in shape.assignments),
    )


def _stored_expression(expression: Term) -> stored.Expression:
    if isinstance(expression, ColumnRef):
        return stored.Expression("$column", expression.type.value, expression.column)
    if isinstance(expression, Parameter):
        return stored.Expression(
            "$list" if expression.many else "$value", expression.type.value, expression.index
        )
    operator = expression.op
    if operator == "coalesce" and _has_computed_fallback(expression.args):
        operator = _LAZY_COALESCE
    return stored.Expression(
        operator, expression.type.value, 0, tuple(map(_stored_expression, expression.args))
    )


def _has_computed_fallback(arguments: tuple[Term, ...]) -> bool:
    """Return whether lazy and eager COALESCE can differ. Columns and constants cannot fail."""
    return any(isinstance(each, Apply) for each in arguments[1:])


def _shape(statement: stored.Statement) -> Shape:
    assignments = tuple(
        Assignment(column, _engine_expression(each)) for column, each in statement.assignments
    )
    if statement.kind == _COPY:
        return CopyShape(
            Kind.UPDATE,
            statement.table,
            statement.version,
            assignments=assignments,
            required=statement.columns[1:],
            source=statement.columns[0],
        )
    if statement.kind == _MERGE:
        source, action, inserts = statement.columns
        return MergeShape(
            Kind.UPDATE,
            statement.table,
            statement.version,
            assignments=assignments,
            source=source,
            action=action,
            inserts=bool(inserts),
        )
    return Shape(
        Kind(statement.kind),
        statement.table,
        statement.version,
        None if statement.where is None else _engine_expression(statement.where),
        assignments=assignments,
        columns=statement.columns,
    )


def _engine_expression(expression: stored.Expression) -> Term:
    kind = DataType(expression.type)
    if expression.operator == "$column":
        return ColumnRef(expression.index, kind)
    if expression.operator in ("$value", "$list"):
        return Parameter(expression.index, kind, expression.operator == "$list")
    operator, arguments = expression.operator, tuple(map(_engine_expression, expression.arguments))
    if operator == _LAZY_COALESCE:
        operator = "coalesce"
    elif operator == "coalesce" and _has_computed_fallback(arguments):
        from crescando.composition.durability import upgrade

        return upgrade.coalesce(arguments, kind)
    return Apply(operator, arguments, kind)


def event_of(work: LoadWork) -> stored.LoadEvent:
    """Return a step of a bulk load in its stored form."""
    match work:
        case Begin(load, table, write, rule, columns, job, epoch):
            return stored.LoadEvent("begin", load, job, epoch, (), table, write.value, rule.value, columns)
        case Commit(load, job, epoch, winners):
            return stored.LoadEvent("commit", load, job, epoch, winners)
        case Seal(load, job, epoch, winners, deletion):
            return _with_deletion(stored.LoadEvent("seal", load, job, epoch, winners), deletion)
        case Publish(load, job, epoch, deletion):
            return _with_deletion(stored.LoadEvent("publish", load, job, epoch), deletion)
        case Abort(load):
            return stored.LoadEvent("abort", load)
    raise InvariantError("staged rows are logged as a chunk")


def _with_deletion(event: stored.LoadEvent, deletion: Deletion | None) -> stored.LoadEvent:
    if deletion is None:
        return event
    return replace(
        event, deletion=statement_of(deletion.shape), constants=msgspec.msgpack.encode(deletion.parameters)
    )


def _deletion(event: stored.LoadEvent) -> Deletion | None:
    if event.deletion is None:
        return None
    return Deletion(_shape(event.deletion), _constants(msgspec.msgpack.decode(event.constants)))


def _constants(decoded: Iterable[Any]) -> tuple[Any, ...]:
    return tuple(tuple(each) if isinstance(each, list) else each for each in decoded)


def begin_of(event: stored.LoadEvent) -> Begin:
    """Return the engine's form of a ``begin`` event."""
    write, rule = LoadWrite(event.write), LoadRule(event.rule)
    return Begin(event.load, event.table, write, rule, event.columns, event.job, event.epoch)


def step_of(event: stored.LoadEvent, position: int) -> LoadStep:
    """Return the engine's form of a load event."""
    work: LoadWork
    match event.kind:
        case "begin":
            work = begin_of(event)
        case "commit":
            work = Commit(event.load, event.job, event.epoch, event.winners)
        case "seal":
            work = Seal(event.load, event.job, event.epoch, event.winners, _deletion(event))
        case "publish":
            work = Publish(event.load, event.job, event.epoch, _deletion(event))
        case _:
            work = Abort(event.load)
    return LoadStep(position, REPLAYER, -1, (), work)


def _staged_rows(chunk: stored.Chunk) -> EncodedRows | tuple[Column, ...]:
    if not chunk.encoded:
        from crescando.composition.durability import upgrade

        return upgrade.staged_rows(chunk)
    return EncodedRows.from_bytes(chunk.encoded)


def replayed(record: stored.Record, after: int = -1) -> Iterator[Replayed]:
    """Yield a record's entries above a position. Writes are numbered by position, load steps -1."""
    shapes = [_shape(statement) for statement in record.statements]
    for entry in record.entries:
        at = entry.position
        if at <= after:
            continue
        if isinstance(entry, stored.Write):
            parameters = _constants(entry.constants) or tuple(map(column_of, entry.rows))
            yield Operation(at, REPLAYER, at, shapes[entry.statement], parameters, (), entry.step)
        elif isinstance(entry, stored.Chunk):
            work = Stage(entry.load, entry.partition, entry.attempt, entry.chunk, _staged_rows(entry))
            yield LoadStep(at, REPLAYER, -1, (), work)
        elif isinstance(entry, stored.Change):
            yield entry
