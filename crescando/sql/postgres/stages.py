"""Splits a bound SELECT into nested queries, where the store would evaluate its parts in another order."""

from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

from crescando.catalog.datatypes.temporal.units import DAY
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.sql.aggregates import ARRAY_OF_ROWS, SIGNATURES
from crescando.sql.postgres.bound_values import is_draw, is_same
from crescando.sql.postgres.scope import Scope
from crescando.sql.postgres.shared_draws import changes_sequence, is_shared, is_volatile, shared_draws
from crescando.sql.tree import (
    GROUPINGS,
    ONE_VALUE,
    QUERIES,
    SET_OPERATIONS,
    Node,
    binary,
    column,
    function,
    identifier,
    literal,
    table_alias,
)

if TYPE_CHECKING:
    from crescando.sql.postgres.families import intervals
else:
    lazy_import(globals(), "crescando.sql.postgres.families", "intervals")

_LABEL = "earlier stage"

_FRAGMENTS = ("if", "tuple", "any", "all")
"""The nodes that contain expressions, but cannot be selected themselves."""

_JUNCTIONS = ("and", "or", "between", "in", "nullsafeeq")
"""The nodes that the store can bind as AND or OR."""

_ROW_READERS = ("from", "join", "lateral", "cte", "subquery", *SET_OPERATIONS)
"""The nodes whose subqueries are no expressions."""

_CLAUSES = ("distinct", "where", "qualify", "window", "order", "ordered")

_GROUPING = ("from_", "joins", "where", "group")

_ON_GROUPS = ("having", "qualify", "distinct", "order")


class SubqueryStage:
    """The select list of a subquery that computes expressions for the enclosing query."""

    def __init__(self, label: str = _LABEL) -> None:
        self._label = label
        self._outputs: list[Node] = []
        self._columns: dict[object, Node] = {}

    def add(self, node: Node) -> Node:
        """Append an output, and return its column."""
        name = f"column{len(self._outputs) + 1}"
        self._outputs.append(Node("alias", this=node, alias=identifier(name)))
        return column(self._label, name)

    def column(self, node: Node) -> Node:
        """Like `add`, but the uses of one node or column share an output."""
        key = (node.table, node.name) if node.key == "column" else node
        if key not in self._columns:
            self._columns[key] = self.add(node)
        return self._columns[key]

    def query(self, clauses: dict[str, Any]) -> Node:
        """Return the subquery."""
        return Node("select", **clauses, expressions=self._outputs or [_named(literal(True), "present")])

    def source(self, query: Node) -> dict[str, Any]:
        """Return the clauses with which the enclosing query reads the subquery."""
        item = Node("subquery", this=query, alias=table_alias(self._label))
        return {"from_": Node("from", this=item), "joins": []}


def with_late_sets(select: Node) -> Node:
    """Evaluate set-returning outputs after DISTINCT ON and ORDER BY, unless one of their keys is a set."""
    outputs = [each.unalias() for each in select.expressions]
    keys = [*select.args["distinct"].args["on"].expressions]
    keys += [each.this for each in select.args["order"].expressions]
    positions = {each.value - 1 for each in keys if each.key == "literal" and type(each.value) is int}

    @cache
    def depth(node: Node) -> int:
        if node.key in QUERIES:
            return 0
        return max(map(depth, children_of(node)), default=0) + (
            node.key == "function" and node.this == "unnest"
        )

    if any(map(depth, keys)) or any(depth(outputs[n]) for n in positions):
        return select
    if not (deepest := max(map(depth, outputs))):
        return select

    # Calls of one depth advance together. The keys keep their positions in every stage.
    stage = SubqueryStage()
    kept = [stage.add(each if n in positions else literal(True)) for n, each in enumerate(outputs)]

    @cache
    def lowered(node: Node) -> Node:
        if not (depth(node) or reads_rows(node)):
            return node
        if depth(node) < deepest and node.key not in _FRAGMENTS:
            return stage.column(node)
        return mapped(node, lambda child: child if _is_set_operand(child, node) else lowered(child))

    items = [
        _named(kept[n] if n in positions else lowered(outputs[n]), each.alias or each.name)
        for n, each in enumerate(select.expressions)
    ]
    outer, inner = _divided(select, ("with_", "limit", "offset"))
    source = stage.source(with_late_sets(stage.query(inner)))
    return Node("select", select.start, select.value, expressions=items, **source, **outer)


