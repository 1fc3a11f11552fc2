"""Opens a view for the binder: parses its query and bounds the nesting.

A view's query is resolved in a `ViewCatalog`, which holds only the tables and columns that it used when it
was created. Tables and columns that were added since cannot change its meaning.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Catalog
from crescando.common.lazy import lazy_import
from crescando.query.logical.errors import NESTING_MAX, ViewError, naming_errors
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.parser import parse
from crescando.sql.tree import Parsed

if TYPE_CHECKING:
    from crescando.query.bind.view_functions import require_signatures
    from crescando.sql.reader_zone import with_zone
else:
    lazy_import(globals(), "crescando.query.bind.view_functions", "require_signatures")
    lazy_import(globals(), "crescando.sql.reader_zone", "with_zone")

EXPANSIONS_MAX = 256
"""Uses of views within one view, including itself and counting each path to a view."""

EXPANDED_LENGTH_MAX = 1 << 18
"""Characters in the queries of all those uses."""

_parse = lru_cache(maxsize=EXPANSIONS_MAX)(parse)


class ViewCatalog(dict[str, TableSchema]):
    """The tables that one use of a view can see, given the catalog in which the view was found.

    Raises `ViewError` if the view contains itself or exceeds a limit.
    """

    def __init__(self, view: TableSchema, outer: Catalog) -> None:
        self.root: Catalog = outer.root if isinstance(outer, ViewCatalog) else outer
        self._path: tuple[str, ...] = (*(outer._path if isinstance(outer, ViewCatalog) else ()), view.name)
        self._lengths: list[int] = outer._lengths if isinstance(outer, ViewCatalog) else []
        self._lengths.append(len(view.view))
        subject, fix = f"view {self._path[0]!r}", "simplify it, or store a part with CREATE TABLE AS"
        if view.name in self._path[:-1]:
            raise ViewError(
                f"view {view.name!r} cannot use itself: {' -> '.join(self._path)}", sqlstate="42P17"
            )
        if len(self._path) > NESTING_MAX:
            raise ViewError(
                f"{subject} nests more than {NESTING_MAX} levels of views; {fix}", sqlstate="54001"
            )
        if len(self._lengths) > EXPANSIONS_MAX or sum(self._lengths) > EXPANDED_LENGTH_MAX:
            limits = f"{EXPANSIONS_MAX} uses of views or {EXPANDED_LENGTH_MAX:,} characters"
            raise ViewError(f"{subject} expands to more than {limits}; {fix}", sqlstate="54001")
        self.columns = {source.table: source.columns for source in view.view_sources}
        for name in self.columns:
            if name not in self.root:
                hint = "create it, or pin it with the view"
                raise ViewError(
                    f"view {view.name!r} uses table {name!r}, which is missing; {hint}", sqlstate="42P01"
                )
            self[name] = self.root[name]


def visible_names(schema: TableSchema, catalog: Catalog) -> tuple[str, ...]:
    """Return the columns of a table that a query resolved in `catalog` can name."""
    if not isinstance(catalog, ViewCatalog) or catalog.get(schema.name) is not schema:
        return schema.column_names
    names = schema.column_names
    # A query that uses no column, such as count(*), still needs one to read.
    return tuple(name for name in catalog.columns[schema.name] if name in names) or names[:1]


@contextmanager
def opened(view: TableSchema, catalog: Catalog) -> Iterator[tuple[Parsed, Catalog]]:
    """Yield a view's query, whose tree is shared and must not be changed, and the catalog for its names.

    A `StatementError` in the block becomes one that names the view.
    """
    from crescando.sql.bytea_output import with_session_output
    from crescando.sql.reader_values import with_reader_values

    inner = ViewCatalog(view, catalog)
    with naming_errors(view):
        require_signatures(view)
        query = with_session_output(with_zone(view.view, CLOCK.get().zone))
        yield _parse(with_reader_values(query, inner.root)), inner
