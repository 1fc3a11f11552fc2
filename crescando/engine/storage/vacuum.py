"""Remove the deleted values that a table's ordinary upkeep tolerates."""

from collections.abc import Iterator

from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable

QUICK_ROWS, QUICK_BYTES = 1 << 18, 64 << 20
"""Up to these sizes, a column's unused strings are removed in a few hundredths of a second."""

IGNORED_BYTES = 256
"""A smaller dictionary takes less space than its entry in a checkpoint's manifest."""

STORED_WASTE = 1 / 4
"""The unused part of a dictionary that `trim_strings` tolerates."""

REWRITTEN_ROWS = 1 << 16
"""A smaller segment is always rewritten.

Its encoding, such as the base of its offsets, may still reveal a value that was overwritten before the store
was opened, and the segment has no record of that change.
"""


def vacuum_steps(table: ScanTable) -> Iterator[None]:
    """Rewrite its changed segments and its dictionaries. Take no step while it `shares_dictionaries`."""
    key_ids = table.key_ids if table.schema.primary_key else ()
    pending = list(filter(_may_have_old_values, table.all_segments()))
    while pending:
        segment = pending.pop()
        while segment.drain_rank is None and segment in table.all_segments():
            table.compact_large(key_ids, segment)
            yield
    for column_id in list(table.dictionaries):
        yield from table.upkeep.purge(column_id)


def _may_have_old_values(segment: Segment) -> bool:
    return bool(segment.n_wasted or segment.versions) or segment.n_rows <= REWRITTEN_ROWS


def trim_strings(table: ScanTable, *, has_clients: bool) -> None:
    """Remove unused strings at once if that is quick or, without clients, if it is due.

    Otherwise a store that is only ever open for a moment would never complete a cleanup.
    """
    if table.shares_dictionaries or not table.n_changed:
        return
    for column_id, dictionary in table.dictionaries.items():
        if (
            table.n_stored + table.n_staged <= QUICK_ROWS
            and IGNORED_BYTES < dictionary.string_bytes <= QUICK_BYTES
        ):
            table.upkeep.reclaim(column_id, STORED_WASTE)
    # Growth would hash every string, which a store that adds none never needs.
    while not has_clients and table.advance_upkeep(grows=False):
        pass
