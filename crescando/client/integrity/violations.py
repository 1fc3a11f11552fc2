"""The errors that report violated constraints. Values are physical, one per column of the constraint."""

from collections.abc import Sequence
from typing import Any

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Unique
from crescando.client.integrity.keys import ComputedKey, with_nulls
from crescando.compute.expressions.python_values import python_value
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import sqlstate_of
from crescando.errors import LOCKED, ConflictError, ConstraintError
from crescando.schema import TableSchema

_KINDS = {Unique: "unique", Check: "check", ForeignKey: "foreign key"}


class PendingViolationError(ConstraintError):
    """A write violates a pending constraint, so it must wait for the outcome of the validation."""


def still_pending(table: str) -> ConflictError:
    """Return the error for such a write if it is retried, instead of waiting."""
    return ConflictError(f"{LOCKED}: {table!r}; retry when that has ended")


def _error_class(schema: TableSchema, constraint: Constraint) -> type[ConstraintError]:
    return PendingViolationError if constraint in (schema.pending or ()) else ConstraintError


def violation(
    schema: TableSchema, constraint: Constraint, values: Sequence[Any], cause: str
) -> ConstraintError:
    """Return the error for a constraint of the table `schema`."""
    kinds = [schema.column(name).type for name in constraint.columns]
    key = tuple(map(python_value, kinds, values))
    return _error_class(schema, constraint)(
        _KINDS[type(constraint)], schema.name, constraint.name, constraint.columns, key, cause
    )


def failed(
    schema: TableSchema, constraint: Constraint, values: Sequence[Any], problem: str, cause: Cause
) -> ConstraintError:
    """Return the error for a check or a referential action that cannot be evaluated on a row."""
    error = violation(schema, constraint, values, f"{problem}: {cause.message}")
    error.sqlstate = sqlstate_of(cause.message)
    return error


def unsatisfied(
    schema: TableSchema, check: Constraint, values: Sequence[Any], outcome: object
) -> ConstraintError:
    """Return the error for a row on which a check is false, or fails with the `Cause` in `outcome`."""
    if isinstance(check, ForeignKey):
        return violation(schema, check, values, "mixes NULL with other values, which MATCH FULL forbids")
    problem = f"does not satisfy {check.expression:.200}" if isinstance(check, Check) else "has no key"
    if isinstance(outcome, Cause):
        return failed(schema, check, values, problem, outcome)
    return violation(schema, check, values, problem)


def duplicate(
    schema: TableSchema, constraint: Unique, values: Sequence[Any], cause: str = "already exists"
) -> ConstraintError:
    """Return the error for values of a key that occur twice."""
    if constraint.key is not constraint:
        return violation(schema, constraint, values, cause)
    index, kinds = constraint.index, ComputedKey(constraint, schema).types
    parts = tuple(name or sql for name, sql in zip(index.key_columns, index.keys, strict=True))
    key = tuple(map(python_value, kinds, with_nulls(values)))
    return _error_class(schema, constraint)("unique", schema.name, constraint.name, parts, key, cause)


def dangling(schema: TableSchema, key: ForeignKey, values: Sequence[Any]) -> ConstraintError:
    """Return the error for a new row whose referenced row does not exist."""
    return violation(schema, key, values, f"is not present in table {key.table!r}")


def orphaned(schema: TableSchema, key: ForeignKey, values: Sequence[Any]) -> ConstraintError:
    """Return the error for a referenced row that would be deleted or changed."""
    error = violation(schema, key, values, f"still references a row of table {key.table!r}")
    error.referenced = key.table
    return error
