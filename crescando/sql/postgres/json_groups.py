"""Makes groups and set operations treat equal values as one: 2 and 2.0 in ``jsonb``, or cases of ``citext``.

The store sees only strings, so rows are grouped by the canonical form and show one of the stored spellings.
"""

from collections.abc import Sequence
from typing import Any

from crescando.sql.postgres import rows
from crescando.sql.postgres.bound_values import is_same
from crescando.sql.postgres.functions import is_aggregate
from crescando.sql.postgres.meanings import is_loose
from crescando.sql.postgres.scope import numbered, selected_from
from crescando.sql.postgres.types import INT8
from crescando.sql.postgres.values import NULL, Value, keyed
from crescando.sql.tree import QUERIES, Node, binary, connected, function, literal


def is_document(value: Value) -> bool:
    """Return whether equal values can have different strings.

    Unlike in PostgreSQL, ``json`` can be grouped. It compares as a string, as in the store's dialect.
    """
    if value.type.fields is not None:
        return rows.is_spelled_freely(value)
    return value.type.name == "jsonb" or is_loose(value.meaning)


def equality_key(value: Value) -> Node:
    """Return what a value is grouped by."""
    return value.node if value.type.name == "json" else keyed(value, is_ordered=False).node


def regrouped(node: Any, documents: Sequence[Value], others: Sequence[Node] = ()) -> Any:
    """Rewrite a part of a query whose rows are grouped by the `equality_key` of `documents`, and `others`."""
    if documents and isinstance(node, list):
        return [regrouped(each, documents, others) for each in node]
    if not documents or not isinstance(node, Node) or node.key in QUERIES:
        return node
    if any(is_same(node, each) for each in others):
        return node
    if found := _among(node, documents):  # The key is NULL in a grouping set that lacks it.
        is_present = Node("not", this=Node("is", this=equality_key(found), expression=NULL.node))
        return Node("case", ifs=[Node("if", this=is_present, true=function("min", found.node))])
    if node.key == "function" and node.this == "grouping":
        keys = [equality_key(x) if (x := _among(each, documents)) else each for each in node.expressions]
        return function("grouping", *keys)
    if node.key == "function" and is_aggregate(node.this) and not node.args.get("over"):
        return node
    return Node(
        node.key, node.start, node.value, **{x: regrouped(y, documents, others) for x, y in node.args.items()}
    )


def _among(node: Node, documents: Sequence[Value]) -> Value | None:
    return next((each for each in documents if is_same(node, each.node)), None)


def set_operation(tree: Node, outputs: Sequence[Value]) -> Node:
    """Rewrite a set operation other than UNION ALL, by numbering the equal rows of both sides."""
    *columns, side, rank, n_right = named = numbered(
        [*outputs, *(Value.of(INT8, x) for x in ("side", "n", "m"))]
    )
    left, right = (
        selected_from(query, columns, [*columns, Value(literal(n), INT8, side.name)])
        for n, query in enumerate((tree.this, tree.expression))
    )
    keys, zero = list(map(equality_key, columns)), literal(0)
    order = Node("order", expressions=[Node("ordered", this=side.node, desc=False, nulls_first=False)])
    counts = [
        Value(
            function("row_number", over=Node("window", 0, partition_by=keys, order=order)), INT8, rank.name
        ),
        Value(
            function("sum", side.node, over=Node("window", 0, partition_by=keys, order=None)),
            INT8,
            n_right.name,
        ),
    ]
    both = Node("union", this=left, expression=right, distinct=False)
    result = selected_from(selected_from(both, [*columns, side], [*columns, side, *counts]), named, columns)
    tests = [binary(rank.node, "=", literal(1))] if tree.args["distinct"] else []
    if tree.key != "union":
        is_kept = binary(rank.node, ">" if tree.key == "except" else "<=", n_right.node)
        tests += [binary(side.node, "=", zero), is_kept]
    result.args["where"] = Node("where", this=connected("and", tests))
    return result
