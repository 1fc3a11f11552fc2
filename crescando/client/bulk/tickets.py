"""The values that the driver and workers of a bulk load exchange.

Tickets and receipts are serialised for any channel the application chooses, so they are validated on use.
A load's arguments are validated before anything is sent.
"""

from collections.abc import Sequence
from typing import Literal, get_args

import msgspec

from crescando.catalog.jobs import Fingerprint
from crescando.client.bulk.load_plan import LoadPlan
from crescando.client.bulk.replace_where import ReplaceWhere
from crescando.client.data.sources import is_generated
from crescando.compute.statement.load_steps import PARTITION_MAX
from crescando.errors import StatementError
from crescando.roles.protocol.requests import DIGEST_BYTES, LoadBegin
from crescando.schema import TableSchema
from crescando.types import AT_COMMIT, LoadId

LoadWriteName = Literal["insert", "upsert", "update", "delete", "overwrite"]
LoadRuleName = Literal["fail", "keep", "replace"]

LEASE_S_DEFAULT = 3600.0
LEASE_S_MAX = 30 * 24 * 3600.0
JOB_CHARACTERS_MAX = 200
ATTEMPT_NUMBER_MAX = (1 << 31) - 1
"""Largest attempt number that a worker may pass."""


class LoadTicket(msgspec.Struct, frozen=True, array_like=True, tag="load-ticket/2"):
    """A serialisable description of a load, for its workers.

    Attributes
    ----------
    load : LoadId
        The load's unique identifier.
    table : str
        The target table.
    table_id : int
        The table's catalog identifier.
    version : int
        The schema version that rows must match.
    job : str
        The job name.
    epoch : int
        The job's epoch: -1 if it has none, or ``AT_COMMIT`` if it is supplied at commit.
    write : str
        The kind of write; see `Session.begin_load`.
    rule : str
        How an insert handles existing keys.
    columns : tuple of str
        The columns that every row supplies.
    lease_s : float
        Seconds without progress after which the load is aborted.
    is_committed : bool
        Whether the job has already committed this epoch or a later one. Rows that are staged nevertheless are
        not sent, but compared with the committed ones.
    schema : TableSchema or None
        The table's schema when the load began. Rows use its column names, even after a rename.
    ignore_nulls : bool
        Whether an upsert keeps the stored value wherever a row has NULL.
    fingerprint : tuple or None
        A summary of the mode and columns, by which a repeat is recognised; None for a generated job name.
    replace_where : object or None
        The bound predicate of the rows that the load replaces. `write` is then ``"insert"``.
    varying : tuple of str
        The columns that a repeat need not reproduce, as the Spark connector finds them in a frame's plan.
    """

    load: LoadId
    table: str
    table_id: int
    version: int
    job: str
    epoch: int
    write: LoadWriteName
    rule: LoadRuleName
    columns: tuple[str, ...]
    lease_s: float
    is_committed: bool = False
    schema: TableSchema | None = None
    ignore_nulls: bool = False
    fingerprint: Fingerprint | None = None
    replace_where: ReplaceWhere | None = None
    varying: tuple[str, ...] = ()

    def encode(self) -> bytes:
        """Serialise the ticket to bytes."""
        return _ENCODER.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> LoadTicket:
        """Restore a ticket from the output of `encode`.

        Raises
        ------
        StatementError
            If `data` is not a valid ticket.
        """
        try:
            return _TICKETS.decode(data)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise StatementError(f"the bytes are not a valid load ticket: {error}") from None


