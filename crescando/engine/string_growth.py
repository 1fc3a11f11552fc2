"""Measure the strings that an update would add, with reads that any engine can execute."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from crescando.compute.expressions.aggregate import finish
from crescando.compute.statement.functions import can_cast
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    Assignment,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Shape,
    Term,
)
from crescando.engine.base import BasicEngine, Results
from crescando.engine.preparing import Statement
from crescando.schema import DataType
from crescando.types import ProcessId, Scope

_NO_PROCESS = ProcessId("", "")


@dataclass(frozen=True, slots=True)
class StringGrowth:
    """Reads the rows in `scope` of an engine that has executed the log up to `position`."""

    engine: BasicEngine
    scope: Scope
    position: int

    def n_bytes(self, updates: Sequence[Statement], *, is_distinct: bool) -> int:
        """Return the size of the computed strings or, if `is_distinct`, of the distinct changed ones.

        An invalid update adds none.
        """
        assignments = [(update, x) for update in updates for x in update.shape.assignments if _is_measured(x)]
        n_bytes = 0
        for update, assignment in assignments:
            read = _count_by_length(update, assignment, is_distinct)
            results = self._execute(read)
            if any(each.failed for each in results):
                results = self._execute(_without_rejected_rows(read, assignment.term))
            n_bytes += sum(map(_total_length, results))
        return n_bytes

    def _execute(self, read: Statement) -> list[Results]:
        return self.engine.execute([Operation(self.position, _NO_PROCESS, 0, *read, self.scope)])


def _is_measured(assignment: Assignment) -> bool:
    kind = assignment.term.type
    return assignment.computes_strings and (kind is DataType.BYTES or can_cast(kind, DataType.STRING))


def _count_by_length(update: Statement, assignment: Assignment, is_distinct: bool) -> Statement:
    shape, parameters = update
    new, count = assignment.term, Aggregate("count", None, "n")
    if is_distinct:
        # Hashes are counted, since the strings themselves may not fit.
        new = Apply("nullif", (new, ColumnRef(assignment.column, new.type)), new.type)
        seed = Parameter(len(parameters), DataType.INT64)
        count = Aggregate("count_distinct", Apply("hash_row", (seed, new), DataType.INT64), "n")
        parameters = (*parameters, 0)
    if new.type not in (DataType.BYTES, DataType.STRING):
        new = Apply("cast", (new,), DataType.STRING)
    length = Apply("octet_length", (new,), DataType.INT64)
    read = Shape(
        Kind.READ, shape.table, shape.schema_version, shape.where, aggregates=(count,), group_by=(length,)
    )
    return Statement(read, parameters)


def _without_rejected_rows(read: Statement, new: Term) -> Statement:
    """An update applies to the rows that do not fail, whereas a read fails. ``ERROR OR NULL`` is NULL."""
    shape, parameters = read
    is_accepted = _condition("not", _condition("is_null", new))
    if shape.where is not None:
        is_accepted = _condition("and", shape.where, is_accepted)
    where = _condition("or", is_accepted, Parameter(len(parameters), DataType.BOOL))
    return Statement(replace(shape, where=where), (*parameters, None))


def _condition(op: str, *arguments: Term) -> Term:
    return Apply(op, arguments, DataType.BOOL)


def _total_length(results: Results) -> int:
    n_bytes = 0
    for page in results.partials:
        n_groups, (lengths,), (states,) = page.of_read(0)
        groups: Iterable[tuple[Any, Any]] = zip(
            lengths.to_list(), finish(states, n_groups).to_list(), strict=True
        )
        n_bytes += sum((length or 0) * n for length, n in groups)
    return n_bytes
