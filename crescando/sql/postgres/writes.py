"""Binds INSERT, UPDATE and DELETE."""

import re
import weakref
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import Unique
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.lexer import number
from crescando.sql.lexicon import POSTGRES_ROW, STRING
from crescando.sql.postgres import as_written, literals, meanings
from crescando.sql.postgres.expressions import subscripted
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.loose_constants import adapted
from crescando.sql.postgres.operators import predicate
from crescando.sql.postgres.queries import SelectBinder
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.resolver import missing_column
from crescando.sql.postgres.scope import (
    Scope,
    columns_of,
    position_of,
    select_list,
)
from crescando.sql.postgres.sources import set_calls
from crescando.sql.postgres.types import INT8, TEXT, UNKNOWN, type_of
from crescando.sql.postgres.values import Value, assigned, required, resolved, scalar
from crescando.sql.tree import Node, identifier, literal

if TYPE_CHECKING:
    from crescando.sql.postgres import xmax
    from crescando.sql.postgres.presence import with_presence
    from crescando.sql.printer import printed
else:
    lazy_import(globals(), "crescando.sql.postgres", "xmax")
    lazy_import(globals(), "crescando.sql.postgres.presence", "with_presence")
    lazy_import(globals(), "crescando.sql.printer", "printed")

_DEFAULT = Value(Node("default"), UNKNOWN)
_CELL = re.compile(rf"[nN]?({STRING})|(-?[0-9.]++)|(\w++)")
_FURTHER_ROW = re.compile(rf"\s*+,\s*+(?P<row>{POSTGRES_ROW})", re.ASCII)
_VERSIONS = ("old", "new")
_WORDS = {"null": None, "true": True, "false": False}


class _Inserted(NamedTuple):
    """An INSERT whose RETURNING list is being bound, in `scope`."""

    node: Node
    schema: TableSchema
    alias: str
    scope: Scope


