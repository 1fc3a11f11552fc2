"""Translates stored SQL that has no original: that of the table API and of earlier releases.

Each node is rewritten while PostgreSQL's binder types it. What has no equivalent is wrapped in a call of
`UNTRANSLATED`, which exists nowhere, so that a restore fails instead of changing its meaning.
"""

import datetime as dt
from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from crescando.catalog.constraints import ViewSource
from crescando.catalog.sequences import find_sequence
from crescando.compute.functions.formatting import quote_ident
from crescando.errors import StatementError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.clock import Clock
from crescando.sql.column_input import input_of
from crescando.sql.constant import Numeral
from crescando.sql.parser import parse
from crescando.sql.postgres.defaults import parse_stored
from crescando.sql.postgres.deparse import expression_template, query_template
from crescando.sql.postgres.deparse.queries import Deparser
from crescando.sql.postgres.deparse.tracer import Tracer
from crescando.sql.postgres.fields import table_oid
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.reflection import equivalents
from crescando.sql.postgres.reflection.equivalents import NoEquivalentError, Operand
from crescando.sql.postgres.scope import BoundQuery, Stars, columns_of
from crescando.sql.postgres.types import NUMERIC, TEXT, UNKNOWN, VARDECIMAL, type_of
from crescando.sql.postgres.values import Value
from crescando.sql.printer import quoted
from crescando.sql.search_path import SearchPath
from crescando.sql.tree import QUERIES, Node, identifier

UNTRANSLATED = "crescando_sql"

_CLOCKS = ("current_date", "current_timestamp")


def translated_view(view: TableSchema, schemas: Mapping[str, TableSchema]) -> str:
    """Return the template of a view's query."""

    def translate() -> str:
        tree, visible = parse(view.view).tree, dict(schemas)
        for source in (each for each in view.view_sources if each.columns and each.table in schemas):
            table = schemas[source.table]  # Columns that were added since are not part of *.
            visible[table.name] = replace(table, columns=tuple(map(table.column, source.columns)))
        return query_template(tree, _Translator(tree, view, visible))

    return _attempt(translate, view) or f" SELECT * FROM {_untranslated(view.view)}"


def translated_query(name: str, tree: Node, schemas: Mapping[str, TableSchema]) -> TableSchema | None:
    """Return a view with the columns and the original of a query, or None if that has no equivalent.

    The view is not stored. It serves to translate a script in which later views use it.
    """
    sources = tuple(ViewSource(each, (), ()) for each in schemas)
    view, columns = TableSchema(name, (), "", view=name, view_sources=sources), list[ColumnDef]()

    def translate() -> str:
        translator = _Translator(tree, view, schemas)
        _, outputs = translator.query(tree).finished()
        for each in outputs:
            kind = VARDECIMAL if each.type == NUMERIC else each.type
            columns.append(ColumnDef(each.name, kind.data_type))
        return Deparser(translator).query(tree)

    if not (template := _attempt(translate, view)):
        return None
    return replace(view, columns=tuple(columns), originals=(("", "", template),))


def translated_expression(
    sql: str, table: TableSchema, schemas: Mapping[str, TableSchema], column: ColumnDef | None = None
) -> str:
    """Return the template of an expression on a table's row, or of the value for a column."""

    def translate() -> str:
        tree, kind = parse_stored(sql), type_of(column) if column else None
        translator = _Translator(tree, table, schemas)
        translator.scope.add(table.name, columns_of(table))
        if kind:
            tree = _applied(equivalents.assignment(translator.operand(tree), kind), [tree])
        return expression_template(tree, translator, kind)

    return _attempt(translate, table) or _untranslated(sql)


def _attempt(translate: Callable[[], str], owner: TableSchema) -> str:
    try:
        return Clock(path=SearchPath(owner.namespace.database, temporary=owner.namespace.schema)).run(
            translate
        )
    except StatementError, NoEquivalentError, RecursionError:
        return ""


def _untranslated(sql: str) -> str:
    return "{}({})".format(UNTRANSLATED, quoted(sql.replace("\0", "\\0")))