def with_early_values(
    select: Node, scope: Scope, keys: Mapping[Node, Node], spellings: Mapping[tuple[str, str], Node]
) -> Node:
    """Compute once per input row what the store would compute anew for each of its copies.

    Those are the volatile calls in aggregates, which can repeat their arguments, and any of `keys` that the
    query repeats. `keys` has the expression of each item of GROUP BY that is volatile or has a subquery.
    Outside aggregates, `spellings` replace the columns with these labels and names.
    """
    inner, outer = _divided(select, ("from_", "joins", "where"))
    items = [_named(each.unalias(), each.alias or each.name) for each in select.expressions]
    ctes = outer.pop("with_", None)
    result = Node("select", select.start, select.value, expressions=items, **outer)
    parts = _own_parts([result])
    calls = list(filter(_is_aggregate, parts))
    aggregates = [each for each in calls if not each.args.get("over") and each.this != "grouping"]
    is_grouped = aggregates or "group" in outer or "having" in outer
    if is_grouped:
        windows = [each for each in calls if each.args.get("over")]
        if per_group := _volatile_arguments(windows) - _own_parts(aggregates):
            return _with_late_windows(select, scope, keys, spellings, per_group)
    per_row = aggregates if is_grouped else calls
    arguments = _own_parts(per_row)
    early = {each: each for each in (*_volatile_arguments(per_row), *_draws_in_arguments(result, scope))}
    if keys:
        grouped = parts - arguments - set(aggregates)
        operands = [x for each in grouped for x in children_of(each) if not _is_set_operand(x, each)]
        for item, key in keys.items():
            if len(uses := [each for each in operands if is_same(each, key)]) > 1:
                early |= dict.fromkeys([item, *uses], early.get(uses[0], key))
    determined, dependents = _determined(select, scope), list[Node]()
    # A whole primary key has only one spelling of each value.
    spellings = {key: each for key, each in spellings.items() if key[0] not in determined}
    if not (early or spellings):
        return select
    stage, labels = SubqueryStage(f"{_LABEL} {len(scope.levels())}"), set(scope.labels.values())

    @cache
    def lowered(node: Node, is_per_group: bool) -> Node:
        if node in early:
            return stage.column(early[node])
        if node.key != "column":
            return mapped(node, lambda child: lowered(child, is_per_group and node not in aggregates))
        if is_per_group and (node.table, node.name) in spellings:
            return stage.column(spellings[node.table, node.name])
        if node.table in determined:
            dependents.append(stage.column(node))
        # An outer column among the arguments makes the stage draw again for each outer row.
        return stage.column(node) if node.table in labels or node in arguments else node

    result = lowered(result, bool(spellings))
    if dependents:
        result.args["group"].args["expressions"] += dependents
    result.args.update(stage.source(stage.query(inner)), with_=ctes)
    return result


