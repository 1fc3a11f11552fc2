"""Evaluates a bound such as ``now() - INTERVAL 1 DAY`` in the client.

Predicate indexes, key ranges and block skipping apply only to a comparison with a plain parameter.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crescando.client.expressions.expression import Literal
from crescando.client.expressions.parameters import NOW, Rebind, Slot, Value, fill
from crescando.engine.expressions.python_values import python_value
from crescando.engine.scalar.terms import prepare_term
from crescando.engine.statement.functions import TEMPORAL, Cause
from crescando.engine.statement.shape import Apply, Parameter, Term
from crescando.sql.constant import Constant


def _is_constant(term: Term) -> bool:
    if isinstance(term, Apply):
        return all(map(_is_constant, term.args))
    return isinstance(term, Parameter) and not term.many


def folded(term: Term, slots: list[Slot], first: int) -> Term:
    """Replace a constant date or timestamp, and its ``slots[first:]``, by one parameter.

    A term that fails is kept, because it is an error only if a row reaches it.
    """
    if not (isinstance(term, Apply) and term.type in TEMPORAL and _is_constant(term)):
        return term
    own, earlier, kind = slots[first:], (None,) * first, term.type
    sources = {each.source.key: each.source for each in own if not each.is_fixed}
    evaluate = prepare_term(term, {})
    if type(stored := evaluate((), (*earlier, *(each.stored for each in own)))) is Cause:
        return term

    def compute(values: Mapping[int | str, Value]) -> Any:
        if type(result := evaluate((), earlier + fill(own, values))) is Cause:
            raise Rebind
        return result

    def convert(value: Constant) -> Any:
        return python_value(kind, compute(dict.fromkeys(sources, value)))

    source = NOW if NOW.key in sources else next(iter(sources.values()), Literal(None))
    # `FastFill` can apply `convert`, but not `compute`.
    functions = (None, compute) if len(sources) > 1 else (convert, None)
    slots[first:] = [Slot(kind, kind, None, source, False, not sources, stored, *functions)]
    return Parameter(first, kind, False)
