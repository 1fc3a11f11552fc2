"""What PostgreSQL leaves unevaluated: arguments of CASE, COALESCE, AND and OR, and rows beyond a limit."""

from collections.abc import Sequence

from crescando.catalog.constraints import Unique
from crescando.compute.functions import FUNCTIONS
from crescando.expressions.expression import Call, Expr, InList, references
from crescando.query.logical import plan, walk
from crescando.schema import TableSchema
from crescando.sql.tree import COMPARISON_SYMBOLS

_INFALLIBLE = {*COMPARISON_SYMBOLS, "and", "or", "not", "is_null", "is_true", "is_false", "case", "coalesce"}

_STRICT = {*COMPARISON_SYMBOLS, "cast", "widen", "float8up", "+", "-", "*", "not"}


def has_subquery(term: Expr) -> bool:
    """Return whether an expression has a subquery."""
    return any(isinstance(each, plan.Subquery) for each in plan.operands([term]))


def argument_guards(op: str, args: Sequence[Expr], position: int) -> list[Expr]:
    """Return conditions that are all true where a call needs one of its arguments."""
    earlier = args[:position]
    if op == "coalesce":
        return [Call("is_null", (each,)) for each in earlier]
    if op in ("and", "or"):
        others = [*earlier, *(each for each in args[position:] if not has_subquery(each))]
        return [_fails("is_false" if op == "and" else "is_true", each) for each in others]
    if op != "case":
        return []
    skipped = [_fails("is_true", each) for each in earlier[:-1:2]]
    is_result = position % 2 == 1
    return [*skipped, earlier[-1]] if is_result else skipped


def may_fail(term: Expr) -> bool:
    """Return whether an expression of unknown types might raise an error that depends on the row."""
    if isinstance(term, Call) and references(term):
        function = FUNCTIONS.get(term.op)
        if term.op not in _INFALLIBLE and (function is None or function.can_fail):
            return True
    return any(map(may_fail, term.children()))


def is_strict(term: Expr) -> bool:
    """Return whether an expression is known to be NULL if all its columns and subqueries are."""
    if isinstance(term, InList):
        return isinstance(term.values, tuple) and bool(term.values) and is_strict(term.term)
    if not isinstance(term, Call):
        return isinstance(term, plan.Reference) and isinstance(term.target, plan.Field | plan.Subquery)
    function = FUNCTIONS.get(term.op)
    passes_null = term.op in _STRICT or (function is not None and not function.accepts_null)
    return passes_null and any(map(is_strict, term.args))


def is_sorted_by_index(query: plan.Query) -> bool:
    """Return whether PostgreSQL can read a query's rows in their order, and so stop at its limit."""
    pipeline = query.pipeline
    if not pipeline.sort or pipeline.combines_rows:
        return False
    field = walk.as_field(walk.without_aliases(pipeline.sort.keys[0].term))
    for table in walk.leaves(pipeline.source):
        if isinstance(table, plan.Scan) and field in table.fields:
            return table.names[table.fields.index(field)] in indexed_columns(table.schema)
    return False


def indexed_columns(schema: TableSchema) -> list[str]:
    """Return the first column of each B-tree that PostgreSQL would have."""
    keys = [schema.unique_key, *(each.columns for each in schema.constraints if isinstance(each, Unique))]
    leading = [key[0] for key in keys if key]
    leading += (each.elements[0].split()[0].strip('"') for each in schema.indexes if not each.method)
    return leading


def _fails(test: str, condition: Expr) -> Expr:
    return Call("not", (Call(test, (condition,)),))
