"""Chooses the binder of a statement that writes."""

from crescando.client.execution.dispatcher import Catalog
from crescando.query.bind.write_binder import WriteBinder
from crescando.query.logical.writes import Write
from crescando.sql.tree import Parsed


def bind_write(parsed: Parsed, catalog: Catalog, *, expands_views: bool = True) -> Write:
    """Return the plan of a write, or raise `StatementError`; see `QueryBinder`."""
    if parsed.tree.key == "merge":
        from crescando.query.bind.merge_binder import MergeBinder

        return MergeBinder(parsed, catalog, expands_views=expands_views).statement()
    return WriteBinder(parsed, catalog, expands_views=expands_views).statement()
