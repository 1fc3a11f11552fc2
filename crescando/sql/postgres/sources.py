"""Binds the items of FROM."""

from abc import ABC
from collections.abc import Sequence
from itertools import groupby
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.catalog.names import SCHEMA
from crescando.catalog.sources import READERS_ZONE, generated_view, is_partitioned, source_key
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql import information_schema
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres import frame_types, functions, locales, meanings, operators, rows, rules
from crescando.sql.postgres.calls import CallBinder
from crescando.sql.postgres.fields import table_oid
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.resolver import missing_relation, missing_table
from crescando.sql.postgres.scope import (
    Scope,
    columns_of,
    numbered,
    position_of,
    select_list,
    selected_from,
)
from crescando.sql.postgres.system import needs_server
from crescando.sql.postgres.types import INT4, INT8
from crescando.sql.postgres.values import Value, common_type, materialized, scalar, unified
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, column, connected, function, identifier, literal, table_alias

if TYPE_CHECKING:
    from crescando.sql.postgres import json_records
    from crescando.sql.postgres.sampling import sampled
    from crescando.sql.postgres.sequences import sequence_row
    from crescando.sql.postgres.sets import as_value, ordinals, unnested
    from crescando.sql.postgres.source_checks import check_settings_read
    from crescando.sql.postgres.source_domains import common_domain
else:
    lazy_import(globals(), "crescando.sql.postgres", "json_records")
    lazy_import(globals(), "crescando.sql.postgres.sampling", "sampled")
    lazy_import(globals(), "crescando.sql.postgres.sequences", "sequence_row")
    lazy_import(globals(), "crescando.sql.postgres.sets", "as_value", "ordinals", "unnested")
    lazy_import(globals(), "crescando.sql.postgres.source_checks", "check_settings_read")
    lazy_import(globals(), "crescando.sql.postgres.source_domains", "common_domain")


