"""Applies DISTINCT, ORDER BY and LIMIT. The outputs are computed only for the rows that can be chosen."""

from collections.abc import Sequence

import numpy as np

from crescando.compute.columns.sort_keys import I64, KEY_MAX
from crescando.compute.expressions.distinct import leading_rows
from crescando.query.execute.interpreter.domains import Result, owners_of
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.joins import FirstPartners
from crescando.query.execute.interpreter.vectors import (
    VectorRows,
    identities,
    keys_of,
    numbered,
    ordered,
    spelling_of,
)
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    LIMITS,
    SELECTION,
    Feature,
    has_only,
)

_LIMITED_ROWS = SELECTION | LIMITS | {Feature.SORT, Feature.WITH}


def projected(expressions: Expressions, query: plan.Query, rows: VectorRows) -> Result:
    """Return the columns of a query in some rows."""
    for output in query.pipeline.outputs:
        rows.values[output] = expressions.value(output.term, rows)
    return Result([rows.values[each] for each in query.root.columns()], rows.n_rows, owners_of(rows))


def chosen(expressions: Expressions, query: plan.Query, rows: VectorRows) -> Result:
    """Return the rows that DISTINCT and LIMIT keep of each owner, in the order of ORDER BY."""
    pipeline = query.pipeline
    start, stop = _bounds(expressions, pipeline.limit)
    keys = expressions.sort_keys(pipeline.sort.keys, rows) if pipeline.sort else []
    if pipeline.limit and not pipeline.distinct:
        if not pipeline.sort:
            return projected(
                expressions, query, rows.take(_within(owners_of(rows), rows.n_rows, start, stop))
            )
        if stop and len(index := _leading(keys, owners_of(rows), rows.n_rows, stop)) < rows.n_rows:
            rows, keys = rows.take(index), [each[index] for each in keys]
    result, index = projected(expressions, query, rows), np.arange(rows.n_rows)
    owners = [] if result.owners is None else [result.owners]
    if pipeline.sort:
        index, ranks = ordered([*owners, *keys], rows.n_rows)
        has_ties = ranks.size and ranks[index[-1]] + 1 < ranks.size
        if pipeline.limit and has_ties:  # Pages must not overlap where the keys tie.
            further = [key for each in result.values for key in keys_of(each) + spelling_of(each)]
            index, _ = ordered([ranks, *further], rows.n_rows)
    if pipeline.distinct:
        compared = [expressions.value(each, rows) for each in pipeline.distinct.keys] or result.values
        firsts, _ = numbered([each[index] for each in (*owners, *identities(compared))], rows.n_rows)
        index = index[np.sort(firsts)]
    if pipeline.limit:
        index = index[_within(owners[0][index] if owners else None, len(index), start, stop)]
    return result.take(index)


def first_rows(expressions: Expressions, query: plan.Query, rows: VectorRows) -> FirstPartners | None:
    """Return which of its filtered rows a query needs for each owner, if a column and a limit decide that."""
    pipeline = query.pipeline
    if not (pipeline.sort and pipeline.limit and has_only(query, _LIMITED_ROWS)):
        return None
    first, (_, stop) = pipeline.sort.keys[0], _bounds(expressions, pipeline.limit)
    field = walk.as_field(walk.without_aliases(first.term))
    if not stop or field is None or field not in rows.values:
        return None
    return FirstPartners(rows.values[field], first.is_descending, stop)


def _bounds(expressions: Expressions, limit: plan.Limit | None) -> tuple[int, int | None]:
    """Return the range of rows that OFFSET and LIMIT keep."""
    if limit is None:
        return 0, None
    start = 0 if limit.offset is None else expressions.row_count(limit.offset)
    return start, None if limit.count is None else start + expressions.row_count(limit.count)


def _within(owners: I64 | None, n_rows: int, start: int, stop: int | None) -> I64:
    """Return a range of the rows of each owner."""
    if owners is None:
        return np.arange(n_rows)[start:stop]
    places = np.arange(n_rows) - owners.searchsorted(owners)
    return np.flatnonzero((places >= start) & (places < (n_rows if stop is None else stop)))


def _leading(keys: Sequence[I64], owners: I64 | None, n_rows: int, n_wanted: int) -> I64:
    """Return some rows that include the first ones of each owner, with their ties."""
    if owners is None:
        return leading_rows(keys, n_rows, n_wanted)
    index = np.arange(n_rows)
    for key in keys if n_wanted == 1 and n_rows else ():
        values, least = key[index], np.full(owners.item(-1) + 1, KEY_MAX)
        np.minimum.at(least, owners, values)
        kept = (values == least[owners]).nonzero()[0]
        index, owners = index[kept], owners[kept]
    return index
