"""Create and fill the hidden copy of a locked table. It is dropped if the lock ends before the swap."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import Identity
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.definitions import Alteration, has_new_rules
from crescando.client.alteration.validation import DUPLICATED, verify_not_null
from crescando.client.bulk.load import Load
from crescando.client.bulk.pin import Pinned
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.bulk.tickets import LoadRuleName, LoadTicket, LoadWriteName, make_begin
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.inserts import place_rows
from crescando.client.execution.partitioners import require_partitioner
from crescando.client.futures.waiting import result_steps, wait
from crescando.client.integrity.generated import with_generated_page
from crescando.compute.statement.shape import Column
from crescando.errors import (
    ConstraintError,
    LoadConflictError,
    MemoryFullError,
    ReadFailedError,
    ValueTooLongError,
)
from crescando.expressions.binder.arguments import expression_of
from crescando.expressions.expression import Expr, col
from crescando.expressions.values.fitting import checked_column, normalised_column
from crescando.schema import ColumnDef, CustomPartition, DataType, TableSchema
from crescando.sql.clock import current_time
from crescando.types import HIDDEN, NAMELESS, KeyRange, ProcessId

LEASE_S = 600.0


def create_copy(change: SchemaChange, old: TableSchema, new: TableSchema) -> TableSchema:
    """Create an empty hidden table with the columns and keys of `new`, and none of its rules."""
    columns = tuple(ColumnDef(each.name, each.type, each.nullable, each.id) for each in new.columns)
    copy = TableSchema(f"{HIDDEN}{old.id}", columns, new.partition_key, partition=new.partition)
    return change.result(change.backend.ddl.create_table(copy.keyed_by(new.declared_key)))


def rooms(change: SchemaChange) -> dict[ProcessId, int]:
    """Return the bytes of rows that each storage process on the ring can still take, if it has a limit."""
    processes = change.result(change.backend.config.ring_members())
    found = {each: change.result(change.backend.out_of_band.ask_room(each)) for each in processes}
    return {process: room for process, room in found.items() if room is not None}


def require_room(change: SchemaChange, pinned: Pinned, old: TableSchema, new: TableSchema) -> None:
    """Raise `MemoryFullError` unless each storage process can hold its part of a table's new placement."""
    n_bytes = pinned.sizes()[old.name][1]
    tight = {process: room for process, room in rooms(change).items() if room < n_bytes}
    if not tight:
        return
    shares = dict.fromkeys(tight, 1.0) if new.is_reference else _shares(change, pinned, old, new)
    for process, room in tight.items():
        if room < (needed := n_bytes * shares.get(process, 0)):
            size = f"{needed / 2**20:,.1f} MiB"
            if new.is_reference:
                problem = f"reference table {old.name!r} needs {size} on every storage process, and {process}"
                fix = "partition it"
            else:
                problem = f"table {old.name!r}, {new.placement}, needs {size} on {process}, which"
                fix = "choose a column whose values are spread more evenly"
            raise MemoryFullError(
                f"{problem} has room for {room / 2**20:,.1f} MiB; raise storage.memory_bytes, or {fix}"
            )


def _shares(
    change: SchemaChange, pinned: Pinned, old: TableSchema, new: TableSchema
) -> dict[ProcessId, float]:
    """Return the share of a table's rows that each process would hold, unless their keys are yet unknown."""
    key = new.column(new.partition_key) if new.partition_key else old.columns[0]
    stored = old.column_by_id(key.id)
    if stored is None or stored.type is not key.type:
        return {}
    lows = sorted({0, *change.backend.config.borders()})
    counts = np.zeros(len(lows), np.int64)
    for page in _pages(change, pinned, old, {key.name: col(stored.name)}):
        ranges = np.searchsorted(np.array(lows, np.uint64), place_rows(new, [key.name], page), "right") - 1
        counts += np.bincount(ranges, minlength=len(lows))
    shares: dict[ProcessId, float] = defaultdict(float)
    for low, share in zip(lows, (counts / max(int(counts.sum()), 1)).tolist(), strict=True):
        for process in change.result(change.backend.config.ring_members((KeyRange(low, low),))):
            shares[process] += share
    return shares


def on_copy(new: TableSchema, copy: TableSchema) -> TableSchema:
    """Return the definition `new` with the ids and version of its copy."""
    columns = tuple(replace(x, id=stored.id) for x, stored in zip(new.columns, copy.columns, strict=True))
    return replace(
        new, columns=columns, id=copy.id, first_id=new.stable_id, version=copy.version, locked_by=None
    )


def with_identities(change: SchemaChange, new: TableSchema, copy: TableSchema) -> TableSchema:
    """Declare the identity columns of `new` on a filled copy, to set its counters before the swap."""
    columns = tuple(replace(x, identity=new.column(x.name).identity) for x in copy.columns)
    return change.result(change.backend.ddl.redefine([replace(copy, columns=columns)]))[copy.name]