class PartReceipt(msgspec.Struct, frozen=True, array_like=True, tag="load-receipt/1"):
    """Serialisable proof that one attempt at a partition is completely staged.

    Attributes
    ----------
    load : LoadId
        The load's identifier.
    partition : int
        The partition number.
    attempt : int
        The attempt number.
    n_rows : int
        The number of staged rows.
    chunks : tuple of bytes
        The digests of the staged chunks, in order.
    writer : int
        Distinguishes two workers that ran the same attempt.
    position : int
        The log position of the last chunk.
    evidence : tuple of bytes or None
        None unless the worker has applied constraints or defaults. For some loads, it has a few bits for
        each row, such as whether an upsert has found the row's key. It has no values.
    supplied : tuple of (int, int)
        The id of each identity column in which the rows have keys, with the furthest of them.
    digest : tuple of (int, int), or None
        A digest of the rows, by which a repeat is recognised.
    stable_digest : tuple of (int, int), or None
        The same without the ticket's `varying` columns; None if it has none.
    """

    load: LoadId
    partition: int
    attempt: int
    n_rows: int
    chunks: tuple[bytes, ...]
    writer: int
    position: int
    evidence: tuple[bytes, ...] | None = None
    supplied: tuple[tuple[int, int], ...] = ()
    digest: tuple[int, int] | None = None
    stable_digest: tuple[int, int] | None = None

    def __repr__(self) -> str:
        return f"<receipt of partition {self.partition} of load {self.load}, attempt {self.attempt}>"

    def encode(self) -> bytes:
        """Serialise the receipt to bytes."""
        return _ENCODER.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> PartReceipt:
        """Restore a receipt from the output of `encode`.

        Raises
        ------
        StatementError
            If `data` is not a valid receipt.
        """
        try:
            receipt = _RECEIPTS.decode(data)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise StatementError(f"the bytes are not a valid part receipt: {error}") from None
        if any(len(digest) != DIGEST_BYTES for digest in receipt.chunks):
            raise StatementError("the bytes are not a valid part receipt: a digest has the wrong length")
        return receipt


_ENCODER = msgspec.msgpack.Encoder()
_TICKETS = msgspec.msgpack.Decoder(LoadTicket)
_RECEIPTS = msgspec.msgpack.Decoder(PartReceipt)


class LoadOutcome(msgspec.Struct, frozen=True):
    """The result of `Load.commit`.

    Attributes
    ----------
    position : int
        The log position at which the rows were published, or -1 for a repeat.
    inserted : int
        Rows added.
    replaced : int
        Rows that replaced an existing row.
    kept : int
        Rows skipped because their key existed.
    updated : int
        Rows updated.
    deleted : int
        Rows deleted.
    missing : int
        Rows of an update or delete whose key was not found.
    is_repeat : bool
        Whether nothing was done because the job had already committed this epoch.
    """

    position: int
    inserted: int = 0
    replaced: int = 0
    kept: int = 0
    updated: int = 0
    deleted: int = 0
    missing: int = 0
    is_repeat: bool = False


REPEAT = LoadOutcome(-1, is_repeat=True)


def make_begin(
    schema: TableSchema,
    *,
    job: str,
    epoch: int | None,
    write: str,
    rule: str,
    columns: Sequence[str] | None,
    lease_s: float,
    replace_where: ReplaceWhere | None = None,
) -> tuple[LoadBegin, tuple[str, ...]]:
    """Validate the arguments of `Session.begin_load`; return its log message and the load's columns."""
    if epoch != AT_COMMIT:
        _check_epoch(epoch)
    _check_job(job)
    if write not in get_args(LoadWriteName):
        raise StatementError(f"write must be one of {', '.join(get_args(LoadWriteName))}, not {write!r}")
    if rule not in get_args(LoadRuleName):
        raise StatementError(f"rule must be one of {', '.join(get_args(LoadRuleName))}, not {rule!r}")
    if write != "insert" and rule != "fail":
        raise StatementError(f"rule applies only to write='insert'; omit it for write={write!r}")
    if isinstance(lease_s, bool) or not isinstance(lease_s, (int, float)) or not 0 < lease_s <= LEASE_S_MAX:
        raise StatementError(f"lease_s must be between 0 and {LEASE_S_MAX:.0f}, not {lease_s!r}")
    if write not in ("insert", "overwrite"):
        schema.require_primary_key(write)
    names = _columns_of(schema, write, columns)
    if write == "update" and set(names) == schema.naming_columns:
        raise StatementError(f"an update of table {schema.name!r} needs a column besides the key; add one")
    plan = LoadPlan(schema, write, rule, names, replace_where=replace_where)
    plan.check_actions()
    plan.check_generated()
    ids = tuple(schema.column(name).id for name in plan.stored)
    begin = LoadBegin(
        schema.id,
        schema.version,
        job,
        -1 if epoch is None else epoch,
        write,
        rule,
        ids,
        max(1, round(1000 * lease_s)),
        schema,
    )
    if replace_where is not None:
        begin = msgspec.structs.replace(begin, deletion=replace_where.encoded, tested=replace_where.columns)
    return begin, names


