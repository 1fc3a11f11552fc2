"""Binds queries."""

from collections.abc import Iterable, Sequence
from functools import partial
from operator import is_
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import field
from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.sql.postgres import frame_types, meanings, row_addresses, rows, rules
from crescando.sql.postgres.any_case import respelled
from crescando.sql.postgres.bound_values import is_draw, is_same
from crescando.sql.postgres.functions import duration
from crescando.sql.postgres.literals import number_type
from crescando.sql.postgres.output_aliases import SelectScope
from crescando.sql.postgres.scope import (
    FIELD,
    PRESENT,
    BoundQuery,
    Scope,
    Stars,
    are_unchanged,
    numbered,
    position_of,
    select_list,
    selected_from,
)
from crescando.sql.postgres.shared_draws import SEQUENCE_FUNCTIONS
from crescando.sql.postgres.sources import Sources, group_items, has_late_sets, renamed
from crescando.sql.postgres.stages import (
    has_aggregate,
    with_determined_keys,
    with_early_values,
    with_late_calls,
    with_late_sets,
    with_matching_keys,
)
from crescando.sql.postgres.ties import has_ties, with_ties
from crescando.sql.postgres.types import INT8, RECORD, UNKNOWN, Type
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
from crescando.sql.tree import (
    GROUPINGS,
    SET_OPERATIONS,
    Node,
    RowLock,
    connected,
    function,
    identifier,
    literal,
)

if TYPE_CHECKING:
    from crescando.sql.postgres import json_groups
    from crescando.sql.postgres.presence import with_presence
    from crescando.sql.postgres.recursion import in_dependency_order, recursive_union
    from crescando.sql.postgres.source_domains import common_domain
    from crescando.sql.postgres.traversal import Traversal
else:
    lazy_import(globals(), "crescando.sql.postgres", "json_groups")
    lazy_import(globals(), "crescando.sql.postgres.presence", "with_presence")
    lazy_import(globals(), "crescando.sql.postgres.recursion", "in_dependency_order", "recursive_union")
    lazy_import(globals(), "crescando.sql.postgres.source_domains", "common_domain")
    lazy_import(globals(), "crescando.sql.postgres.traversal", "Traversal")

UNNAMED = "?column?"

_FILLER = Node("alias", this=literal(True), alias=identifier(UNNAMED))
"""The output of a query without columns, since the store needs one."""


class _Select(BoundQuery):
    documents: list[Value] = field(default_factory=list)
    """The keys of GROUP BY that are grouped by their `equality_key`."""
    others: list[Node] = field(default_factory=list)
    """The expressions of the other keys."""
    computed: dict[Node, Node] = field(default_factory=dict)
    """The expression of each item of GROUP BY that `_is_computed_anew`."""
    spellings: dict[tuple[str, str], Node] = field(default_factory=dict)
    """By label and name, one spelling for all equal values of each key that must remain a column."""


class _Recursion(NamedTuple):
    """A recursive WITH query whose first term is yet to define its columns."""

    cte: Node
    union: Node
    scope: Scope


