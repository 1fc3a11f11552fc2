"""ON CONFLICT DO UPDATE, as updates and an insert in one request.

The updates come first and change the rows that exist; the insert then skips their keys. If a key is proposed
again, its further updates follow the insert. The result is that of handling the rows one by one. The engine
skips duplicates of the primary key, and `buffer.conflicts` those of other keys.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from copy import replace
from functools import cached_property

import numpy as np
from msgspec import structs

from crescando.catalog.constraints import Key, Unique
from crescando.client.data.intake import TypedRows
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.integrity.keys import ComputedKey
from crescando.client.transactions.atomic.infallible import conjuncts
from crescando.client.transactions.buffer.layout import condition, conjunction
from crescando.compute import guard
from crescando.compute.expressions.python_values import python_value, python_values
from crescando.compute.statement.shape import STEPS_MAX, Column, ColumnRef, Parameter, Row
from crescando.errors import NotSupportedError, StatementError
from crescando.expressions.binder.template import Template
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Placeholder,
    ResolvedColumn,
    with_columns,
)
from crescando.expressions.functions import all_of, any_of
from crescando.expressions.parameters import literal_type
from crescando.expressions.values.columns import null_column, take
from crescando.query.execute.plans import ParamValues, RequestBuilder
from crescando.query.writes.listed_rows import ListedRows
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.constant import Constant, normalise
from crescando.types import HIDDEN

_WIDTHS: tuple[int, ...] = (1, 4, 16, 32, 72)
"""The possible numbers of rows per update. The smallest that keeps the request within `STEPS_MAX` is used."""

LISTED_MIN = 1 << 14
"""So many rows have one update with lists, since a client evaluates the wide updates slowly."""

_OTHER_KEY_LISTED_MIN = 17
"""The same for another unique key, whose updates a client always evaluates."""


class Excluded(ResolvedColumn):
    """A column of the row that was proposed for insertion."""

    __slots__ = ()


class ConflictUpdate:
    """Makes the updates, by the unique `key`, from a template that may contain `Excluded` columns."""

    def __init__(self, dispatcher: Dispatcher, schema: TableSchema, template: Template, key: Key) -> None:
        self._dispatcher, self._schema, self._template = dispatcher, schema, template
        self._computed = ComputedKey(key, schema) if isinstance(key, Unique) else None
        self._key = key = key.columns if isinstance(key, Unique) else key
        self._used = set(key)
        self._bindings = {1: self._binding(1)}
        self._nulls = dict.fromkeys(_key(name, 0) for name in self._used)
        self._key_parameters = [_key(name, 0) for name in key]

    def around_row(self, insert: Request, columns: Sequence[ColumnDef], values: ParamValues) -> list[Request]:
        """Like `around`, for the insert of a `Row` with these columns."""
        assert isinstance(insert.parameters, Row)
        values.update(self._nulls)
        for column, value in zip(columns, insert.parameters.values, strict=False):
            if column.name in self._used:
                values[_key(column.name, 0)] = python_value(column.type, value)
        if self._computed:
            row = dict(zip((each.name for each in columns), insert.parameters.values, strict=False))
            if None in self._computed.of_inputs(list(map(row.get, self._key))):
                return [insert]
        elif None in map(values.__getitem__, self._key_parameters):
            return [insert]
        return [self._bindings[1].request(values), insert]

    def around(self, inserts: list[Request], intake: TypedRows, values: ParamValues) -> list[Request]:
        """Return the inserts of `intake` with the updates before and after them."""
        columns: dict[str, list[Constant]] = {name: [None] * intake.n_rows for name in self._used}
        for definition, column in zip(intake.definitions, intake.columns, strict=True):
            if definition.name in columns:
                listed = python_values(column)  # Keys are counted below, so arrays must be hashable.
                columns[definition.name] = (
                    list(map(normalise, listed)) if column.type.descriptor.element else listed
                )
        rounds: dict[int, list[int]] = {}
        seen = Counter[object]()
        plain = zip(*(columns[name] for name in self._key), strict=True)
        for row, key in enumerate(_computed_keys(self._computed, intake) if self._computed else plain):
            if None not in key:
                rounds.setdefault(seen[key], []).append(row)
                seen[key] += 1
        if self._computed and len(rounds) > 1:  # The first update could move the row out of the index.
            raise StatementError(
                "ON CONFLICT DO UPDATE command cannot affect row a second time; remove the duplicate keys",
                sqlstate="21000",
            )
        if self._can_list(intake) and len(rounds) == 1:
            return [self._listed_update(intake, rounds[0], values), *inserts]
        room, widths = STEPS_MAX - len(inserts), _WIDTHS
        if self._computed or self._key != self._schema.declared_key:  # Each update is a scan.
            widths = tuple(n for n in _WIDTHS if n >= min(intake.n_rows, _WIDTHS[-1]))
        elif self._schema.global_key:  # A transaction evaluates the updates, and commits their net effect.
            room = intake.n_rows
        width = next((n for n in widths if sum(-(-len(rows) // n) for rows in rounds.values()) <= room), 0)
        if not width:
            raise NotSupportedError(
                f"ON CONFLICT DO UPDATE is not supported for a key that occurs {len(rounds):,} times among "
                f"{intake.n_rows:,} rows; aggregate the rows first, or insert them in parts"
            )
        if width not in self._bindings:
            self._bindings[width] = self._binding(width)
        before: list[Request] = []
        after: list[Request] = []
        for number, rows in rounds.items():
            for start in range(0, len(rows), width):
                guard.check()
                for index in range(width):
                    row = rows[min(start + index, len(rows) - 1)]  # Repeating a row changes nothing.
                    values.update({_key(name, index): column[row] for name, column in columns.items()})
                (after if number else before).append(self._bindings[width].request(values))
        return [*before, *inserts, *after]

    def _can_list(self, intake: TypedRows) -> bool:
        """Return whether the rows are many, and can be found by the hashes of their key."""
        n_rows_min = LISTED_MIN if self._key == self._schema.declared_key else _OTHER_KEY_LISTED_MIN
        is_hashed_by_value = not any(self._schema.column(name).type.is_packed for name in self._key)
        return intake.n_rows >= n_rows_min and not self._computed and is_hashed_by_value

    @cached_property
    def _widened(self) -> tuple[RequestBuilder, dict[str, ColumnDef]]:
        """The update, bound as if the table had the proposed values in further columns, and those columns."""
        schema, template, excluded = self._schema, self._template, dict[str, ColumnDef]()

        def proposed(column: ColumnName) -> Expr:
            if not isinstance(column, Excluded):
                return column
            number, kind = schema.columns[-1].id + 1 + len(excluded), schema.column(column.name).type
            added = excluded.setdefault(column.name, ColumnDef(f"{HIDDEN}{number}", kind, True, number))
            return ColumnName(added.name)

        where = None if template.where is None else with_columns(template.where, proposed)
        assignments = tuple((name, with_columns(term, proposed)) for name, term in template.assignments)
        widened = structs.replace(schema, columns=(*schema.columns, *excluded.values()))
        template = replace(template, where=where, assignments=assignments)
        return RequestBuilder(self._dispatcher, template, widened), excluded

    def _listed_update(self, intake: TypedRows, rows: Sequence[int], values: ParamValues) -> Request:
        """Return one update of the keys of some proposed rows, which looks their values up in lists."""
        schema, (builder, excluded), numbers = self._schema, self._widened, np.array(rows, np.int64)
        given = dict(zip((each.name for each in intake.definitions), intake.columns, strict=True))

        def listed(name: str) -> Column:
            return (
                take(given[name], numbers) if name in given else null_column(schema.column(name), len(rows))
            )

        update, identity = structs.replace(builder.request(values), schema=schema), [*map(listed, self._key)]
        if self._key != schema.declared_key:  # Hashes alone would have to be computed for the whole table.
            for name, column in zip(self._key, identity, strict=True):
                update = _among(update, schema.column(name), column)
        keys = ListedRows(self._dispatcher, schema, self._key, identity, False)
        return keys.joined(update, {each.id: listed(name) for name, each in excluded.items()})

    def _matches(self, cells: Mapping[str, Expr]) -> Expr:
        """Return the predicate of the rows that have the key of one proposed row."""
        if (key := self._computed) is None:
            return all_of(ColumnName(name) == cell for name, cell in cells.items())

        def proposed(column: ColumnName) -> Expr:
            return cells[column.name].engine_cast(self._schema.column(column.name).type)

        pairs = ((each, with_columns(each, proposed)) for each in key.expressions)
        return all_of(
            x == y if key.unique.are_nulls_distinct else x.is_not_distinct_from(y) for x, y in pairs
        )

    def _binding(self, width: int) -> RequestBuilder:
        key, template = self._key, self._template
        cells = {name: [Placeholder(_key(name, index)) for index in range(width)] for name in key}
        matches = [self._matches({name: cells[name][index] for name in key}) for index in range(width)]

        def proposed(column: ColumnName) -> Expr:
            if not isinstance(column, Excluded):
                return column
            self._used.add(column.name)
            kind = self._schema.column(column.name).type
            *others, last = (
                Placeholder(_key(column.name, index)).engine_cast(kind) for index in range(width)
            )
            branches = [each for pair in zip(matches, others, strict=False) for each in pair]
            return Call("case", (*branches, last)) if others else last

        conditions = [ColumnName(name).isin(cells[name]) for name in key if width > 1 and not self._computed]
        if self._computed and self._computed.where is not None:
            conditions.append(self._computed.where)
        if width == 1 or len(key) > 1 or self._computed:
            conditions.append(any_of(matches))
        if template.where is not None:
            conditions.append(with_columns(template.where, proposed))
        assignments = tuple((name, with_columns(term, proposed)) for name, term in template.assignments)
        return RequestBuilder(
            self._dispatcher,
            replace(template, where=all_of(conditions), assignments=assignments),
            self._schema,
        )


def _among(update: Request, column: ColumnDef, values: Column) -> Request:
    """Restrict an update to the rows that have one of some values in a column."""
    listed = Parameter(len(update.parameters), literal_type(column.type), True)
    test = condition("in", ColumnRef(column.id, column.type), listed)
    where = conjunction([test, *conjuncts(update.shape.where)])
    parameters = *update.parameters, tuple(dict.fromkeys(values.to_list()))
    return structs.replace(update, shape=structs.replace(update.shape, where=where), parameters=parameters)


def _computed_keys(key: ComputedKey, rows: TypedRows) -> list[tuple[object, ...]]:
    given = dict(zip((each.name for each in rows.definitions), rows.columns, strict=True))
    inputs = [given[name].to_list() if name in given else [None] * rows.n_rows for name in key.unique.columns]
    return list(map(key.of_inputs, zip(*inputs, range(rows.n_rows), strict=True)))


def _key(column: str, index: int) -> str:
    return f"excluded.{column} {index}"
