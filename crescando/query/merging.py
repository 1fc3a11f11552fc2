"""Restates WITH queries and the subqueries of FROM as anonymous views, for the planners to merge."""

from __future__ import annotations

from dataclasses import dataclass, replace

from crescando.client.execution.dispatcher import Catalog
from crescando.errors import StatementError
from crescando.query.analytic.scope import find
from crescando.query.describe import describe
from crescando.query.expansion import NESTING_MAX, AnonymousView
from crescando.schema import ColumnDef
from crescando.sql.tree import Node, Parsed, identifier

USES_MAX = 32
"""Uses of WITH queries in one merged query, counting each path to them."""


class UnmergeableError(Exception):  # A signal, not an error.
    """The query reads a view, subquery or system table in a way that needs DuckDB."""


@dataclass(eq=False)
class _WithQuery:
    node: Node
    visible: list[list[_WithQuery]]
    """The WITH queries that it can read, by level."""
    is_used: bool = False


def with_anonymous_views(parsed: Parsed, catalog: Catalog, query: Node) -> Node:
    """Return a query without WITH, whose FROM items are tables; the `value` of one can be its view.

    Raises `UnmergeableError`, also for an invalid query, which DuckDB's path then reports.
    """
    if not any(each.key == "with" or _is_derived(each) for each in query.walk()):
        return query
    try:
        return _Rewriter(parsed, catalog).rewritten(query)
    except (StatementError, RecursionError):
        raise UnmergeableError from None


def _is_derived(node: Node) -> bool:
    return node.key == "subquery" and node.arg_key == "this" and node.parent.key in ("from", "join")


class _Rewriter:
    def __init__(self, parsed: Parsed, catalog: Catalog) -> None:
        self._parsed, self._catalog = parsed, catalog
        self._defined: list[_WithQuery] = []
        self._n_uses = 0

    def rewritten(self, query: Node) -> Node:
        tree = self._inlined(query, [])
        # Nothing else would report a mistake in an unused query.
        if not all(each.is_used for each in self._defined):
            raise UnmergeableError
        self._replace_subqueries(tree.linked(), 0)
        return tree

    def _inlined(self, node: Node, visible: list[list[_WithQuery]]) -> Node:
        """Return a copy with a subquery for each use of a WITH query."""
        new = Node(node.key, node.start, node.value, **node.args)
        new.source = node.source
        if clause := new.args.pop("with_", None):
            level: list[_WithQuery] = []
            for cte in clause.expressions:
                if clause.args["recursive"] or cte.args.get("materialized"):
                    raise UnmergeableError
                level.append(_WithQuery(cte, [level.copy(), *visible]))
            self._defined += level
            visible = [level, *visible]
        for name, value in new.args.items():
            if type(value) is Node:
                new.args[name] = self._inlined(value, visible)
            elif type(value) is list:
                new.args[name] = [self._inlined(each, visible) for each in value]
        if node.key == "table" and node.this.key == "identifier" and not node.db:
            for level in visible:
                if found := find(self._parsed, node.this, ((each.node.alias, each) for each in level)):
                    return self._use(new, found)
        return new

    def _use(self, table: Node, query: _WithQuery) -> Node:
        query.is_used, self._n_uses = True, self._n_uses + 1
        own, names = table.args.get("alias"), query.node.args["alias"].columns
        if self._n_uses > USES_MAX or (own and own.columns and names):
            raise UnmergeableError
        columns = [each.copy() for each in (own.columns if own else ()) or names]
        alias = Node("tablealias", this=own.this if own else table.this, columns=columns)
        tree = self._inlined(query.node.this, query.visible)
        return Node("subquery", table.start, this=tree, alias=alias, joins=table.args.get("joins"))

    def _replace_subqueries(self, query: Node, depth: int) -> None:
        for item in [each for each in query.walk(prune=_is_derived) if _is_derived(each)]:
            inner, alias = item.this, item.args.get("alias")
            is_simple = inner.key == "select" and inner.args.get("from_") and not item.args.get("joins")
            if not is_simple or depth == NESTING_MAX:
                raise UnmergeableError
            # The type of such a column would depend on the value.
            if any(each.key == "placeholder" for output in inner.expressions for each in output.walk()):
                raise UnmergeableError
            parsed = replace(self._parsed, tree=inner, is_explain=False)
            outputs = describe(parsed, self._catalog)
            names = [each.name for each in alias.columns] if alias else []
            names += [each.name for each in outputs[len(names) :]]
            if not len(outputs) == len(names) == len({each.lower() for each in names}):
                raise UnmergeableError
            self._replace_subqueries(inner, depth + 1)
            columns = tuple(ColumnDef(name, x.type) for name, x in zip(names, outputs, strict=True))
            label = item.alias or "\0subquery"
            item.key, item.args = "table", {"this": identifier(label)}
            item.value = AnonymousView(label, columns, "", view=label, parsed=parsed)
