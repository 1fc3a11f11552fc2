"""Decide how a write may differ from the one that its job has committed, and still be skipped as its repeat.

A rerun is a new Spark application, in which the same program may produce other rows. Within one application,
other rows are another write, and the store refuses them.
"""

from __future__ import annotations

import hashlib
from typing import Any

from crescando.client.bulk.repeats import MayDiffer
from crescando.spark.files import forget, once, recall
from crescando.spark.options import WriteOptions


def varying_inputs(plan: Any) -> str:
    """Return whether an analyzed plan reads the ``clock``, and ``data`` that a rerun may find changed."""
    from pyspark import SparkContext

    patterns = SparkContext._jvm.org.apache.spark.sql.catalyst.trees.TreePattern  # type: ignore[union-attr]
    inputs = ["clock"] if plan.containsPattern(patterns.CURRENT_LIKE()) else []
    if not plan.deterministic() or _reads_store(plan):
        inputs.append("data")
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
    is_rerun = latest_epoch(options) != epoch
    if options.varying_inputs is None:
        return "timestamps" if is_rerun else "nothing"
    if is_rerun and options.varying_inputs:
        return "rows"
    return "timestamps" if "clock" in options.varying_inputs else "nothing"


def latest_epoch(options: WriteOptions) -> int | None:
    """Return the epoch that this application has last recorded for a job."""
    epoch: int | None = recall(_key(options))
    return epoch


def record_epoch(options: WriteOptions, epoch: int) -> None:
    """Record a job's epoch for the other processes of this application."""
    forget(_key(options))
    once(_key(options), lambda: epoch)


def _key(options: WriteOptions) -> str:
    job = repr((options.target.url, options.table, options.job, options.checkpoint)).encode()
    return f"job-{hashlib.blake2b(job, digest_size=16).hexdigest()}"
