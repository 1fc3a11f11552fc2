"""Find the parts of an expression that can fail on some value. The analysis is conservative."""

from collections.abc import Iterator, Sequence

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.functions import FUNCTIONS
from crescando.compute.statement.shape import Apply, Term
from crescando.schema import DataType

_TOTAL = frozenset(
    {"=", "<>", "<", "<=", ">", ">=", "in", "and", "or", "not", "is_null", "is_true", "is_false"}
    | {"is_unknown", "nullif"}
)
"""Operators that fail on no value."""

CONVERTING = frozenset({"cast", "coalesce", "greatest", "least"})
"""Operators that can fail only in converting an argument to their result type."""


def fallible_parts(term: Term) -> Iterator[Apply]:
    """Yield the outermost subexpressions whose operator can fail."""
    if not isinstance(term, Apply):
        return
    if term.op == "case" or term.op in CONVERTING:
        is_safe = all(widens(each.type, term.type) for each in branches(term))
    elif term.op == "numeric_variance":  # Only sums of unlimited size can overflow.
        is_safe = all(
            isinstance(x, Apply) and x.op == "cast" and _is_bounded(x.args[0].type) for x in term.args[1:3]
        )
    elif term.op in FUNCTIONS:
        is_safe = not FUNCTIONS[term.op].can_fail or (term.op in ("like", "ilike") and len(term.args) == 2)
    else:
        is_safe = term.op in _TOTAL
    if not is_safe:
        yield term
        return
    for each in term.args:
        yield from fallible_parts(each)


def branches(term: Apply) -> Sequence[Term]:
    """Return the arguments of ``case`` or a converting operator that can become its result."""
    return (*term.args[1::2], term.args[-1]) if term.op == "case" else term.args


def widens(source: DataType, target: DataType) -> bool:
    """Return whether every value of one type converts to another."""
    if source.is_integer and target.is_integer:
        return PHYSICAL[source].itemsize <= PHYSICAL[target].itemsize
    if target is VARDECIMAL and _is_bounded(source):
        return True
    return source is target or (source.is_number and target is DataType.FLOAT64)


def _is_bounded(kind: DataType) -> bool:
    return kind.is_integer or bool(kind.precision)
