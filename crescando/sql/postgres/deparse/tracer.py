"""A binder that records what each node of a statement refers to."""

from collections.abc import Container, Iterable, Mapping, Sequence
from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.originals import Mention
from crescando.compute.functions.formatting import quote_ident
from crescando.schema import TableSchema
from crescando.sql.lexer import NAME_BYTES_MAX
from crescando.sql.postgres.deparse.constants import type_name
from crescando.sql.postgres.output_aliases import SelectScope
from crescando.sql.postgres.scope import FIELD, BoundQuery, Stars
from crescando.sql.postgres.shared_draws import is_volatile
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.postgres.values import Value
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, column


class Item(NamedTuple):
    """An item of FROM. Its `label` hides no other, and `aliases` rename its first columns."""

    label: str
    aliases: list[str]
    table: TableSchema | None


class Tracer(StatementBinder):
    """Binds a private copy of a tree. The bound tree is not usable.

    Attributes
    ----------
    values : dict
        The value of each expression.
    references : dict
        The template for each node that names a column or a whole row.
    stars : dict
        The value and the template of each column of a ``*``.
    items : dict
        The `Item` of each node in FROM.
    equalities : dict
        For a join with USING or NATURAL, the templates of the columns that it compares.
    positions : dict
        For a sort or grouping key that names an output, the position of that output.
    """

    def __init__(
        self, text: str, schemas: Mapping[str, TableSchema], system: SystemCatalog | None = None
    ) -> None:
        super().__init__(text, schemas, (), 0, system)
        self.inputs.is_stored = True
        self.values: dict[Node, Value] = {}
        self.references: dict[Node, str] = {}
        self.stars: dict[Node, list[tuple[Value, str]]] = {}
        self.items: dict[Node, Item] = {}
        self.equalities: dict[Node, list[tuple[str, str]]] = {}
        self.positions: dict[Node, int] = {}
        self._templates: dict[Node, str] = {}
        """By the identifier of a column in scope, which the binder's references to it share."""
        self._labels: dict[tuple[object, str], str] = {}
        self._joined: list[Value] = []

    @staticmethod
    def like(binder: StatementBinder) -> Tracer:
        """Return a tracer that sees the same names as a binder."""
        tracer = Tracer(binder.text, binder.schemas, binder.system)
        tracer.scope, tracer.body = binder.scope, binder.body
        return tracer

    def expression(self, node: Node) -> Value:
        """See `ScalarBinder.expression`."""
        value = self.values[node] = super().expression(node)
        if output := self._aliased_output(node):
            if not is_volatile(value.node):  # A copy of such an output would have another value.
                node.key, node.args = "paren", {"this": output}
        elif node.key == "column":
            self.references[node] = self._reference(node, value)
        elif node.key == "function":
            self._trace_arguments(node)
        return value

    def _aliased_output(self, node: Node) -> Node | None:
        """Return the output whose alias a bound node is. PostgreSQL needs the expression in its place."""
        if node.key != "column" or node.table or not isinstance(self.scope, SelectScope):
            return None
        return self.scope.substituted.get(node.name)

    def _trace_arguments(self, call: Node) -> None:
        """Bind the arguments that the binder has copied, or has recognized from an equal call."""
        for each in (x.this if x.key == "named" else x for x in call.expressions):
            if each not in self.values and each.key != "star":
                self.expression(each)

    def _reference(self, node: Node, value: Value) -> str:
        if value.node.key == "column":
            return self._templates.get(value.node.this) or str(Mention("column", "", value.name))
        alias = self.scope.qualifier(node) or node.name
        return f"{quote_ident(self._labels.get((self.scope.owner(alias, 0), alias), alias))}.*"

    def outputs(self, nodes: Sequence[Node]) -> tuple[list[Value], Stars]:
        """See `SelectBinder.outputs`."""
        outputs, stars = super().outputs(nodes)
        for node, (_, _, columns) in zip((x for x in nodes if x.is_star), stars, strict=True):
            self.stars[node] = [(each, self._templates[each.node.this]) for each in columns]
        return outputs, stars

    def _group_items(self, group: Node, outputs: Sequence[Value]) -> Sequence[Node]:
        items = super()._group_items(group, outputs)
        group.args = {"expressions": list(items) or [Node("tuple")]}
        return items

    def _output_position(self, node: Node, query: BoundQuery, clause: str) -> int:
        if position := super()._output_position(node, query, clause):
            self.positions[node.unnest()] = position
        return position

    def _item(self, node: Node) -> Node:
        inner, scope = node.this if node.key == "lateral" else node, self.scope
        if inner.key == "subquery" and not inner.holds_query:
            if not node.alias:
                return super()._item(node)
            source = Node("from", this=inner.this)
            inner.args["this"] = Node("select", expressions=[Node("star")], from_=source)
        is_named = inner.this.key == "identifier" and (inner.db or scope.with_query(inner.name) is None)
        table = self.names.relation(Name.of(inner)) if is_named else None
        bound = super()._item(node)
        if inner.this.key == "function":
            self._trace_arguments(inner.this)
        alias, columns = next(reversed(scope.tables.items()))
        levels, names = scope.levels(), [each.name for each in columns]
        taken = {label for (owner, _), label in self._labels.items() if owner in levels}
        label = self._labels[scope, alias] = _unused(
            node.alias or (table.local_name if table else alias), taken
        )
        n_aliases = len(node.args["alias"].columns) if node.alias else 0
        if len(set(names)) < len(names) or inner.this.key == "function":
            names, n_aliases = _distinct(names), len(names)
        self.items[node] = Item(label, names[:n_aliases], table)
        shown = [
            Mention("column", table.name, name) if table and n >= n_aliases else _field(name)
            for n, name in enumerate(names)
        ]
        own = [self._traced(x, f"{quote_ident(label)}.{y}") for x, y in zip(columns, shown, strict=True)]
        scope.tables[alias] = scope.columns[len(scope.columns) - len(own) :] = own
        return bound

    def _traced(self, value: Value, template: str) -> Value:
        node = column(value.node.table, value.name)
        self._templates[node.this] = template
        return replace(value, node=node)

    def _using_column(self, name: str, columns: Sequence[Value]) -> Value:
        self._joined.append(super()._using_column(name, columns))
        return self._joined[-1]

    def _join(self, node: Node, first: int) -> Node:
        """Resolve the columns that USING merges, since either side can get another name."""
        outer, self._joined = self._joined, []
        bound = super()._join(node, first)
        joined, self._joined = self._joined, outer
        self.equalities[node] = []
        for at, pair in enumerate(zip(joined[::2], joined[1::2], strict=True), first):
            merged, side = self.scope.columns[at], node.args["side"]
            a, b = (self._templates[each.node.this] for each in pair)
            self.equalities[node].append((a, b))
            is_right = side == "RIGHT" or (not side and pair[0].type != merged.type == pair[1].type)
            template = f"COALESCE({a}, {b})" if side == "FULL" else (a, b)[is_right]
            if side != "FULL" and pair[is_right].type != merged.type:
                template = f"({template})::{type_name(merged.type)}"
            self.scope.columns[at] = self._traced(merged, template)
        return bound


def _field(name: str) -> str:
    return quote_ident(name.partition(FIELD)[0])


def _unused(name: str, taken: Container[str]) -> str:
    stem = name.encode()[: NAME_BYTES_MAX - 5].decode(errors="ignore")
    return next(each for n in count() if (each := f"{stem}_{n}" if n else name) not in taken)


def _distinct(names: Iterable[str]) -> list[str]:
    found: dict[str, None] = {}
    for each in names:
        found[_unused(each, found)] = None
    return list(found)