def _applied(pattern: str, operands: Sequence[Node]) -> Node:
    """Parse an expression of PostgreSQL's dialect, with operands in place of its parameters."""
    tree = PostgresParser(pattern).expression()
    for node in list(tree.walk()):
        if node.key == "placeholder":
            _replace(node, operands[node.value])
        elif node.key != "not":
            node.start = -1
    return tree


def _replace(node: Node, other: Node) -> None:
    node.key, node.value, node.args = "paren", None, {"this": other}


def _detached(node: Node) -> Node:
    return Node(node.key, node.start, node.value, **node.args)


def _respell(name: Node, names: Iterable[str]) -> bool:
    """Give an identifier the exact one of `names` that it matches, and return whether there is one."""
    found = [x for x in names if x == name.this or (not name.quoted and x.lower() == name.this.lower())]
    if found and name.this not in found:
        name.args["this"] = found[0]
    return bool(found)


def _constant(value: object, start: int) -> Node:
    if isinstance(value, str):
        if "\0" in value:
            raise NoEquivalentError
        return Node("string", start, value)
    if isinstance(value, Numeral | int):
        return Node("number", start, f"{value.exact:f}" if isinstance(value, Numeral) else str(value))
    if isinstance(value, bytes):
        return _applied(f"'\\x{value.hex()}'::bytea", ())
    kind = (
        "float8" if isinstance(value, float) else "timestamptz" if isinstance(value, dt.datetime) else "date"
    )
    return _applied(f"'{value}'::{kind}", ())