def with_matching_keys(select: Node) -> Node:
    """Keep the keys of GROUP BY recognisable in the expressions that take them apart.

    A condition would merge into an enclosing AND or OR, so it is wrapped. Operators on a computed interval
    use its integer parts instead: a single part becomes a key too, and several are taken from the key.
    """
    if not (group := select.args.get("group")):
        return select
    keys = _group_keys(group)
    amounts = {key: _amounts(key) for key in keys}
    extracted = {part: value for key in keys for part, value in _extracted_parts(key).items()}
    if not extracted and not any(amounts[key] or key.key in _JUNCTIONS for key in keys):
        return select
    used = set[Node]()

    @cache
    def matched(node: Node, is_merged: bool) -> Node:
        if node.key in QUERIES or (_is_aggregate(node) and not node.args.get("over")):
            return node
        if any(is_same(node, key) for key in keys):
            is_wrapped = is_merged and node.unnest().key in _JUNCTIONS
            return function("coalesce", node, literal(None)) if is_wrapped else node
        if found := [each for key in keys for each in amounts[key] if is_same(node, each)]:
            used.update(found)
            return node
        found = [value for part, value in extracted.items() if is_same(node, part)]
        if found and not _reads_only(node, keys):
            return found[0]
        copy = mapped(node, lambda child: matched(child, node.key in ("and", "or", "having", "qualify")))
        return node if children_of(copy) == children_of(node) else copy  # Volatile calls keep their identity.

    def extended(item: Node, parent: Node) -> list[Node]:
        if item is group or item.key in GROUPINGS:
            items = [new for each in item.expressions for new in extended(each, item)]
            return [Node(item.key, item.start, item.value, **item.args | {"expressions": items})]
        added = [each for each in amounts[item.unnest()] if each in used]
        if added and parent is not group and parent.key != "tuple":
            return [Node("tuple", expressions=[item, *added])]
        return [item, *added]

    above = [*select.expressions, *map(select.args.get, _ON_GROUPS)]
    above += select.args.get("windows", ())
    result = mapped(select, lambda child: matched(child, False) if child in above else child)
    [result.args["group"]] = extended(group, select)
    return result


def _group_keys(group: Node) -> list[Node]:
    keys = []
    for item in group.expressions:
        keys += _group_keys(item) if item.key in GROUPINGS else [item.unnest()]
    return keys


def _amounts(key: Node) -> list[Node]:
    """Return the integers that each represent a computed interval as a whole, and so form the same groups."""
    found: list[Node] = []
    if key.key == "function" and reads_rows(key):
        for merges_days in (True, False):
            parts = list(filter(None, intervals.parts(key, merges_days=merges_days) or ()))
            if len(parts) == 1 and not any(is_same(parts[0], each) for each in found):
                found += parts
    return found


def _extracted_parts(key: Node) -> dict[Node, Node]:
    """Map each of several parts of a computed interval to the same value as a function of the interval."""
    found: dict[Node, Node] = {}
    if key.key == "function" and reads_rows(key):
        months, days, micros = (function(name, key) for name in ("months_of", "days_of", "micros_of"))
        merged = binary(binary(days, "*", literal(DAY)), "+", micros)
        for merges_days, time in ((False, micros), (True, merged)):
            parts = intervals.parts(key, merges_days=merges_days)
            if parts and sum(map(bool, parts)) > 1:
                found |= {x: y for x, y in zip(parts, (months, days, time), strict=True) if x}
    return found


def _reads_only(node: Node, keys: Sequence[Node]) -> bool:
    """Return whether all columns of an expression are inside some of the keys."""
    if any(is_same(node, key) for key in keys):
        return True
    return node.key != "column" and all(_reads_only(each, keys) for each in children_of(node))


def _volatile_arguments(calls: Sequence[Node]) -> set[Node]:
    """Return the volatile parts of aggregates that can be evaluated for all rows without another effect.

    A condition moves together with the subqueries that it guards, which DuckDB would run in any case.
    """
    unfiltered = [each for each in calls if not each.args.get("filter")]
    found = set(filter(is_draw, _own_parts(calls)))
    for node in _own_parts(unfiltered, _certain_children):
        guarded = [each for each in children_of(node) if each not in _certain_children(node)]
        subqueries = [x for each in guarded for x in each.parts() if x.key in QUERIES]
        if changes_sequence(node) or any(changes_sequence(x) for each in subqueries for x in each.parts()):
            found.add(node)
    return found


