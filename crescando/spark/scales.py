"""Find the largest scale of the unsized numerics that a query computes from sized ones.

For a ``numeric(7,2)`` column, ``coalesce(price, 0)`` is unsized, because ``0`` and ``1.50`` keep their
spellings. Yet every value fits a Spark decimal with the scale 2.
"""

from collections.abc import Callable, Iterable

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.expressions.expression import Call, Expr, Literal
from crescando.query.logical import plan, walk
from crescando.schema import DataType
from crescando.sql.constant import Numeral

_KEEPING = frozenset({"+", "-", "%", "neg", "abs", "coalesce", "greatest", "least", "widen"})
"""The operators whose result has at most the largest scale of their arguments."""


class Scales:
    """The scales within a query. None means that a value may have any scale, or is no exact number."""

    def __init__(self, root: plan.Query) -> None:
        self._leaves = {
            field: (leaf, at)
            for query in walk.queries(root)
            for leaf in walk.leaves(query.root)
            for at, field in enumerate(leaf.fields)
        }
        self._known: dict[plan.Operand, int | None] = {}

    def of_column(self, query: plan.Query, at: int) -> int | None:
        """Return the scale of a column of the root or of a query within it."""
        return self._of_operand(query.root.columns()[at])

    def _of_operand(self, operand: plan.Operand) -> int | None:
        if operand not in self._known:
            self._known[operand] = self._derived(operand)
        return self._known[operand]

    def _derived(self, operand: plan.Operand) -> int | None:
        match operand:
            case plan.Output(term=term) | plan.Aggregation(name="sum" | "min" | "max", arguments=[term]):
                return self._of_term(term)
            case plan.Aggregation(name="count"):
                return 0
            case plan.Subquery(form="VALUE"):
                return self.of_column(operand.query, 0)
            case plan.Field() if operand in self._leaves:
                return self._of_field(*self._leaves[operand])
        return None

    def _of_field(self, leaf: plan.Leaf, at: int) -> int | None:
        match leaf:
            case plan.Scan():
                return _of_type(leaf.schema.column(leaf.names[at]).type)
            case plan.SubqueryScan(is_working_table=False):
                return self.of_column(leaf.query, leaf.positions[at])
            case plan.SetOperation():
                return _combined(max, (self.of_column(each, at) for each in leaf.operands))
        return None

    def _of_term(self, term: Expr) -> int | None:
        match term:
            case plan.Reference():
                return self._of_operand(term.target)
            case Literal(value=None | int()):
                return 0
            case Literal(value=Numeral(exact=number)):
                return max(0, -int(number.as_tuple().exponent))
            case Call(op="cast", target=DataType() as target):
                return self._of_term(term.args[0]) if target is VARDECIMAL else _of_type(target)
            case Call(op="case"):
                return _combined(max, map(self._of_term, (*term.args[1::2], term.args[-1])))
            case Call(op="*"):
                return _combined(sum, map(self._of_term, term.args))
            case Call() if term.op in _KEEPING:
                return _combined(max, map(self._of_term, term.args))
        return None


def _of_type(kind: DataType) -> int | None:
    return kind.scale if kind.is_integer or kind.precision else None


def _combined(combine: Callable[[list[int]], int], scales: Iterable[int | None]) -> int | None:
    known = []
    for each in scales:
        if each is None:
            return None
        known.append(each)
    return combine(known)
