"""Evaluates a bound such as ``now() - INTERVAL 1 DAY`` in the client.

Predicate indexes, key ranges and block skipping apply only to a comparison with a plain parameter.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from crescando.common.lazy import lazy_import
from crescando.compute.expressions.python_values import python_value
from crescando.compute.statement.functions import TEMPORAL, Cause
from crescando.compute.statement.shape import Apply, Parameter, Term
from crescando.expressions.expression import Literal
from crescando.expressions.parameters import NOW, Rebind, Slot, Value, fill, literal_type
from crescando.schema import DataType
from crescando.sql.constant import Constant

if TYPE_CHECKING:
    from crescando.compute.scalar.terms import prepare_term
else:
    lazy_import(globals(), "crescando.compute.scalar.terms", "prepare_term")

_CHEAP = frozenset(
    {
        "cast",
        "+",
        "-",
        "*",
        "div",
        "truediv",
        "%",
        "neg",
        "abs",
        "concat",
        "upper",
        "lower",
        "collated_upper",
        "collated_lower",
        "trim",
        "coalesce",
    }
)
"""The operators that are folded for numbers and strings. Their cost is bounded by the size of their input."""

Formula = Callable[[Sequence[Any]], Any]
"""Computes a physical value from a statement's parameters, or raises `Rebind`."""


def is_constant(term: Term) -> bool:
    """Return whether a term depends only on parameters."""
    if isinstance(term, Apply):
        return all(map(is_constant, term.args))
    return isinstance(term, Parameter) and not term.many


def _is_cheap(term: Term) -> bool:
    if not isinstance(term, Apply) or term.type in TEMPORAL:
        return True
    return (term.op in _CHEAP or term.op.startswith("extract_")) and all(map(_is_cheap, term.args))


def formula_of(term: Term) -> Formula:
    """Compile a constant term."""
    evaluate = prepare_term(term, {})

    def formula(parameters: Sequence[Any]) -> Any:
        if type(result := evaluate((), parameters)) is Cause:
            raise Rebind
        return result

    return formula


def folded(term: Term, slots: list[Slot], first: int) -> Term:
    """Replace a constant operand of a comparison, and its ``slots[first:]``, by one parameter.

    A term that fails is kept, because it is an error only if a row reaches it.
    """
    if not (isinstance(term, Apply) and is_constant(term) and _is_cheap(term)):
        return term
    if not (term.type.is_exact or term.type in (*TEMPORAL, DataType.FLOAT64, DataType.STRING)):
        return term
    kind = literal_type(term.type)
    try:
        slots[first:] = [computed_slot(kind, formula_of(term), slots, first)]
    except Rebind:
        return term
    return Parameter(first, kind, False)


def computed_slot(kind: DataType, formula: Formula, slots: list[Slot], first: int) -> Slot:
    """Return the slot for a formula over ``slots[first:]``, or raise `Rebind` for their present values."""
    own, earlier = slots[first:], (None,) * first
    sources = {each.source.key: each.source for each in own if not each.is_fixed}
    stored = formula((*earlier, *(each.stored for each in own)))

    def compute(values: Mapping[int | str, Value]) -> Any:
        return formula(earlier + fill(own, values))

    def convert(value: Constant) -> Any:
        return python_value(kind, compute(dict.fromkeys(sources, value)))

    source = NOW if NOW.key in sources else next(iter(sources.values()), Literal(None))
    # `FastFill` can apply `convert`, but not `compute`.
    if len(sources) > 1 or any(each.compute for each in own):
        return Slot(kind, kind, None, source, False, False, stored, compute=compute)
    return Slot(kind, kind, None, source, False, not sources, stored, convert)
