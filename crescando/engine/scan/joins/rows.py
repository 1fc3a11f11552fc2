"""The rows that flow through a join, and the queries of its pass.

A joined row is only a row number in each of its *parts*, so a column is decoded late, for the rows that are
left by then.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame, GatherSource
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Errors, Value
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.joining import ALL_ROWS, OR, list_pairs, merge_at
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.relations import split_id
from crescando.engine.statement.shape import Term
from crescando.engine.storage.segment import Block

PAIRS_MAX = 1 << 16
"""About this many (row, query) pairs, or matches of duplicate keys, are listed at a time."""

REORDERED_MAX = 1 << 18


class PassFailed(Exception):  # noqa: N818  # A signal to halve the pass, not a fault.
    """A query of the pass has met a row error or a limit."""


def check_errors(errors: Errors | None) -> None:
    """Raise `PassFailed` if a row has an error."""
    if errors is not None and errors.any():
        raise PassFailed(Cause(int(errors[errors > 0].min())).message)


def unite(sets: U64, rows: I64, added: U64) -> None:
    """Add queries to the sets of some rows, which may repeat."""
    kernels.selected(merge_at)(sets.view(np.int64), rows, added.view(np.int64), ALL_ROWS, OR)


@dataclass(slots=True)
class StoredPart:
    """A block of the table of relation `number`."""

    block: Block
    number: int

    def has(self, column: int) -> bool:
        """Return whether a column is one of this part."""
        return split_id(column)[0] == self.number

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some rows, or at all."""
        own = split_id(column)[1]
        return self.block.column(own) if rows is None else self.block.take(own, rows)


