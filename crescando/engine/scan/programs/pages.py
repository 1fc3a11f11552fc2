"""Turn the columns that a program has produced into the pages of its result."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.states import States
from crescando.compute.expressions.values import Value, to_column
from crescando.compute.statement.row_errors import LARGE_RESULT
from crescando.engine import paging
from crescando.engine.base import Partials, Rows
from crescando.engine.scan.programs.binding import Request
from crescando.engine.scan.programs.facts import ProgramDeclinedError

Page = Rows | Partials


def row_pages(
    request: Request,
    names: tuple[str, ...],
    n_rows: int,
    values: Sequence[Value],
    charge: Callable[[int], None],
    *,
    is_capped: bool,
) -> list[Page]:
    """Return the pages of some rows. If there are several, first `charge` their bytes."""
    if is_capped and n_rows > paging.PAGE_ROWS:
        raise ProgramDeclinedError(LARGE_RESULT)
    if paging.fit_one_page(values, n_rows):
        return [Rows(*_header(request, n_rows), names, tuple(map(to_column, values)))]
    sizes = paging.row_sizes(values, n_rows)
    n_bytes = int(sizes.sum())
    if is_capped and n_bytes > paging.PAGE_BYTES:
        raise ProgramDeclinedError(LARGE_RESULT)
    charge(n_bytes)
    return [
        Rows(*header, names, _columns(values, page), page.part, page.has_more)
        for header, page in _paginated(request, sizes)
    ]


def group_pages(
    request: Request, n_groups: int, keys: Sequence[Value], states: Sequence[States]
) -> list[Page]:
    """Return the pages of some groups."""
    if paging.fit_one_page(keys, n_groups) and 2 * sum([x.n_bytes for x in states]) <= paging.PAGE_BYTES:
        return [Partials(*_header(request, n_groups), tuple(map(to_column, keys)), tuple(states))]
    sizes = paging.row_sizes(keys, n_groups)
    for each in states:
        sizes += each.weights(n_groups)
    pages: list[Page] = []
    for header, page in _paginated(request, sizes):
        own = tuple([each.of_groups(page.start, page.stop).compacted() for each in states])
        pages.append(Partials(*header, _columns(keys, page), own, page.part, page.has_more))
    return pages


def _header(request: Request, n_rows: int) -> tuple[Any, Any, Any, Any, Any]:
    words = np.array((request.number, request.position, 0, n_rows), np.int64)
    return words[:1], words[1:2], words[2:3], (request.scope,), words[2:]


def _paginated(
    request: Request, sizes: I64
) -> Iterator[tuple[tuple[Any, Any, Any, Any, Any], paging.PageSpan]]:
    for page in paging.paginate(sizes, np.array((0, len(sizes)))):
        yield _header(request, page.stop - page.start), page


def _columns(values: Sequence[Value], page: paging.PageSpan) -> tuple[Any, ...]:
    return tuple([to_column(each.slice(page.start, page.stop)) for each in values])