class Sources(CallBinder, ABC):
    """The part of the binder for FROM."""

    def sources(self, first: Node, joins: Sequence[Node] = ()) -> tuple[Node, list[Node]]:
        """Bind an item and the joins that follow it into the current scope."""
        start, n_before = len(self.scope.columns), len(self.scope.tables)
        item, bound = self._item(first), []
        for join in (*(first.args.get("joins") or ()), *joins):
            if "side" in join.args:
                n_left = len(self.scope.tables)
                bound.append(self._join(join, start))
                aliases = list(self.scope.tables)
                if join.args["side"] in ("LEFT", "FULL"):
                    self.scope.optional.update(aliases[n_left:])
                if join.args["side"] in ("RIGHT", "FULL"):
                    self.scope.optional.update(aliases[n_before:n_left])
            else:
                start, n_before = len(self.scope.columns), len(self.scope.tables)
                other, further = self.sources(join.this)
                bound += Node("join", this=other), *further
        return item, bound

    def joined(self, first: Node) -> Node:
        """Bind an item whose joins are among its own arguments."""
        item, joins = self.sources(first)
        return Node(item.key, item.start, **item.args, joins=joins) if joins else item

    def early_sets(self, select: Node) -> list[Node]:
        """Return items of FROM for the calls that DuckDB cannot unnest in a select list.

        Those are the set-returning functions in the keys of GROUP BY, and in the arguments of another.
        """
        cases = (x for each in select.expressions for x in each.walk(_is_subquery) if x.key == "case")
        if set_calls(select.expressions) and set_calls(list(cases)):
            raise PostgresError("0A000", "set-returning functions are not allowed in CASE")
        if select.args.get("group"):
            calls = set_calls([self._grouped(each, select.expressions) for each in group_items(select)])
        elif has_late_sets(select, self.scope) and not _may_sort_by_set(select):
            return []
        else:
            calls = [x for outer in set_calls(select.expressions) for x in set_calls(outer.expressions)]
            if any(map(_has_aggregate, calls)):
                return []
        items = []
        for _, level in groupby(sorted(calls, key=_depth), _depth):
            alias, outputs = f"set {len(self.scope.levels())}.{len(self.scope.joined_sets)}", list[Value]()
            for call in level:  # Calls of one depth advance together.
                if any(call.equals(each) for each, _ in self.scope.joined_sets):
                    continue
                columns, n_operands = [], len(self._operands)
                for each in (unnested(x) for x in self.sets(call) or ()):
                    outputs.append(replace(each, name=f"{alias}.{len(outputs)}"))
                    columns.append(Value(column(alias, outputs[-1].name), each.type, each.name))
                columns = self._with_meanings(columns, call, n_operands)
                self.scope.joined_sets.append((call, as_value(call.this, columns)))
            query = Node("subquery", this=Node("select", expressions=select_list(outputs)))
            self.scope.labels[alias] = alias
            items.append(Node("lateral", this=query, alias=table_alias(alias, [])))
        return items

    def _with_meanings(self, columns: Sequence[Value], call: Node, n_operands: int) -> list[Value]:
        """Derive the collations of a function's columns. Its arguments follow `n_operands` other operands."""
        if not self.collation:
            return list(columns)
        operands = self._operands[n_operands:]
        if self.source and call.this in rules.SETS:
            columns = [self.source.checked(call, operands, each) for each in columns]
        return [self._with_meaning(each, call, operands) for each in columns]

    def _grouped(self, key: Node, outputs: Sequence[Node]) -> Node:
        """Return the output that a key of GROUP BY names, or else the key."""
        if key.key == "number":
            return next((x for n, x in enumerate(outputs, 1) if str(n) == key.value), key)
        if key.key != "column" or key.table or any(each.name == key.name for each in self.scope.columns):
            return key
        return next((x for x in outputs if key.name == (x.alias if x.key == "alias" else x.this)), key)

    def _join(self, node: Node, first: int) -> Node:
        args, scope = node.args, self.scope
        middle = len(scope.columns)
        scope.has_null_rows |= bool(args["side"])
        item = self.joined(node.this)
        join = Node("join", node.start, **args)
        join.args["this"] = Node("subquery", this=item) if "joins" in item.args else item
        if "on" in args:
            join.args["on"] = self._on(args["on"], first)
            return join
        left, right = scope.columns[first:middle], scope.columns[middle:]
        names = [each.name for each in args.get("using", ())]
        if args["method"]:
            names = [x.name for x in left if any(x.name == y.name for y in right)]
        elif not names:
            return join
        pairs = [[self._using_column(name, each) for each in (left, right)] for name in names]
        if twice := next((each for each in names if names.count(each) > 1), None):
            raise PostgresError("42701", f'column name "{twice}" appears more than once in USING clause')
        merged = [_merged(pair, args["side"]) for pair in pairs]
        in_left, in_right = ({pair[side].name for pair in pairs} for side in (0, 1))
        others = [x for x in left if x.name not in in_left] + [x for x in right if x.name not in in_right]
        if self.source:
            pairs = [self.source.operator("=", *pair) for pair in pairs]
        self.collations_used |= meanings.collations_needed(merged)
        join.args.pop("using", None)
        tests = [operators.compared(a, "=", b).node for a, b in pairs]
        join.args.update(on=connected("and", tests or [literal(True)]), method="")
        scope.columns[first:] = merged + others
        return join

    def _on(self, node: Node, first: int) -> Node:
        """Bind a join condition, which cannot name the columns before `first`."""
        scope, columns = self.scope, self.scope.columns
        scope.columns = columns[first:]
        condition, scope.columns = self.condition(node, "JOIN/ON"), columns
        return condition

    def _using_column(self, name: str, columns: Sequence[Value]) -> Value:
        return Scope(columns=list(columns), is_query=True).column("", name, 0)

    def _item(self, node: Node) -> Node:
        inner = node.this if node.key == "lateral" else node
        columns: Sequence[Value]
        if inner.key == "subquery" and not inner.holds_query:
            if "alias" not in node.args:
                return Node("subquery", this=self.joined(inner.this))
            everything = Node("select", expressions=[Node("star")], from_=Node("from", this=inner.this))
            node = inner = Node("subquery", this=everything, alias=node.args["alias"])
        if inner.key == "subquery":
            scope = self.scope
            self.scope = Scope(scope.parent, queries=scope.queries) if inner is node else scope
            tree, columns = self.query(inner.this).finished()
            self.scope, name, item = scope, f"subquery {len(scope.tables)}", Node("subquery", this=tree)
            item = item if inner is node else Node("lateral", node.start, this=item)
        elif inner.this.key == "function":
            name, item, columns = self._call_in_from(inner, node.alias)
        else:
            name, item, columns = self._relation(inner, has_alias=bool(node.alias))
            if inner.args.get("only") and item.this.key == "identifier" and self._is_partitioned(inner):
                item = _without_rows(item)
            if sample := inner.args.get("sample"):
                scope, self.scope = self.scope, Scope(queries=self.scope.queries)
                item, self.scope = sampled(item, sample.value, self.expression(sample.this)), scope
        alias = node.alias or name
        names = [each.name for each in node.args["alias"].columns] if node.alias else []
        added = self.scope.add(alias, renamed(columns, names) if names else columns)
        label = self.scope.labels[alias]
        if alias != name:
            self.scope.hidden[name] = alias
        for level in self.scope.levels():
            if level.n_added and columns is level.queries.get(level.recursive):
                self.scope.carried = added[-level.n_added :]
        if (names or type(columns) is not tuple) and len({each.name for each in added}) < len(added):
            names = _distinguish(label, added)
        if type(columns) is tuple and columns and (key := self.primary_key(columns[0])):
            aliases = {each.name: new for each, new in zip(columns, names, strict=False)}
            self.scope.primary_keys[label] = [aliases.get(each, each) for each in key]
            if item.key == "table" and key != self.schemas[item.name].unique_key:
                self.scope.source_keyed.add(label)
        table = self.used.get(item.name) if type(columns) is tuple and item.key == "table" else None
        if table and not table.view:
            self.scope.stored.add(alias)
        if item.this.key == "relation":
            self.scope.catalogs[alias] = -item.this.value.id
        self.size += len(columns)
        if names or item.this.key != "identifier" or not label == item.name == inner.name:
            item.args["alias"] = table_alias(label, names)
        return item

    def primary_key(self, value: Value) -> Sequence[str]:
        """Return the primary key of the table that a column comes from."""
        return next((source_key(x) for x in self.used.values() if x and table_oid(x) == value.origin[0]), ())

    def _relation(self, node: Node, *, has_alias: bool) -> tuple[str, Node, Sequence[Value]]:
        """Resolve a name to a WITH query, or else a table, or else a system relation, with its label."""
        name, names = Name.of(node), self.names
        if not name.schema and (own := self.scope.with_query(name.local)) is not None:
            return name.local, Node("table", this=node.this), own
        if found := names.relation(name):
            label = name.local if has_alias else self.scope.label(found)
            if found.kind == "sequence":
                return label, *sequence_row(found.stored_name)
            table = self.schema_of(found.stored_name, name.position)
            if (
                table.options
                and (view := generated_view(self.schemas, table))
                and self._may_use(view, table, node.alias or name.local)
            ):
                table = self.schema_of(view.name)
            is_shadowed = any(table.name in (*each.queries, *each.declared) for each in self.scope.levels())
            item = Node("table", this=node.this.copy(this=table.name))
            item.args["db"] = identifier(SCHEMA) if is_shadowed else None
            table = locales.with_current_types(table, self.schemas)
            columns = columns_of(table, self._source_collation(table), CLOCK.get().zone == READERS_ZONE)
            if table.view:
                columns = frame_types.of_view(table, columns)
            if table.view and not self._is_view_definition:
                check_settings_read(table, self.schemas, can_expose=bool(self.system))
            if self.source:
                self.source.relation(table, self.body, is_only=bool(node.args.get("only")))
                columns = self.source.with_domains(table, columns)
                if self.frame and not name.schema and names.source_schemas("relation", name.local):
                    self.source.note_search_path()
            return label, item, columns
        is_listed = information_schema.NAME in names.path.items
        is_declared = self.system and f"pg_catalog.{name.local}" in self.system.relations
        schema = name.schema or (
            "pg_catalog"
            if is_declared or name.local.startswith("pg_")
            else information_schema.NAME * is_listed
        )
        if schema not in SYSTEM_SCHEMAS or (self.source and not names.is_meant("relation", name, schema)):
            raise missing_relation(name)
        if self.system:
            return name.local, *self._system_relation(f"{schema}.{name.local}", node)
        if schema != information_schema.NAME:
            raise needs_server(str(name))
        if name.local not in information_schema.TABLES:
            known = ", ".join(information_schema.TABLES)
            raise unsupported(str(name), f"Without the server, the schema has {known}.")
        item = Node("table", this=node.this, db=identifier(schema))
        return name.local, item, columns_of(information_schema.TABLES[name.local])

    @property
    def _is_view_definition(self) -> bool:
        """Whether the query does not run now. A binder without a body only tries a part of a definition."""
        return self.body is None or self.body.key == "create view" or CLOCK.get().zone == READERS_ZONE

    def _is_partitioned(self, node: Node) -> bool:
        """Return whether a name is that of a followed table whose rows all belong to its partitions."""
        name = Name.of(node)
        if not name.schema and self.scope.with_query(name.local) is not None:
            return False
        found = self.names.relation(name)
        return (
            found is not None
            and found.kind != "sequence"
            and is_partitioned(self.schema_of(found.stored_name))
        )

    def _may_use(self, view: TableSchema, table: TableSchema, alias: str) -> bool:
        """Return whether the statement can mean one of the columns that a view adds to a table."""
        added = {alias, *view.column_names} - set(table.column_names)  # The alias stands for the whole row.
        nodes = list(self.body.walk()) if self.body else []
        counted = {x for each in nodes if each.key == "function" for x in each.expressions if x.key == "star"}
        return any(
            (each.is_star and each not in counted)
            or (each.key == "column" and each.name in added)
            or (each.key == "join" and each.args.get("method"))
            or (each.key == "join" and any(x.name in added for x in each.args.get("using", ())))
            for each in nodes
        )

    def _source_collation(self, relation: TableSchema) -> str:
        """Return the default collation of a followed table, or of those below a view."""
        found = locales.collation_of(relation, self.schemas)
        if relation.view and found and not self._is_view_definition:
            self.collations_used |= locales.collations_used_by(relation, self.schemas)
        self.collation = self.collation or found
        return found

    def target(self, node: Node) -> tuple[TableSchema, str, Node]:
        """Return the table that a statement writes, its alias and its bound node."""
        if (name := Name.of(node)).schema in SYSTEM_SCHEMAS:
            raise unsupported(f"the schema {name.schema} in this statement", position=name.position)
        if (found := self.names.required(name)).kind == "sequence":
            raise PostgresError("42809", f'cannot change sequence "{name.local}"')
        table = self.schema_of(found.name)
        alias = node.alias or self.scope.label(table)
        label = None if alias == table.name == name.local else table_alias(alias)
        return table, alias, Node("table", this=node.this.copy(this=table.name), alias=label)

    def _system_relation(self, name: str, node: Node) -> tuple[Node, list[Value]]:
        if not (relation := self.system and self.system.relations.get(name)):
            shown = name if node.db else node.name
            raise missing_table(shown, position_of(node))
        if self.source and name == "pg_catalog.pg_settings":
            self.source.session_values(self.source.setters, "pg_settings")
        return relation.node(), [Value.of(kind, each) for each, kind in relation.types.items()]

    def _call_in_from(self, node: Node, alias: str) -> tuple[str, Node, list[Value]]:
        """Bind a call, and return its name, its item and its columns."""
        call, n_operands = node.this, len(self._operands)
        if found := self.source_call(call):
            if alias and "types" in node.args["alias"].args:
                raise json_records.misplaced()
            name, is_row = alias or found.function.name, found.function.returns_row
            item, columns = self.source_rows(found, name, has_ordinality=node.args["ordinality"])
            for each in self._operands[n_operands:]:
                meanings.require_known_use(each, call, [each])
        else:
            name, is_row = alias or call.this, call.this in json_records.NAMES
            item, columns = self._function(node, name)
            columns = self._with_meanings(columns, call, n_operands)
        if len(columns) == 1 and not is_row:
            self.scope.functions.add(name)
        return name, item, columns

    def _function(self, node: Node, name: str) -> tuple[Node, list[Value]]:
        """Bind a function as a subquery that selects its values."""
        call, has_ordinality = node.this, node.args["ordinality"]
        if node.alias and "types" in node.args["alias"].args:
            if has_ordinality or call.this not in json_records.NAMES:
                raise json_records.misplaced()
            return self._records(call, node.args["alias"])
        if call.this == "generate_series" and not has_ordinality and (series := self._series(call, name)):
            return series
        if self.system and not call.expressions and f"pg_catalog.{call.this}" in self.system.relations:
            return self._system_relation(f"pg_catalog.{call.this}", node)
        sets = self.sets(call)
        values = [unnested(x) for x in sets] if sets else [replace(scalar(self.expression(call)), name="")]
        if any(map(rows.is_stored, values)):
            raise unsupported(f"{call.this} of rows in FROM", "Call it in a select list.")
        values = [replace(x, name=x.name or (call.this if values[1:] else name)) for x in values]
        if has_ordinality:
            position = unnested(ordinals(sets)) if sets else Value(literal(1), INT8)
            values.append(replace(position, name="ordinality"))
        query = Node("subquery", this=Node("select", expressions=select_list(values)))
        return Node("lateral", call.start, this=query), values

    def _records(self, call: Node, alias: Node) -> tuple[Node, list[Value]]:
        objects = [json_records.objects(call.this, self.listed(call.expressions))]
        columns, values = numbered(objects), list[Value]()
        for each, target in zip(alias.columns, alias.args["types"], strict=True):
            if any(value.name == each.name for value in values):
                raise PostgresError("42701", f'column name "{each.name}" specified more than once')
            values.append(replace(json_records.member(columns[0], each.name, target, self), name=each.name))
        query = selected_from(Node("select", expressions=select_list(objects)), columns, values)
        return Node("lateral", call.start, this=Node("subquery", this=query)), values

    def _series(self, call: Node, name: str) -> tuple[Node, list[Value]] | None:
        arguments = self.listed(call.expressions)
        if arguments[3:] or not all(
            each.type.is_integer or each.type.category == "unknown" for each in arguments
        ):
            return None
        bounds, kind = unified([*arguments, Value.of(INT4)], "generate_series")
        return Node("table", call.start, this=function("generate_series", *(x.node for x in bounds[:-1]))), [
            Value.of(kind, name)
        ]


