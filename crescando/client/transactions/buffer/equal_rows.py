"""Lets a write treat the equal rows of a table without a primary key differently.

No predicate in storage can select one of them. The transaction therefore numbers them, evaluates
`Request.numbered` on each, and replaces them all. Equal rows are interchangeable, so any numbering is valid.
"""

from collections import Counter
from collections.abc import Hashable, Iterable

from msgspec.structs import replace

from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.schema import DataType

OCCURRENCE = ColumnRef(-1, DataType.INT64)
"""A column that exists only in the client: the number of equal rows that precede a row."""


def occurrences(rows: Iterable[Hashable]) -> list[int]:
    """Return the `OCCURRENCE` of each row."""
    seen, numbers = Counter[Hashable](), []
    for row in rows:
        numbers.append(seen[row])
        seen[row] += 1
    return numbers


def drawn_separately(term: Term, number: Term = OCCURRENCE) -> Term:
    """Add a number to the hashes of the row from which a term derives its random values."""
    if not isinstance(term, Apply):
        return term
    if term.op == "hash_row":
        return replace(term, args=(*term.args, number))
    return replace(term, args=tuple(drawn_separately(each, number) for each in term.args))
