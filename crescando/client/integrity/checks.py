"""CHECK constraints: their stored form, and their evaluation on rows."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Unique, columns_in, quoted
from crescando.client.data.column_rows import ColumnRows
from crescando.client.integrity.violations import unsatisfied
from crescando.compute.expressions.evaluate import matches
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.shape import Apply, Column, Term
from crescando.errors import ConstraintError, PredicateError, SpecError, StatementError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.expression import (
    ColumnName,
    Identifier,
    references,
    resolve,
)
from crescando.expressions.parameters import NOW, placeholders
from crescando.expressions.parser import ExpressionLexer, parse_where
from crescando.expressions.plugin_calls import refuse_plugins
from crescando.schema import DataType, TableSchema
from crescando.sql.tokens import Token, unquoted


def canonical_check(sql: str, schema: TableSchema) -> str:
    """Return a CHECK expression as the catalog stores it, with exactly its column names in double quotes.

    Raises `StatementError` unless it is a predicate on the table's columns, and `SpecError` if it depends on
    anything else.
    """
    Binder(schema.with_ids(0), {}).predicate(parse_where(sql))
    return canonical_expression(sql, schema, "CHECK")


def canonical_unique(unique: Unique, schema: TableSchema) -> Unique:
    """Like `canonical_check`, for the keys and the predicate of a unique index."""
    elements = tuple(
        canonical_expression(key, schema, "the index key", "42P17") + element.removeprefix(key)
        for key, element in zip(unique.index.keys, unique.elements, strict=True)
    )
    where = unique.where and canonical_check(
        canonical_expression(unique.where, schema, "WHERE", "42P17"), schema
    )
    return replace(unique, columns=columns_in(*elements, where), elements=elements, where=where)


def canonical_expression(sql: str, schema: TableSchema, clause: str, sqlstate: str | None = None) -> str:
    """Like `canonical_check`, for an expression of any type. `sqlstate` is that of the `SpecError`."""
    expression, names = parse_where(sql), schema.column_names
    refuse_plugins(expression, f"{clause} ({sql})")
    binder = Binder(schema.with_ids(0), {})
    binder.projection(expression)
    if placeholders([expression]) or any(slot.source is NOW for slot in binder.slots):
        raise SpecError(
            f"{clause} ({sql}) cannot use a random value, a parameter or the current time; "
            "use only the row's values",
            sqlstate=sqlstate,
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
        raise PredicateError(f"in {clause} ({sql}), write the column names, and only those, in double quotes")
    return sql.strip()


def _with_token(sql: str, token: Token, replacement: str) -> str:
    return sql[: token.start] + replacement + sql[token.start + len(token.text) :]


def _n_unquoted(references: Sequence[ColumnName]) -> int:
    return sum(isinstance(each, Identifier) for each in references)


def row_condition(constraint: Constraint) -> str:
    """Return the SQL of what a constraint requires of each row by itself, if anything."""
    if isinstance(constraint, Check):
        return constraint.expression
    if isinstance(constraint, ForeignKey):
        first, *others = (f"({quoted(name)} IS NULL)" for name in constraint.columns)
        return " AND ".join(f"{first} = {each}" for each in others) if constraint.is_match_full else ""
    if constraint.is_on_columns:
        return ""
    # This is true unless a part of the key fails.
    computes = " AND ".join(f"(({each}) IS NULL) IS NOT NULL" for each in constraint.index.keys)
    return f"CASE WHEN {constraint.where} THEN {computes} ELSE TRUE END" if constraint.where else computes


class BoundCheck:
    """A `row_condition` bound to one version of its table. A row on which it fails violates it.

    Attributes
    ----------
    is_violated : Term
        The predicate that a violating row matches or fails on, with `parameters`.
    indices : list of int
        The positions of its columns in a row.
    """

    def __init__(self, check: Constraint, schema: TableSchema) -> None:
        self.check, self._schema = check, schema
        binder = Binder(schema, {})
        term = binder.predicate(parse_where(row_condition(check)))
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
