"""The hidden tables in which a statement stages rows. They end with the statement, or with its client."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import begin_insertion
from crescando.client.bulk.load import Load
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.data.intake import TypedRows
from crescando.client.futures.waiting import result_steps, wait
from crescando.client.locks.catalog import UNLOCK_TIMEOUT_S
from crescando.client.transactions.drafts.catalog import serving_name
from crescando.compute.statement.shape import Column
from crescando.errors import CrescandoError, RowsRejectedError
from crescando.expressions.expression import col
from crescando.expressions.values.columns import null_column
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import HIDDEN

TAG = f"{HIDDEN}tag"
"""The last column of a staging table, which has no counterpart in the table that it serves."""

_NO_SEQUENCE: dict[str, Any] = {"sequence": "", "owns": (), "sequence_id": -1}


class StagingTable:
    """A hidden table without a key, which has some columns of another and is placed like it.

    Its rows become visible at `publish`.
    """

    def __init__(self, change: SchemaChange, schema: TableSchema) -> None:
        self._change, self.schema = change, schema
        self._load: tuple[Load, StagedPart] | None = None
        self.n_rows = 0

    def write(self, columns: Mapping[str, Column], tags: Column) -> None:
        """Add rows, which must not change afterwards. The columns that they lack are NULL."""
        change, definitions, n_rows = self._change, self.schema.columns, len(tags)
        if self._load is None:
            self._load = begin_insertion(change.dispatcher, self.schema, None, change.left_s)
        values = [columns[x.name] if x.name in columns else null_column(x, n_rows) for x in definitions[:-1]]
        try:
            self._load[1]._write_converted(TypedRows(n_rows, definitions, (*values, tags)), change.left_s)
        except RowsRejectedError as error:
            error.applied = "no"
            raise
        self.n_rows += n_rows

    def publish(self) -> None:
        """Make the rows written so far visible."""
        if self._load is not None:
            (load, part), self._load = self._load, None
            try:
                receipt = part.finish(self._change.left_s)
            except RowsRejectedError as error:
                error.applied = "no"
                raise
            load.commit([receipt], self._change.left_s)

    def pages(self, names: Sequence[str]) -> Iterator[dict[str, Column]]:
        """Publish the rows, and yield some of their columns."""
        self.publish()
        with self._change.pin([self.schema.name]) as pinned:
            for page in self._change.pages(pinned, self.schema.name, list(map(col, names))):
                yield dict(zip(names, page, strict=True))


class StagingArea:
    """Creates staging tables in a draft of the catalog, which `close` discards."""

    def __init__(self, change: SchemaChange) -> None:
        self._change = change
        self._owner = int.from_bytes(change.dispatcher.nonce()[:7])
        self._tables: list[StagingTable] = []
        self._is_used = False

    def create(self, table: TableSchema, names: Collection[str], tag: DataType) -> StagingTable:
        """Create a table with some columns of another, among them its partition key."""
        change, tag_id = self._change, table.columns[-1].id + 1
        columns = [
            replace(each, nullable=True, default="", identity=None, generated="", **_NO_SEQUENCE)
            for each in table.columns
            if each.name in names
        ]
        name = serving_name(f"{self._owner:x}-{len(self._tables)}", table)
        schema = TableSchema(
            name,
            (*columns, ColumnDef(TAG, tag, False, tag_id)),
            table.partition_key,
            partition=table.partition,
        )
        self._is_used = True
        catalog = change.result(change.backend.drafts.stage(self._owner, tables=[schema]))
        self._tables.append(StagingTable(change, catalog.table(name)))
        return self._tables[-1]

    def close(self) -> None:
        """Drop the tables, which also ends their loads."""
        with suppress(CrescandoError):
            if self._is_used:
                ended = self._change.backend.drafts.publish(self._owner)
                wait(result_steps(ended), UNLOCK_TIMEOUT_S, what="the removal of staged rows")
