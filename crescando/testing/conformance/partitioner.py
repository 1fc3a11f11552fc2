"""Check a `Partitioner` on sample keys: positions are repeatable, and pruning omits no matching key."""

import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import numpy as np

from crescando.client.data.inference import schema_from
from crescando.client.data.intake import convert_rows
from crescando.compute.statement.partition import U64, ring_positions
from crescando.compute.statement.ranges import key_interval, number_of
from crescando.compute.statement.shape import Column, Kind, Shape, decode_parameters, encode_parameters
from crescando.errors import PluginError, SpecError
from crescando.expressions.values.columns import take
from crescando.registry import Choice, select
from crescando.schema import CustomPartition, Partition, TableSchema
from crescando.testing.conformance.rules import ConformanceError

_TIMEOUT_S = 300.0
_ROWS = Shape(Kind.INSERT, 0, 0)


def check_partitioner(
    partitioner: Partition | Choice,
    keys: Any,
    *,
    seed: int = 0,
    intervals: int = 300,
    second_process: bool = True,
) -> None:
    """Check that a partitioner is deterministic and that pruning never omits a matching key.

    Parameters
    ----------
    partitioner : str or callable
        As passed to ``create_table(partition=...)``.
    keys : list or array
        Valid partition keys, including extreme ones and those on either side of each boundary.
    seed : int
        Seeds the choice of batches and intervals.
    intervals : int
        The number of random intervals, in addition to those that begin or end at each key.
    second_process : bool
        Whether to compare with a new interpreter, which must be able to import the factory.

    Raises
    ------
    ConformanceError
        For the first violated rule: ``valid results``, ``deterministic``, ``pruning`` or ``second process``.
    """
    if len(keys) < 2:
        raise SpecError("check_partitioner needs at least two sample keys")
    schema, column = _table(partitioner, keys)
    function = schema.partition
    where = f"{function.plugin if isinstance(function, CustomPartition) else function}, seed {seed}"
    rng, shown = random.Random(seed), list(keys)

    def require(rule: str, holds: Any, rows: Any, problem: str) -> None:
        if not holds.all():
            raise ConformanceError(rule, f"key {shown[rows[holds.argmin()]]!r} {problem}", where)

    every = range(len(column))
    try:
        positions = ring_positions(schema, column)
        shuffled = [rng.sample(every, rng.randint(1, len(every))) for _ in range(10)]
        for batch in [*shuffled, *([row] for row in every)]:
            again = ring_positions(schema, take(column, np.array(batch)))
            require("deterministic", again == positions[batch], batch, "moves with the batch or over time")
        values = [number_of(column.type, each) for each in column.to_list()]
        for bounds, rows in _intervals(values, rng, intervals):
            covered = np.zeros(len(rows), np.bool_)
            for first, last in key_interval(schema, [(op, values[row]) for op, row in bounds]):
                covered |= (positions[rows] >= first) & (positions[rows] <= last)
            predicate = " AND ".join(f"key {op} {shown[row]!r}" for op, row in bounds)
            require("pruning", covered, rows, f"is outside the ranges for {predicate}")
    except PluginError as error:
        # Errors that wrap no exception come from comparing two calls.
        raise ConformanceError("valid results" if error.__cause__ else "deterministic", str(error)) from error
    if second_process:
        again = _in_second_process(schema, column, where)
        require("second process", again == positions, every, "has another position in a new interpreter")


def _table(partitioner: Partition | Choice, keys: Any) -> tuple[TableSchema, Column]:
    rows = {"key": keys}
    schema = schema_from("checked", rows, partition_key="key", partition=partitioner).with_ids(0)
    return schema, convert_rows(schema, rows, fills_missing=False).columns[0]


def _intervals(values: list[Any], rng: random.Random, n: int) -> Iterator[tuple[list[tuple[str, int]], Any]]:
    """Yield bounds, as operators and row numbers, with the rows that satisfy them."""
    order = np.array(sorted(range(len(values)), key=values.__getitem__))
    pairs = [sorted(rng.sample(range(len(order)), 2)) for _ in range(n)]
    for at, row in enumerate(order):
        yield [(">=", row)], order[at:]
        yield [("<=", row)], order[: at + 1]
        pairs += [[at, at], [max(at - 1, 0), at]]
    for low, high in pairs:
        yield [(">=", order[low]), ("<=", order[high])], order[low : high + 1]


def _in_second_process(schema: TableSchema, column: Column, where: str) -> U64:
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
        "PYTHONHASHSEED": "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1",
        "TZ": "XXX-11:15",  # Exposes the use of local time.
    }
    with TemporaryDirectory() as folder:
        path = Path(folder, "exchange")
        try:
            path.write_bytes(msgspec.msgpack.encode((schema, encode_parameters(_ROWS, (column,)))))
            command = [sys.executable, "-P", "-c", f"from {__name__} import _answer; _answer()", str(path)]
            subprocess.run(command, env=environment, capture_output=True, timeout=_TIMEOUT_S, check=True)
        except subprocess.SubprocessError as error:
            output = (getattr(error, "stderr", None) or b"").decode(errors="replace").strip()
            cause = output.splitlines()[-1] if output else error
            raise ConformanceError(
                "second process", f"{cause}; the factory must work when imported from its module", where
            ) from error
        return np.fromfile(path, np.uint64)


def _answer() -> None:
    path = Path(sys.argv[1])
    schema, keys = msgspec.msgpack.decode(path.read_bytes(), type=tuple[TableSchema, bytes])
    (column,) = decode_parameters(_ROWS, keys)
    if isinstance(schema.partition, CustomPartition) and ":" in schema.partition.plugin.name:
        select("partitioner", resolve_name(schema.partition.plugin.name))  # Passed as a class.
    # One by one in reverse, to expose positions that depend on the order of first use.
    found = [ring_positions(schema, column.slice(row, row + 1)) for row in reversed(range(len(column)))]
    np.concatenate(found[::-1]).tofile(path)
