"""Inserts whose rows depend on those that exist, which only a transaction can determine.

These are inserts with `Arbiters`, and upserts that omit a column with a default. Each is rewritten to
ordinary writes, by reads that the commit validates.
"""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import Key
from crescando.client.execution.backend import Backend
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.shape import Kind, Row, column_of
from crescando.engine.write_results import Count
from crescando.expressions.values.columns import take
from crescando.expressions.values.fitting import fitted_column
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef
from crescando.sql.clock import current_time
from crescando.sql.tree import LockStrength

if TYPE_CHECKING:
    from crescando.client.transactions.buffer.layout import TableLayout, Values
    from crescando.client.transactions.buffer.overlay import Overlay

_Keys = Sequence[Key]


def depends_on_rows(write: Request) -> bool:
    """Return whether a write needs `write_resolving`."""
    return write.arbiters is not None or bool(_unfilled(write))


def _unfilled(write: Request) -> list[ColumnDef]:
    if write.shape.kind is not Kind.UPSERT or write.schema is None:
        return []
    from crescando.client.data.sources import is_generated

    return [
        each for each in write.schema.columns if is_generated(each) and each.id not in write.shape.columns
    ]


def write_resolving(
    overlay: Overlay, backend: Backend, requests: Sequence[Request], skips_duplicates: bool
) -> Steps[list[Count]]:
    """Like `Overlay.write`. A request's arbiters also apply to the following ones that have none."""
    from crescando.client.transactions.buffer.early_probes import asks_early

    updates = [each for each in requests if each.shape.kind is Kind.UPDATE]
    with overlay.fetching_early(updates[0]) if updates and asks_early(overlay) else nullcontext():
        return (yield from _write_resolving(overlay, backend, requests, skips_duplicates))


def _write_resolving(
    overlay: Overlay, backend: Backend, requests: Sequence[Request], skips_duplicates: bool
) -> Steps[list[Count]]:
    starts = [at for at, each in enumerate(requests) if each.arbiters is not None or not at]
    mark, counts = overlay.mark(), list[Count]()
    try:
        for start, stop in zip(starts, [*starts[1:], len(requests)], strict=True):
            writes, arbiters = requests[start:stop], requests[start].arbiters
            if arbiters is not None and not arbiters.replaces:
                # DO UPDATE may change the keys, so the rows to skip are determined before it runs.
                writes = yield from _without_conflicts(overlay, writes, arbiters.keys)
            for write in writes:
                if arbiters is not None and arbiters.replaces:
                    complete = yield from _make_room(overlay, write, arbiters.keys)
                else:
                    complete = yield from _with_defaults(overlay, backend, write)
                overlay.prefetch([complete])
                counts += yield from overlay.write([complete], skips_duplicates)
    except Exception:
        overlay.revert(mark)
        raise
    return counts


def _proposed(layout: TableLayout, insert: Request, keys: _Keys) -> list[list[tuple[int, Values]]]:
    """Return, for each row, the number and the values of each key that has no NULL."""
    from crescando.client.transactions.buffer.layout import projector

    projectors = [projector(layout, layout.parts_of(names)) for names in keys]
    rows = ([project(row) for project in projectors] for row in layout.inserted_rows(insert))
    return [[(at, values) for at, values in enumerate(row) if None not in values] for row in rows]


def _by_key(rows: Sequence[Sequence[tuple[int, Values]]], keys: _Keys) -> list[list[Values]]:
    distinct = dict.fromkeys(each for row in rows for each in row)
    return [[values for at, values in distinct if at == number] for number in range(len(keys))]


def _only(insert: Request, rows: Sequence[int]) -> Request:
    numbers = np.array(rows, np.int64)
    return replace(insert, parameters=tuple(take(each, numbers) for each in insert.parameters))


def _without_conflicts(overlay: Overlay, writes: Sequence[Request], keys: _Keys) -> Steps[list[Request]]:
    """Remove the proposed rows that share a key with an existing row or an earlier accepted one."""
    from crescando.client.transactions.buffer.overlay import has_update
    from crescando.client.transactions.buffer.probes import probe_of

    layout = overlay.layout
    proposed = [_proposed(layout, each, keys) if each.shape.columns else [] for each in writes]
    wanted = _by_key([row for rows in proposed for row in rows], keys)
    probes = {
        at: probe_of(overlay, names) for at, names in enumerate(keys) if names != layout.schema.declared_key
    }
    if not has_update(writes):  # The primary key comes first, as in every other write.
        for at in (each for each in range(len(keys)) if each not in probes):
            yield from overlay.claim_absent(wanted[at])
    # DO UPDATE locks the existing rows, even those that its condition skips.
    lock = overlay.lock_rows_with if has_update(writes) else overlay.lock
    for at, probe in probes.items():
        yield from lock(keys[at], wanted[at], LockStrength.NO_KEY_UPDATE)
        probe.start(wanted[at])
    taken: set[tuple[int, Values]] = set()
    for at, values in enumerate(wanted):
        if at not in probes and has_update(writes):
            yield from overlay.lock_rows(values, LockStrength.NO_KEY_UPDATE)
            yield from overlay.claim(values)
        found = yield from probes[at].counts(values) if at in probes else _existing(overlay, values)
        taken.update((at, each) for each in found)
    remaining = []
    for write, rows in zip(writes, proposed, strict=True):
        accepted = []
        for number, row in enumerate(rows):
            if taken.isdisjoint(row):
                taken.update(row)
                accepted.append(number)
        remaining.append(write if len(accepted) == len(rows) else _only(write, accepted))
    return remaining


