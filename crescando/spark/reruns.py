"""Find the columns in which the rerun of a job may differ from the write that the job has committed.

A write is skipped as a repeat if it has the same keys, and the same values in every column that does not
derive from the clock, random values or the store. The load leaves those columns out of its digest. If Spark
does not expose the plan, all columns are compared.

The keys of a change stream derive from the store too. There, the proof of a repeat is that Spark replays the
same micro-batch, which the time of its planning identifies.
"""

import logging
from collections.abc import Sequence
from typing import Any

import msgspec

from crescando.client.bulk.repeats import NO_ROWS
from crescando.client.bulk.tickets import PartReceipt
from crescando.schema import TableSchema
from crescando.spark.lineage import Origin, Tracer

logger = logging.getLogger(__name__)

QUERY_ID_PROPERTY = "sql.streaming.queryId"
"""The property that holds a stream's query ID, which is stable across restarts from one checkpoint."""


class PlanFacts(msgspec.Struct, frozen=True):
    """What the driver knows about the plan of a write. An option carries it to Spark's other processes.

    Attributes
    ----------
    origins : tuple of Origin
        The origin of each column of the frame; empty if they are unknown.
    planned_ms : int
        The time at which a stream first planned the micro-batch, which a replay retains; otherwise 0.
    reads_changes : bool
        Whether that stream reads a table's changes. Its replay may then have any other rows, and the next
        micro-batch is right whether the sink keeps the original or the replay; see `change_stream`.
    """

    origins: tuple[Origin, ...] = ()
    planned_ms: int = 0
    reads_changes: bool = False

    @classmethod
    def decode(cls, option: str | None) -> PlanFacts:
        """Restore the result of `varying_inputs`."""
        return msgspec.json.decode(option, type=cls) if option else cls()


def varying_inputs(plan: Any) -> str:
    """Return the encoded `PlanFacts` of an analyzed query, or of a command that writes one."""
    from py4j.protocol import Py4JError  # type: ignore[import-untyped]

    try:
        facts = _facts(plan)
    except (Py4JError, RecursionError) as error:
        cause = " ".join(str(error).splitlines()[:2])
        logger.warning(
            "a rerun of this write must repeat all columns, because its plan is unreadable: %s", cause
        )
        facts = PlanFacts()
    return msgspec.json.encode(facts).decode()


def _facts(plan: Any) -> PlanFacts:
    from pyspark import SparkContext

    context = SparkContext.getOrCreate()
    execution = _running_stream(context)
    if execution is None:
        return PlanFacts(tuple(Tracer(context._jvm).trace(_query_of(plan)).origins))
    tracer = Tracer(context._jvm)
    traced = tracer.trace(execution.analyzedPlan())
    if plan.nodeName() != "WriteToDataSourceV2":  # This is a write within foreachBatch.
        traced = Tracer(context._jvm, traced).trace(_query_of(plan))
    planned_ms = execution.lastExecution().offsetSeqMetadata().batchTimestampMs()
    return PlanFacts(tuple(traced.origins), planned_ms, tracer.has_met_changes)


def _query_of(plan: Any) -> Any:
    while plan.output().isEmpty() and plan.children().size() == 1:
        plan = plan.children().head()
    return plan


class VaryingInputs:
    """Offers `varying_inputs` to ``Writes.java``."""

    class Java:
        implements = ("java.util.function.Function",)

    apply = staticmethod(varying_inputs)


def _running_stream(context: Any) -> Any:
    """Return the ``StreamExecution`` on whose behalf this thread writes, or None."""
    query = context.getLocalProperty(QUERY_ID_PROPERTY)
    if not query:
        return None
    from pyspark.sql import SparkSession

    session: Any = SparkSession.active()
    streams = session._jsparkSession.sharedState().activeStreamingQueries()
    return streams.get(context._jvm.java.util.UUID.fromString(query))


def varying_columns(table: TableSchema, columns: Sequence[str], origins: Sequence[Origin]) -> tuple[str, ...]:
    """Return those of a frame's `columns` that a repeat need not reproduce, given their `origins`."""
    if len(origins) != len(columns):
        return ()
    has_key = bool(table.declared_key) and set(table.declared_key) <= set(columns)
    if has_key or Origin.INPUT in origins:
        varying = [bool(each & (Origin.SCAN | Origin.VOLATILE)) for each in origins]
    else:
        # Nothing else identifies the rows, so every column that carries their data stands in for the key.
        varying = [each == Origin.VOLATILE for each in origins]
    return tuple(
        name
        for name, varies in zip(columns, varying, strict=True)
        if varies and name not in table.declared_key
    )


def stamped(receipts: Sequence[PartReceipt], planned_ms: int) -> list[PartReceipt]:
    """Return the receipts of a micro-batch with second digests that add up to its `PlanFacts.planned_ms`."""
    times = [planned_ms] + [0] * (len(receipts) - 1)
    return [
        msgspec.structs.replace(receipt, stable_digest=((receipt.digest or NO_ROWS)[0], time))
        for receipt, time in zip(receipts, times, strict=True)
    ]
