"""Compute the fingerprint of a load, and skip or refuse a load whose job has already committed its epoch.

Invariants:

- A digest covers the values that the application supplies, without defaults and generated keys.
- It does not depend on the order of the rows, or on their division into partitions and writes.
- A load that has rows to write is skipped only if a record of its job shows that it is a repeat, or if the
  caller has declared that its rows may differ.
- Digests are stored, so a change to their computation would make the rerun of an earlier job fail.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Literal

import numpy as np

from crescando.catalog.jobs import Fingerprint, JobWrite, difference, is_recorded
from crescando.client.bulk.replace_where import ReplaceWhere
from crescando.client.bulk.tickets import LoadTicket, PartReceipt
from crescando.client.data.intake import TypedRows
from crescando.common.logs import get_logger
from crescando.compute.kernels.strings import mix
from crescando.engine.row_hashes import hash_columns
from crescando.errors import JobConflictError, JobDifference, job_label
from crescando.roles.protocol.loads import RESTORE_JOB
from crescando.roles.protocol.requests import load_digest
from crescando.schema import ColumnDef, TableSchema
from crescando.types import AT_COMMIT, NAMELESS, SESSION_JOBS

MayDiffer = Literal["nothing", "timestamps", "rows"]

RowDigest = tuple[int, int]
"""See `Fingerprint.rows`."""

NO_ROWS: RowDigest = (0, 0)

_GENERATED_JOBS = (*SESSION_JOBS, f"{NAMELESS}spark-", RESTORE_JOB)
_MASK = (1 << 63) - 1
_TOLERATED: dict[MayDiffer, tuple[JobDifference, ...]] = {
    "nothing": (),
    "timestamps": ("timestamps",),
    "rows": ("timestamps", "rows", "unknown"),
}

_log = get_logger("crescando.loads")


def needs_fingerprint(job: str, epoch: int) -> bool:
    """Return whether the application can give another write the same name."""
    return epoch == AT_COMMIT or not job.startswith(_GENERATED_JOBS)


def initial_fingerprint(
    schema: TableSchema,
    write: str,
    rule: str,
    columns: Sequence[str],
    ignore_nulls: bool,
    replace_where: ReplaceWhere | None = None,
) -> Fingerprint:
    """Return the fingerprint of a load whose rows are not known yet."""
    option = rule if write == "insert" else "ignore_nulls" if ignore_nulls else ""
    if replace_where is not None:
        option = f"replacing {replace_where.digest.hex()}"
    has_all_columns = len(columns) == len(schema.column_names)
    return Fingerprint(f"{write} {option}".strip(), _hash("\0".join(sorted(columns))), has_all_columns)


def final_fingerprint(ticket: LoadTicket, receipts: Sequence[PartReceipt]) -> Fingerprint | None:
    """Return the fingerprint that a load records if it commits these receipts."""
    return _with_rows(ticket, {x.partition: x.stable_digest or x.digest for x in receipts})


def _with_rows(ticket: LoadTicket, digests: dict[int, RowDigest | None]) -> Fingerprint | None:
    if ticket.fingerprint is None or not digests or None in digests.values():
        return ticket.fingerprint
    return ticket.fingerprint._replace(rows=total(filter(None, digests.values())))


def digest_rows(schema: TableSchema, rows: TypedRows, omitted: Collection[str] = ()) -> RowDigest:
    """Return the digest of some rows, without the `omitted` columns. NULL counts like an omitted value."""
    timestamps, others = np.zeros((2, rows.n_rows), np.uint64)
    for definition, column in zip(rows.definitions, rows.columns, strict=True):
        if definition.name in omitted:
            continue
        sums = timestamps if _is_plain_timestamp(schema, definition) else others
        hashes = hash_columns((column,), _hash(definition.name))
        sums += hashes if column.valid is None else hashes * column.valid
    others += np.uint64(1)  # So that a row of NULLs counts.
    return int(mix(others + timestamps).sum()) & _MASK, int(mix(others).sum()) & _MASK


def total(digests: Iterable[RowDigest]) -> RowDigest:
    """Return the digest of the union of several sets of rows."""
    complete, untimed = zip(*digests, strict=True)
    return sum(complete) & _MASK, sum(untimed) & _MASK


def check_repeat(
    ticket: LoadTicket, receipts: Sequence[PartReceipt], writes: Sequence[JobWrite], may_differ: MayDiffer
) -> None:
    """Raise `JobConflictError` unless the load repeats one of the `writes` of its job."""
    found = _difference(ticket, receipts, writes)
    if found is None:
        return
    if found not in _TOLERATED[may_differ]:
        raise JobConflictError(ticket.table, ticket.job, ticket.epoch, found)
    _log.warning(
        "the skipped load into table %r %s than %s committed",
        ticket.table,
        "may have other rows" if found == "unknown" else f"has other {found}",
        job_label(ticket.job, ticket.epoch),
    )


def _difference(
    ticket: LoadTicket, receipts: Sequence[PartReceipt], writes: Sequence[JobWrite]
) -> JobDifference | None:
    """Return what keeps a load from being a repeat, or None if it is one or has nothing to write."""
    whole = _with_rows(ticket, {each.partition: each.digest for each in receipts})
    stable = final_fingerprint(ticket, receipts)
    if whole is None or stable is None:
        return None
    if whole.rows == NO_ROWS and ticket.write != "overwrite" and ticket.replace_where is None:
        return None  # Skipping it and applying it have the same effect.
    # The committed run may not have known which columns vary, and then its digest covers them all.
    found = {difference(writes, ticket.epoch, each) for each in (whole, stable)}
    if None in found:
        return None if not receipts or is_recorded(writes, ticket.epoch) else "unknown"
    if "timestamps" in found:
        return None if _do_all_timestamps_vary(ticket) else "timestamps"
    return found.pop()


def _do_all_timestamps_vary(ticket: LoadTicket) -> bool:
    if ticket.schema is None:
        return False
    timestamps = {x for x in ticket.columns if _is_plain_timestamp(ticket.schema, ticket.schema.column(x))}
    return bool(timestamps) and timestamps <= set(ticket.varying)


def _is_plain_timestamp(schema: TableSchema, column: ColumnDef) -> bool:
    return column.type.is_timestamp and column.name not in schema.declared_key


def report_skip(ticket: LoadTicket) -> None:
    """Log that a named load writes nothing. Unlike a Python warning, this is not limited to once per line."""
    if ticket.fingerprint is not None:
        _log.warning(
            "the load into table %r is skipped, because %s already counts as committed; "
            "to write new rows, use another job name or a higher epoch",
            ticket.table,
            job_label(ticket.job, ticket.epoch),
        )


def _hash(string: str) -> int:
    return int.from_bytes(load_digest(string.encode())[:8], "little") & _MASK
