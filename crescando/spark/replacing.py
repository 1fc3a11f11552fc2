"""Overwrite only the rows that match a predicate.

A load cannot delete by predicate, so tasks return their rows for a transaction on the driver.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from crescando.client.bulk.tickets import LoadTicket
from crescando.errors import SpecError
from crescando.spark.connections import connected
from crescando.spark.options import WriteOptions
from crescando.spark.types import resolve

if TYPE_CHECKING:
    from crescando.session.interactive import SerializableTransaction


def encode_rows(ticket: LoadTicket, batches: Iterable[Any]) -> bytes:
    """Return a task's pyarrow record batches as an Arrow stream with the table's column names."""
    import pyarrow as pa

    if not (listed := list(batches)):
        return b""
    rows, sink = pa.Table.from_batches(listed), pa.BufferOutputStream()
    rows = rows.rename_columns([resolve(name, ticket.columns, ticket.table) for name in rows.column_names])
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_table(rows)
    return bytes(sink.getvalue())


def replace_rows(options: WriteOptions, where: str, encoded: Sequence[bytes]) -> None:
    """Atomically replace the rows that match `where` with the results of `encode_rows`."""
    import pyarrow as pa

    parts = [pa.ipc.open_stream(each).read_all() for each in encoded if each]

    def replace(transaction: SerializableTransaction) -> None:
        table = transaction.table(options.table)
        table.delete(where).result()
        if parts:
            table.insert(pa.concat_tables(parts)).result()
        # The next overwrite would not replace such rows.
        if n_outside := sum(map(len, parts)) - table.count(where):
            raise SpecError(
                f"nothing was written to table {options.table!r}, because {n_outside:,} of the new rows "
                f"do not match the overwritten predicate {where!r}: filter them out, or append them"
            )

    with connected(options.target, options.timeout_s) as store:
        store.run_transaction(replace, timeout_s=options.timeout_s)
