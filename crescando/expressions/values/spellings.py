"""Makes equal values compare as equal in the types that store their spelling, such as 1.0 and 1.00.

Engines compare stored values, so conditions, groups and sort keys use the function ``canonical``.
"""

from typing import Any

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.expressions.values import from_column, to_column
from crescando.compute.statement.shape import Apply, Column, Term
from crescando.schema import DataType
from crescando.sql.constant import Constant, to_stored


def canonical_term(term: Term) -> Term:
    """Return a term whose stored values are equal exactly if the values of `term` are."""
    is_canonical = not term.type.descriptor.canonical or (isinstance(term, Apply) and term.op == "canonical")
    return term if is_canonical else Apply("canonical", (term,), term.type)


def canonical_constant(kind: DataType, value: Constant) -> Constant:
    """Return the string that is stored as the canonical form of a value."""
    own: Any = kind.descriptor
    return None if value is None else own.format(own.canonical(to_stored(value, kind)))


def sortable_column(column: Column) -> Column:
    """Return a column whose equal values have one stored form, as decimals of one scale already are."""
    if column.type is VARDECIMAL and column.strings.heap.size:
        heap, ends = column.strings.heap, column.strings.offsets[1:]
        scales = heap[ends[ends > 0, None] - [2, 1]]
        if (scales == scales[:1]).all():
            return column
    return canonical_column(column)


def canonical_column(column: Column) -> Column:
    """Return the canonical form of each value."""
    if not column.type.descriptor.canonical:
        return column
    from crescando.compute.functions.equality import canonical_values

    return to_column(canonical_values(from_column(column)))
