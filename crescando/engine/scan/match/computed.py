"""The access path for ``expression <op> constant``: index the expression's value like a column.

The expression is evaluated once per block for all operations that share it. If it has parameters of its own,
as in ``fare + tax * ?``, it is evaluated once per *variant*: a distinct combination of their values.

A row on which the expression is an ERROR is a candidate for every operation of the variant, and is checked
against the whole predicate, since another conjunct may still exclude it.

Benchmark for the threshold: ``bench-shared``.
"""

from collections.abc import Iterator

import msgspec
import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame, RowSource
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.shape import Parameter, Term
from crescando.engine.plan import ComputedPath
from crescando.engine.scan.match.index import CHUNK_PAIRS, Index, IntervalIndex, Pairs, PointIndex
from crescando.engine.scan.match.join import bounds_of, value_keys
from crescando.engine.validate import parameters_in

VARIANTS_MAX = 16
"""The most variants for which this access path is used; above it, `Matcher` takes another path or none."""


class _Variant(msgspec.Struct, frozen=True):
    """The operations whose expression has the same constants, and the index of their comparisons."""

    operations: I64
    index: Index


class ComputedJoin:
    """An index of some operations' constants, probed with the values of an expression.

    `constants` covers the whole group; `operations` selects the members to index.
    """

    def __init__(
        self, access: ComputedPath, constants: Constants, operations: I64, evaluator: Evaluator
    ) -> None:
        self._access = access
        self._constants = constants
        self._evaluator = evaluator
        low, high, owners = bounds_of(access.comparisons, access.term.type, None, constants)
        non_empty = low <= high
        self._variants = []
        for subset in variants(access.term, constants, operations):
            wanted = np.zeros(constants.n, np.bool_)
            wanted[subset] = True
            kept = (wanted[owners] & non_empty).nonzero()[0]
            parts = low[kept], high[kept], owners[kept]
            index: Index = PointIndex(parts[0], parts[2]) if access.is_point else IntervalIndex(*parts)
            self._variants.append(_Variant(subset, index))

    def probe(self, source: RowSource, rows: I64 | None) -> Iterator[Pairs]:
        """Like `candidates`, but yield only the pairs."""
        return ((at, operations) for at, operations, _ in self.candidates(source, rows))

    def candidates(self, source: RowSource, rows: I64 | None) -> Iterator[tuple[I64, I64, tuple[Term, ...]]]:
        """Yield chunks of (rows, operations, conjuncts left to check) for `rows`, or all rows if None."""
        for variant in self._variants:
            representative = int(variant.operations[0])
            frame = RowFrame(source, self._constants, rows, representative, self._evaluator)
            value = evaluate(self._access.term, frame).broadcast(frame.n_rows)
            if value.error is not None:
                failing = value.error.nonzero()[0]
                step = max(CHUNK_PAIRS // max(len(failing), 1), 1)
                for start in range(0, len(variant.operations) if len(failing) else 0, step):
                    subset = variant.operations[start : start + step]
                    at = np.tile(failing if rows is None else rows[failing], len(subset))
                    yield at, np.repeat(subset, len(failing)), self._access.conjuncts
            known = value.known() if value.valid is not None or value.error is not None else None
            for found, operations in variant.index.probe(value_keys(value)):
                if known is not None:
                    kept = known[found].nonzero()[0]
                    found, operations = found[kept], operations[kept]
                yield found if rows is None else rows[found], operations, self._access.rest


def variants(term: Term, constants: Constants, operations: I64) -> list[I64]:
    """Partition ascending operations by the values of an expression's parameters, keeping their order."""
    parameters: tuple[Parameter, ...] = parameters_in((term,))
    if not parameters or len(operations) <= 1:
        return [operations] if len(operations) else []
    columns = [constants.items(each.index) for each in parameters]
    for parameter, items in zip(parameters, columns, strict=True):
        if parameter.type.is_float:
            items[:] = map(repr, items)  # 0.0 and -0.0 can give different results.
    if all(items.count(items[0]) == len(items) for items in columns):
        return [operations]
    keys, by_key = list(zip(*columns, strict=True)), dict[object, list[int]]()
    for operation in operations.tolist():
        by_key.setdefault(keys[operation], []).append(operation)
    return list(map(np.array, by_key.values()))


def is_shared(term: Term, constants: Constants, operations: I64) -> bool:
    """Whether an expression has at most `VARIANTS_MAX` variants."""
    return len(variants(term, constants, operations)) <= VARIANTS_MAX
