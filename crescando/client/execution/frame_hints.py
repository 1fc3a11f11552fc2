"""Gives the computed decimals of the table API the types in data frames that they have in SQL.

`crescando.sql.postgres.frame_types` decides this for statements. Here, the operators suffice, since a frame
converts only the columns that turn out to be decimals.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.merge import Finish
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.expression import Call, Expr, sql_parts
from crescando.schema import DataType

_INEXACT = frozenset(
    {"div", "exp", "extract_epoch", "extract_second", "ln", "log", "log10", "pow", "power", "sqrt"}
)
_PRESERVING = frozenset(
    {"+", "-", "*", "%", "abs", "ceil", "coalesce", "floor", "greatest", "least", "neg", "round", "trunc"}
)
"""The operators whose result is inexact if an operand is."""


def with_frame_types(finish: Finish[Answer], terms: Iterable[Expr | AggregateCall]) -> Finish[Answer]:
    """Return `finish`, with the frame types of the answer's columns, which `terms` compute."""
    kinds = tuple(map(_frame_type, terms))
    if not any(kinds):
        return finish
    return lambda outcome: replace(finish(outcome), _frame_types=kinds)


def _frame_type(term: Expr | AggregateCall | None) -> DataType | None:
    if isinstance(term, AggregateCall):  # The mean of a stored wide decimal stays exact.
        is_mean = term.function == "avg" and isinstance(term.term, Call)
        return DataType.FLOAT64 if is_mean else _frame_type(term.term)
    if not isinstance(term, Call):
        return None
    name, _ = sql_parts(term.op)
    if name in _INEXACT or (name in _PRESERVING and DataType.FLOAT64 in map(_frame_type, term.args)):
        return DataType.FLOAT64
    return DataType.INT64 if name.startswith("extract_") else None
