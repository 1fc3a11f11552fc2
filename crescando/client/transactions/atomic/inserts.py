"""The guards of an insert: its unique values must not exist, and the values that it references must."""

from collections.abc import Sequence
from typing import Any

from crescando.catalog.constraints import Key, Unique
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import hashable
from crescando.client.transactions.atomic.guarded import Guard
from crescando.client.transactions.atomic.infallible import has_invalid_values
from crescando.client.transactions.buffer.enforcement import verify_inserted
from crescando.client.transactions.buffer.layout import TableLayout, layout_of, projector
from crescando.client.transactions.buffer.lookups import Lookup
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Kind, Row
from crescando.errors import ConstraintError
from crescando.roles.protocol.requests import Request
from crescando.types import FULL_RING

_ROUTED_MAX = 64
"""Above this many values, a guard goes to all key ranges, which costs less than placing each value."""


class InsertedRows:
    """The rows of inserts into one table."""

    def __init__(self, layout: TableLayout, inserts: Sequence[Request]) -> None:
        self._layout, self._inserts = layout, inserts

    def values(self, names: Key) -> list[Any]:
        """Return each row's values of a key unless one is NULL; as tuples unless the key is one column."""
        if isinstance(names, Unique):
            project = projector(self._layout, self._layout.parts_of(names))
            rows = (row for each in self._inserts for row in self._layout.inserted_rows(each))
            return [each for each in map(project, rows) if None not in each]
        columns = [self._layout.schema.columns[index] for index in self._layout.indices_of(names)]
        lists = [self._column(column.id) for column in columns]
        if any(column.type.is_float for column in columns):
            lists = [list(hashable(each)) for each in lists]
        if len(lists) > 1:
            return [each for each in zip(*lists, strict=True) if None not in each]
        return [each for each in lists[0] if each is not None] if columns[0].nullable else lists[0]

    def _column(self, column: int) -> list[Any]:
        values: list[Any] = []
        for insert in self._inserts:
            ids, supplied = insert.shape.columns, insert.parameters
            if type(supplied) is Row:
                values.append(supplied.values[ids.index(column)] if column in ids else None)
            elif column in ids:
                values += supplied[ids.index(column)].to_list()
            else:
                values += [None] * len(supplied[0])
        return values

    def satisfy_checks(self) -> bool:
        """Return whether all rows satisfy the CHECK constraints."""
        layout = self._layout
        try:
            for insert in self._inserts if layout.checks else ():
                verify_inserted(layout, insert)
        except ConstraintError:
            return False
        return True


def insert_guards(
    dispatcher: Dispatcher, inserts: Sequence[Request], skips_duplicates: bool
) -> list[Guard] | None:
    """Return the guards of inserts into one table; None if a transaction must decide their outcome."""
    schema = inserts[0].schema
    assert schema is not None
    layout = layout_of(dispatcher, schema)
    rows, is_unique = InsertedRows(layout, inserts), not skips_duplicates
    for each in inserts:
        if has_invalid_values(each) or not layout.required.issubset(each.shape.columns):
            return None
        is_unique = is_unique and each.shape.kind is Kind.INSERT
    if not rows.satisfy_checks():
        return None
    keys, guards = layout.other_keys, []
    for names in [schema.declared_key, *keys] if schema.declared_key and is_unique else keys:
        values = rows.values(names)
        if len(set(values)) < len(values):
            return None
        guards += _guard(dispatcher, layout, names, values, must_exist=False)
    for key in layout.foreign_keys:
        if needed := dict.fromkeys(rows.values(key.columns)):
            parent = schema if key.table == schema.name else dispatcher.catalog().get(key.table)
            if parent is None or (schema.name, key) not in [(x.table, x.key) for x in parent.referenced_by]:
                return None
            for supplied in rows.values(key.references) if parent is schema else ():
                needed.pop(supplied, None)
            target = layout_of(dispatcher, parent)
            guards += _guard(dispatcher, target, key.references, list(needed), must_exist=True)
    return guards


def replacements(dispatcher: Dispatcher, writes: Sequence[Request]) -> list[Request]:
    """Return upserts by a global key as a delete and an insert; nothing if they depend on the stored rows."""
    schema = writes[0].schema
    assert schema is not None
    if schema.is_constrained or schema.blocks_writes or schema.fence:
        return []
    layout = layout_of(dispatcher, schema)
    for each in writes:
        is_whole = each.shape.kind is Kind.UPSERT and each.shape.columns == layout.ids
        if each.schema != schema or not is_whole or each.shape.returning or has_invalid_values(each):
            return []
    rows = {layout.key_of(row): row for each in writes for row in layout.inserted_rows(each)}
    return layout.replace(rows, int.from_bytes(dispatcher.nonce()[:7], "little"))


def _guard(
    dispatcher: Dispatcher, layout: TableLayout, names: Key, values: list[Any], *, must_exist: bool
) -> list[Guard]:
    if not values:
        return []
    are_tuples = isinstance(names, Unique) or len(names) > 1
    if len(values) == 1 and not isinstance(names, Unique):
        read = Lookup.probing(layout, layout.parts_of(names)).read(
            values if are_tuples else [tuple(values)], 0
        )
        return [Guard(layout, read.shape.where, read.parameters, read.ranges, int(must_exist))]
    columns = list(zip(*values, strict=True)) if are_tuples else [tuple(values)]
    seed = int.from_bytes(dispatcher.nonce()[:7], "little") if are_tuples else 0
    where, parameters = layout.among(layout.parts_of(names), columns, seed)
    ranges = key_ranges(layout.schema, where, parameters) if len(values) <= _ROUTED_MAX else (FULL_RING,)
    return [Guard(layout, where, parameters, ranges, len(values) if must_exist else 0)]
