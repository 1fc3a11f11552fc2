"""The streaming sink: each epoch (micro-batch) is one bulk load, committed exactly once despite retries.

A commit is identified by the query ID and the epoch number, which Spark keeps in its checkpoint. Spark passes
the query ID only to tasks and the epoch number only to the commit call, so the load begins without either and
receives both when it commits.

The option ``job`` takes the place of the query ID, and its micro-batches are compared like any rerun. A query
ID is never reused, so without that option a replay is skipped whatever its rows are. It must only be
distinguished from a new micro-batch with an old number, as after a checkpoint was restored from a backup. The
fingerprint therefore holds the time at which Spark planned the micro-batch, in place of its second digest.
"""

import hashlib
import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.catalog.jobs import Fingerprint
from crescando.client.bulk.tickets import LoadTicket
from crescando.errors import JobConflictError, SpecError
from crescando.spark.files import once
from crescando.spark.options import WriteOptions
from crescando.spark.reruns import QUERY_ID_PROPERTY
from crescando.spark.writing import TaskResult, abort, begin, commit, stage
from crescando.types import AT_COMMIT, NAMELESS

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

logger = logging.getLogger(__name__)

_MICRO_BATCH = Fingerprint("micro-batch", columns=0, has_all_columns=True)
"""The fingerprint of a query without a job, whose options and columns may change before a replay."""


@dataclass(frozen=True, slots=True)
class EpochPart:
    """The result of one task of an epoch, with the encoded load ticket and the query ID."""

    ticket: bytes
    query: str
    staged: TaskResult


def check_same_cluster(options: WriteOptions) -> None:
    """Keep a stream from following ``CRESCANDO_URL`` to another cluster; Spark resolves it for each epoch.

    Raises
    ------
    SpecError
        If an earlier epoch used another URL.
    """
    stream = repr((options.checkpoint, options.job, options.table)).encode()
    first = once(f"stream-{hashlib.blake2b(stream, digest_size=16).hexdigest()}", lambda: options.target.url)
    if first != options.target.url:
        raise SpecError(
            f"CRESCANDO_URL changed from {first} to {options.target.url} after the stream to table "
            f"{options.table!r} started: restart it with the option url"
        )


def begin_stream(options: WriteOptions, frame: StructType) -> LoadTicket:
    """Begin the load for the next epoch, superseding any unfinished load from the same checkpoint."""
    job = None
    if options.checkpoint is not None:
        digest = hashlib.blake2b(options.checkpoint.encode(), digest_size=16)
        job = f"{NAMELESS}stream-{digest.hexdigest()}"
    return begin(options, frame, AT_COMMIT, job=job)


def stage_epoch(options: WriteOptions, ticket: LoadTicket, batches: Iterable[Any]) -> EpochPart:
    """Stage the current task's rows."""
    from pyspark import TaskContext

    staged = stage(options.target, ticket, batches, options.timeout_s)
    context = TaskContext.get()
    query = None if context is None else context.getLocalProperty(QUERY_ID_PROPERTY)
    return EpochPart(ticket.encode(), query or "", staged)


def commit_epoch(options: WriteOptions, epochs: Sequence[EpochPart], epoch: int) -> None:
    """Commit an epoch's rows, unless the epoch was already committed.

    If this fails, Spark retries the epoch when the query restarts.
    """
    if not epochs:
        return
    ticket, staged = LoadTicket.decode(epochs[0].ticket), [each.staged for each in epochs]
    if options.job is not None:
        commit(options, ticket, staged, job=options.job, epoch=epoch)
        return
    if not epochs[0].query:
        raise SpecError("Spark did not report the ID of this streaming query: set the option job")
    ticket = msgspec.structs.replace(ticket, fingerprint=_MICRO_BATCH)
    try:
        commit(options, ticket, staged, job=epochs[0].query, epoch=epoch)
    except JobConflictError as error:
        if error.difference != "mode":  # An earlier release has recorded the write's mode, and no time.
            raise SpecError(
                f"nothing was written to table {options.table!r}, because the query has already committed "
                f"another micro-batch {epoch} or a later one, so its checkpoint was restored or edited: to "
                "write its micro-batches as new ones, set the option job to an unused name"
            ) from error
        logger.warning(
            "micro-batch %d for table %r is skipped, because its query has committed it", epoch, options.table
        )


def abort_epoch(options: WriteOptions, epochs: Sequence[EpochPart]) -> None:
    """Abort a failed epoch's load. If no task returned its ticket, the load expires with its lease."""
    if epochs:
        abort(options, LoadTicket.decode(epochs[0].ticket))