def _without_rows(table: Node) -> Node:
    where = Node("where", this=literal(False))
    query = Node("select", expressions=[Node("star")], from_=Node("from", this=table), joins=[], where=where)
    return Node("subquery", this=query)


def _distinguish(alias: str, columns: Sequence[Value]) -> list[str]:
    """Point the columns of an item at distinct names, which ``*`` needs if it is expanded; return them."""
    names: dict[str, None] = {}
    written = {each.name for each in columns}
    for number, each in enumerate(columns):
        name = each.name
        while name in names or (name != each.name and name in written):
            name = f"{name} {number}"
        names[name], each.node = None, column(alias, name)
    return list(names)


def _is_subquery(node: Node) -> bool:
    return node.key in ("subquery", "exists")


def set_calls(nodes: Sequence[Node]) -> list[Node]:
    """Return the calls of set-returning functions in expressions, outside their subqueries."""
    parts = (each for node in nodes for each in node.walk(_is_subquery))
    return [each for each in parts if each.key == "function" and each.this in rules.SETS]


def _has_aggregate(node: Node) -> bool:
    return any(each.key == "function" and functions.is_aggregate(each.this) for each in node.walk())


def group_items(select: Node) -> Sequence[Node]:
    """Return the items of GROUP BY as they are written, or the outputs for which ALL may stand."""
    group: Node = select.args["group"]
    if group.args.get("all"):
        return [each.unalias() for each in select.expressions if not _has_aggregate(each)]
    return group.expressions


