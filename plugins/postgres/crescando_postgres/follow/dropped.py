"""Columns that are dropped in place. The log still has their values in the rows that were written before."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, combinations

from crescando_postgres.follow.publication import Column, Table
from crescando_postgres.follow.records import Dropped, Record, layout_of

_REUSED_MAX = 4

Logged = Sequence[tuple[str, int, int]]
"""The name, type and modifier of each column of a Relation message."""


def kept_positions(logged: Logged, table: Table, record: Record) -> list[int] | None:
    """Return the positions of the logged columns that are not dropped, which are the first ones of a table.

    The log has no column numbers, so this is None unless exactly one choice of dropped columns fits.
    """
    names, sent = {each.name for each in table.columns}, {name for name, _, _ in logged}
    certain = [each for each in record.dropped if each.name in sent - names]
    reused = [each for each in record.dropped if each.name in sent & names]
    if len(reused) > _REUSED_MAX:
        return None
    choices = chain.from_iterable(combinations(reused, n) for n in range(len(reused) + 1))
    found = [x for each in choices if (x := _matched(logged, table, record, [*certain, *each])) is not None]
    return found[0] if len(found) == 1 else None


def _matched(logged: Logged, table: Table, record: Record, dropped: list[Dropped]) -> list[int] | None:
    kept = table.columns[: max(len(logged) - len(dropped), record.n_columns)]
    expected: list[Column | Dropped] = [*kept, *dropped]
    expected.sort(key=lambda each: each.number)
    if [layout_of(*each[1:]) for each in logged] != [layout_of(x.oid, x.modifier) for x in expected]:
        return None
    # The message may precede a rename. Only the name identifies an added or dropped column, however.
    stored = {each.number for each in kept[: record.n_columns]}
    if any(
        x.name != name for (name, _, _), x in zip(logged, expected, strict=True) if x.number not in stored
    ):
        return None
    return [at for at, each in enumerate(expected) if not isinstance(each, Dropped)]
