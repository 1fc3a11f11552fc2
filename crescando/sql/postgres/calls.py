"""Binds function calls, with the clauses of aggregates and window functions."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from dataclasses import replace

from crescando.errors import PostgresError
from crescando.sql.postgres import functions, values
from crescando.sql.postgres.expressions import Expressions, without_text_cast
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.scope import spaced
from crescando.sql.postgres.types import DATE, FLOAT8, INT4, INT8, NAME, TEXT, TIMESTAMP, TIMESTAMPTZ, UNKNOWN
from crescando.sql.postgres.values import Value, converted, required, scalar
from crescando.sql.tree import Node

_CLOCKS = {
    "current_timestamp": Value("now()", TIMESTAMPTZ),
    "localtimestamp": values.cast("now()", TIMESTAMP),
    "current_date": Value("current_date", DATE),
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
        return replace(values.cast(f"${index + 1}", _SESSION[name]), name=name)

    def _called(self, name: str, node: Node) -> Value:
        args = node.args
        is_star = name == "count" and [each.key for each in node.expressions] == ["star"]
        nodes = list(map(without_text_cast, node.expressions)) if name in _WITH_LITERAL else node.expressions
        arguments = [Value("*", INT8)] if is_star else self.listed(nodes)
        clauses = (
            f" FILTER (WHERE {self.condition(args['filter'].this, 'FILTER')})" if "filter" in args else ""
        )
        if ("within" in args) != (name in functions.ORDERED_SETS):
            problem = "cannot have" if "within" in args else "requires"
            raise PostgresError("42809", f"{name} {problem} WITHIN GROUP")
        if "within" in args:
            return self._ordered_set(name, arguments, node, clauses)
        if over := args.get("over"):
            clauses += f" OVER {self.window(over) if over.start >= 0 else quoted_name(over.alias)}"
        distinct, order = "DISTINCT" * ("distinct" in args), self._order(args.get("order"))

        def call(function: str, converted: Sequence[Value]) -> str:
            return f"{function}({spaced(distinct, ', '.join(x.sql for x in converted), order)}){clauses}"

        value = functions.called(name, arguments[::-1] if name == "position" else arguments, call)
        if not all(each in value.sql for each in (distinct, order, clauses)):
            raise PostgresError("42809", f"{name} is not an aggregate function")
        return replace(value, name=name, is_name_weak=False, literal=None)

    def _ordered_set(self, name: str, arguments: Sequence[Value], node: Node, clauses: str) -> Value:
        if name == "mode":
            raise unsupported("mode()", "Use GROUP BY with ORDER BY count(*) DESC LIMIT 1.")
        key, *others = node.args["within"].expressions
        if others or "over" in node.args or node.args.get("order") or "distinct" in node.args:
            raise unsupported(f"{name} with several sort keys, OVER, ORDER BY or DISTINCT")
        value = scalar(self.expression(key.this))
        listed = ", ".join(x.bare or converted(x, FLOAT8).bare or converted(x, FLOAT8).sql for x in arguments)
        value = required(value, FLOAT8, name) if name == "percentile_cont" else value
        order = spaced(value.sql, "DESC" * key.args["desc"])
        return Value(f"{name}({listed}) WITHIN GROUP (ORDER BY {order}){clauses}", value.type.base, name=name)

    def sort_key(self, value: Value, ordered: Node) -> str:
        """Write a sort key with its direction and PostgreSQL's place for NULL."""
        if value.type.category == "json":
            raise unsupported("sorting of JSON values")
        nulls = "NULLS FIRST" if ordered.args["nulls_first"] else "NULLS LAST"
        # Without the clause, the scan sorts by one key instead of two.
        is_required = value.is_required and not self.scope.has_null_rows
        return spaced(value.sql, "DESC" * ordered.args["desc"], "" if is_required else nulls)

    def _order(self, node: Node | None) -> str:
        """Bind the ORDER BY of an aggregate or window."""
        if node is None:
            return ""
        keys = (
            self.sort_key(replace(scalar(self.expression(each.this)), is_required=False), each)
            for each in node.expressions
        )
        return f"ORDER BY {', '.join(keys)}"

    def window(self, node: Node) -> str:
        """Bind a window definition."""
        parts = [node.alias and quoted_name(node.alias)]
        if keys := node.args.get("partition_by"):
            parts.append(f"PARTITION BY {', '.join(scalar(x).sql for x in self.listed(keys))}")
        parts.append(self._order(node.args["order"]))
        if frame := node.args.get("frame"):
            low, high = (self._frame_bound(frame.args[end]) for end in ("low", "high"))
            exclusion = frame.args["exclude"]
            parts += f"{frame.value.upper()} BETWEEN {low} AND {high}", exclusion and f"EXCLUDE {exclusion}"
        return f"({spaced(*parts)})"

    def _frame_bound(self, node: Node) -> str:
        words: str = node.value.upper()
        if node.this is None:
            return words
        offset = self.expression(node.this)
        offset = converted(offset, INT8) if offset.type == UNKNOWN else scalar(offset)
        return f"{offset.bare or offset.sql} {words}"
