"""Decide how a write may differ from the one that its job has committed, and still be skipped as its repeat.

A rerun is a new Spark application, in which the same program may produce other rows. Within one application,
other rows are another write, and the store refuses them, unless a stream replays its last micro-batch.
"""

from __future__ import annotations

import hashlib
from typing import Any, NamedTuple

from crescando.client.bulk.repeats import MayDiffer
from crescando.spark.files import forget, once, recall
from crescando.spark.options import WriteOptions

QUERY_ID_PROPERTY = "sql.streaming.queryId"
"""The property that holds a stream's query ID, which is stable across restarts from one checkpoint."""

_RUN_ID_PROPERTY = "spark.jobGroup.id"
_STREAM = "stream "


class _Written(NamedTuple):
    """The epochs of a job that this application has written or skipped, and the stream of the last one."""

    lowest: int
    highest: int
    last: int
    query: str
    run: str


def varying_inputs(plan: Any) -> str:
    """Return whether an analyzed plan reads the ``clock``, and ``data`` that a rerun may find changed.

    Within ``foreachBatch``, the result ends with the IDs of the stream's query and run.
    """
    from pyspark import SparkContext

    patterns = SparkContext._jvm.org.apache.spark.sql.catalyst.trees.TreePattern  # type: ignore[union-attr]
    inputs = ["clock"] if plan.containsPattern(patterns.CURRENT_LIKE()) else []
    if not plan.deterministic() or _reads_store(plan):
        inputs.append("data")
    context = SparkContext.getOrCreate()
    if query := context.getLocalProperty(QUERY_ID_PROPERTY):
        inputs.append(f"{_STREAM}{query} {context.getLocalProperty(_RUN_ID_PROPERTY)}")
    return ",".join(inputs)


class VaryingInputs:
    """Offers `varying_inputs` to ``Writes.java``."""

    class Java:
        implements = ("java.util.function.Function",)

    apply = staticmethod(varying_inputs)


def _reads_store(plan: Any) -> bool:
    if plan.nodeName() == "DataSourceV2Relation":
        return bool(plan.table().name().lower() == "crescando")
    if plan.nodeName().endswith("MapInArrow"):  # It may be `extract` or `lookup`.
        return True
    return any(
        _reads_store(inputs.apply(index))
        for inputs in (plan.children(), plan.subqueries())
        for index in range(inputs.size())
    )


def batch_tolerance(options: WriteOptions, epoch: int) -> MayDiffer:
    """Return what may differ in a batch write."""
    if options.may_differ is not None:
        return options.may_differ
    written, inputs = _written(options), (options.varying_inputs or "").split(",")
    is_rerun = written is None or not written.lowest <= epoch <= written.highest
    query, run = _stream(options)
    if not query:
        may_vary = is_rerun and ("data" in inputs or "clock" in inputs)
    elif written is None:
        may_vary = epoch > 0  # A new checkpoint under an old job name begins with 0.
    else:
        may_vary = (written.last, written.query) == (epoch, query) and written.run != run
    if may_vary:
        return "rows"
    return "timestamps" if is_rerun or "clock" in inputs else "nothing"


def latest_epoch(options: WriteOptions) -> int | None:
    """Return the epoch that this application has last recorded for a job."""
    written = _written(options)
    return None if written is None else written.last


def record_epoch(options: WriteOptions, epoch: int) -> None:
    """Record a job's epoch for the other processes of this application."""
    written = _written(options)
    epochs = [epoch] if written is None else [epoch, written.lowest, written.highest]
    forget(_key(options))
    once(_key(options), lambda: _Written(min(epochs), max(epochs), epoch, *_stream(options)))


def _written(options: WriteOptions) -> _Written | None:
    fields = recall(_key(options))
    return None if fields is None else _Written(*fields)


def _stream(options: WriteOptions) -> tuple[str, str]:
    """Return the IDs of the query and the run that a write belongs to; empty outside a stream."""
    query, _, run = (options.varying_inputs or "").partition(_STREAM)[2].partition(" ")
    return query, run


def _key(options: WriteOptions) -> str:
    job = repr((options.target.url, options.table, options.job, options.checkpoint)).encode()
    return f"job-{hashlib.blake2b(job, digest_size=16).hexdigest()}"