class SelectBinder(Sources):
    """The part of the binder for queries."""

    _recursion: _Recursion | None = None

    def query(self, node: Node) -> BoundQuery:
        """See `ScalarBinder.query`."""
        node, outer = _without_parentheses(node), self.scope
        level = self.scope = Scope(outer)
        clauses = {"with_": self.with_clause(node)}
        body = self._body(node)
        if "order" in node.args and node.key != "select":
            keys = [each.this.unnest() for each in node.args["order"].expressions]
            is_computed = any(each.key not in ("column", "number") for each in keys)
            if (is_computed and node.key not in SET_OPERATIONS) or any(map(_has_key, body.outputs)):
                body = _enclosed(body, level)
        scope = self.scope = body.scope or level
        lock = node.value and _with_labels(node.value, scope)
        keeps_ties = has_ties(node)
        clauses["order"] = self._sort_clause(node.args.get("order"), body, keeps_ties=keeps_ties)
        clauses |= {word: self._limit(node.args.get(word)) for word in ("limit", "offset")}
        self.scope = outer

        def staged(outputs: Sequence[Value], tree: Node) -> Node:
            if node.key != "select" or not isinstance(body, _Select):
                return tree
            if scope.argument_mark:
                tree = with_late_calls(tree, scope, body.computed, partial(_with_groups, body, scope, None))
            else:
                tree = _with_groups(body, scope, [each.node for each in outputs], tree)
            return with_late_sets(tree) if has_late_sets(node, scope) else tree

        def build(outputs: Sequence[Value]) -> Node:
            tree = body.build(outputs)
            tree = Node(tree.key, node.start, lock, **tree.args, **{x: y for x, y in clauses.items() if y})
            if tree.key == "select" and not outputs:
                tree.args["expressions"] = [_FILLER]
            if keeps_ties and clauses["limit"]:
                return with_ties(tree, [each.name for each in outputs] or [UNNAMED], partial(staged, outputs))
            return staged(outputs, tree)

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
            outer = self._recursion
            if is_recursive and (union := recursive_union(cte)):
                self._recursion = _Recursion(cte, union, self.scope)
            elif extra := cte.args.get("search") or cte.args.get("cycle"):
                raise PostgresError("42601", "WITH query is not recursive", position=position_of(extra))
            tree, outputs = self.query(cte.this).finished()
            self.scope.queries[cte.alias], self._recursion = _with_aliases(outputs, cte), outer
            self.scope.recursive, self.scope.n_added = "", 0
            # NOT MATERIALIZED only permits inlining, as the default does. DuckDB would inline volatile calls.
            hint = cte.args["materialized"] or None
            parts.append(Node("cte", this=tree, alias=cte.args["alias"], materialized=hint))
        return Node("with", clause.start, expressions=parts, recursive=is_recursive)

    def _body(self, node: Node) -> BoundQuery:
        """Bind a query without its WITH, ORDER BY and LIMIT."""
        operations = []
        while node.key in SET_OPERATIONS:  # A long chain must not exhaust the stack.
            operations.append(node)
            node = node.this
        body = self._set_operand(node) if operations else self._operand(node)
        while operations:
            each = operations.pop()
            # The last of several unions removes the duplicates of all; a recursive one must keep its form.
            is_plain = each.key == "union" and (
                not each.args["distinct"]
                or any(x.key == "union" and x.args["distinct"] for x in operations[-1:])
            )
            if self._recursion and self._recursion.union is each:
                body = self._recursive(body, self._recursion)
            else:
                body = _combined(body, each, self._set_operand(each.expression), is_plain=is_plain)
            if self.source and (each.key != "union" or each.args["distinct"]):
                self.source.keys(body.outputs)
        return body

    def _recursive(self, start: BoundQuery, recursion: _Recursion) -> BoundQuery:
        """Bind the recursive term of a WITH query, and combine it with the other."""
        cte, union, scope = recursion
        traversal, cycle = None, cte.args.get("cycle")
        if cycle or "search" in cte.args:
            marks = self.listed(cycle.args.get("marks") or [literal(True), literal(False)]) if cycle else []
            traversal = Traversal(cte, _with_aliases(list(map(scalar, start.outputs)), cte), marks)
            start, scope.n_added = traversal.start(start), len(traversal.names)
        scope.recursive = cte.alias
        columns = [replace(scalar(x), normal=None) for x in start.outputs]
        while True:
            scope.queries[cte.alias] = _with_aliases(columns, cte)
            step = self._set_operand(union.expression)
            query = _combined(start, union, traversal.step(step) if traversal else step, is_plain=True)
            # PostgreSQL rejects a step that widens a column. Here it is bound again with the wider type.
            wider = list(map(_widest, columns, query.outputs))
            if all(map(is_, wider, columns)):
                return query
            columns = wider

    def _set_operand(self, node: Node) -> BoundQuery:
        return self.query(node) if node.key == "select" else self._operand(node)

    def _operand(self, node: Node) -> BoundQuery:
        if node.key == "subquery":
            inner = self.query(node.this)
            return replace(inner, build=lambda outputs: Node("subquery", this=inner.build(outputs)))
        outer = self.scope
        self.scope = SelectScope(outer, is_query=True)
        query = self._values(node) if node.key == "values" else self._select(node)
        self.scope = outer
        return query

    def _values(self, node: Node) -> BoundQuery:
        rows = [self.listed(row.expressions) for row in node.expressions]
        if len(set(map(len, rows))) > 1:
            raise PostgresError("42601", "VALUES lists must all be the same length")
        columns = [unified(column, "VALUES") for column in zip(*rows, strict=True)]
        inputs = list(zip(*rows, strict=True))
        tuples = [
            Node("tuple", expressions=[range_checked(x).node for x in row])
            for row in zip(*(x for x, _ in columns), strict=True)
        ]
        outputs = [_output(kind, f"column{n + 1}", inputs[n]) for n, (_, kind) in enumerate(columns)]
        return _opaque(Node("values", expressions=tuples), outputs)

    def _select(self, node: Node) -> BoundQuery:
        args, bound = node.args, dict[str, Any]()
        self.scope.is_select = True
        if "from_" in args:
            first, joins = self.sources(args["from_"].this, args.get("joins") or ())
            bound.update(from_=Node("from", this=first), joins=joins)
        if sets := self.early_sets(node):
            first = bound.setdefault("from_", Node("from", this=sets[0])).this
            bound["joins"] = [
                *bound.get("joins", ()),
                *(Node("join", this=x) for x in sets if x is not first),
            ]
        scope = self.scope
        scope.windows = args.get("windows") or ()
        if "group" in args:
            scope.keys = self._written_keys(group_items(node), node)
        outputs, stars = self.outputs(node.expressions)
        if scope.carried or not all(scope.tables.values()):  # A star would select the additional columns.
            stars = ()
        elif any(star.table and star.table not in scope.labels.values() for _, star, _ in stars):
            stars = ()  # The enclosing query may move its items into a stage.

        def build(final: Sequence[Value]) -> Node:
            clauses = dict(bound)
            if scope.marked:
                clauses["from_"] = with_presence(bound["from_"], scope)
                clauses["joins"] = [with_presence(each, scope) for each in bound["joins"]]
            if not documents:
                is_expanded = (
                    sets
                    or scope.marked
                    or scope.has_draws
                    or computed
                    or spellings
                    or has_late_sets(node, scope)
                )
                is_expanded = is_expanded or scope.argument_mark > 0
                return Node("select", expressions=select_list(final, () if is_expanded else stars), **clauses)
            final = [
                replace(each, node=json_groups.regrouped(each.node, documents, others)) for each in final
            ]
            late = {
                x: json_groups.regrouped(bound[x], documents, others)
                for x in ("distinct", "having", "windows", "qualify")
                if x in bound
            }
            return Node("select", expressions=select_list(final), **clauses | late)

        query: _Select = _Select(outputs, build, scope=self.scope)
        # `build` must not refer to `query`, which would form a reference cycle.
        documents, others, computed, spellings = (
            query.documents,
            query.others,
            query.computed,
            query.spellings,
        )
        if (distinct := args.get("distinct")) and (on := distinct.args["on"]):
            keys = [self.distinct_key(self._sort_value(each, query)) for each in on.expressions]
            bound["distinct"] = Node("distinct", on=Node("tuple", expressions=keys))
        elif distinct:
            bound["distinct"], query.is_distinct, query.keys = distinct, True, set(range(len(outputs)))
            if self.source:
                self.source.keys(outputs)
            if any(map(json_groups.is_document, outputs)):
                keys = [
                    json_groups.equality_key(x) if json_groups.is_document(x) else literal(n)
                    for n, x in enumerate(outputs, 1)
                ]
                bound["distinct"] = Node("distinct", on=Node("tuple", expressions=keys))
        if "where" in args:
            bound["where"] = self._row_filter(args["where"])
        if "group" in args and (items := self._group_items(args["group"], outputs)):
            query.is_grouped = True
            bound["group"] = Node("group", expressions=[self._group_key(x, query, node) for x in items])
        if args.get("windows"):
            bound["windows"] = list(map(self.window, args["windows"]))
        for word in filter(args.get, ("having", "qualify")):
            bound[word] = self.clause(args[word])
        if self.scope.is_recursive_term and self.scope.has_aggregate:
            message = "aggregate functions are not allowed in a recursive query's recursive term"
            raise PostgresError("42P19", message, position=position_of(node))
        return query

    def _row_filter(self, node: Node) -> Node | None:
        """Bind the WHERE clause of a query, whose conjuncts can include ranges of row addresses."""
        conjuncts = node.this.conjuncts()
        ranges = [each for each in conjuncts if self._is_address_range(each)]
        if not ranges:
            return self.clause(node)
        tests = [self.condition(each, "WHERE") for each in conjuncts if each not in ranges]
        tests += [literal(False) for each in ranges if not row_addresses.has_all_rows(each, self.inputs)]
        return Node("where", this=connected("and", tests)) if tests else None

    def _is_address_range(self, condition: Node) -> bool:
        if not row_addresses.is_range(condition):
            return False
        scope, qualifier = self.scope, self.scope.qualifier(condition.this)
        if any(each.name == row_addresses.NAME for each in scope.columns):
            return False
        aliases = scope.stored_aliases(qualifier)
        # A view would keep only the result of the condition.
        return len(aliases) == 1 and aliases[0] not in scope.optional and not self.inputs.is_stored

    def clause(self, node: Node | None) -> Node | None:
        """Bind a WHERE, HAVING or QUALIFY clause."""
        return node and Node(node.key, this=self.condition(node.this, node.key.upper()))

    def outputs(self, nodes: Sequence[Node]) -> tuple[list[Value], Stars]:
        """Bind a select list."""
        own = self.scope if isinstance(self.scope, SelectScope) else SelectScope()
        outputs = own.outputs
        stars, fields = [], list[Value]()
        for node in nodes:
            if node.key == "fields" and (self.frame or not self.inputs.is_stored):
                outputs += self._fields(node)
                continue
            if not node.is_star:
                value = self.expression(node.unalias())
                name = node.alias if node.key == "alias" else value.name
                written = node.unalias().unnest()
                is_call = written.key == "function" and written not in self.source_calls
                if value.type == RECORD and is_call:  # The other outputs must keep their positions.
                    value, *others = (replace(x, name=f"{name}{FIELD}{x.name}") for x in value.items)
                    name, fields = value.name, fields + others
                elif value.type == RECORD:
                    value = scalar(value)
                if node.key == "alias":
                    own.aliases.setdefault(name, []).append((len(outputs), node.this))
                outputs.append(replace(value, name=name or UNNAMED))
                continue
            alias, position = self.scope.qualifier(node), position_of(node)
            owner = self.scope.owner(alias, position) if alias else self.scope
            columns = owner.tables[alias] if alias else owner.columns
            if carried := {(each.node.table, each.node.name) for each in owner.carried}:
                columns = [each for each in columns if (each.node.table, each.node.name) not in carried]
            if not owner.tables:
                raise PostgresError(
                    "42601", "SELECT * with no tables specified is not valid", position=position
                )
            star = Node("column", this=node.this, table=identifier(owner.labels[alias])) if alias else node
            stars.append((len(outputs), star, columns))
            outputs += columns
            if self.collation:
                self.collations_used |= meanings.collations_needed(columns)
        outputs += fields
        return outputs, stars

    def _fields(self, node: Node) -> Sequence[Value]:
        """Bind ``(row).*``."""
        if meanings.is_composite(row := rows.expanded(self.expression(node.this))):
            raise meanings.refusal(meanings.source_type(row), "selecting a field")
        if row.type != RECORD:
            raise PostgresError("42809", f"type {row.type} is not composite", position=position_of(node))
        return row.items

    def _written_keys(self, items: Sequence[Node], select: Node) -> list[Node]:
        """Return the unbound expressions that items of GROUP BY list or name."""
        keys = []
        for each in map(Node.unnest, items):
            if each.key in GROUPINGS:
                keys += self._written_keys(each.expressions, select)
            else:
                keys.append(self._grouped(each, select.expressions).unalias().unnest())
        return keys

    def _group_items(self, group: Node, outputs: Sequence[Value]) -> Sequence[Node]:
        """Return the items of GROUP BY. ALL stands for the outputs without aggregates and windows."""
        if not group.args.get("all"):
            return group.expressions
        keys = [
            Node("number", -1, str(n)) for n, x in enumerate(outputs, 1) if not has_aggregate(_node_of(x))
        ]
        return keys if keys or self.scope.has_aggregate else [Node("tuple")]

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
        position = 0 if is_input else self._output_position(node, query, "GROUP BY")
        value = query.outputs[position - 1] if position else self.expression(node)
        if self.source:
            self.source.keys([value])
        if value.type == RECORD:
            keys = [self._derived_key(x, query, select) or x.node for x in value.items]
            if value.absence and value.absence.name == PRESENT:
                keys.append(value.absence.this)
            return Node("tuple", expressions=keys)
        if derived := self._derived_key(value, query, select):
            return derived
        # The key is the expression before any conversion of an output, so that each use of it matches.
        parts = _node_of(value).parts()
        if any(map(_is_computed_anew, parts)):
            position = position or _position_of_equal(value, query)
            item = literal(position) if position else _node_of(value)
            query.computed[item] = _node_of(value)
            return item
        is_constant = not any(each.key == "column" for each in parts)
        if position and (is_constant or any(each.this == "unnest" for each in parts)):
            return literal(position)
        return _key(scalar(value)).node

    def _derived_key(self, value: Value, query: _Select, select: Node) -> Node | None:
        """Return the key for a duration or a ``jsonb`` value, unless the query needs the column itself."""
        if not json_groups.is_document(value):
            query.others.append(duration(value.node) or _node_of(value))
            return duration(value.node)
        key = json_groups.equality_key(value)
        if (own := value.node.unnest()).key == "column":
            outputs = [_node_of(each) for each in query.outputs]
            is_correlated = any(is_same(own, each) for each in _columns_of_subqueries(outputs))
            # These clauses are not bound yet, so only the name can be compared.
            later = filter(None, map(select.args.get, ("having", "qualify", "order")))
            is_correlated |= any(each.name == own.name for each in _columns_of_subqueries(later))
            if is_correlated or own.name in self.scope.primary_keys.get(own.table, ()):
                over = Node("window", 0, partition_by=[key], order=None)
                query.spellings[own.table, own.name] = function("min", own, over=over)
                return None
        query.documents.append(value)
        return key

    def _output_position(self, node: Node, query: BoundQuery, clause: str) -> int:
        """Return the position of the output that a number or a bare name stands for, or else 0."""
        node, outputs = node.unnest(), query.outputs
        is_negative = node.key == "neg" and node.this.key == "number"
        constant = node.this if is_negative else node
        if constant.key == "number" and number_type(constant.value) == "int4":
            if not 1 <= (found := int(constant.value) * (-1 if is_negative else 1)) <= len(outputs):
                message = f"{clause} position {found} is not in select list"
                raise PostgresError("42P10", message, position=position_of(node))
            self.inputs.positions.add(constant.start)
        elif constant.key in ("number", "string"):
            raise PostgresError("42601", f"non-integer constant in {clause}", position=position_of(node))
        elif node.key == "column" and not node.table:
            name = node.name
            is_exact = any(each.name == name for each in (*outputs, *self.scope.columns))
            if not (is_exact or (clause == "GROUP BY" and self.scope.respelled_column("", name, 0))):
                name = respelled(name, (each.name for each in outputs), position_of(node)) or name
            named = [n for n, x in enumerate(outputs, 1) if x.name == name]
            if not all(_is_one_output(outputs[n - 1].node, outputs[named[0] - 1].node) for n in named):
                message = f'{clause} "{node.name}" is ambiguous'
                raise PostgresError("42702", message, position=position_of(node))
            found = named[0] if named else 0
        else:
            return 0
        if found:
            query.keys.add(found - 1)
        return found

    def _sort_value(self, node: Node, query: BoundQuery, *, must_be_output: bool = False) -> Value:
        outputs = query.outputs
        if index := self._output_position(node, query, "ORDER BY"):
            output = self.as_collated(outputs[index - 1], node)
        else:
            value = scalar(self.expression(node))
            if not (index := _position_of_equal(value, query)):
                if must_be_output and not any(is_same(value.node, _node_of(each)) for each in outputs):
                    message = "for SELECT DISTINCT, ORDER BY expressions must appear in select list"
                    raise PostgresError("42P10", message, position=position_of(node))
                return _key(value)
            output = replace(outputs[index - 1], meaning=value.meaning)
        if (output.type.category == "array" or _has_key(output)) and query.scope:
            return scalar(output)  # It sorts by a key that is computed from it.
        return replace(output, node=literal(index))

    def _sort_clause(self, node: Node | None, query: BoundQuery, *, keeps_ties: bool) -> Node | None:
        if node is None:
            return None
        keys = []
        for each in node.expressions:
            # `with_ties` selects the keys, so the store could not tell that DISTINCT lacks them.
            value = self._sort_value(each.this, query, must_be_output=keeps_ties and query.is_distinct)
            keys.append(
                self.sort_key(value, each, has_nulls=not value.is_required or self.scope.has_null_rows)
            )
        return Node(
            "order",
            expressions=json_groups.regrouped(keys, query.documents, query.others)
            if isinstance(query, _Select)
            else keys,
        )

    def _limit(self, node: Node | None) -> Node | None:
        """Bind LIMIT or OFFSET."""
        if (
            node is None
            or (value := required(self.expression(node.expression), INT8, node.key.upper())).is_null
        ):
            return None
        return Node(node.key, expression=value.node)


