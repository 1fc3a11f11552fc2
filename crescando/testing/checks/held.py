"""Sample the contents of engines during a run, and check the samples against the log afterwards.

A sample is taken between two cycles, when the engine has executed exactly the operations up to one position.
The engine must then hold every range that its process owns, and each range that it holds must have the
model's rows, each once, and the model's digest. Hence all replicas agree at every sampled position.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from crescando.engine.base import Engine
from crescando.engine.digest import digest_columns
from crescando.engine.statement.shape import Column, Operation
from crescando.schema import DataType
from crescando.testing.checks.checkers import Violations, interpret
from crescando.testing.checks.judge import Judgement
from crescando.testing.checks.layouts import Layouts, joined, outside, receiving
from crescando.testing.checks.workload import Model, Row, Workload
from crescando.types import KeyRange, ProcessId

_TYPES = ((DataType.INT64, np.int64), (DataType.INT64, np.int64), (DataType.INT32, np.int32))
"""The column types of `workload.SCHEMA`."""


_LOOKER = ProcessId("client", "looker", 1)


@dataclass(frozen=True, slots=True)
class Sample:
    """The contents of one engine.

    Attributes
    ----------
    position : int
        The log position up to which it had executed.
    ranges : tuple of KeyRange
        The key ranges that it was configured to hold.
    rows : tuple of Row
        The rows in those ranges, sorted, including duplicates.
    digests : tuple of bytes
        One per range.
    n_rows : int
        Its total number of rows, including any outside those ranges.
    """

    process: ProcessId
    position: int
    arcs: tuple[KeyRange, ...]
    rows: tuple[Row, ...]
    digests: tuple[bytes, ...]
    n_rows: int


def sample(
    process: ProcessId, position: int, engine: Engine, arcs: Sequence[KeyRange], workload: Workload
) -> Sample:
    """Read the rows and digests of the given ranges."""
    table = workload.schema.id
    rows = answered(engine, workload, arcs)
    digests = tuple(engine.digest(table, arc) for arc in arcs)
    n_rows = engine.statistics()["rows"]
    return Sample(process, position, tuple(arcs), rows, digests, n_rows)


def answered(engine: Engine, workload: Workload, arcs: Sequence[KeyRange]) -> tuple[Row, ...]:
    """Return an engine's rows in the given ranges, sorted."""
    operation = Operation(1 << 62, _LOOKER, 1, workload.shapes["read_all"], (), tuple(arcs))
    rows: list[Row] = []
    for results in engine.execute([operation]):
        for part in results.rows:
            rows += zip(*(column.values.tolist() for column in part.columns), strict=True)
    return tuple(sorted(rows))


def check_samples(
    q: Judgement, workload: Workload, layouts: Layouts, samples: Sequence[Sample]
) -> Violations:
    """Replay the log on the model and compare each sample at its position."""
    found: Violations = []
    model = Model()
    waiting = sorted(samples, key=lambda each: (each.position, each.process), reverse=True)
    for appended in q.appended:
        while waiting and waiting[-1].position < appended.position:
            found += _check(waiting.pop(), workload, layouts, model)
        step = interpret(workload, appended)
        if step is not None and not step.is_read:
            model.write(step)
    while waiting:
        found += _check(waiting.pop(), workload, layouts, model)
    return found


def _check(taken: Sample, workload: Workload, layouts: Layouts, model: Model) -> Violations:
    found: Violations = []
    config = layouts.at(taken.position)
    who = f"held: {taken.process} at {taken.position}"
    owned = config.owned_arcs(taken.process)
    for low, high in outside(owned, taken.arcs):
        found.append(f"{who} owns [{low}, {high}] and does not hold it")
    for low, high in outside(taken.arcs, (*owned, *receiving(config, taken.process))):
        found.append(f"{who} holds [{low}, {high}], which it neither owns nor is receiving")
    inside = rows_in(model, workload, taken.arcs)
    if taken.rows != inside:
        found.append(f"{who} holds {taken.rows} in {joined(taken.arcs)}, not {inside}")
    elif taken.n_rows != len(inside):
        found.append(f"{who} has {taken.n_rows} rows, of which {len(inside)} are in the ranges that it holds")
    for arc, digest in zip(taken.arcs, taken.digests, strict=True):
        if digest != digest_of(rows_in(model, workload, (arc,))):
            found.append(f"{who} has a digest of {arc} that does not match its rows")
    return found


def rows_in(model: Model, workload: Workload, ranges: Sequence[KeyRange]) -> tuple[Row, ...]:
    """Return the model's rows in the given ranges, sorted."""
    return tuple(
        sorted(
            (key, *values)
            for key, values in model.rows.items()
            if any(low <= workload.ring_position(key) <= high for low, high in ranges)
        )
    )


def digest_of(rows: Sequence[Row]) -> bytes:
    """Return the digest that an engine with these rows must have."""
    columns = list(zip(*rows, strict=True)) or [(), (), ()]
    return digest_columns(
        tuple(
            Column(kind, np.array(values, dtype))
            for (kind, dtype), values in zip(_TYPES, columns, strict=True)
        )
    )
