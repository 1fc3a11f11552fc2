"""What an index maps to rows: the order keys or codes of columns, or the results of a function of one."""

from collections.abc import Hashable
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, order_keys
from crescando.compute.expressions.frame import RowFrame, Selection
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.row_hash import hash_row, hash_rows
from crescando.compute.expressions.values import both_valid
from crescando.compute.guard import GUARD, call_with
from crescando.compute.statement.shape import Apply
from crescando.engine.plan import calls_in
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.validate import parameters_in

if TYPE_CHECKING:
    from crescando.compute.expressions.constants import Constants
    from crescando.compute.expressions.evaluate import evaluate
    from crescando.compute.functions.vectors import interpreted
else:
    lazy_import(globals(), "crescando.compute.expressions.constants", "Constants")
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "evaluate")
    lazy_import(globals(), "crescando.compute.functions.vectors", "interpreted")

STEP_ROWS, COMPUTED_STEP_ROWS, INTERPRETED_STEP_ROWS, STEP_BYTES = 1 << 16, 1 << 14, 1 << 10, 1 << 20
"""The most rows, and string bytes, whose keys take a few milliseconds."""

KEY_FACTOR = 0x2545_F491_4F6C_DD1D
"""Combines the keys of several columns. Different values can have the same combination."""

_HASH_SHIFT = 21
"""The hash of a string is shortened so that `indexes.sort_run` needs one pass."""

_NO_ROWS: I64 = np.zeros(0, np.int64)


class FailingKeyError(Exception):
    """The function fails on a live row, which a lookup must report and an index would hide."""


class RowKeys(NamedTuple):
    """The live rows among some: those that have keys, their keys, and those with NULL."""

    keyed: I64
    keys: I64
    nulls: I64


class IndexKey(NamedTuple):
    """A `column`, a `function` of it with the `parameters` of some operation, or for a join, it and `others`.

    Equal keys have the same `name`, which is the id of a plain column.
    """

    name: Hashable
    column: int
    function: Apply | None = None
    parameters: tuple[Any, ...] = ()
    others: tuple[int, ...] = ()

    @classmethod
    def of_columns(cls, column: int, *others: int) -> IndexKey:
        """Return the key of plain columns."""
        return cls((column, *others) if others else column, column, others=others)

    @property
    def columns(self) -> tuple[int, ...]:
        """All columns that it reads."""
        return self.column, *self.others

    def trimmed(self) -> IndexKey:
        """Return it without the parameters that its function does not use, which may be large."""
        used = {each.index for each in parameters_in((self.function,) if self.function else ())}
        return self._replace(
            parameters=tuple([x if n in used else None for n, x in enumerate(self.parameters)])
        )

    def step_rows(self, table: SegmentSet) -> int:
        """Return how many rows to pass to `read` at a time."""
        if self.function is None:
            return STEP_ROWS
        is_interpreted = any(interpreted(each) for each in calls_in([self.function]))
        n_rows = INTERPRETED_STEP_ROWS if is_interpreted else COMPUTED_STEP_ROWS
        longest = table.dictionaries[self.column].longest if self.column in table.dictionaries else 0
        return max(min(n_rows, STEP_BYTES // (longest + 1)), 1)

    def read(self, table: SegmentSet, segment: Segment, rows: I64) -> RowKeys:
        """Return the keys of some ascending rows, or raise `FailingKeyError`."""
        if segment.alive is not None:
            rows = rows[segment.alive[rows]]
        if not len(rows):
            return RowKeys(rows, rows, rows)
        first, last = rows.item(0), rows.item(-1)
        block = Block(segment, first, last + 1, table.types, table.dictionaries)
        source = block if block.n_rows == len(rows) else Selection(block, rows - first)
        if (function := self.function) is None:
            value = source.column(self.column)
            keys = order_keys(value.data)
        else:
            frame = RowFrame(source, Constants([[self.parameters]]), None, 0, Evaluator())
            with np.errstate(all="ignore"):
                # The work is bounded, and no read should fail or wait because it has caused it.
                value = call_with(GUARD, None, lambda: evaluate(function, frame)).broadcast(len(rows))
            if value.error is not None and value.error.any():
                raise FailingKeyError
            keys = hash_rows([value]).data >> _HASH_SHIFT if value.type.is_textual else order_keys(value.data)
        valid = value.valid
        for other in map(source.column, self.others):
            keys, valid = keys * KEY_FACTOR + order_keys(other.data), both_valid(valid, other.valid)
        if valid is None:
            return RowKeys(rows, keys, _NO_ROWS)
        return RowKeys(rows[valid], keys[valid], rows[~valid])


def key_of_result(value: Any) -> int:
    """Return the key of a function's physical result, which must not be NULL or a float."""
    return hash_row(value) >> _HASH_SHIFT if isinstance(value, (str, bytes)) else int(value)