def _with_groups(query: _Select, scope: Scope, outputs: Sequence[Node] | None, tree: Node) -> Node:
    """Adapt the groups and the volatile calls of a SELECT to the store. `outputs` are those without stars."""
    if scope.source_keyed and query.is_grouped:
        tree = with_determined_keys(tree, scope, tree.expressions if outputs is None else outputs)
    tree = with_matching_keys(tree)
    if (scope.has_draws or query.computed or query.spellings) and not scope.has_outer_aggregate:
        tree = with_early_values(tree, scope, query.computed, query.spellings)
    return tree


def _with_aliases(outputs: Sequence[Value], cte: Node) -> list[Value]:
    """Return the columns of a WITH query, with the names of its column list."""
    return renamed(outputs, [each.name for each in cte.args["alias"].columns])


def _widest(read: Value, result: Value) -> Value:
    """Return the column that a recursive term reads, or its result if that has a wider type."""
    if read.type.category not in ("number", "time") or read.type.category != result.type.category:
        return read
    return read if common_type((read, result), "UNION").name == read.type.name else result


def _is_select(node: Node) -> bool:
    return node.key == "select"


def _without_parentheses(node: Node) -> Node:
    """Move ORDER BY and its neighbours into the parentheses before them, unless a clause would repeat."""
    while node.key == "subquery" and "order" in node.args:
        inner, clauses = node.this, {name: each for name, each in node.args.items() if name != "this"}
        if clauses.keys() & inner.args.keys() or (node.value and inner.value):
            break
        node = Node(inner.key, inner.start, node.value or inner.value, **inner.args, **clauses)
    return node


