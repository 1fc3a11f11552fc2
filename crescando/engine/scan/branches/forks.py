"""Execute a `CopyShape` without assignments: replace the rows of a table by those of another.

The two tables then share their arrays until either writes them. A transaction fills its fork in this way, and
commits it by the same statement in the other direction.
"""

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.engine.scan.branches.matching import localised
from crescando.engine.scan.write.writer import fit_to_column
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable

RECODED_ROWS = 1 << 16


def replace_rows(table: ScanTable, source: ScanTable, main: ScanTable | None) -> None:
    """Replace the rows of a table by those of `source`. For a shadow table, `main` is its main table."""
    table.upkeep.cancel()
    table.cancel_compaction()
    # Staged rows have the codes of their table, and a shadow needs those of its main table.
    owner = table if table.staged else main or source
    for column_id in table.dictionaries.keys() & owner.dictionaries.keys():
        table.dictionaries[column_id] = owner.dictionaries[column_id]
    recoded = [key for key, each in table.dictionaries.items() if each is not source.dictionaries[key]]
    replaced = {each.numbering: each for each in table.all_segments()}
    for segments in table.segments:
        segments.clear()
    for segment in (each for each in source.all_segments() if each.n_rows):
        fork = segment.fork(table.types, _recoded(table, source, segment, recoded), recoded)
        if (earlier := replaced.get(fork.numbering)) is not None:
            fork.succeed(earlier)
        table.segments[segment.range_index].append(fork)
    table.cleanup_sizes, table.n_changed = dict(source.cleanup_sizes), source.n_changed
    table.n_searched_changes = source.n_searched_changes
    table.join_relatives(source)


def _recoded(table: ScanTable, source: ScanTable, segment: Segment, column_ids: list[int]) -> Segment:
    """Return some string columns of a segment, by their index, with the codes of `table`."""
    columns = segment.emptied({index: table.types[key] for index, key in enumerate(column_ids)})
    for start in range(0, segment.n_rows, RECODED_ROWS) if column_ids else ():
        stop = min(start + RECODED_ROWS, segment.n_rows)
        block = Block(segment, start, stop, source.types, source.dictionaries)
        for index, key in enumerate(column_ids):
            value = fit_to_column(table, key, localised(block.column(key)))
            columns.store(index, slice(start, stop), value.data.astype(PHYSICAL[value.type]), value.valid)
        columns.n_rows = stop
    return columns
