"""Recognizes the syntax that makes a query more than one read."""

from __future__ import annotations

from crescando.client.expressions.draws import is_draw
from crescando.query import analytic
from crescando.query.sequence_functions import is_sequence_call
from crescando.sql.aggregates import AGGREGATES
from crescando.sql.tree import QUERIES, Node

_ANALYTIC = {"cube", "groupingsets", "join", "lateral", "qualify", "rollup", "window", "with", *QUERIES}
_ANALYTIC |= {"relation", "routine"}


def is_analytic(node: Node) -> bool:
    """Return whether a node is syntax that one read cannot evaluate."""
    if node.key == "function":
        if node.this in AGGREGATES:
            return bool(
                node.args.get("within") or (node.args.get("distinct") and node.this in ("sum", "avg"))
            )
        return node.this in analytic.FUNCTIONS or is_draw(node) or is_sequence_call(node)
    if node.key == "distinct":
        return bool(node.args.get("on"))
    return node.key in _ANALYTIC or (node.key == "tablealias" and bool(node.columns))