def _with_labels(lock: RowLock, scope: Scope) -> RowLock:
    """Return a locking clause that names its items as the bound tree does."""
    return lock._replace(
        tables=tuple(scope.labels.get(each, each) for each in lock.tables),
        clauses=tuple(_with_labels(each, scope) for each in lock.clauses),
    )


def _is_one_output(a: Node, b: Node) -> bool:
    """Return whether two outputs are one expression. Columns with one name count as the same."""
    a, b = a.unnest(), b.unnest()
    return a.name == b.name if a.key == b.key == "column" else is_same(a, b)


def _is_computed_anew(node: Node) -> bool:
    """Return whether the store treats each copy of a node as another expression."""
    if node.key == "function":
        return is_draw(node) or node.this in SEQUENCE_FUNCTIONS
    return node.key in ("select", "values") or (node.key == "routine" and node.value.is_volatile)


def _node_of(value: Value) -> Node:
    return scalar(value).node if value.is_listed else value.node


def _position_of_equal(key: Value, query: BoundQuery) -> int:
    """Return the position of the output that a computed key repeats, or else 0."""
    if (node := _node_of(key)).key == "column":
        return 0
    for index, output in enumerate(query.outputs):
        if output.type == key.type and not output.shown and is_same(_node_of(output), node):
            query.keys.add(index)
            return index + 1
    return 0