class _Translator(Tracer):
    """Rewrites a tree of the store's dialect in place."""

    def __init__(self, tree: Node, owner: TableSchema, schemas: Mapping[str, TableSchema]) -> None:
        super().__init__("", schemas)
        self._tree, self._owner, self._pending = tree, owner, set(tree.walk())
        self._wide: set[Node] = set()
        self._outputs: dict[str, Node] = {}
        for node in self._pending:
            if node.args.get("field") or "\0" in node.name:
                raise NoEquivalentError

    def expression(self, node: Node) -> Value:
        if node in self.values:
            return self.values[node]
        if node in self._pending:
            self._pending.remove(node)
            self._rewrite(node)
        return super().expression(node)

    def operand(self, node: Node) -> Operand:
        """Translate a node, and describe it."""
        value = self.expression(node)
        if node.key == "column" and value.type.data_type.is_wide_decimal:
            self._wide.add(node)
        return Operand(value.type, node.unnest(), bool(value.literal), node in self._wide)

    def _wrap(self, node: Node, pattern: str) -> None:
        if pattern != "$1":
            self.values.pop(node, None)
            self.references.pop(node, None)
            _replace(node, _applied(pattern, [_detached(node)]))

    def _rewrite(self, node: Node) -> None:
        if node.key == "literal" and not isinstance(node.value, bool):
            constant = _constant(node.value, node.start)
            node.key, node.value, node.args = constant.key, constant.value, constant.args
        elif node.key == "column":
            self._column(node)
        elif node.key == "function" and node.this == "nextval":
            self._sequence(node.expressions[0])
        elif node.key not in (*QUERIES, "exists"):
            self._computed(node)

    def _computed(self, node: Node) -> None:
        nodes = [*filter(None, map(node.args.get, ("this", "expression", "low", "high"))), *node.expressions]
        nodes = [x for x in nodes if isinstance(x, Node) and x.key not in ("star", "any", "all")]
        if node.key in equivalents.TESTS:
            self._normalise_constants(nodes)
        for each, pattern in zip(
            nodes, equivalents.conversions(node, list(map(self.operand, nodes))), strict=True
        ):
            self._wrap(each, pattern)
        operands = list(map(self.operand, nodes))
        is_wide = node.args["to"].value.is_wide_decimal if node.key == "cast" else node.name == "widen"
        if is_wide or (node.key != "cast" and any(each.is_wide for each in operands)):
            self._wide.add(node)
        if node.key in ("like", "ilike") and "escape" not in node.args:
            if nodes[1].key != "string" or "\\" in nodes[1].value:
                node.args["escape"] = Node("string", -1, "")
        elif pattern := equivalents.pattern(node, operands):
            _replace(node, _applied(pattern.replace("$0", f"${len(nodes) + 1}"), [*nodes, _detached(node)]))

    def _normalise_constants(self, nodes: Sequence[Node]) -> None:
        """Write the strings that are compared with a column in its normal form, as the store reads them."""
        origins = [self.expression(each).origin for each in nodes[:2] if each.unnest().key == "column"]
        strings = [x for x in map(Node.unnest, nodes) if x.key == "literal" and isinstance(x.value, str)]
        if not (origins and strings):
            return
        oid, number = origins[0]
        table = next((x for x in (self._owner, *self.schemas.values()) if table_oid(x) == oid), None)
        if table and (rules := input_of(table.columns[number - 1])) and rules.form:
            for each in strings:
                each.value = rules.spellings(each.value)[0]

    def _sequence(self, name: Node) -> None:
        if not (sequence := find_sequence(self.schemas, name.value)):
            raise NoEquivalentError
        name.key, name.value = (
            "string",
            f"{quote_ident(sequence.host.namespace.schema)}.{quote_ident(sequence.local_name)}",
        )

    def _column(self, node: Node) -> None:
        for scope in self.scope.levels():
            if node.table and not _respell(node.args["table"], scope.tables):
                continue
            columns = scope.tables[node.table] if node.table else scope.columns
            if node.is_star or _respell(node.this, (each.name for each in columns)):
                if any(each.name == node.name and each.type.category == "enum" for each in columns):
                    self._wrap(node, "$1::text")  # The store's dialect sorts labels as strings.
                return
        if node.name.lower() in _CLOCKS:
            node.key, node.args = "function", {"this": node.name.lower()}
        elif not node.table and _respell(node.this, self._outputs):
            _replace(node, self._outputs[node.name])

    def _select(self, node: Node) -> BoundQuery:
        outer, self._outputs = self._outputs, {}
        query = super()._select(node)
        self._outputs = outer or self._outputs
        return query

    def outputs(self, nodes: Sequence[Node]) -> tuple[list[Value], Stars]:
        """Name the outputs as the store does, and give those of the view the types of its columns."""
        is_own = nodes is self._tree.expressions and len(nodes) == len(self._owner.columns)
        for at, node in enumerate(nodes):
            if node.is_star:
                if node.table:
                    self._column(node)
                continue
            if node.key != "alias":
                self._pending.add(inner := _detached(node))
                name = node.this if node.key == "column" else identifier(node.source)
                node.key, node.args = "alias", {"this": inner, "alias": name}
            kind = self.expression(node.this).type
            if is_own and (wanted := type_of(self._owner.columns[at])) != (TEXT if kind == UNKNOWN else kind):
                self._wrap(node.this, equivalents.output(kind, wanted))
            self._outputs[node.alias] = node.this
        return super().outputs(nodes)

    def _output_position(self, node: Node, query: BoundQuery, clause: str) -> int:
        if node.key == "literal":
            self.expression(node)
        elif node.key == "column" and not node.table:
            is_input = clause == "GROUP BY" and _respell(node.this, (x.name for x in self.scope.columns))
            if is_input or not _respell(node.this, (each.name for each in query.outputs)):
                return 0
        return super()._output_position(node, query, clause)

    def _item(self, node: Node) -> Node:
        if node.key == "table" and node.this.key == "function":
            node.args["ordinality"] = False
        elif node.key == "table":
            queries = (name for scope in self.scope.levels() for name in scope.queries)
            if node.db or not _respell(node.this, queries):
                self._locate(node)
        return super()._item(node)

    def _locate(self, node: Node) -> None:
        """Write the stored name of a table as PostgreSQL's binder reads it."""
        for name in (node.this.copy(this=f"{node.db}.{node.name}"), node.this):
            if _respell(name, (each.table for each in self._owner.view_sources)):
                table = self.schema_of(name.this)
                if table.namespace.database != self._owner.namespace.database:
                    raise NoEquivalentError
                node.args.update(this=identifier(table.local_name), db=identifier(table.namespace.schema))
                return

    def _join(self, node: Node, first: int) -> Node:
        for each in node.args.get("using", ()):
            _respell(each, (x.name for x in self.scope.columns[first:]))
        bound = super()._join(node, first)
        names = [each.name.lower() for each in self.scope.columns[first:]]
        if node.args["method"] and len(set(names)) < len(names):
            raise NoEquivalentError
        return bound
