"""Prints queries, with ``*`` expanded and every column qualified, so that no new name can change them."""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count

from crescando.catalog.originals import Mention
from crescando.compute.functions.formatting import quote_ident
from crescando.schema import DIGITS_MAX, sources_of
from crescando.sql.postgres.deparse.constants import type_name
from crescando.sql.postgres.deparse.expressions import ExpressionDeparser, Sql
from crescando.sql.postgres.queries import UNNAMED
from crescando.sql.postgres.types import type_of
from crescando.sql.postgres.user_types import column_of
from crescando.sql.printer import quoted
from crescando.sql.tree import GROUPINGS, SET_OPERATIONS, Node, RowLock

_INDENT = " " * 8


class Deparser(ExpressionDeparser):
    """Prints a tree that its tracer has bound."""

    _margin = ""

    def subquery(self, node: Node) -> str:
        """See `ExpressionDeparser.subquery`."""
        outer = self.indent
        self.indent = self._margin = (margin := self._margin) + _INDENT
        sql = self.query(node)
        self.indent, self._margin = outer, margin
        return f"({sql})"

    def query(self, node: Node, *, is_view: bool = False) -> str:
        """Print a query. If it `is_view`, its outputs have the names of the view's columns."""
        args, line, outer = node.args, f"\n{self._margin}", self.indent
        self.indent = self._margin + _INDENT
        sql = self._with(args["with_"]) + line if args.get("with_") else ""
        sql += self._body(node, is_view)
        if order := args.get("order"):
            sql += f"{line}  {self._order(order, self._plain_outputs(node))}"
        for word in filter(args.get, ("offset", "limit")):
            n_rows, has_ties = self.expression(args[word].expression), args[word].args.get("with_ties")
            clause = f"FETCH FIRST ({n_rows}) ROWS WITH TIES" if has_ties else f"{word.upper()} {n_rows}"
            sql += f"{line} {clause}"
        if isinstance(node.value, RowLock):
            sql += f"{line} {node.value.written(partial(self._locked_label, node))}"
        self.indent = outer
        return sql

    def _locked_label(self, query: Node, name: str) -> str:
        """Return the label of the item that OF names."""
        items = self.tracer.items
        for each in query.walk(lambda node: node.key == "select" and node is not query):
            if each in items and (each.alias or each.name) == name:
                return quote_ident(items[each].label)
        return quote_ident(name)

    def _with(self, node: Node) -> str:
        parts, line = [], f"\n{self._margin}{_INDENT}"
        for each in node.expressions:
            columns = _name_list([x.name for x in each.args["alias"].columns])
            hint = {None: "", True: "MATERIALIZED ", False: "NOT MATERIALIZED "}[each.args["materialized"]]
            query = self.subquery(each.this)[1:-1]
            definition = f"{Mention('with', each.alias)}{columns} AS {hint}({line}{query}{line})"
            parts.append(definition + self._traversal(each))
        return f" WITH {'RECURSIVE ' * node.args['recursive']}{', '.join(parts)}"

    def _traversal(self, cte: Node) -> str:
        """Print the clauses SEARCH and CYCLE."""
        sql = ""
        if search := cte.args.get("search"):
            columns = ", ".join(quote_ident(each.name) for each in search.expressions)
            sql += f" SEARCH {search.value.upper()} FIRST BY {columns} SET {quote_ident(search.name)}"
        if cycle := cte.args.get("cycle"):
            columns = ", ".join(quote_ident(each.name) for each in cycle.expressions)
            sql += f" CYCLE {columns} SET {quote_ident(cycle.name)}"
            if marks := cycle.args.get("marks"):
                sql += f" TO {self._mark(marks[0])} DEFAULT {self._mark(marks[1])}"
            sql += f" USING {quote_ident(cycle.text('path'))}"
        return sql

    def _mark(self, node: Node) -> str:
        """Print a constant of CYCLE, where PostgreSQL's grammar has no ``::``."""
        if node.key == "cast":
            return f"{type_name(self._type(node))} {quoted(str(node.this.value))}"
        if node.key == "string":
            return quoted(node.value)
        return str(node.value) if node.key == "number" else self.expression(node)

    def _body(self, node: Node, is_view: bool) -> str:
        parts: list[str] = []
        while node.key in SET_OPERATIONS:  # A long chain must not exhaust the stack.
            word = node.key.upper() + " ALL" * (not node.args["distinct"])
            parts += self._body(node.expression, is_view), word
            node = node.this
        if node.key == "subquery":
            parts.append(f"({self.query(node.this, is_view=is_view)})")
        else:
            parts.append((self._values if node.key == "values" else self._select)(node, is_view))
        return f"\n{self._margin}".join(reversed(parts))

    def _values(self, node: Node, is_view: bool) -> str:
        sql = f" VALUES {', '.join(f'({self.listed(row.expressions)})' for row in node.expressions)}"
        if not is_view:
            return sql
        n_columns = len(node.expressions[0].expressions)
        outputs = ", ".join(f"v.column{n + 1}{Mention('output', str(n))}" for n in range(n_columns))
        return f" SELECT {outputs}\n   FROM ({sql}) v"

    def _select(self, node: Node, is_view: bool) -> str:
        args, line, plain = node.args, f"\n{self._margin}", self._plain_outputs(node)
        sql = " SELECT"
        if distinct := args.get("distinct"):
            on = distinct.args["on"]
            sql += f" DISTINCT ON ({self._keys(on.expressions, plain)})" if on else " DISTINCT"
        for n, (name, output) in enumerate(self._outputs(node, is_view)):
            mark = "column" if plain[n] and output.endswith("\0") else ""
            alias = Mention("output", str(n), mark) if is_view else Mention("alias", name, mark)
            space = "" if output[0] == "\n" else f"{line}    " if n else " "
            sql += f"{',' * bool(n)}{space}{output}{alias}"
        if "from_" in args:
            sql += f"{line}   FROM {self._joined(args['from_'].this, args.get('joins') or ())}"
        if args.get("where"):
            sql += f"{line}  WHERE {self.expression(args['where'].this)}"
        if args.get("group"):
            sql += f"{line}  GROUP BY {self._keys(args['group'].expressions, plain)}"
        if args.get("having"):
            sql += f"{line} HAVING {self.expression(args['having'].this)}"
        if args.get("windows"):
            windows = (f"{quote_ident(each.name)} AS {self._window(each)}" for each in args["windows"])
            sql += f"{line}  WINDOW {', '.join(windows)}"
        if args.get("qualify"):
            sql += f"{line} QUALIFY {self.expression(args['qualify'].this)}"
        return sql

    def _outputs(self, select: Node, is_view: bool) -> Iterator[tuple[str, str]]:
        """Yield the name and the template of each output."""
        # pg_dump can declare a grouping view ahead of its query, with the types that the catalog reports.
        # Those lack domains and can have other modifiers, so PostgreSQL must not derive its own.
        is_declared = is_view and select.args.get("group") and not select.args.get("distinct")
        bases, positions = self._domain_bases() if is_declared else set(), count()
        for node in select.expressions:
            own = node.unalias()
            pairs = (
                self.tracer.stars[node] if node.is_star else [(self.tracer.values[own], self.expression(own))]
            )
            for value, sql in pairs:
                kind, is_column = value.type, node.is_star or own.key == "column"
                is_uncertain = kind.oid in bases or (is_declared and kind.length and not is_column)
                is_widened = kind.name == "numeric" and 0 < kind.length < DIGITS_MAX
                is_stated = own.key == "cast" and not (own.args["to"].args.get("is_defined") or is_widened)
                position = next(positions)
                if is_uncertain and not is_stated:
                    sql = f"({sql})::{Mention('typeof', str(position))}"
                yield node.alias if node.key == "alias" else value.name or UNNAMED, sql

    def _domain_bases(self) -> set[int]:
        """Return the OIDs of the base types of the domains that the query can reach."""
        schemas, used = self.tracer.schemas, list(filter(None, self.tracer.used.values()))
        tables = [*used, *map(schemas.__getitem__, sources_of(schemas, used))]
        return {type_of(each).oid for table in tables for each in table.columns if each.domain}

    def _plain_outputs(self, node: Node) -> list[str]:
        """Return the template of each output of a SELECT that is a column, or else an empty string."""
        found = []
        for each in node.expressions if node.key == "select" else ():
            if each.is_star:
                found += [template for _, template in self.tracer.stars[each]]
            else:
                found.append(self.tracer.references.get(each.unalias().unnest(), ""))
        return ["" if each.startswith(("(", "COALESCE(")) else each for each in found]

    def _keys(self, nodes: Sequence[Node], outputs: Sequence[str]) -> str:
        return ", ".join(self._key(each, outputs) for each in nodes)

    def _key(self, node: Node, outputs: Sequence[str]) -> str:
        if (node := node.unnest()).key in GROUPINGS and node not in self.tracer.values:
            return f"{GROUPINGS[node.key]}({self._keys(node.expressions, outputs)})"
        if position := self.tracer.positions.get(node):
            return "".join(outputs[position - 1 : position]) or str(position)
        sql = self.expression(node)
        is_constant = sql.replace(".", "").isdigit() or sql in ("true", "false")
        return f"{sql}::{type_name(self.tracer.values[node].type)}" if is_constant else sql

    def _order(self, node: Node, outputs: Sequence[str] = ()) -> str:
        keys = (
            self._key(each.this, outputs) + sort_order(each.args["desc"], each.args["nulls_first"])
            for each in node.expressions
        )
        return f"ORDER BY {', '.join(keys)}"

    def clauses(self, call: Node) -> tuple[str, str]:
        """See `ExpressionDeparser.clauses`."""
        args = call.args
        outer = f" WITHIN GROUP ({self._order(args['within'])})" if "within" in args else ""
        if "filter" in args:
            outer += f" FILTER (WHERE {self.expression(args['filter'].this)})"
        if "nulls" in args:
            outer += f" {args['nulls'].upper()}"
        if over := args.get("over"):
            outer += f" OVER {self._window(over) if 'order' in over.args else quote_ident(over.alias)}"
        return f" {self._order(args['order'])}" if args.get("order") else "", outer

    def _window(self, node: Node) -> str:
        args, parts = node.args, [quote_ident(node.alias)] if node.alias else []
        if keys := args.get("partition_by"):
            parts.append(f"PARTITION BY {self.listed(keys)}")
        if args["order"]:
            parts.append(self._order(args["order"]))
        if frame := args.get("frame"):
            low, high = (
                (f"{self.expression(x.this)} " if x.this else "") + x.value.upper()
                for x in (frame.args["low"], frame.args["high"])
            )
            parts.append(f"{frame.value.upper()} BETWEEN {low} AND {high}")
            if frame.args["exclude"]:
                parts.append(f"EXCLUDE {frame.args['exclude'].upper()}")
        return f"({' '.join(parts)})"

    def _joined(self, first: Node, joins: Sequence[Node] = ()) -> str:
        items, line = [self._item(first)], f"\n{self._margin}    "
        for join in (*(first.args.get("joins") or ()), *joins):
            other, args = self._joined(join.this), join.args
            if "side" not in args:
                items.append(other)
                continue
            if join.this not in self.tracer.items or join.this.args.get("joins"):
                other = f"{Mention('either', '', '(')}{other}{Mention('either', '', ')')}"
            tests = [Sql(f"{a} = {b}", "=") for a, b in self.tracer.equalities[join]]
            if "on" in args:
                condition = self.expression(args["on"])
            else:
                condition = self.optional(self.connected("and", tests).body) if tests else "true"
            if args["kind"] == "CROSS" and condition == "true":
                sql = f"CROSS JOIN {other}"
            else:
                sql = f"{args['side']} JOIN {other} ON {self.optional(condition)}".lstrip()
            items[-1] = f"{Mention('either', '(')}{items[-1]}{line} {sql}{Mention('either', ')')}"
        return f",{line}".join(items)

    def _item(self, node: Node) -> str:
        inner = node.this if node.key == "lateral" else node
        if not (item := self.tracer.items.get(node)):
            return self._joined(inner.this)
        alias = quote_ident(item.label) + _name_list(item.aliases)
        if item.table:
            name, sample = item.table.name, inner.args.get("sample")
            sql = (
                f"{Mention('table', name)} {alias}"
                if item.aliases
                else str(Mention("table", name, item.label))
            )
            return f"{sql} TABLESAMPLE {sample.value} ({self.expression(sample.this)})" if sample else sql
        if inner.key == "subquery":
            return f"{'LATERAL ' * (inner is not node)}{self.subquery(inner.this)} {alias}"
        if inner.this.key != "function":
            name = ".".join(map(quote_ident, filter(None, (inner.db, inner.name))))
            return name if alias == quote_ident(inner.name) else f"{name} {alias}"
        if types := node.alias and node.args["alias"].args.get("types"):
            columns = (
                f"{quote_ident(x)} {self._declared(y)}" for x, y in zip(item.aliases, types, strict=True)
            )
            alias = f"{quote_ident(item.label)}({', '.join(columns)})"
        return f"{self.expression(inner.this)}{' WITH ORDINALITY' * inner.args['ordinality']} {alias}"

    def _declared(self, node: Node) -> str:
        if not node.args.get("is_defined"):
            return type_name(node.value)
        column = column_of(node, self.tracer)
        own = column.domain or column.enum
        assert own is not None
        return f"{Mention('type', str(own.oid))}{'[]' * node.args['is_array']}"


def sort_order(is_descending: bool, are_nulls_first: bool) -> str:
    """Return what follows a sort key, without PostgreSQL's defaults."""
    nulls = " NULLS FIRST" if are_nulls_first else " NULLS LAST"
    return " DESC" * is_descending + nulls * (are_nulls_first != is_descending)


def _name_list(names: Sequence[str]) -> str:
    return f"({', '.join(map(quote_ident, names))})" if names else ""