def _key(value: Value) -> Value:
    """Keep the store from reading a constant key, such as ``1::int``, as an output position."""
    is_constant = value.node.key in ("slot", "placeholder")
    return cast(value.node, value.type) if value.type.is_integer and is_constant else value


def _opaque(tree: Node, outputs: list[Value]) -> BoundQuery:
    """Return a query whose outputs are converted by selecting from it."""
    columns = numbered(outputs)
    return BoundQuery(
        columns, lambda final: tree if are_unchanged(final, columns) else selected_from(tree, columns, final)
    )


def _output(kind: Type, name: str, inputs: Sequence[Value]) -> Value:
    meaning = meanings.common(inputs) if meanings.has_meaning(kind) else None
    return replace(
        Value.of(kind, name),
        meaning=meaning,
        domain=common_domain(inputs),
        frame_type=frame_types.common(inputs),
    )


def _has_key(value: Value) -> bool:
    if meanings.has_key(value.meaning, is_ordered=True):
        return True
    return bool(value.type.enum) or value.type.category in rules.KEYS


def _enclosed(query: BoundQuery, outer: Scope) -> BoundQuery:
    """Select from a query, so that sort keys can be computed from its outputs."""
    tree, outputs = query.finished()
    columns = numbered(outputs)
    scope = Scope(outer, columns=columns, is_query=True)
    return BoundQuery(columns, lambda final: selected_from(tree, columns, final), scope=scope)


