"""Rules that derive more from the conditions of joins. Each takes the operator above the joins."""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from crescando.expressions.expression import Call, Expr, InList, Literal, Placeholder
from crescando.query.logical import plan, walk
from crescando.schema import DataType
from crescando.sql.tree import COMPARISON_SYMBOLS

_STRICT = {*COMPARISON_SYMBOLS, "like", "ilike"}
"""Tests that are not true if an operand is NULL."""


def required_fields(conditions: Iterable[Expr]) -> set[plan.Field | None]:
    """Return the columns that are not NULL in a row that satisfies the conditions."""
    return {walk.as_field(operand) for test in conditions for operand in _strict_operands(test)}


def _strict_operands(test: Expr) -> Sequence[Expr]:
    match test:
        case InList():
            return test.children()
        case Call(op="not", args=(Call(op="is_null", args=tested),)):
            return tested
        case Call(op="array_has", args=(_, element)):
            return [element]
        case Call() if test.op in _STRICT:
            return test.args
        case plan.Reference(target=plan.Subquery("IN" | "= ANY") as subquery):
            return subquery.tested
    return ()


def _own_conditions(operator: plan.Unary) -> list[Expr]:
    return walk.tests_of(operator) if isinstance(operator, plan.Filter) else []


def make_joins_inner(operator: plan.Unary) -> plan.Unary:
    """A left join whose rows without a match a later condition rejects is an inner join.

    Before: SELECT price FROM sales LEFT JOIN shops s ON s.id = shop WHERE region = 'north'
    After:  SELECT price FROM sales JOIN shops s ON s.id = shop WHERE region = 'north'
    """
    joins = plan.operators(operator) if isinstance(operator.input, plan.Join) else []
    if not any(isinstance(each, plan.Join) and each.side == "LEFT" for each in joins):
        return operator
    return replace(operator, input=_inner(operator.input, required_fields(_own_conditions(operator))))


def _inner(join: plan.Operator, required: set[plan.Field | None]) -> plan.Operator:
    if not isinstance(join, plan.Join) or join.side in ("RIGHT", "FULL"):
        return join
    if join.side == "LEFT" and required.isdisjoint(join.right.columns()):
        return replace(join, left=_inner(join.left, required))
    required = required | required_fields(walk.tests_of(join))
    side = "INNER" if join.side == "LEFT" else join.side
    return plan.Join(_inner(join.left, required), _inner(join.right, required), side, join.on)


def copy_constants_across_joins(operator: plan.Unary) -> plan.Operator:
    """``a = b AND b = 7`` implies ``a = 7``, which filters the other table before the join.

    Before: SELECT region, price FROM sales JOIN shops s ON s.id = shop WHERE s.id = 3
    After:  SELECT region, price FROM sales JOIN shops s ON s.id = shop WHERE s.id = 3 AND shop = 3
    """
    if not isinstance(operator.input, plan.Join) or (steps := walk.join_steps(operator.input)) is None:
        return operator
    constants: dict[plan.Operand, Expr] = {}
    pairs = []
    for condition in _own_conditions(operator) + [
        x for each in steps if not each.is_left for x in each.conditions
    ]:
        match condition:
            case Call(op="=", args=(plan.Reference() as column, Literal() | Placeholder() as constant)):
                constants[column.target] = constant
            case Call(op="=", args=(plan.Reference() as column, plan.Reference() as partner)):
                pairs.append((column, partner))
    added, integers = [], _integer_columns(operator) if constants else {}
    for known, other in (*pairs, *((b, a) for a, b in reversed(pairs))):
        has_one_type = known.target in integers and integers[known.target] is integers.get(other.target)
        if has_one_type and known.target in constants and other.target not in constants:
            constants[other.target] = constants[known.target]
            added.append(other == constants[known.target])
    if not added:
        return operator
    if isinstance(operator, plan.Filter):
        return walk.filtered(operator, added, operator.location)
    return replace(operator, input=walk.filtered(operator.input, added, pairs[0][0].location))


def _integer_columns(root: plan.Operator) -> dict[plan.Operand, DataType]:
    """Return the types that the catalog records, which hold for all parameters."""
    kinds: dict[plan.Operand, DataType] = {}
    for leaf in walk.leaves(root):
        if isinstance(leaf, plan.Scan):
            kinds.update(zip(leaf.fields, (leaf.schema.column(x).type for x in leaf.names), strict=True))
        elif isinstance(leaf, plan.SubqueryScan) and leaf.view:
            kinds.update(zip(leaf.fields, (leaf.view.columns[x].type for x in leaf.positions), strict=True))
    return {field: kind for field, kind in kinds.items() if kind.is_integer}
