"""Binds the items of FROM."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from dataclasses import replace

from crescando.errors import PostgresError
from crescando.sql.postgres.calls import Calls
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.scope import Scope, columns_of, name_list, position_of, relation_name, spaced
from crescando.sql.postgres.types import APPROXIMATE, INT4, NUMERIC
from crescando.sql.postgres.values import Value, common_type, converted, unified
from crescando.sql.tree import QUERIES, Node


class Sources(Calls, ABC):
    """The part of the binder for FROM."""

    def sources(self, first: Node, joins: Sequence[Node] = ()) -> str:
        """Bind an item and those that follow it into the current scope."""
        start = len(self.scope.columns)
        sql = self._item(first)
        for join in (*(first.args.get("joins") or ()), *joins):
            if "side" in join.args:
                sql = f"{sql} {self._join(join, start)}"
            else:
                start = len(self.scope.columns)
                sql = f"{sql}, {self.sources(join.this)}"
        return sql

    def _join(self, node: Node, first: int) -> str:
        args, scope = node.args, self.scope
        middle = len(scope.columns)
        scope.has_null_rows |= bool(args["side"])
        item = self.sources(node.this)
        item = f"({item})" if node.this.args.get("joins") else item
        sql = spaced(args["method"], args["side"], args["kind"], "JOIN", item)
        if "on" in args:
            return f"{sql} ON {self.condition(args['on'], 'JOIN/ON')}"
        left, right = scope.columns[first:middle], scope.columns[middle:]
        names = [each.name for each in args.get("using", ())]
        sql += f" USING {name_list(names)}" * bool(names)
        if args["method"]:
            names = [x.name for x in left if any(x.name == y.name for y in right)]
        merged = [_merged(name, left, right, args["side"]) for name in names]
        scope.columns[first:] = merged + [x for x in left + right if x.name not in names]
        return sql

    def _item(self, node: Node) -> str:
        inner = node.this if node.key == "lateral" else node
        if inner.key == "subquery" and not _is_query(inner):
            if "alias" in node.args:
                raise unsupported("an alias of a join", "Give the aliases to the joined tables.")
            return f"({self.sources(inner.this)})"
        if inner.key == "subquery":
            scope = self.scope
            self.scope = Scope(scope.parent, queries=scope.queries) if inner is node else scope
            sql, columns = self.query(inner.this).finished()
            self.scope, name = scope, f"subquery {len(scope.tables)}"
            sql = f"{'LATERAL ' * (inner is not node)}({sql})"
        elif inner.this.key == "function":
            name = node.alias or "generate_series"
            sql, columns = self._series(inner.this, name)
        else:
            name = relation_name(inner)
            own = self.scope.with_query(name)
            columns = (not inner.db and own) or columns_of(self.schema_of(name, position_of(inner)))
            sql = "public." * bool(inner.db and own) + quoted_name(name)
        alias = node.alias or name
        names = [each.name for each in node.args["alias"].columns] if node.alias else []
        self.scope.add(alias, renamed(columns, names))
        self.allowance += 300 * len(columns)
        if sql == quoted_name(alias) and not names:
            return sql
        return f"{sql} AS {quoted_name(alias)}{name_list(names)}"

    def _series(self, call: Node, name: str) -> tuple[str, list[Value]]:
        if call.this != "generate_series":
            raise unsupported(f"the function {call.this} in FROM", position=position_of(call))
        arguments = self.listed(call.expressions)
        if any(each.type.category == "time" for each in arguments):
            hint = "Add integers to a date: SELECT date '2024-01-01' + n FROM generate_series(0, 30) n."
            raise unsupported("generate_series of dates or timestamps", hint)
        bounds, kind = unified([*arguments, Value("", INT4)], "generate_series")
        if not kind.is_integer:
            raise unsupported(f"generate_series of {kind}")
        return f"generate_series({', '.join(x.sql for x in bounds[:-1])})", [Value("", kind, name=name)]


def _is_query(node: Node) -> bool:
    """Distinguish a query in parentheses from a join in parentheses."""
    inner = node.this
    if inner.key != "subquery":
        return inner.key in QUERIES
    return not inner.alias and "joins" not in inner.args and _is_query(inner)


def _merged(name: str, left: list[Value], right: list[Value], side: str) -> Value:
    """Return the column that USING makes of two."""
    pair = [Scope(columns=each, is_qualifying=True).column("", name, 0) for each in (left, right)]
    kind = common_type(pair, "JOIN/USING")
    if pair[0].type.base == pair[1].type.base or kind.category == "string" or kind.is_integer:
        return Value(quoted_name(name), kind, name=name)
    a, b = (converted(x, NUMERIC if kind == APPROXIMATE else kind) for x in pair)
    value = Value(f"coalesce({a.sql}, {b.sql})", kind) if side == "FULL" else b if side == "RIGHT" else a
    # The parentheses keep it from being written as the store's own merged column.
    return replace(value, sql=f"({value.sql})", type=kind, name=name, is_required=False)


def renamed(columns: Sequence[Value], names: Sequence[str]) -> list[Value]:
    """Return columns with the names of an alias."""
    if len(names) > len(columns):
        raise PostgresError("42P10", f"{len(columns)} columns are available but {len(names)} are specified")
    if not names:
        return list(columns)
    return [Value("", x.type, name=names[i] if i < len(names) else x.name) for i, x in enumerate(columns)]