def _columns_of_subqueries(nodes: Iterable[Node]) -> list[Node]:
    queries = (inner for node in nodes for inner in node.walk(_is_select) if _is_select(inner))
    return [part for query in queries for part in query.walk() if part.key == "column"]


def _combined(left: BoundQuery, operation: Node, right: BoundQuery, *, is_plain: bool) -> BoundQuery:
    word = operation.key.upper()
    if len(left.outputs) != len(right.outputs):
        raise PostgresError("42601", f"each {word} query must have the same number of columns")
    pairs = list(zip(left.outputs, right.outputs, strict=True))
    for pair in pairs:
        meanings.refuse_constant_composite(pair)
    kinds = [common_type(pair, word) for pair in pairs]

    def convert(index: int, value: Value) -> Value:
        return value if value.type == UNKNOWN and value.is_null else widened(value, kinds[index])

    this, other = (each.converted(convert)[0] for each in (left, right))
    tree = Node(
        operation.key, operation.start, this=this, expression=other, distinct=operation.args["distinct"]
    )
    outputs = [_output(kinds[n], pair[0].name, pair) for n, pair in enumerate(pairs)]
    return _opaque(
        tree
        if is_plain or not any(map(json_groups.is_document, outputs))
        else json_groups.set_operation(tree, outputs),
        outputs,
    )
