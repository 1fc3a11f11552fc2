"""Merge the partial results of a read, from all its scopes, into its answer.

Result pages may arrive in any order and have their own string dictionaries; merging depends on neither.
Partial aggregates are combined with the engine's own arithmetic.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, TypeVar

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import Clauses, sort_and_slice
from crescando.common.lazy import lazy_import
from crescando.compute import guard
from crescando.compute.expressions.states import States
from crescando.compute.scalar.ordering import sorted_rows
from crescando.compute.statement.shape import Column
from crescando.errors import InvariantError
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.requests import GroupsPage, ReadOutcome, ResultBlock, ResultPage, SinglePageRead
from crescando.roles.protocol.result_block import SLICE_ROWS, TupleBlock
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions import aggregate
else:
    lazy_import(globals(), "crescando.compute.expressions", "aggregate")

T = TypeVar("T")

Finish = Callable[[ReadOutcome], T]
"""Turns the outcome of a read into its result."""


@dataclass(frozen=True, slots=True)
class Resent(ReadOutcome):
    """The outcome of a read that was resent after a schema change, so that its columns may differ."""

    outcome: ReadOutcome
    finish: Finish[Any]
    """Replaces the function that the read's handle was given."""

    def answer(self) -> Answer:
        """Return the result of the rebuilt read."""
        answer: Answer = self.finish(self.outcome)
        return answer


def rows_answer(
    n_outputs: int | None = None,
    order: Sequence[tuple[int, bool]] = (),
    offset: int = 0,
    limit: int | None = None,
) -> Finish[Answer]:
    """Return the function that merges, sorts and slices the result pages of an ungrouped read.

    Parameters
    ----------
    n_outputs : int or None
        The number of leading columns to return, or None for all. The others are only sort keys.
    order : sequence of (int, bool)
        (column index, is_descending), most significant first. With a limit or offset, all columns break ties.
    """

    is_plain = not order and not offset and limit is None

    def finished(outcome: ReadOutcome) -> Answer:
        if is_plain and type(outcome) is SinglePageRead:
            return Answer(outcome.position, outcome.position, outcome)
        if isinstance(outcome, Resent):
            return outcome.answer()
        if type(outcome) is SinglePageRead and type(block := outcome.block) is TupleBlock:
            ties = [(at, False) for at, _ in enumerate(block.names)] if limit is not None or offset else []
            rows = sorted_rows(block.tuples[outcome.start : outcome.stop], [*order, *ties], limit, offset)
            page = ResultPage((), block.with_rows(rows, n_outputs), 0, len(rows))
            return Answer(outcome.position, outcome.position, page)
        pages = _pages(outcome)
        names = pages[0].names
        # Small results are concatenated only if their columns are requested. Large ones release their pages.
        if is_plain and (n := sum(map(len, pages))) <= SLICE_ROWS:
            return Answer(outcome.position, outcome.latest, ResultPage((), _ConcatenatedPages(pages), 0, n))
        columns = _concatenate(pages)
        keys = [(columns[index], is_descending) for index, is_descending in order]
        if limit is not None or offset:
            # The selected rows must not depend on which process holds them.
            keys += [(column, False) for column in columns]
        outputs = columns[:n_outputs]
        return Answer.of(
            outcome.position, names[:n_outputs], sort_and_slice(outputs, keys, limit, offset), outcome.latest
        )

    return finished


def groups_answer(names: Sequence[str], clauses: Clauses) -> Finish[Answer]:
    """Return the function that merges the groups of a read and applies `clauses`.

    `names` are those of the grouping keys, followed by those of the aggregates.
    """

    def finished(outcome: ReadOutcome) -> Answer:
        if isinstance(outcome, Resent):
            return outcome.answer()
        columns = clauses.apply(names, merged_groups(outcome))
        return Answer.of(outcome.position, tuple(names), columns, outcome.latest)

    return finished


