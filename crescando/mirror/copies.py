"""Hidden tables, in which a mirror prepares more rows than one commit can carry."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from itertools import chain

from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import begin_insertion, fill
from crescando.client.alteration.definitions import Alteration
from crescando.client.bulk.load import Load, StagedPart
from crescando.client.futures.waiting import TIMEOUT_S_MAX
from crescando.client.table import Table
from crescando.errors import ConflictError
from crescando.expressions.expression import col
from crescando.mirror.changes import Changes, KeyedChanges
from crescando.mirror.link import WHAT, Link
from crescando.mirror.writes import Convert, Writes
from crescando.schema import TableSchema
from crescando.sql.parser import parse
from crescando.sql.printer import printed
from crescando.transactions.drafts.catalog import NEW
from crescando.transactions.sender import Sender
from crescando.types import HIDDEN


class HiddenCopy:
    """The storage for a future table `schema`. It has a draft of its own, so it locks nothing.

    Any thread may load rows into `table`. It is dropped with its session, and at a restart.
    """

    def __init__(self, link: Link, schema: TableSchema) -> None:
        self._link, self.schema, self.owner = link, schema, link.new_draft()
        self.predecessor = schema.name
        """The followed table whose owner and privileges it takes over, if one has this name."""
        name = f"{HIDDEN}{link.dispatcher.nonce().hex()}${schema.name}"
        self.table = Table(link.dispatcher, name)
        keys = schema.partition_key, schema.primary_key, schema.partition
        try:
            self._stage(TableSchema(name, schema.columns, *keys, NEW, view=schema.view))
        except BaseException:
            self.discard()
            raise

    @property
    def stored(self) -> TableSchema:
        """The definition of the hidden table."""
        if (found := self._link.backend.catalog().get(self.table.name)) is None:
            raise ConflictError(f"the store has discarded the new copy of table {self.schema.name!r}; retry")
        return found

    def _stage(self, hidden: TableSchema) -> None:
        self._link.result(self._link.backend.stage(self.owner, tables=[hidden]))

    def discard(self) -> None:
        """Drop the table, unless it has been published."""
        self._link.discard(self.owner)

    def begin_load(self) -> tuple[Load, StagedPart]:
        """Begin a bulk load of whole rows, and return it with its only part."""
        dispatcher = self._link.dispatcher
        return begin_insertion(dispatcher, self.stored, None, dispatcher.timeout_s)

    def copy_rows(self) -> None:
        """Load the rows of the existing table `schema`."""
        change = SchemaChange(self._link.dispatcher, TIMEOUT_S_MAX - 1, WHAT)
        with change.pin([self.schema.name]) as pinned:
            fill(change, pinned, self.schema, Alteration(self.schema), self.stored)

    def copy_rows_outside(self, views: Sequence[TableSchema]) -> None:
        """Load the rows of the existing table of this name, except those that some views select from it.

        Raises `StatementError` before any row is loaded if storage cannot evaluate their conditions.
        """
        conditions = [f"({_condition_of(each)})" for each in views]
        where = f"({' OR '.join(conditions)}) IS NOT TRUE" if conditions else None
        change = SchemaChange(self._link.dispatcher, TIMEOUT_S_MAX - 1, WHAT)
        name, names = self.schema.name, self.schema.column_names
        with change.pin([name]) as pinned:
            pages = change.pages(pinned, name, [col(each) for each in names], where)
            if (first := next(pages, None)) is None:
                return
            load, part = self.begin_load()
            with part:
                for page in chain([first], pages):
                    part.write(dict(zip(names, page, strict=True)), change.left_s)
                receipt = part.finish(change.left_s)
            load.commit([receipt], change.left_s)

    def apply(self, changes: Changes, convert: Convert) -> None:
        """Write changes, in as many operations as they need."""
        link, stored = self._link, self.stored
        if added := changes.schema.columns[len(stored.columns) :]:
            self._stage(replace(stored, columns=stored.columns + added))
        needs_old_rows = isinstance(changes, KeyedChanges) and changes.reads_stored_rows
        with closing(Sender(link.dispatcher)) as reader:
            if needs_old_rows:
                link.wait(reader.take_snapshot())
            writes = Writes(link, reader, convert, changes, self.stored)
            for each in list(writes) if needs_old_rows and reader.snapshot is None else writes:
                link.write(each)


def _condition_of(view: TableSchema) -> str:
    """Return the WHERE clause of a view of one table, without the qualifiers of its columns."""
    parsed = parse(view.view)
    if (where := parsed.tree.args.get("where")) is None:
        return "true"
    condition = where.this.copy()
    for node in condition.walk():
        if node.key == "column":
            node.args["table"] = None
    return printed(condition)
