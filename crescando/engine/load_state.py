"""The registry of open bulk loads and committed jobs, and the checks that a load step must pass.

`LoadExecutor` calls this module. No check reads stored rows, so all engines that own a key range reach the
same decision. Checks raise `LoadRefused`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec
import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.compute.statement.load_steps import (
    ATTEMPT_MAX,
    JOBS_MAX,
    LOADS_MAX,
    NAME_MAX,
    NO_EPOCH,
    NUMBER_MAX,
    PARTITION_MAX,
    REMOVALS,
    Begin,
    Commit,
    CommittedJob,
    LoadRecords,
    LoadRule,
    LoadWrite,
    OpenLoad,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.shape import Column
from crescando.engine.validate import StaleShape, validate_deletion, validate_load, validate_rows
from crescando.errors import StatementError
from crescando.schema import TableSchema
from crescando.types import AT_COMMIT


class LoadRefused(Exception):  # noqa: N818  # An expected outcome, not a bug.
    """A load step cannot be executed. `kind` becomes `Failed.kind`."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind


@contextmanager
def _refusing() -> Iterator[None]:
    """Convert the errors of `engine.validate` to `LoadRefused`."""
    try:
        yield
    except StaleShape as error:
        raise LoadRefused("schema", str(error)) from error
    except StatementError as error:
        raise LoadRefused("invalid", str(error)) from error


class LoadRegistry:
    """The open loads (by id, oldest first) and committed jobs (by name, least recently committed first)."""

    def __init__(self) -> None:
        self.loads: dict[str, OpenLoad] = {}
        self.jobs: dict[str, CommittedJob] = {}

    def export(self) -> LoadRecords:
        """Return the registry in serialisable form."""
        return LoadRecords(tuple(self.loads.values()), tuple(self.jobs.values()))

    def restore(self, records: LoadRecords) -> None:
        """Replace the registry with another engine's records."""
        self.loads = {load.begin.load: load for load in records.loads}
        self.jobs = {job.job: job for job in records.jobs}

    def begin(self, work: Begin, position: int, schema: TableSchema | None) -> None:
        """Validate and register a new load. `schema` is None if its table does not exist."""
        if not 0 < len(work.load) <= NAME_MAX or not 0 < len(work.job) <= NAME_MAX:
            raise LoadRefused("invalid", f"load and job names must have 1 to {NAME_MAX} characters")
        if work.epoch != AT_COMMIT:
            self.check_uncommitted(work.job, work.epoch)
        if work.load in self.loads:
            raise LoadRefused("load", f"load {work.load!r} is already open")
        if len(self.loads) >= LOADS_MAX:
            raise LoadRefused(
                "load", f"the limit of {LOADS_MAX:,} open loads is reached; commit or abort some of them"
            )
        if schema is None:
            raise LoadRefused("schema", f"table {work.table} does not exist")
        with _refusing():
            validate_load(work, schema)
        self.loads[work.load] = OpenLoad(work, position)

    def check_uncommitted(self, job: str, epoch: int) -> None:
        """Refuse an invalid job or epoch, or one that is not later than the job's last committed epoch."""
        if not 0 < len(job) <= NAME_MAX:
            raise LoadRefused("invalid", f"a job name must have 1 to {NAME_MAX} characters")
        if not NO_EPOCH <= epoch < 1 << 63:
            raise LoadRefused("invalid", f"epoch {epoch} is out of range; use 0 to 2**63 - 1")
        committed = self.jobs.get(job)
        if committed is not None and committed.epoch >= epoch:
            what = (
                f"job {job!r}" if committed.epoch == NO_EPOCH else f"epoch {committed.epoch} of job {job!r}"
            )
            raise LoadRefused("repeat", f"{what} was committed at position {committed.position}")

    def get_open(
        self, load: str, schemas: Callable[[int], TableSchema | None]
    ) -> tuple[OpenLoad, TableSchema]:
        """Return an open load and its table's schema; refuse if the table or a loaded column was dropped."""
        found = self.loads.get(load)
        if found is None:
            raise LoadRefused(
                "load", f"load {load!r} is not open: it was committed, aborted or never started"
            )
        schema = schemas(found.begin.table)
        if schema is None:
            raise LoadRefused("schema", f"table {found.begin.table} no longer exists")
        for column_id in found.begin.columns:
            if schema.column_by_id(column_id) is None:
                raise LoadRefused("schema", f"column {column_id} of table {schema.name!r} no longer exists")
        return found, schema

    def check_finish(
        self, work: Commit | Seal | Publish, schemas: Callable[[int], TableSchema | None]
    ) -> tuple[OpenLoad, TableSchema]:
        """Check that a commit, seal or publish is allowed, and return the load and its table's schema."""
        self.check_uncommitted(work.job, work.epoch)
        load, schema = self.get_open(work.load, schemas)
        begin = load.begin
        if begin.epoch != AT_COMMIT and (begin.job, begin.epoch) != (work.job, work.epoch):
            raise LoadRefused("invalid", f"load {work.load!r} belongs to another job or epoch")
        if not isinstance(work, Commit) and work.deletion is not None:
            with _refusing():
                validate_deletion(work.deletion, schema)
        is_strict = begin.write is LoadWrite.INSERT and begin.rule is LoadRule.FAIL
        if isinstance(work, Publish):
            if load.sealed_at < 0:
                raise LoadRefused("load", f"load {work.load!r} is not sealed")
            return load, schema
        if load.sealed_at >= 0 and isinstance(work, Commit):
            raise LoadRefused("load", f"load {work.load!r} is sealed; publish or abort it")
        if isinstance(work, Commit) and is_strict:
            raise LoadRefused("load", f"load {work.load!r} must be sealed first, then published or aborted")
        if isinstance(work, Seal) and not is_strict:
            raise LoadRefused(
                "load",
                f"cannot seal load {work.load!r}: it is not an insert with rule {LoadRule.FAIL.value!r}",
            )
        partitions = {partition for partition, _ in work.winners}
        if len(partitions) < len(work.winners):
            raise LoadRefused("invalid", "cannot commit two attempts of one partition")
        if not all(_is_valid_attempt(*winner) for winner in work.winners):
            raise LoadRefused("invalid", BAD_ATTEMPT)
        return load, schema

    def seal(self, load: OpenLoad, position: int) -> None:
        """Record that a load was sealed at a log position."""
        self.loads[load.begin.load] = msgspec.structs.replace(load, sealed_at=position)

    def commit(self, end: Commit | Publish, position: int) -> None:
        """Close a load and record its job's epoch as committed. Above `JOBS_MAX`, forget the oldest job."""
        del self.loads[end.load]
        self.jobs.pop(end.job, None)
        self.jobs[end.job] = CommittedJob(end.job, end.epoch, position)
        if len(self.jobs) > JOBS_MAX:
            del self.jobs[next(iter(self.jobs))]