def with_copies_marked(query: Node) -> Node:
    """Number the sequence calls and volatile subqueries that the translation has repeated.

    The binder recognizes such copies by their offsets, which the stored definition of a view does not keep.
    """
    if not is_volatile(query):
        return query
    originals: list[Node] = []

    def number_of(node: Node) -> int:
        for number, each in enumerate(originals):
            if _last_offset(each) == _last_offset(node) and is_same(each, node):
                return number
        originals.append(node)
        return len(originals) - 1

    operands = [each for parent in query.walk() for each in children_of(parent) if _is_operand(each, parent)]
    numbers = {each: number_of(each) for each in operands if is_volatile(each)}
    n_uses = Counter(numbers[each] for each in operands if each in numbers)

    def marked(node: Node) -> Node:
        copy = mapped(node, marked)
        is_repeated = node in numbers and n_uses[numbers[node]] > 1
        return function(ONE_VALUE, literal(numbers[node]), copy) if is_repeated else copy

    return marked(query)


def _last_offset(node: Node) -> int:
    return max(each.start for each in node.parts())


def _is_operand(node: Node, parent: Node) -> bool:
    """Return whether a node is a change of a sequence, or a value that a subquery yields."""
    if node.key == "subquery":
        return parent.key not in _ROW_READERS and not _is_set_operand(node, parent)
    is_quantified = any(each.key in ("any", "all") for each in children_of(node))
    return changes_sequence(node) or node.key == "exists" or "query" in node.args or is_quantified


def _certain_children(node: Node) -> list[Node]:
    """Return the operands that are evaluated whenever a node is."""
    if node.key == "case":
        return [node.this or node.args["ifs"][0].this]
    if node.key in ("and", "or") or (node.key == "function" and node.this == "coalesce"):
        return [node.expressions[0]]
    return children_of(node)


def _with_late_windows(
    select: Node,
    scope: Scope,
    keys: Mapping[Node, Node],
    spellings: Mapping[tuple[str, str], Node],
    volatile: set[Node],
) -> Node:
    """Compute the groups in a subquery, with one value of each `volatile` argument of a window function."""

    @cache
    def is_late(node: Node) -> bool:
        if node.key in QUERIES or any(is_same(node, key) for key in keys.values()):
            return False
        return node in volatile or _is_set(node) or _is_window(node) or any(map(is_late, children_of(node)))

    def finish(groups: Node) -> Node:
        return with_early_values(groups, scope, keys, spellings)

    return _in_two_stages(select, scope, "groups", (*_GROUPING, "having"), is_late, finish, volatile)


def _in_two_stages(
    select: Node,
    scope: Scope,
    label: str,
    early_clauses: Container[str],
    is_late: Callable[[Node], bool],
    finish: Callable[[Node], Node],
    early: Container[Node] = (),
) -> Node:
    """Move some clauses into a subquery, which also computes the operands of the expressions that are late.

    `finish` converts that subquery. It computes the `early` nodes even if they are constant or late.
    """
    inner, outer = _divided(select, early_clauses)
    ctes, stage = outer.pop("with_", None), SubqueryStage(f"{label} {len(scope.levels())}")
    if having := outer.pop("having", None):
        outer["where"] = Node("where", this=having.this)
    labels = set(scope.labels.values())

    @cache
    def lowered(node: Node) -> Node:
        if node in early:
            return stage.column(node)
        if node.key in ("frame", "limit", "offset"):
            return node
        if node.key in QUERIES and is_late(node):
            return correlated(node)
        if is_late(node) or node.key in (*_FRAGMENTS, *_CLAUSES):
            return mapped(node, lambda x: correlated(x) if _is_set_operand(x, node) else lowered(x))
        return stage.column(node) if reads_rows(node) else node

    @cache
    def correlated(node: Node) -> Node:
        if _is_argument(node, scope):
            return mapped(node, lowered)
        is_outer = node.key == "column" and node.table in labels
        return stage.column(node) if is_outer else mapped(node, correlated)

    # GROUP BY can refer to the positions of the outputs.
    outputs = [each.unalias() for each in select.expressions]
    kept = [stage.add(literal(True) if is_late(each) else each) for each in outputs]
    items = [
        _named(lowered(output) if is_late(output) else column, item.alias or item.name)
        for item, output, column in zip(select.expressions, outputs, kept, strict=True)
    ]
    result = mapped(Node("select", select.start, select.value, **outer), lowered)
    result.args.update(stage.source(finish(stage.query(inner))), expressions=items, with_=ctes)
    return result