class WriteBinder(SelectBinder):
    """The part of the binder for writes."""

    _inserted: _Inserted | None = None

    def write(self, node: Node) -> tuple[Node, list[Value]]:
        """Bind a write, and return its tree and the returned columns."""
        ctes, table = self.with_clause(node), node.this
        schema, alias, target = self.target(table)
        if table.alias and table.args["alias"].columns:
            raise PostgresError("42601", 'syntax error at or near "("', position=position_of(table))
        clauses = self._clauses(node, schema, alias)
        tree = Node(node.key, node.start, this=target, **clauses, with_=ctes)
        outputs: list[Value] = []
        if "returning" in node.args:
            if node.key == "insert" and xmax.XMAX not in schema.column_names:
                self._inserted = _Inserted(node, schema, alias, self.scope)
            self._add_versions(node, schema, alias)
            outputs, stars = self.outputs(node.args["returning"].expressions)
            outputs = list(map(scalar, outputs))
            items = select_list(outputs, () if self.scope.marked else stars)
            tree.args["returning"] = Node("returning", expressions=items)
        if self.scope.marked:
            tree.args["sources"] = with_presence(clauses["sources"], self.scope)
        return tree, outputs

    def _add_versions(self, write: Node, schema: TableSchema, alias: str) -> None:
        """Let RETURNING name the old and the new row, in a level that the write's own tables hide."""
        own, versions = self.scope, Scope(self.scope.parent)
        clause = write.args["returning"]
        chosen = {version: clause.args[version] for version in _VERSIONS if version in clause.args}
        for version in [*chosen, *(each for each in _VERSIONS if each not in chosen)]:
            name = chosen[version].name if version in chosen else version
            is_taken = name in own.tables or name in versions.tables
            if version in chosen and is_taken:
                problem = f'table name "{name}" specified more than once'
                raise PostgresError("42712", problem, position=position_of(chosen[version]))
            if version in chosen and version in own.labels.values():  # The store knows only these names.
                what = f'an alias for {version.upper()} in a write with a table that is called "{version}"'
                raise unsupported(what, "Give the table another alias.", position_of(chosen[version]))
            if not is_taken:
                versions.labels[name], versions.tables[name] = version, _version_columns(schema, version)
                # The binder holds the scope, and a cycle would keep the whole tree until a full collection.
                versions.absences[name] = partial(
                    type(self)._lacks_version, weakref.proxy(self), write, schema, alias, version
                )
        own.parent = versions

    def _lacks_version(
        self, write: Node, schema: TableSchema, alias: str, version: str, position: int
    ) -> Node:
        """Return the condition that a returned row has no old or no new version."""
        if (write.key, version) not in (("insert", "old"), ("delete", "new")):
            return literal(False)
        is_absent = xmax.is_inserted(write, schema, alias, position) if version == "old" else literal(True)
        return Node("paren", this=is_absent)  # `Value.absence` takes any literal for false.

    def _clauses(self, node: Node, schema: TableSchema, alias: str) -> dict[str, Any]:
        """Bind the clauses before RETURNING, and enter the scope of that."""
        return (self._insert if node.key == "insert" else self._change)(node, schema, alias)

    def _bound(self, node: Node) -> Value:
        if node.key == "lookup":
            return self._lookup(node)
        insert = self._inserted
        if insert and insert.scope is self.scope and (test := xmax.xmax_test(node)):
            return self._xmax_test(insert, test)
        try:
            return super()._bound(node)
        except PostgresError as error:
            is_xmax = error.sqlstate == "42703" and node.key == "column" and node.name == xmax.XMAX
            raise (xmax.refusal(position_of(node)) if is_xmax else error) from None

    def _lookup(self, node: Node) -> Value:
        """Bind a node that `bulk_updates` has made. Equal keys must have equal stored values."""
        key, kind = self.expression(node.this), node.value
        is_exact = key.type.name in ("int2", "int4", "int8", "text", "varchar", "uuid")
        if not is_exact or meanings.has_key(key.meaning, is_ordered=False):
            raise unsupported(f"a lookup by a key of type {key.type}")
        bound = Node("lookup", -1, kind.data_type, expressions=[key.node, *node.expressions])
        return Value(bound, kind, normal=bound)

    def _xmax_test(self, insert: _Inserted, test: xmax.XmaxTest) -> Value:
        position, zero = position_of(test.column), self.expression(test.zero)
        self.scope.owner(self.scope.qualifier(test.column) or insert.alias, position)
        if zero.parameter:
            if zero.type == UNKNOWN:
                required(zero, TEXT if test.is_string else INT8, "=")
            self.inputs.checks.append(partial(_check_zero, zero.parameter[1], position))
        elif zero.literal is None or zero.literal.pinned() != "0":
            raise xmax.refusal(position)
        condition = xmax.is_inserted(insert.node, insert.schema, insert.alias, position)
        return predicate(condition, is_negated=not test.is_for_inserted)

    def _change(self, node: Node, schema: TableSchema, alias: str) -> dict[str, Any]:
        self.scope = Scope(self.scope, relations=self.scope.relations)
        self.scope.add(alias, columns_of(schema))
        self.scope.hidden[schema.local_name] = alias
        sources = node.args["sources"] and self.joined(node.args["sources"])
        assignments = self._assignments(node, schema)
        return {"expressions": assignments, "sources": sources, "where": self.clause(node.args["where"])}

    def _insert(self, node: Node, schema: TableSchema, alias: str) -> dict[str, Any]:
        args, source = node.args, node.expression
        names, columns = [each.name for each in node.columns], target_columns(node, schema)
        rows: list[list[Value]] = []

        if source and source.key == "values" and not source.expressions[1:] and set_calls([source]):
            source = Node("select", source.start, expressions=source.expressions[0].expressions)
        if source is None:
            tree = None
        elif source.key == "values" and list(source.args) == ["expressions"]:
            columns = inserted_columns(node, columns, len(source.expressions[0].expressions))
            items = [row for each in source.expressions for row in self._rows(each, schema, columns, rows)]
            tree = Node("values", expressions=items)
        else:
            query = self.query(source.this if list(source.args) == ["this"] else source)
            if not query.outputs:
                raise unsupported("INSERT from a query without columns", "Select a value for one column.")
            columns = inserted_columns(node, columns, len(query.outputs))
            tree = query.converted(lambda n, value: self._stored(value, schema, columns[n]))[0]
            tree = Node("subquery", this=tree) if tree.key == "values" and len(tree.args) > 1 else tree
        names = names if source is None else [each.name for each in columns]
        self.scope = Scope(self.scope)
        self.scope.add(alias, columns_of(schema))
        return {
            "columns": list(map(identifier, names)),
            "alternative": node.text("alternative"),
            "overriding": args["overriding"],
            "expression": tree,
            "conflict": self._conflict(args["conflict"], schema, alias, names, rows)
            if "conflict" in args
            else None,
        }

    def _rows(
        self, node: Node, schema: TableSchema, columns: Sequence[ColumnDef], rows: list[list[Value]]
    ) -> Iterator[Node]:
        """Yield the nodes for a row or a span of rows; add those that were bound to `rows`."""
        if node.key == "tuple":
            if len(node.expressions) != len(columns):
                raise PostgresError("42601", "VALUES lists must all be the same length")
            pairs = zip(node.expressions, columns, strict=True)
            rows.append([self._stored(self._value(x), schema, column) for x, column in pairs])
            yield Node("tuple", expressions=[each.bare or each.node for each in rows[-1]])
            return
        (at, end), plain, width = node.value, _plain_rows(columns), len(columns)
        # Rows that mean the same in the store need neither the parser nor the binder.
        while found := plain.match(self.text, at, end) or _FURTHER_ROW.match(self.text, at, end):
            if found.re is plain:
                cells = [_cell(*each) for each in _CELL.findall(self.text, at, found.end())]
                yield Node("rows", at, [cells[n : n + width] for n in range(0, len(cells), width)])
            else:
                yield from self._rows(
                    PostgresParser(self.text, *found.span("row")).row(), schema, columns, rows
                )
            at = found.end()

    def _value(self, node: Node) -> Value:
        return _DEFAULT if node.key == "default" else self.expression(node)

    def _assigned(self, value: Value, schema: TableSchema, column: ColumnDef) -> Value:
        kind = type_of(column) if self.system else as_written.assigned_type(value, column)
        return assigned(adapted(value, kind), kind, column.name)

    def _stored(self, value: Value, schema: TableSchema, column: ColumnDef) -> Value:
        return value if value is _DEFAULT else self._assigned(value, schema, column)

    def _conflict(
        self, node: Node, schema: TableSchema, alias: str, names: Sequence[str], rows: Sequence[list[Value]]
    ) -> Node:
        keys = node.args.get("keys", ())
        clause, key = Node("conflict", node.start, **node.args), list[str]()
        if condition := node.args.get("predicate"):
            clause.args["predicate"] = self._as_in_index(condition)
        if any(each.key != "column" or each.table for each in keys):
            clause.args["keys"] = list(map(self._as_in_index, keys))
        elif not condition:
            key = [_column(schema, each.name).name for each in keys]
        if name := node.text("constraint"):
            unique = (x for x in schema.constraints if isinstance(x, Unique) and x.name == name)
            key = list(next((x.columns if x.is_on_columns else () for x in unique), schema.declared_key))
        if not node.expressions:
            return clause
        if not (keys or name):
            key = list(_only_key(schema))
        if len(rows) > 1 and key and set(key) <= set(names):
            self._require_distinct([[row[names.index(name)] for name in key] for row in rows])
        outer = self.scope
        self.scope = Scope(outer.parent)
        stored = self.scope.add(alias, columns_of(schema))
        self.scope.add("excluded", columns_of(schema))
        self.scope.columns = list(stored)  # PostgreSQL rejects an unqualified column as ambiguous.
        clause.args.update(expressions=self._assignments(node, schema), where=self.clause(node.args["where"]))
        self.scope = outer
        return clause

    def _as_in_index(self, node: Node) -> Node:
        """Bind a part of a conflict target as CREATE INDEX would, so that the planner can compare them."""
        if any(each.key == "placeholder" for each in node.walk()):
            raise unsupported("a parameter in a conflict target", "Write the value.", position_of(node))
        self.inputs.is_stored = True
        bound = resolved(scalar(self.expression(node)).node)
        self.inputs.is_stored = False
        for each in bound.walk():
            each.args.pop("table", None)
        return Node("stored", node.start, printed(bound))

    def _require_distinct(self, keys: Sequence[Sequence[Value]]) -> None:
        """Refuse to update a row twice; the store would apply both rows in order."""
        known = [key for key in keys if not any(x is _DEFAULT or x.is_null for x in key)]
        sources = [
            [x.parameter[1] if x.parameter else repr(resolved(x.bare or x.node)) for x in key]
            for key in known
        ]
        if any(x.parameter for key in known for x in key):
            self.inputs.checks.append(partial(check_distinct, sources))
        else:
            check_distinct(sources, [])

    def _assignments(self, node: Node, schema: TableSchema) -> list[Node]:
        if set_calls(node.expressions):
            raise PostgresError("0A000", "set-returning functions are not allowed in UPDATE")
        bound, changed = [], dict[str, Value]()
        for each in node.expressions:
            if each.key == "assignment":
                bound += self._assignment(each, schema)
                continue
            name = _column(schema, each.columns[0].name).name
            old = changed.get(name) or self.scope.column(
                next(iter(self.scope.tables)), name, position_of(each)
            )
            changed[name] = subscripted("[]=", [replace(old, name=name), *self.listed(each.expressions)])
        for name, value in changed.items():
            new = self._assigned(value, schema, _column(schema, name)).node
            target = Node("column", this=identifier(name))
            bound.append(Node("assignment", columns=[target], expression=new, is_row=False))
        return bound

    def _assignment(self, node: Node, schema: TableSchema) -> list[Node]:
        columns, source = [_column(schema, each.name) for each in node.columns], node.expression

        def stored(index: int, value: Value) -> Value:
            return self._stored(value, schema, columns[index])

        is_row = node.args["is_row"]
        query = self.query(source.this) if is_row and source.key == "subquery" else None
        if is_row and not query and source.key != "tuple":
            raise unsupported("a source other than a subquery or row for several columns")
        row = query.outputs if query else list(map(self._value, source.expressions if is_row else [source]))
        if len(row) != len(columns):
            raise PostgresError("42601", "number of columns does not match number of values")
        if query:
            value = Node("subquery", this=query.converted(stored)[0])
            return [Node("assignment", columns=node.columns, expression=value, is_row=True)]
        pairs = zip(node.columns, (stored(*each) for each in enumerate(row)), strict=True)
        return [Node("assignment", columns=[x], expression=y.bare or y.node, is_row=False) for x, y in pairs]


