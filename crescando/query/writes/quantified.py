"""Turns IN, ANY and ALL over a subquery's result into a predicate that storage evaluates for a write.

One column becomes an IN list, or comparisons with its extremes. Several become an OR with a branch per value
of one column or, if all have many values, an IN list of concatenated string keys.
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, NamedTuple, cast

from crescando.client.data.answer import Answer
from crescando.compute.expressions.decimals import format_decimal
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.shape import Column
from crescando.expressions.expression import Expr, InList, Literal, call, concatenation
from crescando.expressions.functions import all_of, any_of, when
from crescando.schema import DataType
from crescando.sql.constant import normalise, physical, units_of

_BRANCHES_MAX = 32
"""With more distinct values than this, rows are looked up by one string key instead of an OR of branches."""

_UNKNOWN = Literal(None).engine_cast(DataType.BOOL)

Row = tuple[Any, ...]


class LeftOperand(NamedTuple):
    """A value on the left of IN, ANY or ALL."""

    term: Expr
    type: DataType


def quantified(
    tested: Sequence[LeftOperand], op: str, is_all: bool, answer: Answer, *, is_filter: bool
) -> Expr:
    """Return ``tested op ANY (answer)``, or ALL. Several values take only ``= ANY`` and ``<> ALL``.

    With `is_filter`, the caller treats unknown as false, which allows a much smaller expression.
    """
    pairs = zip(tested, answer.types, map(_constants, answer._columns), strict=True)
    terms, columns = zip(*(_comparable(*each) for each in pairs), strict=True)
    # Only the stored form has the order and equality of the type; an address, for one, is a string in Python.
    stored = zip(*(each.to_list() for each in answer._columns), strict=True)
    rows = dict(zip(stored, zip(*columns, strict=True), strict=True))
    if op == ("<>" if is_all else "="):
        found = _member(terms, list(rows.values()), has_unknown=is_all or not is_filter)
        return ~found if is_all else found
    # The smallest value, the largest (NaN is above all) and a NULL decide every other comparison.
    values = sorted((x for (x,) in rows if x is not None), key=lambda x: (x != x, x))
    deciding = [*values[:1], *values[1:][-1:], *([None] if len(values) < len(rows) else [])]
    return (all_of if is_all else any_of)(call(op, terms[0].term, *rows[each,]) for each in deciding)


def _constants(column: Column) -> list[Any]:
    values = python_values(column)
    return list(map(normalise, values)) if column.type.is_packed else values


class _KeyColumn(NamedTuple):
    term: Expr
    key_type: DataType | None
    """The term's type, if its values and the subquery's can be compared as strings."""


def _comparable(tested: LeftOperand, kind: DataType, values: list[Any]) -> tuple[_KeyColumn, list[Any]]:
    """Compare an exact number with a float as float64, as a query does."""
    term, own = tested
    if own.is_numeric and not own.is_float and kind.is_float:
        return _KeyColumn(term.engine_cast(DataType.FLOAT64), None), values
    if own.is_float and (kind.is_exact or kind.is_wide_decimal):
        return _KeyColumn(term, None), [x if x is None else float(x) for x in values]
    has_key = (own.is_exact and kind.is_exact) or (own is kind and not own.is_float and not own.is_packed)
    return _KeyColumn(term, own if has_key and own is not DataType.BYTES else None), values


def _member(columns: Sequence[_KeyColumn], rows: Sequence[Row], *, has_unknown: bool) -> Expr:
    """Return ``columns IN rows``; without `has_unknown`, possibly false instead of unknown."""
    if not rows:
        return Literal(False)
    if len(columns) == 1:
        return InList(columns[0].term, tuple(x for (x,) in rows))
    counts = [len(set(values)) for values in zip(*rows, strict=True)]
    if min(counts) > _BRANCHES_MAX and all(each.key_type for each in columns):
        return _by_key(columns, rows, has_unknown)
    # Branch on the column with the fewest values, or on one that cannot be part of a string key.
    at = counts.index(min(counts))
    if len(columns) > 2 and counts[at] > _BRANCHES_MAX:
        at = next(n for n, each in enumerate(columns) if not each.key_type)
    groups: dict[Any, list[Row]] = {}
    for row in rows:
        groups.setdefault(row[at], []).append(row)
    term = columns[at].term
    return any_of(
        (term == value) & _without(at, columns, group, has_unknown) for value, group in groups.items()
    )


def _without(at: int, columns: Sequence[_KeyColumn], rows: Sequence[Row], has_unknown: bool) -> Expr:
    """Return the membership of the other columns."""
    shorter = dict.fromkeys((*row[:at], *row[at + 1 :]) for row in rows)
    return _member([*columns[:at], *columns[at + 1 :]], list(shorter), has_unknown=has_unknown)


def _by_key(columns: Sequence[_KeyColumn], rows: Sequence[Row], has_unknown: bool) -> Expr:
    """Test rows as one concatenated string each, with extra terms for NULLs if `has_unknown`."""
    kinds = [each.key_type for each in columns if each.key_type]
    parts = [x for each, kind in zip(columns, kinds, strict=True) for x in (_key_term(each.term, kind), ",")]
    keys = tuple("".join(f"{x}," for x in map(_key_value, row, kinds)) for row in rows if None not in row)
    found = [InList(concatenation(*parts), keys).is_true()]
    # Where either side is NULL, a match of the other columns makes the result unknown.
    for at, column in enumerate(columns if has_unknown else ()):
        nulls = [row for row in rows if row[at] is None]
        others = when(column.term.is_null(), _without(at, columns, rows, True))
        found.append(_UNKNOWN & others.otherwise(_without(at, columns, nulls, True)))
    return any_of(found)


def _key_term(term: Expr, kind: DataType) -> Expr:
    if kind is DataType.STRING:
        return concatenation(term.length(), ":", term)
    if kind.is_timestamp:
        return call("extract_epoch", term)
    return term


def _key_value(value: Any, kind: DataType) -> str:
    """Return the string that `_key_term` gives for an equal value."""
    if kind is DataType.STRING:
        return f"{len(value)}:{value}"
    if kind.is_timestamp:
        return format_decimal(cast(int, physical(value)), 6)
    if kind.is_exact:
        units = units_of(value, kind.scale) if kind.is_decimal or isinstance(value, Decimal) else value
        return "none" if units is None else format_decimal(units, kind.scale)
    return str(value).lower()