def _existing(overlay: Overlay, keys: Sequence[Values]) -> Steps[dict[Values, Values]]:
    """Return the rows of claimed keys."""
    from crescando.client.transactions.buffer.overlay import KeyedOverlay

    rows = {}
    if isinstance(overlay, KeyedOverlay):
        for key in keys:
            if (row := (yield from overlay.current(key))) is not None:
                rows[key] = row
    return rows


def _make_room(overlay: Overlay, insert: Request, keys: _Keys) -> Steps[Request]:
    """Delete the rows that an insert replaces, and return it without those that it replaces itself."""
    from crescando.client.transactions.buffer.layout import Values, excluding

    layout, primary = overlay.layout, overlay.layout.schema.declared_key
    rows, later, kept = _proposed(layout, insert, keys), set[tuple[int, Values]](), []
    for number in reversed(range(len(rows))):
        if later.isdisjoint(rows[number]):
            kept.append(number)
        later.update(rows[number])
    insert = insert if len(kept) == len(rows) else _only(insert, kept[::-1])
    # The upsert overwrites the rows that have its primary keys, which keeps the references to them.
    overwritten = list(map(layout.key_of, layout.inserted_rows(insert))) if primary else []
    for names, values in zip(keys, _by_key(rows, keys), strict=True):
        if values and (names != primary or len(values) > len(overwritten)):
            columns, seed = list(zip(*values, strict=True)), overlay.reads.seed()
            delete = layout.delete(*layout.among(layout.parts_of(names), columns, seed))
            if overwritten:
                delete = layout.delete(*excluding(delete, [layout.key_predicate(overwritten, seed)]))
            overlay.prefetch([delete])
            yield from overlay.write([delete], False)
    return insert


def _with_defaults(overlay: Overlay, backend: Backend, write: Request) -> Steps[Request]:
    """Extend an upsert by the columns that are filled in; an existing row supplies its own values."""
    from crescando.client.execution.defaults import (
        default_column,
        generated_after,
        needs_sequence,
        placeholders,
        sequence_defaults,
    )
    from crescando.client.execution.generated import formulas_of

    layout, omitted = overlay.layout, _unfilled(write)
    if not omitted:
        return write
    rows = layout.inserted_rows(write)
    keys: list[Values] = [layout.key_of(row) or (number,) for number, row in enumerate(rows)]
    yield from overlay.claim(keys)
    existing = yield from _existing(overlay, keys)
    new, now = list(dict.fromkeys(key for key in keys if key not in existing)), current_time()
    ids, columns = write.shape.columns, list(write.parameters)
    added = dict(zip(ids, columns, strict=False))
    for column in (each for each in omitted if not each.generated):
        if needs_sequence(column):
            current = overlay.reads.sender.home.current_values
            numbered = yield from sequence_defaults(backend, {column: len(new)}, current)
            generated = fitted_column(layout.schema.name, column, numbered[column.name])
        elif column.identity is None:
            generated = fitted_column(layout.schema.name, column, default_column(column, len(new), now))
        else:
            generated, beyond = placeholders(column, len(new)), overlay.supplied_keys.get(column.id)
            if new:
                generated = yield from generated_after(backend, layout.schema, column, generated, beyond)
        values = {key: row[layout.indices[column.id]] for key, row in existing.items()}
        values.update(zip(new, generated.to_list(), strict=True))
        added[column.id] = (
            Row.join([Row((column.type,), (values[key],)) for key in keys])[0] if keys else generated
        )
    if formulas := [each for each in formulas_of(layout.schema) if each.column in omitted]:
        inputs = {x.name: added[x.id] for x in layout.schema.columns if x.id in added}
        for column in {x for each in formulas for x in each.inputs if x.id not in added}:
            stored = [existing[key][layout.indices[column.id]] if key in existing else None for key in keys]
            inputs[column.name] = column_of(column.type, stored)
        added.update((each.column.id, each.of_columns(inputs, len(keys))) for each in formulas)
    ordered = tuple(each for each in layout.ids if each in added)
    parameters = (*map(added.__getitem__, ordered), *columns[len(ids) :])
    return replace(write, shape=replace(write.shape, columns=ordered), parameters=parameters)
