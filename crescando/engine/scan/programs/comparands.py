"""Finds the expressions that a read compares with several constants, as in a histogram of ages.

Such an expression is evaluated once, and each comparison becomes an instruction.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from typing import Any

from crescando.compute.expressions.intervals import INTERVAL
from crescando.compute.expressions.repeats import skeleton
from crescando.compute.statement.shape import Apply, Term
from crescando.engine.validate import columns_of
from crescando.schema import DataType

_COMPARISONS = "=", "<>", "<", "<=", ">", ">="


class Comparands:
    """Those of some terms, given the parameters of one execution.

    `equal` collects the pairs of parameters that must be equal in every execution of the program.
    """

    def __init__(self, terms: Iterable[Term], parameters: Sequence[Any]) -> None:
        self._parameters = parameters
        self._firsts: dict[Hashable, Term] = {}
        self._counts = Counter(self._key(found[0]) for each in _comparisons(terms) if (found := _sides(each)))
        self.equal: set[tuple[int, int]] = set()

    def _key(self, term: Term) -> Hashable:
        return skeleton(term).key(self._parameters)

    def sides(self, comparison: Apply) -> tuple[Term, Term] | None:
        """Return the comparand and the constant, in types that registers hold, if the former repeats."""
        found = _sides(comparison) if self._counts else None
        return found if found and self._counts[self._key(found[0])] > 1 else None

    def first(self, comparand: Term) -> Term:
        """Return the first of the equal comparands that were passed, and assume that they stay equal."""
        first = self._firsts.setdefault(self._key(comparand), comparand)
        pairs = zip(skeleton(first).indexes, skeleton(comparand).indexes, strict=True)
        self.equal.update((a, b) for a, b in pairs if a != b)
        return first


def _comparisons(terms: Iterable[Term]) -> set[Apply]:
    found, pending = set[Apply](), list(terms)
    while pending:
        if isinstance(term := pending.pop(), Apply):
            if term.op in _COMPARISONS:
                found.add(term)
            pending += term.args
    return found


def _sides(term: Apply) -> tuple[Term, Term] | None:
    if term.op not in _COMPARISONS:
        return None
    left, right = term.args
    if not (isinstance(left, Apply) and columns_of(left)) or columns_of(right):
        return None
    if left.type is INTERVAL and left.op == "canonical":
        return _length(left.args[0]), _length(right)
    return None if left.type.is_textual else (left, right)


def _length(interval: Term) -> Term:
    return Apply("interval_length", (interval,), DataType.INT64)
