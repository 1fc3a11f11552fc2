"""Identify the columns of logged rows, which can be older than the catalog's definition of their table.

The log has no column numbers, and between two readings of the catalog a name can pass to any other column.
The columns are therefore identified by their count and order. Names and types only confirm the result.
"""

from collections.abc import Sequence

from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.schema.records import Record, layout_of

Logged = Sequence[tuple[str, int, int]]
"""The name, type and modifier of each column of a Relation message."""


def logged_numbers(logged: Logged, table: Table, record: Record) -> list[int] | None:
    """Return the numbers of the logged columns, or None unless exactly one choice fits."""
    stored, present = record.numbers_in(table), {each.number: each for each in table.columns}
    if (numbers := _counted(len(logged), table, record)) is None:
        return None
    layouts = {x.number: layout_of(x.oid, x.modifier) for x in record.dropped}
    layouts |= {number: (x.oid, x.modifier) for number, x in zip(stored, record.layouts, strict=False)}
    layouts |= {x.number: layout_of(x.oid, x.modifier) for x in table.columns}
    for number, (name, oid, modifier) in zip(numbers, logged, strict=True):
        if layouts.get(number) != layout_of(oid, modifier):
            return None
        # An added column would get its later name too early.
        if number in present and number not in stored and present[number].name != name:
            return None
    return numbers


def _counted(n_logged: int, table: Table, record: Record) -> list[int] | None:
    stored, present = record.numbers_in(table), {each.number for each in table.columns}
    kept = [each for each in stored if each in present]
    dropped = [*(each.number for each in record.dropped), *(each for each in stored if each not in present)]
    # Those that the table lacks have come and gone unseen, or are not published.
    new = range(record.n_attributes + 1, table.n_attributes + 1)
    n_others = n_logged - len(kept)
    if n_others == 0:
        return kept
    if n_others == len(dropped) + len(new):
        return sorted([*kept, *dropped, *new]) if present.issuperset(new) else None
    if not dropped and 0 < n_others < len(new) and present.issuperset(new[:n_others]):
        return [*kept, *new[:n_others]]
    return None