@dataclass(slots=True)
class HeldRows:
    """Rows in memory. `sets` has one element if all rows have the same set."""

    columns: dict[int, Value]
    sets: U64
    n_rows: int

    def has(self, column: int) -> bool:
        """Return whether a column is one of this part."""
        return column in self.columns

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some rows, or at all."""
        return self.columns[column] if rows is None else self.columns[column].take(rows)

    def slice(self, start: int, stop: int) -> HeldRows:
        """Return a view of consecutive rows."""
        columns = {column: value.slice(start, stop) for column, value in self.columns.items()}
        return HeldRows(columns, self.sets if len(self.sets) == 1 else self.sets[start:stop], stop - start)

    def nulls(self) -> HeldRows:
        """Return one row of NULLs in the same columns."""
        columns = {
            column: Unpacked(each.type, [np.zeros(1, np.int64)], each.scale, None, np.zeros(1, np.bool_))
            if isinstance(each, Unpacked)
            else Value(each.type, np.zeros(1, each.data.dtype), np.zeros(1, np.bool_), None, each.dictionary)
            for column, each in self.columns.items()
        }
        return HeldRows(columns, self.sets[:1], 1)

    def rows(self) -> JoinedRows:
        """Return these rows as the input of a step."""
        return JoinedRows(self.n_rows, self.sets, self, None)


class RowsBySlot:
    """Rows in memory that are addressed by the slots of a unique index; `order` has each slot's row."""

    def __init__(self, held: HeldRows, order: I64) -> None:
        self._held, self._order, self.has = held, order, held.has
        self._columns: dict[int, Value] = {}

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some slots. A small one is first put in their order, which saves a lookup."""
        assert rows is not None
        if len(self._order) > REORDERED_MAX:
            return self._held.take(column, self._order.take(rows))
        if column not in self._columns:
            self._columns[column] = self._held.take(column, self._order)
        return self._columns[column].take(rows)


Part = StoredPart | HeldRows | RowsBySlot


class JoinedRows(GatherSource):
    """Row i consists of row ``at[i]`` of `part` and row ``kept[i]`` of `parent`; None stands for i itself.

    Attributes
    ----------
    sets : ndarray of uint64
        The set of each row, or one for all.
    has_gaps : bool
        Whether a set may be empty. Expressions must not see such rows, since they could fail on them.
    """

    __slots__ = ("_at", "_columns", "_located", "_parent", "_part", "has_gaps", "kept", "n_rows", "sets")

    def __init__(
        self,
        n_rows: int,
        sets: U64,
        part: Part | None,
        at: I64 | None,
        parent: JoinedRows | None = None,
        kept: I64 | None = None,
    ) -> None:
        self.n_rows, self.sets, self.kept, self.has_gaps = n_rows, sets, kept, False
        self._part, self._at, self._parent = part, at, parent
        self._located: dict[int, tuple[Part, I64 | None]] = {}
        self._columns: dict[int, Value] = {}

    def joined(self, kept: I64, sets: U64, part: Part | None = None, at: I64 | None = None) -> JoinedRows:
        """Return some distinct rows, in order, with new sets and perhaps each with a row of another part."""
        return JoinedRows(len(kept), sets, part, at, self, None if len(kept) == self.n_rows else kept)

    def with_sets(self, sets: U64) -> JoinedRows:
        """Return the rows whose new set is not empty."""
        kept = (sets != 0).nonzero()[0]
        return self.joined(kept, sets[kept])

    def without_gaps(self) -> JoinedRows:
        """Return the rows whose set is not empty."""
        return self.with_sets(self.sets) if self.has_gaps else self

    @property
    def each_set(self) -> U64:
        """The set of each row."""
        return self.sets if len(self.sets) == self.n_rows else self.sets.repeat(self.n_rows)

    def locate(self, column: int) -> tuple[Part, I64 | None]:
        """Return the part that has a column, and each row's number in it."""
        number, node, rows = split_id(column)[0], self, None
        while (found := node._located.get(number)) is None:
            if node._part is not None and node._part.has(column):
                found = node._part, node._at
                break
            assert node._parent is not None
            node, rows = node._parent, _through(node.kept, rows)
        found = self._located[number] = found[0], _through(found[1], rows)
        return found

    def column(self, column_id: int) -> Value:
        """Return a column of all rows."""
        if column_id not in self._columns:
            part, rows = self.locate(column_id)
            self._columns[column_id] = part.take(column_id, rows)
        return self._columns[column_id]

    def take(self, column_id: int, rows: I64) -> Value:
        """Return a column of some rows."""
        if column_id in self._columns or len(rows) >= self.n_rows:
            return self.column(column_id).take(rows)
        part, at = self.locate(column_id)
        return part.take(column_id, _through(at, rows))

    def pairs(self) -> Iterator[tuple[I64, I64]]:
        """Yield the row and the query of each member of the sets, in chunks."""
        sets = self.each_set
        n_chunks = -(-int(np.bitwise_count(sets).sum(dtype=np.int64)) // PAIRS_MAX)
        step = -(-self.n_rows // max(n_chunks, 1))
        for start in range(0, self.n_rows, step):
            rows, queries = kernels.selected(list_pairs)(sets[start : start + step])
            rows += start
            yield rows, queries


def _through(outer: I64 | None, inner: I64 | None) -> I64 | None:
    return outer if inner is None else inner if outer is None else outer.take(inner)


class Queries:
    """Some queries of a pass: those whose bits are in `mask`."""

    def __init__(
        self, parameters: Sequence[tuple[Any, ...]], constants: Constants, evaluator: Evaluator, mask: int
    ) -> None:
        self.parameters, self.constants, self.evaluator, self.mask = parameters, constants, evaluator, mask
        self.numbers = [n for n in range(len(parameters)) if mask >> n & 1]
        self.sets: U64 = np.array([mask], np.uint64)

    def variants(self, indexes: Sequence[int]) -> dict[int, int]:
        """Group the queries by some parameters; return the set of each group by its first query."""
        groups: dict[bytes, list[int]] = {}
        for n in self.numbers:
            # Python's equality would merge 0.0 and -0.0.
            groups.setdefault(msgspec.msgpack.encode([self.parameters[n][x] for x in indexes]), []).append(n)
        return {group[0]: sum(1 << n for n in group) for group in groups.values()}

    def only(self, numbers: Sequence[int]) -> Queries:
        """Return some of these queries."""
        return Queries(self.parameters, self.constants, self.evaluator, sum(1 << n for n in numbers))

    def frame(self, source: JoinedRows, rows: I64 | None = None, queries: I64 | None = None) -> Frame:
        """Return rows with the parameters of their queries; by default, with those of the first query."""
        owners = self.numbers[0] if queries is None else queries
        return Frame(source, self.constants, rows, owners, self.evaluator)


def value_of(term: Term, frame: Frame) -> Value:
    """Evaluate an expression on every row, or raise `PassFailed`."""
    value = evaluate(term, frame).broadcast(frame.n_rows)
    check_errors(value.error)
    return (
        value if value.error is None else Value(value.type, value.data, value.valid, None, value.dictionary)
    )
