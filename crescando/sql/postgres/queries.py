"""Binds queries."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres import rules
from crescando.sql.postgres.fields import table_oid
from crescando.sql.postgres.json_groups import equality_key, is_document, regrouped, set_operation
from crescando.sql.postgres.literals import number_type
from crescando.sql.postgres.recursion import in_dependency_order, recursive_union
from crescando.sql.postgres.scope import (
    FIELD,
    Query,
    Scope,
    Stars,
    are_unchanged,
    numbered,
    position_of,
    select_list,
    selected_from,
)
from crescando.sql.postgres.sources import Sources, renamed
from crescando.sql.postgres.types import INT8, RECORD, UNKNOWN
from crescando.sql.postgres.values import (
    Value,
    cast,
    common_type,
    range_checked,
    required,
    resolved,
    scalar,
    unified,
    widened,
)
from crescando.sql.tree import GROUPINGS, SET_OPERATIONS, Node, identifier, literal

UNNAMED = "?column?"


class _Select(Query):
    documents: Sequence[Value] = ()
    """The keys of GROUP BY that are grouped by their `equality_key`."""


class Queries(Sources):
    """The part of the binder for queries."""

    _recursion: tuple[Node, Scope, str, list[str]] | None = None
    """The UNION of a recursive WITH query whose first term is yet to define its columns."""

    def query(self, node: Node) -> Query:
        """See `Expressions.query`."""
        outer = self.scope
        level = self.scope = Scope(outer)
        clauses = {"with_": self.with_clause(node)}
        body = self._body(node)
        if node.args.get("order") and node.key != "select" and any(map(_has_key, body.outputs)):
            body = _enclosed(body)
        self.scope = body.scope or level
        clauses["order"] = self._sort_clause(node.args.get("order"), body)
        clauses |= {word: self._limit(node.args.get(word)) for word in ("limit", "offset")}
        self.scope = outer

        def build(outputs: Sequence[Value]) -> Node:
            tree = body.build(outputs)
            return Node(
                tree.key, node.start, node.value, **tree.args, **{x: y for x, y in clauses.items() if y}
            )

        outputs = [replace(each, is_required=False) if each.is_required else each for each in body.outputs]
        return replace(body, outputs=outputs, build=build)

    def with_clause(self, node: Node) -> Node | None:
        """Bind the WITH clause of a statement into the current scope."""
        if not (clause := node.args.get("with_")):
            return None
        ctes, is_recursive, parts = clause.expressions, clause.args["recursive"], []
        names = [each.alias for each in ctes]
        if len(set(names)) < len(names):
            twice = next(each for each in names if names.count(each) > 1)
            raise PostgresError("42712", f'WITH query name "{twice}" specified more than once')
        self.scope.declared = names if is_recursive else ()
        for cte in in_dependency_order(ctes) if is_recursive else ctes:
            columns, outer = [each.name for each in cte.args["alias"].columns], self._recursion
            if is_recursive and (union := recursive_union(cte)):
                self._recursion = union, self.scope, cte.alias, columns
            tree, outputs = self.query(cte.this).finished()
            self.scope.queries[cte.alias], self._recursion = renamed(outputs, columns), outer
            self.scope.recursive = ""
            parts.append(Node("cte", this=tree, alias=cte.args["alias"]))
        return Node("with", clause.start, expressions=parts, recursive=is_recursive)

    def _body(self, node: Node) -> Query:
        """Bind a query without its WITH, ORDER BY and LIMIT."""
        operations = []
        while node.key in SET_OPERATIONS:  # A long chain must not exhaust the stack.
            operations.append(node)
            node = node.this
        body = self._operand(node)
        while operations:
            each = operations.pop()
            # The last of several unions removes the duplicates of all; a recursive one must keep its form.
            is_plain = each.key == "union" and (
                not each.args["distinct"]
                or any(x.key == "union" and x.args["distinct"] for x in operations[-1:])
            )
            if self._recursion and self._recursion[0] is each:
                _, scope, name, columns = self._recursion
                scope.recursive, is_plain = name, True
                scope.queries[name] = renamed(list(map(scalar, body.outputs)), columns)
            body = _combined(body, each, self._operand(each.expression), is_plain=is_plain)
        return body

    def _operand(self, node: Node) -> Query:
        if node.key == "subquery":
            inner = self.query(node.this)
            return replace(inner, build=lambda outputs: Node("subquery", this=inner.build(outputs)))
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
        tuples = [
            Node("tuple", expressions=[range_checked(x).node for x in row])
            for row in zip(*(x for x, _ in columns), strict=True)
        ]
        outputs = [Value.of(kind, f"column{n}") for n, (_, kind) in enumerate(columns, 1)]
        return _opaque(Node("values", expressions=tuples), outputs)

    def _select(self, node: Node) -> Query:
        args, bound = node.args, dict[str, Any]()
        if "from_" in args:
            first, joins = self.sources(args["from_"].this, args.get("joins") or ())
            bound.update(from_=Node("from", this=first), joins=joins)
        if sets := self.early_sets(node):
            first = bound.setdefault("from_", Node("from", this=sets[0])).this
            bound["joins"] = [
                *bound.get("joins", ()),
                *(Node("join", this=x) for x in sets if x is not first),
            ]
        outputs, stars = self.outputs(node.expressions)
        stars = () if sets else stars

        def build(final: Sequence[Value]) -> Node:
            if not (documents := query.documents):
                return Node("select", expressions=select_list(final, stars), **bound)
            final = [replace(each, node=regrouped(each.node, documents)) for each in final]
            late = {
                x: regrouped(bound[x], documents) for x in ("distinct", "having", "windows") if x in bound
            }
            return Node("select", expressions=select_list(final), **bound | late)

        query: _Select = _Select(outputs, build, scope=self.scope)
        if (distinct := args.get("distinct")) and (on := distinct.args["on"]):
            keys = [equality_key(self._sort_value(each, query)) for each in on.expressions]
            bound["distinct"] = Node("distinct", on=Node("tuple", expressions=keys))
        elif distinct:
            bound["distinct"], query.is_distinct, query.keys = distinct, True, set(range(len(outputs)))
            if any(map(is_document, outputs)):
                keys = [equality_key(x) if is_document(x) else literal(n) for n, x in enumerate(outputs, 1)]
                bound["distinct"] = Node("distinct", on=Node("tuple", expressions=keys))
        if "where" in args:
            bound["where"] = self.clause(args["where"])
        if "group" in args:
            query.is_grouped = True
            bound["group"] = Node(
                "group", expressions=[self._group_key(x, query, node) for x in args["group"].expressions]
            )
        if args.get("windows"):
            bound["windows"] = list(map(self.window, args["windows"]))
        if args.get("having"):
            bound["having"] = self.clause(args["having"])
        if self.scope.is_recursive_term and self.scope.has_aggregate:
            message = "aggregate functions are not allowed in a recursive query's recursive term"
            raise PostgresError("42P19", message, position=position_of(node))
        return query

    def clause(self, node: Node | None) -> Node | None:
        """Bind a WHERE or HAVING clause."""
        return node and Node(node.key, this=self.condition(node.this, node.key.upper()))

    def outputs(self, nodes: Sequence[Node]) -> tuple[list[Value], Stars]:
        """Bind a select list."""
        outputs: list[Value] = []
        stars, fields = [], list[Value]()
        for node in nodes:
            if not node.is_star:
                value = self.expression(node.unalias())
                name = node.alias if node.key == "alias" else value.name
                if value.type == RECORD and value.name:  # The other outputs must keep their positions.
                    value, *others = (replace(x, name=f"{name}{FIELD}{x.name}") for x in value.items)
                    name, fields = value.name, fields + others
                outputs.append(replace(value, name=name or UNNAMED))
                continue
            alias, position = self.scope.qualifier(node), position_of(node)
            columns = self.scope.owner(alias, position).tables[alias] if alias else self.scope.columns
            if not columns:
                raise PostgresError(
                    "42601", "SELECT * with no tables specified is not valid", position=position
                )
            stars.append(
                (
                    len(outputs),
                    Node("column", this=node.this, table=identifier(alias)) if alias else node,
                    columns,
                )
            )
            outputs += columns
        return outputs + fields, stars

    def _group_key(self, node: Node, query: _Select, select: Node) -> Node:
        node = node.unnest()
        if node.key in GROUPINGS:
            self.scope.has_null_rows |= node.key != "tuple"
            return Node(
                node.key,
                node.start,
                expressions=[self._group_key(x, query, select) for x in node.expressions],
            )
        is_input = node.key == "column" and any(each.name == node.name for each in self.scope.columns)
        if not is_input and (position := self._output_position(node, query, "GROUP BY")):
            return self._derived_key(query.outputs[position - 1], query, select) or literal(position)
        value = self.expression(node)
        if value.type == RECORD:
            return Node(
                "tuple", expressions=[self._derived_key(x, query, select) or x.node for x in value.items]
            )
        return self._derived_key(value, query, select) or _key(scalar(value)).node

    def _derived_key(self, value: Value, query: _Select, select: Node) -> Node | None:
        """Return the key for a duration or a ``jsonb`` value, unless the query needs the column itself."""
        if not is_document(value):
            return _duration(value.node)
        key = equality_key(value)
        if value.node.key == "column":
            name, clauses = value.node.name, [*select.expressions, *map(select.args.get, ("having", "order"))]
            inner = (x for each in clauses if each for x in each.walk(_is_select) if _is_select(x))
            tables = (x for x in self.used.values() if x and table_oid(x) == value.origin[0])
            is_correlated = any(x.key == "column" and x.name == name for each in inner for x in each.walk())
            if is_correlated or any(name in each.primary_key for each in tables):
                return None
        query.documents = [*query.documents, value]
        return key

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
            if not all(_is_same(outputs[n - 1].node, outputs[named[0] - 1].node) for n in named):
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
            if query.is_distinct and value.is_wide:
                value = range_checked(value)  # As in the output that it must match.
            elif _is_bare(value.node) and any(
                x.name == value.node.name and not x.node.equals(value.node) for x in outputs
            ):
                self.scope.is_qualifying = True
                value = self.expression(node)
            # The store reads the name of an output as that output, even after its conversion.
            names = {each.name for each in node.walk() if each.key == "column"}
            query.keys.update(n for n, x in enumerate(outputs) if x.name in names)
            return _key(value)
        if (outputs[index - 1].type.category == "array" or _has_key(outputs[index - 1])) and query.scope:
            return scalar(outputs[index - 1])  # It sorts by a key that is computed from it.
        return replace(outputs[index - 1], node=literal(index))

    def _sort_clause(self, node: Node | None, query: Query) -> Node | None:
        if node is None:
            return None
        keys = []
        for each in node.expressions:
            value = self._sort_value(each.this, query)
            keys.append(
                self.sort_key(value, each, has_nulls=not value.is_required or self.scope.has_null_rows)
            )
        return Node(
            "order", expressions=regrouped(keys, query.documents) if isinstance(query, _Select) else keys
        )

    def _limit(self, node: Node | None) -> Node | None:
        """Bind LIMIT or OFFSET."""
        if (
            node is None
            or (value := required(self.expression(node.expression), INT8, node.key.upper())).is_null
        ):
            return None
        return Node(node.key, expression=value.node)


def _is_select(node: Node) -> bool:
    return node.key == "select"


def _is_bare(node: Node) -> bool:
    return node.key == "column" and not node.table


def _is_same(a: Node, b: Node) -> bool:
    """Return whether two outputs are one expression. Columns with one name count as the same."""
    return a.name == b.name if a.key == b.key == "column" else a is b or resolved(a).equals(resolved(b))


def _duration(node: Node) -> Node | None:
    """Return the microseconds of a difference of timestamps, with which other expressions compute."""
    return node.expressions[0] if node.key == "function" and node.this == "elapsed" else None


def _key(value: Value) -> Value:
    """Keep the store from reading a constant key, such as ``1::int``, as an output position."""
    is_constant = value.node.key in ("slot", "placeholder")
    return cast(value.node, value.type) if value.type.is_integer and is_constant else value


def _opaque(tree: Node, outputs: list[Value]) -> Query:
    """Return a query whose outputs are converted by selecting from it."""
    columns = numbered(outputs)
    return Query(
        columns, lambda final: tree if are_unchanged(final, columns) else selected_from(tree, columns, final)
    )


def _has_key(value: Value) -> bool:
    return bool(value.type.enum) or value.type.category in rules.KEYS


def _enclosed(query: Query) -> Query:
    """Select from a query, so that sort keys can be computed from its outputs."""
    tree, outputs = query.finished()
    columns = numbered(outputs)
    return Query(columns, lambda final: selected_from(tree, columns, final), scope=Scope())


def _combined(left: Query, operation: Node, right: Query, *, is_plain: bool) -> Query:
    word = operation.key.upper()
    if len(left.outputs) != len(right.outputs):
        raise PostgresError("42601", f"each {word} query must have the same number of columns")
    kinds = [common_type(pair, word) for pair in zip(left.outputs, right.outputs, strict=True)]

    def convert(index: int, value: Value) -> Value:
        return value if value.type == UNKNOWN and value.is_null else widened(value, kinds[index])

    this, other = (each.converted(convert)[0] for each in (left, right))
    tree = Node(
        operation.key, operation.start, this=this, expression=other, distinct=operation.args["distinct"]
    )
    outputs = [Value.of(kind, x.name) for x, kind in zip(left.outputs, kinds, strict=True)]
    return _opaque(
        tree if is_plain or not any(map(is_document, outputs)) else set_operation(tree, outputs), outputs
    )
