"""ON CONFLICT DO UPDATE, as updates and an insert in one request.

The updates come first and change the rows that exist; the insert then skips their keys. If a key is proposed
again, its further updates follow the insert. The result is that of handling the rows one by one. The engine
skips duplicates of the primary key, and `serializable.conflicts` those of other keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from crescando.client.binder.template import Template
from crescando.client.data.intake import TypedRows
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Placeholder,
    resolve,
    with_columns,
)
from crescando.client.expressions.functions import all_of, any_of
from crescando.client.expressions.translate import name_of
from crescando.constraints import Unique
from crescando.engine.expressions.python_values import python_value, python_values
from crescando.engine.statement.shape import STEPS_MAX, Row
from crescando.errors import NotSupportedError
from crescando.protocol.requests import Request
from crescando.query.plans import Binding, ParamValues
from crescando.query.writes import WriteScope
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.constant import Constant, normalise
from crescando.sql.tree import Node

_WIDTHS: tuple[int, ...] = (1, 4, 16, 32, 72)
"""The possible numbers of rows per update. The smallest that keeps the request within `STEPS_MAX` is used."""


class Excluded(ColumnName):
    """A column of the row that was proposed for insertion."""

    __slots__ = ()


class ConflictScope(WriteScope):
    """Translates the SET and WHERE of DO UPDATE."""

    def qualifiers(self) -> Sequence[str]:
        """Return the names of the existing and the proposed row."""
        return (self.label, "excluded")

    def reference(self, qualifier: str, name: str) -> Expr:
        """Return a column of either row."""
        return ColumnName(name) if qualifier in ("", self.label) else Excluded(name)

    def arbiters(self, clause: Node | None) -> tuple[tuple[str, ...], ...]:
        """Return the unique key that an ON CONFLICT clause names, or else all keys of the table."""
        schema, error = self.schema, self.parsed.error
        keys = {schema.key_name: schema.primary_key} if schema.primary_key else {}
        keys |= {each.name: each.columns for each in schema.enforced if isinstance(each, Unique)}
        if clause and (constraint := clause.args.get("constraint")):
            name = resolve(name_of(self.parsed, constraint), tuple(keys))
            if name not in keys:
                raise error(
                    constraint, f"table {schema.name!r} has no enforced unique constraint {name!r}", "42704"
                )
            return (keys[name],)
        targets: list[Node] = clause.args.get("keys", []) if clause else []
        names = {self.column_name(each.this if each.key == "column" else each) for each in targets}
        found = tuple(dict.fromkeys(key for key in keys.values() if not names or set(key) == names))
        if names and not found:
            known = ", ".join(f"({', '.join(key)})" for key in keys.values()) or "none"
            raise error(
                targets[0],
                "the target of ON CONFLICT must be the primary key or an enforced unique constraint; "
                f"table {schema.name!r} has {known}",
                "42P10",
            )
        return found[:1] if names else found


class ConflictUpdate:
    """Makes the updates, by the unique columns `key`, from a template that may contain `Excluded` columns."""

    def __init__(
        self, dispatcher: Dispatcher, schema: TableSchema, template: Template, key: tuple[str, ...]
    ) -> None:
        self._dispatcher, self._schema, self._template, self._key = dispatcher, schema, template, key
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
        if None in map(values.__getitem__, self._key_parameters):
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
        for row, key in enumerate(zip(*(columns[name] for name in self._key), strict=True)):
            if None not in key:
                rounds.setdefault(seen[key], []).append(row)
                seen[key] += 1
        room, widths = STEPS_MAX - len(inserts), _WIDTHS
        if self._key != self._schema.primary_key:  # Each update is a scan.
            widths = tuple(n for n in _WIDTHS if n >= min(intake.n_rows, _WIDTHS[-1]))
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
                for index in range(width):
                    row = rows[min(start + index, len(rows) - 1)]  # Repeating a row changes nothing.
                    values.update({_key(name, index): column[row] for name, column in columns.items()})
                (after if number else before).append(self._bindings[width].request(values))
        return [*before, *inserts, *after]

    def _binding(self, width: int) -> Binding:
        key, template = self._key, self._template
        cells = {name: [Placeholder(_key(name, index)) for index in range(width)] for name in key}
        matches = [all_of(ColumnName(name) == cells[name][index] for name in key) for index in range(width)]

        def proposed(column: ColumnName) -> Expr:
            if not isinstance(column, Excluded):
                return column
            self._used.add(column.name)
            kind = self._schema.column(column.name).type
            *others, last = (Placeholder(_key(column.name, index)).cast(kind) for index in range(width))
            branches = [each for pair in zip(matches, others, strict=False) for each in pair]
            return Call("case", (*branches, last)) if others else last

        conditions = [ColumnName(name).isin(cells[name]) for name in key if width > 1]
        if width == 1 or len(key) > 1:
            conditions.append(any_of(matches))
        if template.where is not None:
            conditions.append(with_columns(template.where, proposed))
        assignments = tuple((name, with_columns(term, proposed)) for name, term in template.assignments)
        return Binding(
            self._dispatcher,
            replace(template, where=all_of(conditions), assignments=assignments),
            self._schema,
        )


def _key(column: str, index: int) -> str:
    return f"excluded.{column} {index}"
