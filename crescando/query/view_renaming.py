"""Rewrites a view's query for a table or view that gets a new name, or new names for its columns.

The query is edited in place, so that it keeps its layout and its meaning in the store's grammar. The compiler
generates all names, so an edit is correct if the query compiles to the same program as before.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import ViewSource
from crescando.catalog.originals import after_rename
from crescando.client.execution.dispatcher import Catalog
from crescando.compute.expressions.case import lower
from crescando.errors import RefusedError, StatementError
from crescando.query.bind.binder import QueryBinder, bind
from crescando.query.bind.expansion import ViewCatalog, opened, visible_names
from crescando.query.bind.translate import output_name
from crescando.query.bind.view_functions import ViewFunctionError
from crescando.query.execute.analytic.compiler import CompiledQuery, QueryCompiler
from crescando.query.logical.plan import Field
from crescando.query.typer import TypedColumn, Typing
from crescando.schema import TableSchema
from crescando.sql.lexer import Scanner
from crescando.sql.parser import SCHEMAS, parse, quote_name
from crescando.sql.tree import Node, start_of

_Edit = tuple[int, int, str]
"""The start and end of a part of the query, and its replacement."""

_JOINED = re.compile(r'[\w"]{2}')


def compiled(view: TableSchema, catalog: Catalog) -> CompiledQuery:
    """Compile a view's own query, in which other views count as tables."""
    with opened(view, catalog) as (parsed, visible):
        return QueryCompiler({}).program(bind(parsed, visible, expands_views=False))


def typed_columns(view: TableSchema, catalog: Catalog) -> Sequence[TypedColumn]:
    """Like `compiled`, for only the types of its columns."""
    with opened(view, catalog) as (parsed, visible):
        return Typing({}).statement(bind(parsed, visible, expands_views=False))


def with_source_renamed(
    view: TableSchema, catalog: Catalog, old: TableSchema, new: TableSchema
) -> TableSchema:
    """Return a view that reads `new` as it has read `old`. The two must differ only in names.

    Raises `RefusedError` if no rewritten query has the same meaning.
    """
    before = {**catalog, old.name: old}
    after = {name: each for name, each in catalog.items() if name != old.name} | {new.name: new}
    try:
        expected = _meaning(view, before)
        rewriter = _Rewriter(view, before, old, new)
    except ViewFunctionError as error:
        raise _refusal(old, str(error)) from None
    except StatementError as error:
        raise _refusal(old, f"view {view.name!r} is invalid ({error}); drop that view first") from None
    for candidate in rewriter.candidates():
        with suppress(StatementError):
            if _meaning(candidate, after) == expected:
                names = dict(zip(old.column_names, new.column_names, strict=True))
                return replace(candidate, originals=after_rename(view.originals, old.name, new.name, names))
    raise _refusal(old, f"view {view.name!r} would change its meaning; drop that view first")


def _meaning(view: TableSchema, catalog: Catalog) -> object:
    program = compiled(view, catalog)
    return program.sql, [each.schema.id for each in program.extracts]


def _refusal(source: TableSchema, reason: str) -> RefusedError:
    return RefusedError(
        f"{source.name!r} and its columns cannot be renamed, because {reason}", sqlstate="2BP01"
    )


class _Column(NamedTuple):
    label: str
    name: str
    is_own: bool
    """Whether it has its name from the table that changes."""


