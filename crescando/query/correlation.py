"""Finds the references of a write's subqueries to the row that is being written."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from crescando.client.execution.dispatcher import Catalog
from crescando.sql.tree import SET_OPERATIONS, Node


def outer_column(
    query: Node, catalog: Catalog, labels: Collection[str], names: Collection[str]
) -> Node | None:
    """Return a column in `query` that may belong to an outer table with these labels and names, or None."""
    labels, names = {each.lower() for each in labels}, {each.lower() for each in names}
    for column in query.walk():
        if column.key != "column":
            continue
        is_candidate = column.table.lower() in labels if column.table else column.name.lower() in names
        if is_candidate and not _is_inner(column, query, catalog):
            return column
    return None


def _is_inner(column: Node, query: Node, catalog: Catalog) -> bool:
    """Return whether a query between `column` and `query` provides the column."""
    table, name = column.table.lower(), column.name.lower()
    node, is_hidden = column, False
    while node is not query:
        # Neither a derived table nor a WITH query sees the FROM items of the query that contains it.
        is_item = node.arg_key == "this" and node.parent.key in ("from", "join", "cte")
        is_hidden |= is_item and node.key == "subquery" and node.this.key != "table"
        is_hidden |= node.key == "cte"
        clause, node = node.arg_key, node.parent
        if clause in ("order", "group") and not table and name in _output_names(node, catalog):
            return True
        if node.key != "select":
            continue
        for item in () if is_hidden else _from_items(node):
            if table == (item.alias or item.name).lower() if table else name in _item_names(item, catalog):
                return True
        is_hidden = False
    return False


def _from_items(node: Node) -> Iterator[Node]:
    if node.key == "select":
        if node.args.get("from_"):
            yield from _from_items(node.args["from_"].this)
    elif node.key == "subquery" and not node.alias and node.this.key in ("table", "subquery"):
        yield from _from_items(node.this)
    else:
        yield node
    for join in node.args.get("joins") or ():
        yield from _from_items(join.this)


def _item_names(item: Node, catalog: Catalog) -> set[str]:
    """Return names that a FROM item provides; possibly not all of them."""
    alias = item.args.get("alias")
    if alias and alias.columns:
        return {each.name.lower() for each in alias.columns}
    if item.key != "table":
        return _output_names(item, catalog)
    if item.this.key != "identifier":
        return {item.alias.lower()}
    node, name = item, item.name.lower()
    while node.parent is not None:
        child, node = node, node.parent
        ctes = node.args["with_"].expressions if node.args.get("with_") and child.key != "with" else []
        if node.key == "with":
            ctes = node.expressions[: node.expressions.index(child) + bool(node.args.get("recursive"))]
        for cte in ctes:
            if cte.alias.lower() == name:
                is_itself = cte is child and not cte.args["alias"].columns
                return _output_names(cte, None) if is_itself else _item_names(cte, catalog)
    found = catalog.get(item.name) or next((x for key, x in catalog.items() if key.lower() == name), None)
    return {each.lower() for each in found.column_names} if found else set()


def _output_names(query: Node, catalog: Catalog | None) -> set[str]:
    """Return a query's output names. Those of ``*`` need a `catalog`."""
    while query.key in ("subquery", "lateral", "paren", "cte", *SET_OPERATIONS):
        query = query.this
    if query.key != "select":
        return set()
    names = {
        (each.alias or each.name).lower() for each in query.expressions if each.key in ("alias", "column")
    }
    for star in (each for each in query.expressions if each.is_star):
        for item in _from_items(query):
            if catalog and (star.key == "star" or star.table.lower() == (item.alias or item.name).lower()):
                names |= _item_names(item, catalog)
    return names
