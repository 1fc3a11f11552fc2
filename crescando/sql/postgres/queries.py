"""Binds queries."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from crescando.errors import PostgresError
from crescando.sql.postgres.literals import number_type, quoted_name
from crescando.sql.postgres.recursion import in_dependency_order, recursive_union
from crescando.sql.postgres.scope import (
    Query,
    Scope,
    Stars,
    check_qualifiers,
    name_list,
    numbered,
    position_of,
    select_list,
    selected_from,
    spaced,
)
from crescando.sql.postgres.sources import Sources, renamed
from crescando.sql.postgres.types import INT8, RECORD, UNKNOWN
from crescando.sql.postgres.values import (
    Value,
    cast,
    common_type,
    range_checked,
    required,
    scalar,
    unified,
    widened,
)
from crescando.sql.tree import Node

UNNAMED = "?column?"

_SET_OPERATIONS = ("union", "intersect", "except")
_GROUPING_SETS = {"rollup": "ROLLUP", "cube": "CUBE", "groupingsets": "GROUPING SETS"}


class Queries(Sources):
    """The part of the binder for queries."""

    _recursion: tuple[Node, Scope, str, list[str]] | None = None
    """The UNION of a recursive WITH query whose first term is yet to define its columns."""

    def query(self, node: Node) -> Query:
        """See `Expressions.query`."""
        outer = self.scope
        level = self.scope = Scope(outer)
        prefix = self.with_clause(node)
        body = self._body(node)
        self.scope = body.scope or level
        suffix = spaced(self._sort_clause(node.args.get("order"), body), self._limits(node))
        self.scope = outer
        return replace(
            body,
            outputs=[replace(each, is_required=False) for each in body.outputs],
            write=lambda outputs: spaced(prefix, body.write(outputs), suffix),
        )

    def with_clause(self, node: Node) -> str:
        """Bind the WITH clause of a statement into the current scope."""
        if not (clause := node.args.get("with_")):
            return ""
        ctes, is_recursive, parts = clause.expressions, clause.args["recursive"], []
        names = [each.alias for each in ctes]
        if len(set(names)) < len(names):
            twice = next(each for each in names if names.count(each) > 1)
            raise PostgresError("42712", f'WITH query name "{twice}" specified more than once')
        for cte in in_dependency_order(ctes) if is_recursive else ctes:
            columns, outer = [each.name for each in cte.args["alias"].columns], self._recursion
            if is_recursive and (union := recursive_union(cte)):
                self._recursion = union, self.scope, cte.alias, columns
            sql, outputs = self.query(cte.this).finished()
            self.scope.queries[cte.alias], self._recursion = renamed(outputs, columns), outer
            self.scope.recursive = ""
            parts.append(f"{quoted_name(cte.alias)}{name_list(columns)} AS ({sql})")
        return f"WITH {'RECURSIVE ' * is_recursive}{', '.join(parts)}"

    def _body(self, node: Node) -> Query:
        """Bind a query without its WITH, ORDER BY and LIMIT."""
        operations = []
        while node.key in _SET_OPERATIONS:  # A long chain must not exhaust the stack.
            operations.append(node)
            node = node.this
        body = self._operand(node)
        for each in reversed(operations):
            if self._recursion and self._recursion[0] is each:
                _, scope, name, columns = self._recursion
                scope.recursive = name
                scope.queries[name] = renamed(list(map(scalar, body.outputs)), columns)
            right = self._operand(each.expression)
            body = _combined(body, spaced(each.key.upper(), "" if each.args["distinct"] else "ALL"), right)
        return body

    def _operand(self, node: Node) -> Query:
        if node.key == "subquery":
            inner = self.query(node.this)
            return replace(inner, write=lambda outputs: f"({inner.write(outputs)})")
        outer = self.scope
        self.scope = Scope(outer)
        query = self._values(node) if node.key == "values" else self._select(node)
        self.scope = outer
        return query

    def _values(self, node: Node) -> Query:
        rows = [self.listed(row.expressions) for row in node.expressions]
        if len(set(map(len, rows))) > 1:
            raise PostgresError("42601", "VALUES lists must all be the same length")
        columns = [unified(column, "VALUES") for column in zip(*rows, strict=True)]
        written = (
            ", ".join(range_checked(x).sql for x in row) for row in zip(*(x for x, _ in columns), strict=True)
        )
        outputs = [Value("", kind, name=f"column{n}") for n, (_, kind) in enumerate(columns, 1)]
        return _opaque(f"VALUES ({'), ('.join(written)})", outputs)

    def _select(self, node: Node) -> Query:
        args = node.args
        source = (
            f"FROM {self.sources(args['from_'].this, args.get('joins') or ())}" if "from_" in args else ""
        )
        outputs, stars = self.outputs(node.expressions)
        query = Query(outputs, lambda final: spaced("SELECT", head, select_list(final, stars), rest))
        query.scope, head = self.scope, ""
        if (distinct := args.get("distinct")) and (on := distinct.args["on"]):
            head = f"DISTINCT ON ({', '.join(self._sort_value(x, query).sql for x in on.expressions)})"
        elif distinct:
            head, query.is_distinct, query.keys = "DISTINCT", True, set(range(len(outputs)))
        where, group = self.clause(args.get("where")), ""
        if "group" in args:
            query.is_grouped = True
            group = f"GROUP BY {', '.join(self._group_key(x, query) for x in args['group'].expressions)}"
        windows = ", ".join(f"{quoted_name(x.name)} AS {self.window(x)}" for x in args.get("windows") or ())
        rest = spaced(source, where, group, self.clause(args.get("having")), windows and f"WINDOW {windows}")
        if self.scope.is_recursive_term and self.scope.has_aggregate:
            message = "aggregate functions are not allowed in a recursive query's recursive term"
            raise PostgresError("42P19", message, position=position_of(node))
        return query

    def clause(self, node: Node | None) -> str:
        """Bind a WHERE or HAVING clause."""
        return f"{node.key.upper()} {self.condition(node.this, node.key.upper())}" if node else ""

    def outputs(self, nodes: Sequence[Node]) -> tuple[list[Value], Stars]:
        """Bind a select list."""
        outputs: list[Value] = []
        stars = []
        for node in nodes:
            if not node.is_star:
                value = self.expression(node.unalias())
                name = node.alias if node.key == "alias" else value.name
                outputs.append(replace(value, name=name or UNNAMED))
                continue
            check_qualifiers(node)
            alias, position = node.table, position_of(node)
            columns = self.scope.owner(alias, position).tables[alias] if alias else self.scope.columns
            if not columns:
                raise PostgresError(
                    "42601", "SELECT * with no tables specified is not valid", position=position
                )
            stars.append((len(outputs), f"{quoted_name(alias)}.*" if alias else "*", columns))
            outputs += columns
        return outputs, stars

    def _group_key(self, node: Node, query: Query) -> str:
        node = node.unnest()
        if node.key in _GROUPING_SETS or node.key == "tuple":
            self.scope.has_null_rows |= node.key != "tuple"
            keys = ", ".join(self._group_key(each, query) for each in node.expressions)
            return spaced(_GROUPING_SETS.get(node.key, ""), f"({keys})")
        is_input = node.key == "column" and any(each.name == node.name for each in self.scope.columns)
        if not is_input and (position := self._output_position(node, query, "GROUP BY")):
            return str(position)
        value = self.expression(node)
        return (
            f"({', '.join(x.sql for x in value.items)})" if value.type == RECORD else _key(scalar(value)).sql
        )

    def _output_position(self, node: Node, query: Query, clause: str) -> int:
        """Return the position of the output that a number or a bare name stands for, or else 0."""
        node, outputs = node.unnest(), query.outputs
        is_negative = node.key == "neg" and node.this.key == "number"
        constant = node.this if is_negative else node
        if constant.key == "number" and number_type(constant.value) == "int4":
            if not 1 <= (found := int(constant.value) * (-1 if is_negative else 1)) <= len(outputs):
                message = f"{clause} position {found} is not in select list"
                raise PostgresError("42P10", message, position=position_of(node))
        elif constant.key in ("number", "string"):
            raise PostgresError("42601", f"non-integer constant in {clause}", position=position_of(node))
        elif node.key == "column" and not node.table:
            named = [n for n, x in enumerate(outputs, 1) if x.name == node.name]
            if len({outputs[n - 1].sql.rpartition('".')[2] for n in named}) > 1:
                message = f'{clause} "{node.name}" is ambiguous'
                raise PostgresError("42702", message, position=position_of(node))
            found = named[0] if named else 0
        else:
            return 0
        if found:
            query.keys.add(found - 1)
        return found

    def _sort_value(self, node: Node, query: Query) -> Value:
        outputs = query.outputs
        if not (index := self._output_position(node, query, "ORDER BY")):
            value = scalar(self.expression(node))
            if query.is_distinct and (value.is_wide or value.is_total):
                # The output has a cast, so the store would not recognize the expression.
                written = [self.inputs.resolved(each.sql) for each in (value, *outputs)]
                index = written.index(written[0], 1) if written[0] in written[1:] else 0
            elif any(value.sql == quoted_name(each.name) != each.sql for each in outputs):
                self.scope.is_qualifying = True
                value = self.expression(node)
            if not index:
                # The store reads the name of an output as that output, even after its conversion.
                query.keys.update(n for n, x in enumerate(outputs) if quoted_name(x.name) in value.sql)
                return replace(value, sql=value.bare) if value.is_total else _key(value)
        return replace(outputs[index - 1], sql=str(index))

    def _sort_clause(self, node: Node | None, query: Query) -> str:
        if node is None:
            return ""
        keys = (self.sort_key(self._sort_value(each.this, query), each) for each in node.expressions)
        return f"ORDER BY {', '.join(keys)}"

    def _limits(self, node: Node) -> str:
        parts = []
        for word in ("LIMIT", "OFFSET"):
            if clause := node.args.get(word.lower()):
                value = required(self.expression(clause.expression), INT8, word)
                parts.append("" if value.is_null else f"{word} {value.sql}")
        return spaced(*parts)


def _key(value: Value) -> Value:
    """Keep the store from reading a constant key, such as ``1::int``, as an output position."""
    return cast(value.sql, value.type) if value.type.is_integer and value.sql[0] in "\0$" else value


def _opaque(sql: str, outputs: list[Value]) -> Query:
    """Return a query whose outputs are converted by selecting from it."""
    columns = numbered(outputs)

    def write(final: Sequence[Value]) -> str:
        return (
            sql if [x.sql for x in final] == [x.sql for x in columns] else selected_from(sql, columns, final)
        )

    return Query(columns, write)


def _combined(left: Query, operator: str, right: Query) -> Query:
    word = operator.partition(" ")[0]
    if len(left.outputs) != len(right.outputs):
        raise PostgresError("42601", f"each {word} query must have the same number of columns")
    kinds = [common_type(pair, word) for pair in zip(left.outputs, right.outputs, strict=True)]

    def convert(index: int, value: Value) -> Value:
        return value if value.type == UNKNOWN and value.is_null else widened(value, kinds[index])

    outputs = [Value("", kind, name=x.name) for x, kind in zip(left.outputs, kinds, strict=True)]
    return _opaque(f"{left.converted(convert)[0]} {operator} {right.converted(convert)[0]}", outputs)