def begin_insertion(
    dispatcher: Dispatcher,
    table: TableSchema,
    columns: Sequence[str] | None,
    timeout_s: float,
    *,
    write: LoadWriteName = "insert",
    rule: LoadRuleName = "fail",
    lease_s: float = LEASE_S,
) -> tuple[Load, StagedPart]:
    """Begin a load with one part, which by default fails on a duplicate key."""
    job = NAMELESS + dispatcher.nonce().hex()
    begin, names = make_begin(
        table, job=job, epoch=None, write=write, rule=rule, columns=columns, lease_s=lease_s
    )
    load, _ = wait(result_steps(dispatcher.backend.loads.begin(begin)), timeout_s, what="the start of a load")
    ticket = LoadTicket(
        load, table.name, table.id, table.version, job, begin.epoch, write, rule, names, lease_s
    )
    opened = Load(dispatcher, ticket, table)
    opened._keep()
    return opened, StagedPart(dispatcher, ticket, table, 0, 0)


def fill(
    change: SchemaChange, pinned: Pinned, old: TableSchema, alteration: Alteration, copy: TableSchema
) -> bool:
    """Load the rows of `old` into its copy, page by page; return whether there are any.

    Raises `ConstraintError` if they violate the primary key or a NOT NULL of the new definition.
    """
    new, pages = alteration.table, _converted(change, pinned, old, alteration)
    if (first := next(pages, None)) is None:
        return False
    if isinstance(old.partition, CustomPartition) and isinstance(new.partition, CustomPartition):
        # Other code would place the copy consistently, and lock out the clients that have the original.
        require_partitioner(change.dispatcher, old, is_fresh=True)
    load, part = begin_insertion(change.dispatcher, copy, None, change.left_s)
    names = copy.column_names
    with part:
        for page in chain([first], pages):
            part.write(dict(zip(names, page, strict=True)), change.left_s)
        receipt = part.finish(change.left_s)
    try:
        load.commit([receipt], change.left_s)
    except LoadConflictError as error:
        key = error.keys[0] if error.keys else ()
        raise ConstraintError("unique", new.name, new.key_name, new.primary_key, key, DUPLICATED) from None
    return True


def check_rows(change: SchemaChange, old: TableSchema, alteration: Alteration) -> None:
    """Raise the error that `fill` would for a value."""
    with change.pin([old.name]) as pinned:
        for _ in _converted(change, pinned, old, alteration):
            pass


def _converted(
    change: SchemaChange, pinned: Pinned, old: TableSchema, alteration: Alteration
) -> Iterator[list[Column]]:
    """Yield the rows of `old` as pages with the new columns."""
    from crescando.client.execution.defaults import default_column, needs_sequence, sequence_defaults

    new, using = alteration.table.with_references(()), alteration.using
    sources: dict[str, Expr] = {}
    identities: dict[str, Identity] = {}
    defaults: dict[str, ColumnDef] = {}
    for column in new.columns:
        if column.name in using:
            sources[column.name] = expression_of(using[column.name], 0, old.column_names).engine_cast(
                column.type
            )
        elif (stored := old.column_by_id(column.id)) is not None:
            value = col(stored.name)
            sources[column.name] = value if stored.type is column.type else value.engine_cast(column.type)
        elif (filler := alteration.filler(column)).identity is not None:
            identities[column.name] = filler.identity
        else:
            defaults[column.name] = replace(filler, nullable=True)
    n_before, now = 0, current_time()
    for page in _pages(change, pinned, old, sources):
        n, values = len(page[0]), dict(zip(sources, page, strict=False))
        counts = {replace(x, name=name): n for name, x in defaults.items() if needs_sequence(x)}
        values |= change.wait(sequence_defaults(change.backend, counts, waits=False)) if counts else {}
        values |= {name: default_column(x, n, now) for name, x in defaults.items() if name not in values}
        for name, identity in identities.items():
            numbers = identity.start + identity.step * np.arange(n_before, n_before + n)
            values[name] = Column(DataType.INT64, numbers)
        for column in new.columns:
            if column.name in using or has_new_rules(old.column_by_id(column.id), column):
                values[column.name] = normalised_column(column, values[column.name])
        try:
            columns = [checked_column(new.name, each, values[each.name]) for each in new.columns]
        except ValueTooLongError as error:  # The table is locked, so a newer catalog cannot help.
            raise ValueTooLongError(*error.args) from None
        if new.has_generated:
            columns = with_generated_page(new, columns)
        verify_not_null(new, new.columns, columns)
        n_before += n
        yield columns


def _pages(
    change: SchemaChange, pinned: Pinned, old: TableSchema, sources: dict[str, Expr]
) -> Iterator[tuple[Column, ...]]:
    try:
        yield from change.pages(pinned, old.name, list(sources.values()) or [col(old.columns[0].name)])
    except ReadFailedError as error:
        from crescando.client.alteration.conversions import diagnosed

        raise diagnosed(change, pinned, old, sources) or error from None
