"""Describe the indexes that can serve a statement, for EXPLAIN."""

from collections.abc import Iterable, Iterator
from typing import Any

from crescando.compute.statement.row_keys import with_row_key
from crescando.engine.scan.lookups.conditions import Condition
from crescando.engine.scan.match.explain import render
from crescando.engine.storage.table import ScanTable


def index_steps(table: ScanTable, leads: Iterable[Condition], parameters: tuple[Any, ...]) -> Iterator[str]:
    """Yield a step for each of some conditions that has an index at present."""
    names = {column.id: column.name for column in with_row_key(table.schema).columns}
    for lead in leads:
        key = lead.key(parameters)
        indexes = [each.indexes[key.name] for each in table.all_segments() if key.name in each.indexes]
        if indexes:
            subject = names[key.column] if key.function is None else render(key.function, names)
            n_rows, n_bytes = sum(each.n_covered for each in indexes), sum(each.n_bytes for each in indexes)
            yield (
                f"if few rows match, look them up in the index on {table.schema.name} ({subject}): "
                f"{n_rows:,} rows, {n_bytes / 2**20:,.1f} MiB"
            )
