"""A session's switch for kept results, and the counts of reused rows that EXPLAIN ANALYZE reports.

The switch is sent in the shape of each read, so it reaches the engine on every route, and such reads never
share a program with those that may reuse.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextvars import ContextVar

from msgspec import Struct
from msgspec.structs import replace

from crescando.client.execution.direct import DirectScan
from crescando.client.futures.pending import Pending
from crescando.compute.statement.shape import JoinShape, Shape, with_options
from crescando.roles.protocol.requests import ReadOutcome, Request, RequestBatch

OBSERVED_READS: ContextVar[list[Pending] | None] = ContextVar("observed_reads", default=None)
"""During EXPLAIN ANALYZE, collects the reads of the statement."""

_SHAPES_MAX = 256

_shapes: dict[int, tuple[Shape, Shape]] = {}
"""Later caches find a shape by its identity. Holding the original prevents its id from being reused."""


class ReuseSetting(Struct):
    """The value of ``crescando.reuse``, which the dispatchers of a session share."""

    is_on: bool = True


def shape_without_reuse(shape: Shape) -> Shape:
    """Return an equivalent shape whose reads neither keep nor reuse partial results."""
    if not _can_reuse(shape):
        return shape
    if (found := _shapes.get(id(shape))) is None:
        if len(_shapes) >= _SHAPES_MAX:
            _shapes.clear()
        found = _shapes[id(shape)] = shape, with_options(shape, may_reuse=False)
    return found[1]


def without_reuse(requests: Sequence[Request]) -> Sequence[Request]:
    """Apply `shape_without_reuse` to requests."""
    if isinstance(requests, RequestBatch) and not _can_reuse(requests.shape):
        return requests
    return [replace(x, shape=shape_without_reuse(x.shape)) if _can_reuse(x.shape) else x for x in requests]


def _can_reuse(shape: Shape) -> bool:
    return shape.may_reuse and (bool(shape.relation) if isinstance(shape, JoinShape) else shape.is_grouped)


def row_counts(reads: Iterable[Pending]) -> Iterator[tuple[int, int]]:
    """Yield the reused and the scanned rows that programs have reported for some reads."""
    for read in reads:
        if not read.done() or read.exception() is not None or (outcome := read.result()) is None:
            continue
        if isinstance(read, DirectScan):
            if not read.is_lookup:
                yield read.n_reused_rows, read.n_scanned_rows
        elif isinstance(outcome, ReadOutcome):
            for page in outcome.groups:
                if (counts := page.block.partials.row_counts) is not None:
                    yield counts