def with_late_calls(
    select: Node, scope: Scope, keys: Mapping[Node, Node], finish: Callable[[Node], Node]
) -> Node:
    """Compute the arguments of the calls that have become subqueries, where a subquery could not.

    Those are the results of windows, and the aggregates and expressions of a grouped query. `finish` converts
    the query that reads the rows, and `keys` are those of `with_early_values`.
    """

    def has_window(argument: Node) -> bool:
        return any(map(_is_window, argument.walk(lambda each: each.key in QUERIES)))

    def is_per_row(node: Node) -> bool:
        return (_is_aggregate(node) and not _is_window(node)) or any(is_same(node, x) for x in keys.values())

    def is_computed(argument: Node) -> bool:
        return argument.unnest().key != "column"

    def after_groups(query: Node) -> Node:
        is_grouped = scope.has_aggregate or query.args.get("group") or query.args.get("having")
        if not (is_grouped and _needs_stage(query, _late_test(scope, is_computed, is_per_row))):
            return finish(query)
        is_late = _late_test(scope, is_computed, is_per_row, lambda node: _is_set(node) or _is_window(node))
        return _in_two_stages(query, scope, "groups", _GROUPING, is_late, finish)

    if _needs_stage(select, _late_test(scope, has_window, _is_window)):
        is_late = _late_test(scope, has_window, _is_window, _is_set)
        clauses = (*_GROUPING, "having", "windows")
        result = _in_two_stages(select, scope, "windows", clauses, is_late, after_groups)
    else:
        result = after_groups(select)
    if _draws_in_arguments(result, scope):
        raise volatile_argument()
    return result


def _late_test(
    scope: Scope,
    is_needed: Callable[[Node], bool],
    is_early: Callable[[Node], bool],
    stays_late: Callable[[Node], bool] = lambda _: False,
) -> Callable[[Node], bool]:
    """Return a test for the expressions with an argument that `is_needed` from an earlier stage."""

    @cache
    def has_argument(node: Node) -> bool:
        return (_is_argument(node, scope) and is_needed(node)) or any(map(has_argument, children_of(node)))

    @cache
    def is_late(node: Node) -> bool:
        if is_early(node):
            return False
        if node.key in QUERIES:
            return has_argument(node)
        return stays_late(node) or any(map(is_late, children_of(node)))

    return is_late


def _needs_stage(select: Node, is_late: Callable[[Node], bool]) -> bool:
    _, later = _divided(select, (*_GROUPING, "with_"))
    return any(map(is_late, children_of(Node("select", expressions=select.expressions, **later))))


def _is_argument(node: Node, scope: Scope) -> bool:
    return node.key == "paren" and node.value == scope.argument_mark


def _draws_in_arguments(query: Node, scope: Scope) -> list[Node]:
    """Return the random values that a query passes into the subqueries of its calls."""
    if not scope.argument_mark:
        return []
    arguments = [each for each in query.parts() if _is_argument(each, scope)]
    return [draw for each in arguments for draw in shared_draws(each, scope.argument_mark)]


def volatile_argument() -> PostgresError:
    """Return the error for a volatile value that cannot be passed into a subquery."""
    message = "a volatile argument of a function that has a query is not supported in this place"
    return PostgresError("0A000", message, hint="Compute it in a subquery of FROM.")


def is_lost(argument: Node, result: Node) -> bool:
    """Return whether the result of a call may not evaluate an argument that affects the whole query."""
    own = {argument, *_own_parts([argument])} if argument.key not in QUERIES else set()
    if any(map(changes_sequence, own)):
        return argument not in {result, *_own_parts([result], _certain_children)}
    has_aggregate = any(_is_aggregate(each) and not _is_window(each) for each in own)
    return has_aggregate and argument not in result.parts()


def _is_set(node: Node) -> bool:
    return node.key == "function" and node.this == "unnest"


def _is_window(node: Node) -> bool:
    return bool(node.args.get("over"))


