"""Binds function calls, with the clauses of aggregates and window functions."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from crescando.errors import PostgresError
from crescando.sql.postgres import functions, values
from crescando.sql.postgres.expressions import Expressions, without_text_cast
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import DATE, FLOAT8, INT4, INT8, NAME, TEXT, TIMESTAMP, TIMESTAMPTZ, UNKNOWN
from crescando.sql.postgres.values import Value, converted, required, scalar
from crescando.sql.tree import Node, function

_CLOCKS = {
    "current_timestamp": Value(function("now"), TIMESTAMPTZ),
    "localtimestamp": values.cast(function("now"), TIMESTAMP),
    "current_date": Value(function("current_date"), DATE),
}
_WITH_LITERAL = ("date_trunc", "date_part", "to_char", "timezone")
_SESSION = {
    **dict.fromkeys(("current_user", "session_user", "current_role", "user"), NAME),
    **dict.fromkeys(("current_database", "current_catalog", "current_schema"), NAME),
    **dict.fromkeys(("version", "current_setting"), TEXT),
    "pg_backend_pid": INT4,
}
"""The functions that the session evaluates before the statement runs."""


class Calls(Expressions, ABC):
    """The part of the binder for calls."""

    def call(self, node: Node) -> Value:
        """See `Expressions.call`."""
        name = node.this
        if name in _CLOCKS:
            return replace(_CLOCKS[name], name=name)
        if name in _SESSION:
            return self._of_session(name, node)
        if name == "generate_series":
            raise unsupported("generate_series outside FROM")
        if not functions.is_known(name):
            raise PostgresError("42883", f"function {name} does not exist or is not supported")
        if name not in functions.AGGREGATES or "over" in node.args:
            return self._called(name, node)
        levels = self.scope.levels()
        before = [each.n_references for each in levels]
        value = self._called(name, node)
        # An aggregate belongs to the innermost query whose columns it names.
        owner = next((x for x, n in zip(levels, before, strict=True) if x.n_references > n), self.scope)
        owner.has_aggregate = True
        self.scope.has_outer_aggregate |= owner is not self.scope
        return value

    def _of_session(self, name: str, node: Node) -> Value:
        nodes = list(map(without_text_cast, node.expressions))
        kinds = [each.key for each in nodes]
        if kinds not in ((["string"], ["string", "literal"]) if name == "current_setting" else ([],)):
            raise unsupported(f"{name} with these arguments")
        arguments = [each.value for each in nodes]
        index = self.inputs.derive(lambda _, session: session(name, arguments))
        return replace(values.cast(Node("placeholder", -1, index), _SESSION[name]), name=name)

    def _called(self, name: str, node: Node) -> Value:
        args = node.args
        is_star = name == "count" and [each.key for each in node.expressions] == ["star"]
        nodes = list(map(without_text_cast, node.expressions)) if name in _WITH_LITERAL else node.expressions
        arguments = [Value(nodes[0], INT8)] if is_star else self.listed(nodes)
        clauses: dict[str, Any] = {}
        if "filter" in args:
            clauses["filter"] = Node("where", this=self.condition(args["filter"].this, "FILTER"))
        if ("within" in args) != (name in functions.ORDERED_SETS):
            problem = "cannot have" if "within" in args else "requires"
            raise PostgresError("42809", f"{name} {problem} WITHIN GROUP")
        if "within" in args:
            return self._ordered_set(name, arguments, node, clauses)
        if over := args.get("over"):
            clauses["over"] = self.window(over) if over.start >= 0 else over
        if "distinct" in args:
            clauses["distinct"] = True
        if order := self._order(args.get("order")):
            clauses["order"] = order

        is_built = False

        def call(stored: str, converted: Sequence[Value]) -> Node:
            nonlocal is_built
            is_built = True
            return Node(
                "function", node.start, this=stored, expressions=[x.node for x in converted], **clauses
            )

        value = functions.called(name, arguments[::-1] if name == "position" else arguments, call)
        if clauses and not is_built:
            raise PostgresError("42809", f"{name} is not an aggregate function")
        return replace(value, name=name, is_name_weak=False, literal=None)

    def _ordered_set(
        self, name: str, arguments: Sequence[Value], node: Node, clauses: dict[str, Any]
    ) -> Value:
        if name == "mode":
            raise unsupported("mode()", "Use GROUP BY with ORDER BY count(*) DESC LIMIT 1.")
        key, *others = node.args["within"].expressions
        if others or "over" in node.args or node.args.get("order") or "distinct" in node.args:
            raise unsupported(f"{name} with several sort keys, OVER, ORDER BY or DISTINCT")
        value = scalar(self.expression(key.this))
        fractions = [x.bare or converted(x, FLOAT8).bare or converted(x, FLOAT8).node for x in arguments]
        value = required(value, FLOAT8, name) if name == "percentile_cont" else value
        within = Node("order", expressions=[self.sort_key(value, key, has_nulls=False)])
        return Value(function(name, *fractions, within=within, **clauses), value.type.base, name=name)

    def sort_key(self, value: Value, ordered: Node, *, has_nulls: bool = True) -> Node:
        """Return a sort key with its direction and PostgreSQL's place for NULL."""
        if value.type.category == "json":
            raise unsupported("sorting of JSON values")
        # With the store's own place for NULL, the scan sorts by one key instead of two.
        is_first = ordered.args["nulls_first"] if has_nulls else not ordered.args["desc"]
        return Node("ordered", this=value.node, desc=ordered.args["desc"], nulls_first=is_first)

    def _order(self, node: Node | None) -> Node | None:
        """Bind the ORDER BY of an aggregate or window."""
        if node is None:
            return None
        return Node(
            "order", expressions=[self.sort_key(scalar(self.expression(x.this)), x) for x in node.expressions]
        )

    def window(self, node: Node) -> Node:
        """Bind a window definition."""
        args = dict(node.args)
        if keys := args.get("partition_by"):
            args["partition_by"] = [scalar(each).node for each in self.listed(keys)]
        args["order"] = self._order(args["order"])
        if frame := args.get("frame"):
            args["frame"] = frame.copy()
            args["frame"].args.update({end: self._frame_bound(frame.args[end]) for end in ("low", "high")})
        return Node("window", node.start, **args)

    def _frame_bound(self, node: Node) -> Node:
        if node.this is None:
            return node
        offset = self.expression(node.this)
        offset = converted(offset, INT8) if offset.type == UNKNOWN else scalar(offset)
        return Node("bound", -1, node.value, this=offset.bare or offset.node)