def target_columns(insert: Node, schema: TableSchema) -> list[ColumnDef]:
    """Return the columns that an INSERT names, or else all."""
    return [_column(schema, each.name) for each in insert.columns] or list(schema.columns)


def inserted_columns(insert: Node, targets: list[ColumnDef], width: int) -> list[ColumnDef]:
    """Return those of the `target_columns` that rows with `width` values fill."""
    if width > len(targets):
        raise PostgresError("42601", "INSERT has more expressions than target columns")
    if width < len(insert.columns):
        raise PostgresError("42601", "INSERT has more target columns than expressions")
    return targets[:width]


@lru_cache(maxsize=256)
def _version_columns(schema: TableSchema, version: str) -> list[Value]:
    """Return the columns of ``old`` or ``new``, all of which are NULL where that row does not exist."""
    return Scope().add(version, [replace(each, is_required=False) for each in columns_of(schema)])


def _cell(string: str, digits: str, word: str) -> object:
    return string[1:-1].replace("''", "'") if string else number(digits) if digits else _WORDS[word.lower()]


def _column(schema: TableSchema, name: str) -> ColumnDef:
    for column in schema.columns:
        if column.name == name:
            return column
    raise missing_column(name, schema, schema.name)


def _plain_rows(columns: Sequence[ColumnDef]) -> re.Pattern[str]:
    """Return a pattern for further rows that need no binding."""
    values = (
        STRING if type_of(x).category == "enum" else literals.plain_pattern(type_of(x)) for x in columns
    )
    row = ",".join(rf"\s*+(?:{value}|(?i:null))\s*+" for value in values)
    return re.compile(rf"(?:\s*+,\s*+\({row}\))++", re.ASCII)


def _only_key(schema: TableSchema) -> Sequence[str]:
    """Return the columns of the key that DO UPDATE means without a target; none for an expression index."""
    keys = [Unique(schema.declared_key, schema.key_name)] if schema.declared_key else []
    keys += (each for each in schema.established if isinstance(each, Unique))
    if len({each.key for each in keys}) != 1:
        raise PostgresError(
            "42601",
            "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            hint="Write ON CONFLICT (columns). Only a table with exactly one unique key needs no target.",
        )
    return keys[0].columns if keys[0].is_on_columns else ()


def _check_zero(index: int, position: int, parameters: list[Any]) -> None:
    if parameters[index] not in (0, "0"):
        raise xmax.refusal(position)


def check_distinct(sources: Sequence[Sequence[int | str]], parameters: list[Any]) -> None:
    """Check keys that consist of the indexes of parameters and the trees of other values."""
    keys = [tuple(parameters[x] if isinstance(x, int) else (x,) for x in key) for key in sources]
    complete = [key for key in keys if None not in key]
    if len(set(complete)) < len(complete):
        message = "ON CONFLICT DO UPDATE command cannot affect row a second time"
        raise PostgresError("21000", message, hint="Remove the proposed rows with duplicate keys.")
