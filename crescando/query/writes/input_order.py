"""Puts the rows that an INSERT returns into the order of its input.

Storage returns rows by key range, and those that DO UPDATE has changed apart from the new ones. A returned
row is matched with a proposed one by the conflict key of DO UPDATE, or else by the values that it was given.
Proposed rows that agree in those differ only in their identity values, which are generated in order.
"""

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from itertools import repeat
from typing import Any

import numpy as np

from crescando.catalog.constraints import Unique
from crescando.client.data.answer import Answer
from crescando.client.data.intake import TypedRows
from crescando.client.execution.claims import direction
from crescando.client.execution.local_rows import hashable
from crescando.client.integrity.key_changes import columns_of
from crescando.client.integrity.keys import ComputedKey
from crescando.compute.statement.shape import Column
from crescando.errors import InvariantError
from crescando.expressions.binder.template import ReturnedColumn
from crescando.expressions.values.columns import take
from crescando.expressions.values.spellings import canonical_column
from crescando.query.logical.writes import Insert
from crescando.schema import ColumnDef

PROPOSED = "\0proposed"
"""The parameter that holds the rows of the latest request."""

Row = tuple[Any, ...]
Columns = Mapping[str, Column]


class InputOrder:
    """The order of an `Insert` that sends the `supplied` columns, and whose caller needs `returning`.

    Attributes
    ----------
    of_inserted, of_updated : tuple of ReturnedColumn
        `returning`, followed by the other columns that storage must return for a new or an updated row.
    """

    def __init__(
        self, insert: Insert, supplied: Sequence[ColumnDef], returning: Sequence[ReturnedColumn]
    ) -> None:
        schema, conflict = insert.target.schema, insert.conflict
        keys = conflict.keys if conflict else ()
        update_key = keys[0] if conflict and conflict.action == "DO UPDATE" else None
        self._key = None if update_key is None else columns_of(update_key)
        self._computed = ComputedKey(update_key, schema) if isinstance(update_key, Unique) else None

        # Rows that agree in these look alike in the result, and a conflict skips none of them before another.
        names = {each.column for each in returning} | {name for key in keys for name in columns_of(key)}
        if any(schema.column(name).generated for name in names):
            names = set(schema.column_names)
        self._compared = [each for each in supplied if each.name in names and not each.generated]
        self._placing = schema.key_columns

        self._width, key_columns = len(returning), self._key or ()
        self._indexes = {
            each.column: at
            for at, each in enumerate(returning)
            if not (each.is_before or each.column in key_columns)
        }
        needed = dict.fromkeys((*key_columns, *(each.name for each in self._compared)))
        added = [name for name in needed if name not in self._indexes]
        self._indexes.update((name, at) for at, name in enumerate(added, self._width))
        self.of_inserted = (*returning, *(ReturnedColumn(f"~order {x}", x, False) for x in added))
        # The update may change the key that has selected its row.
        self.of_updated = (*returning, *(ReturnedColumn(f"~order {x}", x, x in key_columns) for x in added))

    def restored(self, returned: Answer, proposed: TypedRows) -> Answer:
        """Return the caller's columns of the returned rows, in the order of the proposed ones."""
        columns = list(returned._columns[: self._width])
        if len(returned) > 1:
            stored = {name: returned._columns[at] for name, at in self._indexes.items()}
            order = np.argsort(self._positions(stored, len(returned), proposed))
            columns = [take(each, order) for each in columns]
        return Answer.of(returned.position, tuple(returned.names[: self._width]), columns)

    def _positions(self, stored: Columns, n_rows: int, proposed: TypedRows) -> list[int]:
        """Return the position in the input of each stored row."""
        given = {x.name: values for x, values in zip(proposed.definitions, proposed.columns, strict=True)}
        by_key, by_values = defaultdict[Row, deque[int]](deque), defaultdict[Row, deque[int]](deque)
        rows = zip(self._keys(given, proposed.n_rows), self._values(given, proposed.n_rows), strict=True)
        for position, (key, values) in enumerate(rows):
            (by_values[values] if None in key else by_key[key]).append(position)

        # A proposed row has NULL for each identity value that is generated.
        identities = [at for at, each in enumerate(self._compared) if each.identity]
        omissions = sorted({tuple([at for at in identities if x[at] is None]) for x in by_values}, key=len)
        keys, rows_stored = self._keys(stored, n_rows), self._values(stored, n_rows)
        positions = [0] * n_rows
        for row in self._by_identity(stored, n_rows):
            candidates = by_key.get(keys[row])
            for omitted in omissions:
                candidates = candidates or by_values.get(_without(rows_stored[row], omitted))
            if not candidates:
                raise InvariantError("an INSERT returned a row that it had not proposed")
            positions[row] = candidates.popleft()
        return positions

    def _by_identity(self, stored: Columns, n_rows: int) -> Sequence[int]:
        """Return the numbers of the stored rows, in the order in which their identities were generated."""
        identities = [(stored[x.name].values, direction(x) > 0) for x in self._compared if x.identity]
        if not identities:
            return range(n_rows)
        order: list[int] = np.lexsort([x if ascends else ~x for x, ascends in identities]).tolist()
        return order

    def _keys(self, columns: Columns, n_rows: int) -> list[Row]:
        """Return the key by which DO UPDATE finds each row. One that contains None finds no row."""
        if self._key is None:
            return [(None,)] * n_rows
        if self._computed:
            inputs = [columns[name].to_list() if name in columns else repeat(None) for name in self._key]
            return list(map(self._computed.of_inputs, zip(*inputs, range(n_rows), strict=False)))
        if not all(name in columns for name in self._key):
            return [(None,)] * n_rows
        return list(zip(*(hashable(canonical_column(columns[x]).to_list()) for x in self._key), strict=True))

    def _values(self, columns: Columns, n_rows: int) -> list[Row]:
        """Return the compared values of each row. As strings, NaN equals itself and the two zeros differ."""
        lists: list[Sequence[Any]] = []
        for each in self._compared:
            values = columns[each.name].to_list()
            if each.name in self._placing:  # Storage has only one zero in these.
                lists.append(hashable(values))
            else:
                lists.append(list(map(repr, values)) if each.type.is_float else values)
        return list(zip(*lists, strict=True)) if lists else [()] * n_rows


def _without(values: Row, omitted: Sequence[int]) -> Row:
    return tuple([None if at in omitted else each for at, each in enumerate(values)]) if omitted else values
