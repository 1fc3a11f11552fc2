"""CHECK constraints: their stored form, and their evaluation on rows."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from crescando.client.binder.bind import Binder
from crescando.client.data.column_rows import ColumnRows
from crescando.client.expressions.expression import (
    ColumnName,
    Identifier,
    references,
    resolve,
)
from crescando.client.expressions.parameters import NOW, placeholders
from crescando.client.expressions.parser import ExpressionLexer, parse_where
from crescando.client.integrity.violations import unsatisfied
from crescando.constraints import Check, quoted
from crescando.engine.expressions.evaluate import matches
from crescando.engine.scalar.terms import compile_term
from crescando.engine.statement.shape import Apply, Column, Term
from crescando.errors import ConstraintError, PredicateError, SpecError, StatementError
from crescando.schema import DataType, TableSchema
from crescando.sql.tokens import Token, unquoted


def canonical_check(sql: str, schema: TableSchema) -> str:
    """Return a CHECK expression as the catalog stores it, with exactly its column names in double quotes.

    Raises `StatementError` unless it is a predicate on the table's columns, and `SpecError` if it depends on
    anything else.
    """
    expression, names = parse_where(sql), schema.column_names
    binder = Binder(schema.with_ids(0), {})
    binder.predicate(expression)
    if placeholders([expression]) or any(slot.source is NOW for slot in binder.slots):
        raise SpecError(
            f"CHECK ({sql}) cannot use a random value, a parameter or the current time; "
            "use only the row's values"
        )
    n_references = len(references(expression))
    used = {each.name for each in references(expression) if isinstance(each, Identifier)}
    for token in reversed(ExpressionLexer(sql).tokens):
        if token.kind == "word" and token.text in used:
            # The same word may be a function, a type or a date part elsewhere, which only the parser knows.
            candidate = _with_token(sql, token, quoted(resolve(Identifier(unquoted(token)), names)))
            with suppress(StatementError):
                before, after = references(parse_where(sql)), references(parse_where(candidate))
                if len(after) == n_references and _n_unquoted(after) < _n_unquoted(before):
                    sql = candidate
    stored = Check(sql).columns
    found = references(parse_where(sql))
    if _n_unquoted(found) or set(stored) != {each.name for each in found}:
        raise PredicateError(f"in CHECK ({sql}), write the column names, and only those, in double quotes")
    return sql.strip()


def _with_token(sql: str, token: Token, replacement: str) -> str:
    return sql[: token.start] + replacement + sql[token.start + len(token.text) :]


def _n_unquoted(references: Sequence[ColumnName]) -> int:
    return sum(isinstance(each, Identifier) for each in references)


class BoundCheck:
    """A CHECK constraint bound to one version of its table. A row on which it fails violates it.

    Attributes
    ----------
    is_violated : Term
        The predicate that a violating row matches or fails on, with `parameters`.
    indices : list of int
        The positions of its columns in a row.
    """

    def __init__(self, check: Check, schema: TableSchema) -> None:
        self.check, self._schema = check, schema
        binder = Binder(schema, {})
        term = binder.predicate(parse_where(check.expression))
        self.is_violated: Term = Apply("is_false", (term,), DataType.BOOL)
        self.parameters = tuple(slot.stored for slot in binder.slots)
        self.indices = list(map(schema.column_names.index, check.columns))
        positions = {column.id: index for index, column in enumerate(schema.columns)}
        self._test = compile_term(self.is_violated, positions, self.parameters)

    def verify_row(self, row: Sequence[Any]) -> None:
        """Raise `ConstraintError` if a complete row of physical values violates the constraint."""
        if outcome := self._test(row):
            raise self._error(row, outcome)

    def verify_columns(self, columns: dict[int, Column], n_rows: int) -> None:
        """Like `verify_row` for many rows. `columns` has at least those of the constraint, by id."""
        mask, error = matches(
            ColumnRows(columns, n_rows).evaluated(self.is_violated, self.parameters), n_rows
        )
        for at in (mask if error is None else mask | (error > 0)).nonzero()[0][:1].tolist():
            cells = {key: column.slice(at, at + 1).to_list()[0] for key, column in columns.items()}
            row = [cells.get(column.id) for column in self._schema.columns]
            raise self._error(row, self._test(row))

    def _error(self, row: Sequence[Any], outcome: object) -> ConstraintError:
        return unsatisfied(self._schema, self.check, [row[index] for index in self.indices], outcome)