def _columns_of(schema: TableSchema, write: str, columns: Sequence[str] | None) -> tuple[str, ...]:
    """Validate `columns` and return them, or their default, in table order."""
    keys = set(schema.required_keys)
    if columns is None:
        return tuple(name for name in schema.column_names if write != "delete" or name in keys)
    if isinstance(columns, str):
        raise StatementError(f"columns must be a list of names, not {columns!r}")
    names = list(map(schema.column_meant_by, columns))
    for name in names:
        schema.column(name)
        if names.count(name) > 1:
            raise StatementError(f"column {name!r} is named twice", sqlstate="42701")
    required = set(keys)
    if write in ("insert", "overwrite"):
        required |= {column.name for column in schema.columns if not column.nullable}
        required -= {column.name for column in schema.columns if is_generated(column)}
    missing = [name for name in schema.column_names if name in required and name not in names]
    if missing:
        raise StatementError(f"column {missing[0]!r} of table {schema.name!r} must be among the columns")
    if write == "delete" and set(names) != keys:
        raise StatementError(f"a delete takes the key columns only: {', '.join(sorted(keys))}")
    return tuple(name for name in schema.column_names if name in names)


def plan_of(ticket: LoadTicket, schema: TableSchema) -> LoadPlan:
    """Return the plan of a ticket's load."""
    return LoadPlan(
        schema, ticket.write, ticket.rule, ticket.columns, ticket.ignore_nulls, ticket.replace_where
    )


def with_job(ticket: LoadTicket, job: str | None, epoch: int | None) -> LoadTicket:
    """Return the ticket with `job` and `epoch` filled in. They require a load begun with ``AT_COMMIT``."""
    if not isinstance(ticket, LoadTicket):
        raise StatementError(f"expected a ticket from load.ticket, not {type(ticket).__name__}")
    if job is None and epoch is None:
        return ticket
    if ticket.epoch != AT_COMMIT:
        raise StatementError(
            f"the load already belongs to job {ticket.job!r}; "
            "pass job and epoch only for a load begun with AT_COMMIT"
        )
    _check_job(job)
    _check_epoch(epoch)
    return msgspec.structs.replace(ticket, job=job, epoch=-1 if epoch is None else epoch)


def _check_job(job: object) -> None:
    if not isinstance(job, str) or not 0 < len(job) <= JOB_CHARACTERS_MAX:
        raise StatementError(f"job must be a name of 1 to {JOB_CHARACTERS_MAX} characters, not {job!r}")


def _check_epoch(epoch: object) -> None:
    if epoch is None:
        return
    if isinstance(epoch, bool) or not isinstance(epoch, int) or epoch < 0:
        raise StatementError(f"epoch must be a non-negative integer or None, not {epoch!r}")
    if epoch >= 1 << 63:
        raise StatementError(f"epoch must be below 2**63, not {epoch!r}")


def check_ticket(ticket: object, schema: TableSchema, partition: object, attempt: object) -> None:
    """Validate the arguments of `Session.stage`."""
    if not isinstance(ticket, LoadTicket):
        raise StatementError(f"expected a ticket from load.ticket, not {type(ticket).__name__}")
    for name, value, limit in (
        ("partition", partition, PARTITION_MAX),
        ("attempt", attempt, ATTEMPT_NUMBER_MAX),
    ):
        if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= limit:
            raise StatementError(f"{name} must be an integer from 0 to {limit}, not {value!r}")
    if ticket.is_committed and ticket.fingerprint is None:
        raise StatementError(f"job {ticket.job!r} has a reserved prefix and has committed; use another name")
    if schema.id != ticket.table_id:
        raise StatementError(
            f"table {ticket.table!r} was dropped and recreated, truncated or rewritten after the load began; "
            "begin a new load"
        )
