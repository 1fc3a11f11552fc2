"""Decide whether a query returns the same rows each time that it runs on a snapshot."""

from typing import NamedTuple

from crescando.catalog.constraints import quoted
from crescando.client.execution.dispatcher import Catalog
from crescando.expressions.expression import Call, Expr
from crescando.query.bind.binder import bind
from crescando.query.logical import plan, walk
from crescando.query.logical.row_order import is_ordered
from crescando.query.logical.volatility import is_volatile
from crescando.sql.parser import parse

_ORDER_FREE = frozenset({"count", "sum", "avg", "min", "max", "bool_and", "bool_or", "rank", "dense_rank"})


class OutputKey(NamedTuple):
    """A sort key that is a column of the result."""

    column: int
    is_descending: bool
    are_nulls_first: bool


def repeatable_order(view: str, catalog: Catalog, *, is_trusted: bool = False) -> list[OutputKey] | None:
    """Return the sort keys of a view; None unless those and its rows can be reproduced.

    With `is_trusted`, the rows are assumed to be the same in every run.
    """
    root = bind(parse(f"SELECT * FROM {quoted(view)}"), catalog)
    if not is_trusted and (is_volatile(root) or any(map(_depends_on_ties, walk.queries(root)))):
        return None
    source = root.pipeline.source
    return _output_keys(source.query if isinstance(source, plan.SubqueryScan) else root)


def _depends_on_ties(query: plan.Query) -> bool:
    pipeline = query.pipeline
    if pipeline.limit or (pipeline.distinct and pipeline.distinct.keys):
        return True
    if any(each.form == "ARRAY" for each in query.subqueries):
        return True
    return any(x.name not in _ORDER_FREE or (x.window and x.window.frame) for x in pipeline.calls)


def _output_keys(query: plan.Query) -> list[OutputKey] | None:
    sort, outputs = query.pipeline.sort, query.pipeline.outputs
    if sort is None:
        return _inherited_keys(query) if is_ordered(query) else []
    meanings, keys = [plan.meaning_of(each) for each in outputs], []
    for key in sort.keys:
        meaning = plan.meaning_of(plan.Output("", key.term, sort.location))
        if meaning not in meanings:
            return None
        keys.append(OutputKey(meanings.index(meaning), key.is_descending, key.are_nulls_first))
    return keys


def _inherited_keys(query: plan.Query) -> list[OutputKey] | None:
    """Return the keys of a sorted subquery, if the query returns them unchanged."""
    source = query.pipeline.source
    if not isinstance(source, plan.SubqueryScan) or not (keys := _output_keys(source.query)):
        return None
    fields = [_passed_field(each.term) for each in query.pipeline.outputs]
    columns = zip(source.positions, source.fields, strict=True)
    passed = {at: fields.index(field) for at, field in columns if field in fields}
    if any(key.column not in passed for key in keys):
        return None
    return [key._replace(column=passed[key.column]) for key in keys]


def _passed_field(term: Expr) -> plan.Field | None:
    """Return the field whose values an expression has. A view repeats the cast of a sorted ``integer``."""
    match term:
        case plan.Reference(target=plan.Field() as field):
            return field
        case Call(op="cast", args=[plan.Reference(target=plan.Field() as field)]):
            inner = field.definition.term if field.definition else None
            return field if isinstance(inner, Call) and inner.target is term.target else None
    return None
