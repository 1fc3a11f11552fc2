"""Divide expensive string work into chunks, so that a scan can check for cancelled reads more often.

This binds `string_cost.partition` to the evaluator. `scan.cycle` splits a block into as many parts as there
are chunks.
"""

from collections.abc import Sequence

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.string_cost import partition
from crescando.compute.statement.shape import Term


def chunks(terms: Sequence[Term], frame: RowFrame) -> list[I64] | None:
    """Partition a frame's rows, or return None if the expressions are cheap to evaluate on all of them.

    Each chunk costs at most `string_cost.CHUNK_COST` or is one distinct combination of arguments.
    """
    return partition(terms, frame, evaluate)
