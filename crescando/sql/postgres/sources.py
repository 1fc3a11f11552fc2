"""Binds the items of FROM."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from dataclasses import replace

from crescando.errors import PostgresError
from crescando.sql.postgres.calls import Calls
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import Scope, columns_of, position_of, relation_name
from crescando.sql.postgres.types import APPROXIMATE, INT4, NUMERIC
from crescando.sql.postgres.values import Value, common_type, converted, unified
from crescando.sql.tree import Node, column, function, identifier, table_alias


class Sources(Calls, ABC):
    """The part of the binder for FROM."""

    def sources(self, first: Node, joins: Sequence[Node] = ()) -> tuple[Node, list[Node]]:
        """Bind an item and the joins that follow it into the current scope."""
        start = len(self.scope.columns)
        item, bound = self._item(first), []
        for join in (*(first.args.get("joins") or ()), *joins):
            if "side" in join.args:
                bound.append(self._join(join, start))
            else:
                start = len(self.scope.columns)
                other, further = self.sources(join.this)
                bound += Node("join", this=other), *further
        return item, bound

    def joined(self, first: Node) -> Node:
        """Bind an item whose joins are among its own arguments."""
        item, joins = self.sources(first)
        return Node(item.key, item.start, **item.args, joins=joins) if joins else item

    def _join(self, node: Node, first: int) -> Node:
        args, scope = node.args, self.scope
        middle = len(scope.columns)
        scope.has_null_rows |= bool(args["side"])
        item = self.joined(node.this)
        join = Node("join", node.start, **args)
        join.args["this"] = Node("subquery", this=item) if "joins" in item.args else item
        if "on" in args:
            join.args["on"] = self.condition(args["on"], "JOIN/ON")
            return join
        left, right = scope.columns[first:middle], scope.columns[middle:]
        names = [each.name for each in args.get("using", ())]
        if args["method"]:
            names = [x.name for x in left if any(x.name == y.name for y in right)]
        merged = [_merged(name, left, right, args["side"]) for name in names]
        scope.columns[first:] = merged + [x for x in left + right if x.name not in names]
        return join

    def _item(self, node: Node) -> Node:
        inner = node.this if node.key == "lateral" else node
        if inner.key == "subquery" and not inner.holds_query:
            if "alias" in node.args:
                raise unsupported("an alias of a join", "Give the aliases to the joined tables.")
            return Node("subquery", this=self.joined(inner.this))
        if inner.key == "subquery":
            scope = self.scope
            self.scope = Scope(scope.parent, queries=scope.queries) if inner is node else scope
            tree, columns = self.query(inner.this).finished()
            self.scope, name, item = scope, f"subquery {len(scope.tables)}", Node("subquery", this=tree)
            item = item if inner is node else Node("lateral", node.start, this=item)
        elif inner.this.key == "function":
            name = node.alias or "generate_series"
            item, columns = self._series(inner.this, name)
        else:
            name = relation_name(inner)
            own = self.scope.with_query(name)
            columns = (not inner.db and own) or columns_of(self.schema_of(name, position_of(inner)))
            item = Node("table", this=inner.this, db=identifier("public") if inner.db and own else None)
        alias = node.alias or name
        names = [each.name for each in node.args["alias"].columns] if node.alias else []
        self.scope.add(alias, renamed(columns, names))
        self.size += len(columns)
        if names or item.this.key != "identifier" or alias != name:
            item.args["alias"] = table_alias(alias, names)
        return item

    def _series(self, call: Node, name: str) -> tuple[Node, list[Value]]:
        if call.this != "generate_series":
            raise unsupported(f"the function {call.this} in FROM", position=position_of(call))
        arguments = self.listed(call.expressions)
        if any(each.type.category == "time" for each in arguments):
            hint = "Add integers to a date: SELECT date '2024-01-01' + n FROM generate_series(0, 30) n."
            raise unsupported("generate_series of dates or timestamps", hint)
        bounds, kind = unified([*arguments, Value.of(INT4)], "generate_series")
        if not kind.is_integer:
            raise unsupported(f"generate_series of {kind}")
        return Node("table", call.start, this=function("generate_series", *(x.node for x in bounds[:-1]))), [
            Value.of(kind, name)
        ]


def _merged(name: str, left: list[Value], right: list[Value], side: str) -> Value:
    """Return the column that USING makes of two."""
    pair = [Scope(columns=each, is_qualifying=True).column("", name, 0) for each in (left, right)]
    kind = common_type(pair, "JOIN/USING")
    if pair[0].type.base == pair[1].type.base or kind.category == "string" or kind.is_integer:
        return Value(column("", name), kind, name=name)
    a, b = (converted(x, NUMERIC if kind == APPROXIMATE else kind) for x in pair)
    value = (
        Value(function("coalesce", a.node, b.node), kind) if side == "FULL" else b if side == "RIGHT" else a
    )
    # The parentheses keep it from being taken for the store's own merged column.
    return replace(value, node=Node("paren", this=value.node), type=kind, name=name, is_required=False)


def renamed(columns: Sequence[Value], names: Sequence[str]) -> list[Value]:
    """Return columns with the names of an alias."""
    if len(names) > len(columns):
        raise PostgresError("42P10", f"{len(columns)} columns are available but {len(names)} are specified")
    if not names:
        return list(columns)
    return [Value.of(x.type, names[i] if i < len(names) else x.name) for i, x in enumerate(columns)]