def merged_groups(outcome: ReadOutcome) -> list[Column]:
    """Return the keys and then the aggregates of a grouped read."""
    if type(outcome) is GroupsPage:
        return _finished(*outcome.block.partials.of_read(outcome.index))
    pages: list[Any] = [each.block.partials.of_read(each.index) for each in _groups(outcome)]
    # The pages of one scope have no group in common.
    scopes = {each.scope for each in outcome.groups}
    from crescando.compute.expressions.grouping import MERGING_FACTOR, merge_groups

    if len(pages) > 1 and (len(scopes) > 1 or () in scopes or not pages[0][1]):
        if pages[0][0] > SLICE_ROWS:
            guard.claim_whole(MERGING_FACTOR * sum([x.block.partials.n_bytes for x in outcome.groups]))
        pages = [merge_groups(pages)]
    parts = [_finished(*each) for each in pages]
    return parts[0] if len(parts) == 1 else list(map(concatenate, zip(*parts, strict=True)))


def _finished(n_groups: int, keys: Sequence[Column], states: Sequence[States]) -> list[Column]:
    return [*keys, *map(aggregate.finish, states, repeat(n_groups))]


def count_row_answer(names: tuple[str, ...], outcome: ReadOutcome) -> Answer:
    """Like `count_answer`, as a result of one row."""
    if isinstance(outcome, Resent):
        return outcome.answer()
    return Answer(
        outcome.position, outcome.latest, ResultPage((), _Count(names, count_answer(outcome)), 0, 1)
    )


def count_answer(outcome: ReadOutcome) -> int:
    """Return the result of a read whose only output is count(*)."""
    if type(outcome) is GroupsPage:
        return outcome.block.count(outcome.index)
    return sum(map(count_answer, _groups(outcome.outcome if isinstance(outcome, Resent) else outcome)))


def _groups(outcome: ReadOutcome) -> tuple[GroupsPage, ...]:
    if not outcome.groups:
        raise InvariantError("a grouped read returned no result page")
    return outcome.groups


def _pages(outcome: ReadOutcome) -> Sequence[ResultPage]:
    if not outcome.pages:
        raise InvariantError("a read returned no result page")
    # Skip empty pages, which may still carry a dictionary. One is kept for the column names and types.
    return [page for page in outcome.pages if page.stop > page.start] or outcome.pages[:1]


def _concatenate(pages: Sequence[ResultPage]) -> tuple[Column, ...]:
    if len(pages) == 1:
        return pages[0].columns
    return tuple(map(concatenate, zip(*[page.columns for page in pages], strict=True)))


class _Count(ResultBlock):
    """One integer, which becomes an array only if its column is requested."""

    __slots__ = ("_count",)

    def __init__(self, names: tuple[str, ...], count: int) -> None:
        self.names, self._count = names, count

    def __len__(self) -> int:
        return 1

    def slice(self, start: int, stop: int) -> tuple[Column, ...]:
        return (Column(DataType.INT64, np.array([self._count][start:stop], np.int64)),)

    def rows(self, start: int, stop: int) -> list[tuple[Any, ...]]:
        return [(self._count,)] * (stop - start)


class _ConcatenatedPages(ResultBlock):
    """The lazily concatenated pages of one read. Rows come from the pages' blocks, which many reads share."""

    __slots__ = ("_pages",)

    def __init__(self, pages: Sequence[ResultPage]) -> None:
        super().__init__(pages[0].names, ())
        self._pages = pages

    def __len__(self) -> int:
        return sum(map(len, self._pages))

    def slice(self, start: int, stop: int) -> tuple[Column, ...]:
        whole = ResultPage.of((), self.names, _concatenate(self._pages))
        self._pages = (whole,)
        return whole.block.slice(start, stop)

    def rows(self, start: int, stop: int) -> list[tuple[Any, ...]]:
        return list(chain.from_iterable(map(ResultPage.rows, self._pages)))[start:stop]