def _depth(call: Node) -> int:
    """Return how deeply set-returning functions are nested in a call."""
    depth, level = 0, [call]
    while level := list(dict.fromkeys(x for each in level for x in set_calls(each.expressions))):
        depth += 1
    return depth


def has_late_sets(select: Node, scope: Scope) -> bool:
    """Return whether a query has set-returning outputs, DISTINCT ON and ORDER BY."""
    distinct = select.args.get("distinct")
    if not (distinct and distinct.args["on"] and "order" in select.args):
        return False
    return scope.has_source_set or bool(set_calls(select.expressions))


def _may_sort_by_set(select: Node) -> bool:
    """Return whether a key of DISTINCT ON or ORDER BY could be a set, before the outputs are bound."""
    keys = [each.unnest() for each in select.args["distinct"].args["on"].expressions]
    keys += [each.this.unnest() for each in select.args["order"].expressions]
    names = {each.name for each in keys if each.key == "column" and not each.table}
    positions = {each.value for each in keys if each.key == "number"}
    if positions and any(each.is_star for each in select.expressions):
        return True
    for position, output in enumerate(select.expressions, 1):
        for call in set_calls([output]):
            if str(position) in positions or (output.alias or call.name) in names:
                return True
    return bool(set_calls(keys))


def _merged(pair: Sequence[Value], side: str) -> Value:
    """Return the column that USING makes of two. An inner join prefers one that needs no conversion."""
    kind, name = common_type(pair, "JOIN/USING"), pair[0].name
    a, b = (materialized(x, kind) for x in pair)
    is_right = side == "RIGHT" or (not side and pair[0].type != kind == pair[1].type)
    value = Value(function("coalesce", a.node, b.node), kind) if side == "FULL" else b if is_right else a
    # The parentheses make `select_list` expand ``*``, which would select both columns.
    return replace(
        value,
        node=Node("paren", this=value.node),
        type=kind,
        name=name,
        is_required=False,
        meaning=meanings.common(pair),
        domain=common_domain(pair),
        frame_type=frame_types.common(pair),
    )


def renamed(columns: Sequence[Value], names: Sequence[str]) -> list[Value]:
    """Return columns with the names of an alias."""
    if len(names) > len(columns):
        raise PostgresError("42P10", f"{len(columns)} columns are available but {len(names)} are specified")
    if not names:
        return list(columns)
    return [x.reference(names[i] if i < len(names) else x.name) for i, x in enumerate(columns)]
