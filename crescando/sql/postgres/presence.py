"""Distinguishes a row whose columns are all NULL from the missing row of an outer join.

An item without a NOT NULL column gets a constant one, which only the join can turn into NULL.
"""

from crescando.sql.postgres.scope import PRESENT, Scope
from crescando.sql.tree import Node, identifier, literal, table_alias


def with_presence(node: Node, scope: Scope) -> Node:
    """Return a bound part of FROM in which each item of `Scope.marked` has the column `PRESENT`."""
    args = dict(node.args)
    joins = args.pop("joins", None)
    columns = scope.marked.get(node.alias or node.name)
    if node.key in ("from", "join") or (node.key == "subquery" and not node.alias):
        args["this"] = with_presence(node.this, scope)
        columns = None
    result = Node(node.key, node.start, node.value, **args)
    if columns is not None:
        result = _marked(result, [each.node for each in columns])
    if joins:
        result.args["joins"] = [with_presence(each, scope) for each in joins]
    return result


def _marked(item: Node, columns: list[Node]) -> Node:
    marker = Node("alias", this=literal(True), alias=identifier(PRESENT))
    query = Node("select", expressions=[*columns, marker], from_=Node("from", this=item), joins=[])
    alias = table_alias(item.alias or item.name)
    if item.key == "lateral":
        return Node("lateral", item.start, this=Node("subquery", this=query), alias=alias)
    return Node("subquery", this=query, alias=alias)