def _determined(select: Node, scope: Scope) -> list[str]:
    """Return the labels of the tables whose other columns count as grouped, because their primary key is."""
    grouped = _in_every_set(select.args["group"]) if select.args.get("group") else set()
    return [label for label, key in scope.primary_keys.items() if all((label, x) in grouped for x in key)]


def _in_every_set(item: Node) -> set[tuple[str, str]]:
    """Return the label and name of each column that all grouping sets of an item of GROUP BY have."""
    item = item.unnest()
    if item.key == "column":
        return {(item.table, item.name)}
    if item.key in ("group", "tuple"):
        return set().union(*map(_in_every_set, item.expressions))
    if item.key == "groupingsets":
        return set.intersection(*map(_in_every_set, item.expressions))
    return set()


def with_determined_keys(select: Node, scope: Scope, outputs: Sequence[Node]) -> Node:
    """Also group by the columns of `Scope.source_keyed` that the groups need and their keys determine."""
    labels, group = scope.source_keyed.intersection(_determined(select, scope)), select.args["group"]
    clauses = [*outputs, *filter(None, map(select.args.get, _ON_GROUPS))]
    clauses += select.args.get("windows", ())

    def per_group(node: Node) -> list[Node]:
        return [] if _is_aggregate(node) and not node.args.get("over") else children_of(node)

    own = {*clauses, *_own_parts(clauses, per_group)}
    inner = {x for each in own for query in per_group(each) if query.key in QUERIES for x in query.parts()}
    used = {(each.table, each.name) for each in own | inner if each.key == "column" and each.table in labels}
    listed = {(each.table, each.name) for each in _group_keys(group) if each.key == "column"}
    added = [column(*each) for each in sorted(used - listed)]
    group = Node("group", expressions=[*group.expressions, *added])
    return Node("select", select.start, select.value, **select.args | {"group": group})


def _divided(select: Node, names: Container[str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the named clauses, and the others except for the select list."""
    named = {name: each for name, each in select.args.items() if name in names}
    others = {name: each for name, each in select.args.items() if name not in names}
    del others["expressions"]
    return named, others


def _named(node: Node, name: str) -> Node:
    return Node("alias", this=node, alias=identifier(name))


def _is_aggregate(node: Node) -> bool:
    return node.key == "function" and node.this in SIGNATURES


def has_aggregate(node: Node) -> bool:
    """Return whether an expression calls an aggregate or a window function outside its subqueries."""
    return node.key not in QUERIES and any(map(_is_aggregate, {node, *_own_parts([node])}))


def _is_set_operand(child: Node, parent: Node) -> bool:
    """Return whether a child is a subquery that stands for all its rows."""
    if parent.key == "function":
        return bool(parent.this == ARRAY_OF_ROWS)
    return parent.key in ("any", "all") or child is parent.args.get("query")


def reads_rows(node: Node) -> bool:
    """Return whether an expression has a column, a subquery, an aggregate or a shared random value."""
    return any(x.key in ("column", "select") or _is_aggregate(x) or is_shared(x) for x in node.parts())


def children_of(node: Node) -> list[Node]:
    """Return the operands of a node."""
    found = []
    for value in node.args.values():
        if isinstance(value, Node):
            found.append(value)
        elif isinstance(value, list):
            found += value
    return found


def _own_parts(nodes: Sequence[Node], children: Callable[[Node], list[Node]] = children_of) -> set[Node]:
    """Return the nodes below these, outside their subqueries."""
    seen, pending = set[Node](), list(nodes)
    while pending:
        for each in children(pending.pop()):
            if each not in seen and each.key not in QUERIES:
                seen.add(each)
                pending.append(each)
    return seen


def mapped(node: Node, change: Callable[[Node], Node]) -> Node:
    """Return a node with each child changed."""
    args = dict(node.args)
    for name, value in args.items():
        if isinstance(value, Node):
            args[name] = change(value)
        elif isinstance(value, list):
            args[name] = list(map(change, value))
    return Node(node.key, node.start, node.value, **args)
