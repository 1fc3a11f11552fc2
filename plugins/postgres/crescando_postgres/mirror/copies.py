"""Hidden tables, in which a mirror prepares more rows than one commit can carry."""

from collections.abc import Iterable, Sequence, Set
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import chain

from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import begin_insertion, fill
from crescando.client.alteration.definitions import Alteration
from crescando.client.bulk.load import Load
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.data.intake import convert_rows
from crescando.client.execution.inserts import load_requests
from crescando.client.execution.preparation import can_fork
from crescando.client.futures.waiting import TIMEOUT_S_MAX
from crescando.client.table import Table
from crescando.client.transactions.atomic.guarded import fork_write, guarded_write
from crescando.client.transactions.sender import Sender
from crescando.compute.statement.shape import Kind
from crescando.errors import ClosedError, ConflictError
from crescando.expressions.expression import col
from crescando.expressions.parser import parse_where
from crescando.schema import TableSchema
from crescando.sql.parser import parse
from crescando.sql.printer import printed
from crescando_postgres.mirror.changes import Changes, KeyedChanges
from crescando_postgres.mirror.link import WHAT, Link
from crescando_postgres.mirror.writes import Convert, Writes


@dataclass(eq=False)
class _SharedDraft:
    """The draft of some copies. `live` has those that have not been discarded."""

    link: Link
    owner: int
    live: set[HiddenCopy] = field(default_factory=set)

    def release(self, copies: Set[HiddenCopy]) -> None:
        ended, self.live = self.live & copies, self.live - copies
        if ended and not self.live:
            self.link.discard(self.owner)
        elif ended:
            catalog = self.link.backend.catalog.tables
            ids = sorted(catalog[each.table.name].id for each in ended if each.table.name in catalog)
            with suppress(ClosedError):
                self.link.backend.drafts.stage(self.owner, released=ids)


def create_copies(link: Link, schemas: Sequence[TableSchema]) -> list[HiddenCopy]:
    """Create hidden tables in one draft, since each change of the catalog takes time for all its entries.

    The commit that publishes one of them drops those that it does not publish.
    """
    draft = _SharedDraft(link, link.new_draft())
    hidden = [link.storage_for(each) for each in schemas]
    copies = [HiddenCopy(draft, schema, own.name) for schema, own in zip(schemas, hidden, strict=True)]
    draft.live = set(copies)
    try:
        if copies:
            link.result(link.backend.drafts.stage(draft.owner, tables=hidden))
    except BaseException:
        discard_copies(copies)
        raise
    return copies


def discard_copies(copies: Iterable[HiddenCopy]) -> None:
    """Begin to drop hidden tables, unless they have been published."""
    ended = set(copies)
    for draft in sorted({each.draft for each in ended}, key=lambda each: each.owner):
        draft.release(ended)


class HiddenCopy:
    """The storage for a future table `schema`, from `create_copies`. Its draft locks nothing else.

    Any thread may load rows into `table`. It is dropped with its session, and at a restart.
    """

    def __init__(self, draft: _SharedDraft, schema: TableSchema, hidden_name: str) -> None:
        self._link, self.draft, self.schema, self.owner = draft.link, draft, schema, draft.owner
        self.predecessor = schema.name
        """The followed table whose owner and privileges it takes over, if one has this name."""
        self.table = Table(draft.link.dispatcher, hidden_name)
        self.is_fork = False

    @property
    def stored(self) -> TableSchema:
        """The definition of the hidden table."""
        if (found := self._link.backend.catalog.tables.get(self.table.name)) is None:
            raise ConflictError(f"the store has discarded the new copy of table {self.schema.name!r}; retry")
        return found

    def discard(self) -> None:
        """Drop the table, unless it has been published."""
        discard_copies([self])

    def insert(self, rows: object) -> None:
        """Write a few megabytes of whole rows. Unlike a load, this does not change the configuration."""
        link, stored = self._link, self.stored
        typed, backend = convert_rows(stored, rows, nan_is_null=False), link.backend
        requests = load_requests(
            Kind.INSERT, stored, typed, (), backend.request_bytes_max, borders=backend.config.borders
        )
        with closing(Sender(link.dispatcher)) as sender:
            for each in requests:
                link.write(each, sender)

    def begin_load(self) -> tuple[Load, StagedPart]:
        """Begin a bulk load of whole rows, and return it with its only part."""
        dispatcher = self._link.dispatcher
        return begin_insertion(dispatcher, self.stored, None, dispatcher.timeout_s)

    def fork_rows(self) -> None:
        """Share the arrays of the existing table `schema`, or copy its rows if storage cannot do that."""
        link = self._link
        self.is_fork = link.wait(can_fork(link.backend, [self.schema.id]))
        if self.is_fork:
            link.write(guarded_write((), [fork_write(self.stored, self.schema.id)]))
        else:
            self.copy_rows()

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
        where = parse_where(f"({' OR '.join(conditions)}) IS NOT TRUE") if conditions else None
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
            widened = replace(stored, columns=stored.columns + added)
            link.result(link.backend.drafts.stage(self.owner, tables=[widened]))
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
