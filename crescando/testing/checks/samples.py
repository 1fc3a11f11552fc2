"""Sample the contents of engines during a run, and check the samples against the log afterwards.

A sample is taken between two cycles, when the engine has executed exactly the operations up to one position.
The engine must then hold every range that its process owns, and each range that it holds must have the
model's rows, each once, and the model's digest. Hence all replicas agree at every sampled position.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from crescando.compute.statement.shape import Column, Operation
from crescando.engine.base import Engine
from crescando.engine.digest import digest_columns
from crescando.schema import DataType
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.timeline import ConfigTimeline, merge_ranges, receiving, subtract_ranges
from crescando.testing.checks.workload import Row, TableModel, Workload
from crescando.types import KeyRange, ProcessId

_TYPES = ((DataType.INT64, np.int64), (DataType.INT64, np.int64), (DataType.INT32, np.int32))
"""The column types of `workload.SCHEMA`."""


_SAMPLER = ProcessId("client", "looker", 1)


@dataclass(frozen=True, slots=True)
class EngineSample:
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
    ranges: tuple[KeyRange, ...]
    rows: tuple[Row, ...]
    digests: tuple[bytes, ...]
    n_rows: int


def sample_engine(
    process: ProcessId, position: int, engine: Engine, ranges: Sequence[KeyRange], workload: Workload
) -> EngineSample:
    """Read the rows and digests of the given ranges."""
    table = workload.schema.id
    rows = read_rows(engine, workload, ranges)
    digests = tuple(engine.digest(table, key_range) for key_range in ranges)
    n_rows = engine.statistics()["rows"]
    return EngineSample(process, position, tuple(ranges), rows, digests, n_rows)


def read_rows(engine: Engine, workload: Workload, ranges: Sequence[KeyRange]) -> tuple[Row, ...]:
    """Return an engine's rows in the given ranges, sorted."""
    operation = Operation(1 << 62, _SAMPLER, 1, workload.shapes["read_all"], (), tuple(ranges))
    rows: list[Row] = []
    for results in engine.execute([operation]):
        for part in results.rows:
            rows += zip(*(column.values.tolist() for column in part.columns), strict=True)
    return tuple(sorted(rows))


def check_samples(
    log: ReferenceLog, workload: Workload, timeline: ConfigTimeline, samples: Sequence[EngineSample]
) -> Violations:
    """Replay the log on the model and compare each sample at its position."""
    violations: Violations = []
    model = TableModel()
    waiting = sorted(samples, key=lambda each: (each.position, each.process), reverse=True)
    for entry in log.entries:
        while waiting and waiting[-1].position < entry.position:
            violations += _check(waiting.pop(), workload, timeline, model)
        step = step_of(workload, entry)
        if step is not None and not step.is_read:
            model.write(step)
    while waiting:
        violations += _check(waiting.pop(), workload, timeline, model)
    return violations


def _check(
    sample: EngineSample, workload: Workload, timeline: ConfigTimeline, model: TableModel
) -> Violations:
    violations: Violations = []
    config = timeline.at(sample.position)
    prefix = f"held: {sample.process} at {sample.position}"
    owned = config.owned_arcs(sample.process)
    for low, high in subtract_ranges(owned, sample.ranges):
        violations.append(f"{prefix} owns [{low}, {high}] and does not hold it")
    for low, high in subtract_ranges(sample.ranges, (*owned, *receiving(config, sample.process))):
        violations.append(f"{prefix} holds [{low}, {high}], which it neither owns nor is receiving")
    expected = rows_in(model, workload, sample.ranges)
    if sample.rows != expected:
        violations.append(f"{prefix} holds {sample.rows} in {merge_ranges(sample.ranges)}, not {expected}")
    elif sample.n_rows != len(expected):
        violations.append(
            f"{prefix} has {sample.n_rows} rows, of which {len(expected)} are in the ranges that it holds"
        )
    for key_range, digest in zip(sample.ranges, sample.digests, strict=True):
        if digest != digest_of(rows_in(model, workload, (key_range,))):
            violations.append(f"{prefix} has a digest of {key_range} that does not match its rows")
    return violations


def rows_in(model: TableModel, workload: Workload, ranges: Sequence[KeyRange]) -> tuple[Row, ...]:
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