class _Rewriter:
    """Proposes new definitions of one view."""

    def __init__(self, view: TableSchema, catalog: Catalog, old: TableSchema, new: TableSchema) -> None:
        self._view, self._old, self._new = view, old, new
        self._catalog, parsed = ViewCatalog(view, catalog), parse(view.view)
        self._nodes = list(parsed.tree.walk())
        self._ends = {each.start: each.start + len(each.text) for each in Scanner(view.view).tokens}
        self._names = dict(zip(old.column_names, new.column_names, strict=True))
        binder = QueryBinder(parsed, self._catalog, expands_views=False)
        binder.plan(parsed.tree)
        self._tables = {node: table.schema for node, table in binder.tables.items()}
        own = {x for y in binder.tables.values() if y.schema is old for x in y.fields[y.n_aliases :]}
        self._columns = {
            each.node: _Column(field.label, field.name, field in own)
            for each in binder.uses
            if isinstance(field := each.target, Field) and field.label is not None and not each.node.is_star
        }

    def candidates(self) -> Iterator[TableSchema]:
        """Yield definitions, the most readable first."""
        # In a join, a bare name could be ambiguous to a new CREATE VIEW, which also sees unused columns.
        is_alone = sum(each.key in ("from", "join") for each in self._nodes) == 1
        for qualifies in (not is_alone, is_alone):
            edits = list(self._column_edits(qualifies=qualifies))
            yield self._edited([*self._table_edits(keeps_label=qualifies and bool(edits)), *edits])
        # Names that pass through *, USING or NATURAL need aliases in FROM, which are positional.
        names, visible = self._old.column_names, visible_names(self._old, self._catalog)
        last = max((names.index(each) for each in visible if self._names[each] != each), default=-1)
        yield self._edited(self._table_edits(names[: last + 1]), names[: last + 1])

    def _column_edits(self, *, qualifies: bool) -> Iterator[_Edit]:
        """Rename the references to columns; `qualifies` those that a new name could make ambiguous."""
        taken = {lower(new) for old, new in self._names.items() if old != new}
        for node in self._nodes:
            if found := self._columns.get(node):
                name = self._names[found.name] if found.is_own else found.name
                is_qualified = qualifies and found.label and not node.table and lower(name) in taken
                if is_qualified or name != found.name:
                    prefix = f"{quote_name(found.label)}." if is_qualified else ""
                    yield self._replaced(node.this, prefix + quote_name(name))

    def _table_edits(self, columns: tuple[str, ...] = (), *, keeps_label: bool = False) -> Iterator[_Edit]:
        old, new, label = self._old.name, self._new.name, self._old.local_name
        labels = {lower(each) for each in (label, new, new.rpartition(".")[2])}
        own = {node.this for node, table in self._tables.items() if table is self._old}
        others = {lower(each.name) for each in self._nodes if each.key == "identifier" and each not in own}
        ctes = {lower(each.alias) for each in self._nodes if each.key == "cte"}
        for node, table in self._tables.items():
            name = new if table is self._old else table.name
            if old != new and lower(name) == lower(new) and (table is self._old or node.name != name):
                schema = "public." if lower(name) in ctes or node.db.lower() in SCHEMAS else ""
                start = (node.args.get("db") or node.this).start
                yield start, self._ends[node.this.start], schema + quote_name(name)
            if table is not self._old:
                continue
            alias = node.args.get("alias")
            listed = ", ".join(map(quote_name, columns[len(alias.columns) if alias else 0 :]))
            if alias and alias.columns:
                yield self._appended(alias.columns[-1], listed and f", {listed}")
            elif alias:
                yield self._appended(alias.this, listed and f" ({listed})")
            elif listed or (old != new and (keeps_label or others & labels)):
                yield self._appended(node.this, f" AS {quote_name(label)}" + (listed and f" ({listed})"))

    def _replaced(self, identifier: Node, string: str) -> _Edit:
        return identifier.start, self._ends[identifier.start], string

    def _appended(self, identifier: Node, string: str) -> _Edit:
        return self._ends[identifier.start], self._ends[identifier.start], string

    def _edited(self, changes: Iterable[_Edit], aliased: tuple[str, ...] = ()) -> TableSchema:
        edits = {each for each in changes if each[2]}
        query = self._view.view
        for start, end, string in sorted([*edits, *self._output_aliases(edits)], reverse=True):
            query = _joined(_joined(query[:start], string), query[end:])
        sources = (
            self._source({*each.columns, *aliased}) if each.table == self._old.name else each
            for each in self._view.view_sources
        )
        return replace(self._view, view=query, view_sources=tuple(sources))

    def _source(self, used: set[str]) -> ViewSource:
        columns = [
            new for old, new in zip(self._old.columns, self._new.columns, strict=True) if old.name in used
        ]
        return ViewSource(
            self._new.name, tuple(x.name for x in columns), tuple(x.type.value for x in columns)
        )

    def _output_aliases(self, edits: set[_Edit]) -> set[_Edit]:
        """Keep the names of the edited outputs, which come from how they are written."""
        found = set()
        for item in (item for each in self._nodes if each.key == "select" for item in each.expressions):
            if item.key == "alias" or item.is_star:
                continue
            last = max(each.start for each in item.walk())
            start = self._view.view.find(item.source, max(0, last + 1 - len(item.source)))
            end = start + len(item.source)
            if 0 <= start <= start_of(item) and any(start <= each[0] < end for each in edits):
                column = self._columns.get(item)
                found.add((end, end, f" AS {quote_name(column.name if column else output_name(item))}"))
        return found


def _joined(left: str, right: str) -> str:
    """Concatenate parts of a query without merging two tokens."""
    return left + " " * bool(_JOINED.match(left[-1:] + right[:1])) + right