def check_stage(work: Stage, begin: Begin, schema: TableSchema) -> None:
    """Check the numbering and column types of a chunk to be staged."""
    if not _is_valid_attempt(work.partition, work.attempt):
        raise LoadRefused("invalid", BAD_ATTEMPT)
    if not 0 <= work.chunk <= NUMBER_MAX:
        raise LoadRefused("invalid", f"chunk numbers must be from 0 to {NUMBER_MAX}")
    columns = work.columns
    if isinstance(columns, EncodedRows):  # Only their types remain to be checked.
        columns = [Column(kind, np.zeros(0, PHYSICAL[kind])) for kind in columns.types]
    with _refusing():
        validate_rows(begin.columns, schema, tuple(columns))


BAD_ATTEMPT = f"partition numbers must be from 0 to {PARTITION_MAX}, and attempts from 0 to {ATTEMPT_MAX}"


def _is_valid_attempt(partition: int, attempt: int) -> bool:
    return 0 <= partition <= REMOVALS and 0 <= attempt <= ATTEMPT_MAX


def pack_attempt(partition: int, attempt: int) -> int:
    """Pack a partition and an attempt into one integer that sorts by partition."""
    return partition << ATTEMPT_MAX.bit_length() | attempt


def pack_row(chunk: int, row: int) -> int:
    """Pack a chunk number and a row index into one integer that sorts in load order."""
    return chunk << 32 | row
