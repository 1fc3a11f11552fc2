"""Makes a volatile call run once per row, although the SQL for DuckDB may repeat it.

That SQL repeats the expression of an output for each use of its alias, and the arguments of many aggregates.
Such a call moves into a subquery, the *stage*, whose column takes its place. DuckDB also evaluates a select
list before it sorts and limits the rows, so a stage chooses those first if the list has effects.
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import Call, Expr, Literal, call, identity_of
from crescando.query.logical import plan, walk
from crescando.query.logical.building import outputs_of
from crescando.query.logical.copying import PlanCopier, copied
from crescando.query.logical.features import (
    LIMITS,
    SELECTION,
    Feature,
    has_only,
)
from crescando.query.logical.volatility import (
    are_volatile,
    call_identity,
    have_effects,
    is_effect,
    is_volatile,
)

if TYPE_CHECKING:
    from crescando.query.logical.grouping import determined_fields
    from crescando.query.logical.laziness import argument_guards, is_sorted_by_index
    from crescando.query.rewrite.branches import skip_branches_beyond_limit
else:
    lazy_import(globals(), "crescando.query.logical.grouping", "determined_fields")
    lazy_import(globals(), "crescando.query.logical.laziness", "argument_guards", "is_sorted_by_index")
    lazy_import(globals(), "crescando.query.rewrite.branches", "skip_branches_beyond_limit")

_VOLATILE = frozenset({*DRAWS, "nextval"})

_LIMITED_ROWS = SELECTION | LIMITS | {Feature.VOLATILE_CALL, Feature.SORT, Feature.WITH}
"""In a query with only these, the select list has no part in choosing the rows."""


def evaluate_once(root: plan.Query) -> None:
    """Apply the rules to all queries of a plan, in place. Unlike other rewrites, they are not optional."""
    if not any(each.name in _VOLATILE or is_effect(each) for each in walk.invocations(root)):
        return
    pending, seen = [root], {root}
    while pending:
        query = pending.pop()
        for table in walk.common_tables(query):
            if table.is_materialized is False and is_volatile(table.query):
                table.is_materialized = True
        skip_branches_beyond_limit(query)
        if query.pipeline.project:
            _materialize_repeated_subqueries(query)
            _share_group_keys(query)
            if have_effects([each.term for each in query.pipeline.outputs]):
                _select_after_limit(query)
            # A call under a volatile condition can move only after that condition has.
            while any(_add_stage(query, level) for level in _Level):
                pass
        children = [each for each in dict.fromkeys(walk.children(query)) if each not in seen]
        seen.update(children)
        pending += children


class _Level(IntEnum):
    """The rows for which a call is evaluated."""

    SOURCE = 0
    FILTERED = 1
    GROUPS = 2
    FILTERED_GROUPS = 3


class _Place(NamedTuple):
    """Where an operand occurs. It is evaluated only if all `guards` are true."""

    level: _Level
    expression: Expr
    is_aggregated: bool = False
    guards: tuple[Expr, ...] = ()
    position: int = 0
    """That of `expression` in its operator, which can have the same object twice."""


def _occurrences(query: plan.Query) -> Iterator[tuple[plan.Reference, _Place]]:
    """Yield each reference as often as the SQL has it, except for those of joins and limits."""
    pipeline = query.pipeline
    last = _Level.FILTERED_GROUPS if pipeline.aggregate else _Level.FILTERED
    levels = (
        (pipeline.row_filter, _Level.SOURCE),
        (pipeline.aggregate, _Level.FILTERED),
        (pipeline.group_filter, _Level.GROUPS),
        *(
            (each, last)
            for each in (pipeline.window_filter, pipeline.project, pipeline.distinct, pipeline.sort)
        ),
    )
    for operator, level in levels:
        if operator is None:
            continue
        for position, term in enumerate(operator.terms()):
            is_position = isinstance(term, plan.Reference) and isinstance(term.target, plan.Output)
            if not (is_position and isinstance(operator, plan.SortBy | plan.Distinct)):
                yield from _references(term, _Place(level, term, position=position))


def _references(term: Expr, place: _Place) -> Iterator[tuple[plan.Reference, _Place]]:
    if not isinstance(term, plan.Reference):
        for position, child in enumerate(term.children()):
            guards = (
                argument_guards(term.op, term.args[: position + 1], position)
                if isinstance(term, Call)
                else []
            )
            yield from _references(child, place._replace(guards=(*place.guards, *guards)))
        return
    yield term, place
    target = term.target
    for argument in plan.arguments(target):
        inner = place
        if isinstance(target, plan.Aggregation):
            guards = [] if argument is target.filter else walk.conditions(target.filter)
            inner = _Place(place.level if target.window else _Level.FILTERED, argument, True, tuple(guards))
        yield from _references(argument, inner)


def _materialize_repeated_subqueries(query: plan.Query) -> None:
    """Turn a volatile subquery with several uses into a WITH query.

    Before: SELECT stddev(weight + (SELECT random() FROM shops LIMIT 1)) FROM sales
    After:  WITH once AS MATERIALIZED (SELECT random() AS r FROM shops LIMIT 1)
            SELECT stddev(weight + (SELECT r FROM once)) FROM sales
    """
    uses: dict[plan.Query, list[_Place]] = {}
    for reference, place in _occurrences(query):
        if isinstance(reference.target, plan.Subquery):
            uses.setdefault(reference.target.query, []).append(place)
    for inner, places in uses.items():
        if _is_repeated(places) and not inner.outer and is_volatile(inner):
            table = plan.CommonTable(inner.names, replace(inner), is_materialized=True, is_used=True)
            scan = replace(plan.SubqueryScan.of(table.query), common=table)
            inner.rewrite(plan.Project(scan, outputs_of(scan.fields, inner.location)))
            definitions = query.pipeline.with_ or plan.With(query.root, [])
            query.rewrite(replace(definitions, tables=[*definitions.tables, table]))


class _Substitution(PlanCopier):
    """Converts the expressions of one query. It copies only the subqueries that read its `fields`."""

    converts_all_terms = True

    def __init__(self, fields: Sequence[plan.Field | plan.Output] = ()) -> None:
        super().__init__()
        self._fields = set(fields)

    def enters(self, query: plan.Query) -> bool:
        return any(each.target in self._fields for each in query.outer)

    def moved(self, root: plan.Operator, old: plan.Operator, new: plan.Operator) -> plan.Operator:
        """Convert the operators above `old`, and stack them on `new`."""
        if root is old or not isinstance(root, plan.Unary):
            return new
        return self.with_terms(replace(root, input=self.moved(root.input, old, new)))


def _spelling(term: Expr) -> str:
    def spelled(reference: plan.Reference) -> Expr:
        target = reference.target
        return call(target.name, *target.arguments) if isinstance(target, plan.Invocation) else reference

    return identity_of(plan.substituted(term, spelled))


class _SharedKeys(_Substitution):
    def __init__(self, keys: Sequence[Expr]) -> None:
        super().__init__()
        self._keys = {_spelling(each): each for each in keys}

    def term(self, term: Expr) -> Expr:
        if (
            isinstance(term, plan.Reference)
            and isinstance(term.target, plan.Aggregation)
            and not term.target.window
        ):
            return super().term(term) if term.target.name == "grouping" else term
        key = self._keys.get(_spelling(term))
        return super().term(term) if key is None else key


def _share_group_keys(query: plan.Query) -> None:
    """An expression that repeats a volatile key of GROUP BY stands for that key.

    Before: SELECT floor(random() * 2) + 1, count(*) FROM sales GROUP BY floor(random() * 2)
    After:  SELECT side + 1, count(*) FROM (SELECT floor(random() * 2) AS side FROM sales) s GROUP BY side
    """
    if (groups := query.pipeline.aggregate) is None:
        return
    keys = [
        _Inlining().term(key)
        for key in groups.terms()
        if any(isinstance(each, plan.Invocation) and each.name in _VOLATILE for each in plan.operands([key]))
    ]
    if keys:
        query.rewrite(walk.with_calls(_SharedKeys(keys).moved(query.root, groups.input, groups.input)))


class _Inlining(_Substitution):
    """Replaces the uses of outputs with their expressions. A call keeps its identity."""

    def term(self, term: Expr) -> Expr:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Output):
            return self.term(term.target.term)
        return super().term(term) if any(isinstance(x, plan.Output) for x in plan.operands([term])) else term


def _identity(operand: plan.Operand) -> object | None:
    """Return a key for the copies of a call or subquery that has a volatile value for each row."""
    if isinstance(operand, plan.Subquery) and operand.query.outer and is_volatile(operand.query):
        return operand
    if isinstance(operand, plan.Invocation) and (operand.name in _VOLATILE or is_effect(operand)):
        return call_identity(operand)
    return None


def _repeated_calls(query: plan.Query, level: _Level) -> dict[object, Expr]:
    """Return the calls that a stage at this level must compute, by their identities."""
    uses: dict[object, list[tuple[plan.Reference, _Place]]] = {}
    for reference, place in _occurrences(query):
        if (identity := _identity(reference.target)) is not None:
            uses.setdefault(identity, []).append((reference, place))
    found: dict[object, Expr] = {}
    for identity, occurrences in uses.items():
        reference, places = occurrences[0][0], [place for _, place in occurrences]
        if min(each.level for each in places) is not level or not _is_repeated(places):
            continue
        value: Expr = reference
        if not (isinstance(reference.target, plan.Invocation) and reference.target.name in DRAWS):
            # A sequence must not advance for the other rows.
            for guard in reversed(min((each.guards for each in places), key=len)):
                value = call("case", guard, value, None)
        others = [each for each in plan.operands([value]) if each is not reference.target]
        if all(_is_known_early(each) and _identity(each) is None for each in others):
            found[identity] = value
    return found


def _is_repeated(places: Sequence[_Place]) -> bool:
    first, *others = places
    if first.is_aggregated or any(
        x.expression is not first.expression or (x.level, x.position) != (first.level, first.position)
        for x in others
    ):
        return True
    # `analytic.draws` shares the value within one expression, but one with a subquery can be split.
    return bool(others and walk.queries_in([first.expression]))


def _is_known_early(operand: plan.Operand) -> bool:
    """Return whether a stage can compute an operand, with the value that it has in the query."""
    if isinstance(operand, plan.Invocation):
        return operand.name not in (*_VOLATILE, "unnest")
    return not (isinstance(operand, plan.Aggregation) and operand.window)


class _Stage(_Substitution):
    """Replaces the `calls`, and whatever else only the stage can see, with its `columns`."""

    def __init__(self, query: plan.Query, calls: Mapping[object, Expr], *, is_grouped: bool) -> None:
        super().__init__(() if is_grouped else query.pipeline.source.columns())
        self._calls, self._is_grouped, self._location = calls, is_grouped, query.location
        self.columns: dict[object, plan.Field] = {}
        self.outputs: list[plan.Output] = []

    def term(self, term: Expr) -> Expr:
        if isinstance(term, plan.Reference):
            target = term.target
            if (identity := _identity(target)) in self._calls:
                return self._column(identity, "value", self._calls[identity])
            if isinstance(target, plan.Field) and target in self._fields:
                return self._column(target, target.name, term)
            if isinstance(target, plan.Output):
                return super().term(term)
        if self._is_grouped and (operands := plan.operands([term])) and all(map(self._is_plain, operands)):
            return self._column(identity_of(term), "value", term)
        return super().term(term)

    def _is_plain(self, operand: plan.Operand) -> bool:
        return _is_known_early(operand) and _identity(operand) not in self._calls

    def _column(self, key: object, name: str, term: Expr) -> Expr:
        if key not in self.columns:
            self.columns[key] = plan.Field(name, "", 0)
            self.outputs.append(plan.Output(name, _Inlining().term(term), self._location))
        return plan.Reference(self.columns[key], self._location)


def _add_stage(query: plan.Query, level: _Level) -> bool:
    """Return whether the query needed a stage at this level.

    Before: SELECT stddev(random()) FROM sales
    After:  SELECT stddev(r) FROM (SELECT random() AS r FROM sales) stage
    """
    pipeline = query.pipeline
    if not (calls := _repeated_calls(query, level)) or not _can_divide(query, level):
        return False
    steps = pipeline.source, pipeline.row_filter, pipeline.aggregate, pipeline.group_filter
    below = [each for each in steps[: level + 1] if each][-1]
    stage, placeholder = _Stage(query, calls, is_grouped=level >= _Level.GROUPS), plan.OneRow(())
    upper = stage.moved(query.root, below, placeholder)
    if pipeline.aggregate and (groups := plan.Pipeline(upper).aggregate):
        dependents = determined_fields(pipeline.source, pipeline.aggregate.keys, stage.columns)
        keys = [*groups.keys, *(plan.Reference(stage.columns[each], query.location) for each in dependents)]
        upper = walk.replaced(upper, groups, replace(groups, keys=keys))
    lower = plan.Project(_Inlining().moved(below, pipeline.source, pipeline.source), stage.outputs)
    inner = plan.Query(walk.with_calls(lower), query.location, query.outer, is_nested=True)
    scan = plan.SubqueryScan.of(inner, list(stage.columns.values()))
    query.rewrite(walk.with_calls(walk.replaced(upper, placeholder, scan)))
    return True


def with_late_outputs(root: plan.Query) -> plan.Query:
    """Return a plan that evaluates a select list only for the rows within its limit, where PostgreSQL does.

    That is the case if it needs no sort, or if the list has a subquery, which it considers expensive.
    """
    root = copied(root)
    for query in walk.queries(root):
        is_expensive = any(each.query.outer for each in query.subqueries)
        if is_expensive or not query.pipeline.sort or is_sorted_by_index(query):
            _select_after_limit(query)
    return root


def _select_after_limit(query: plan.Query) -> None:
    """Choose the rows of a query in a stage, below its select list.

    ``SELECT f(kind) FROM sales ORDER BY id LIMIT 2`` becomes
    ``SELECT f(kind) FROM (SELECT kind FROM sales ORDER BY id LIMIT 2) stage``.
    """
    pipeline = query.pipeline
    if not (pipeline.project and pipeline.limit and has_only(query, _LIMITED_ROWS)):
        return
    if isinstance(pipeline.source, plan.OneRow) or (pipeline.sort and are_volatile(pipeline.sort.terms())):
        return
    stage = _Stage(query, {}, is_grouped=False)
    project = stage.with_terms(pipeline.project)
    outputs = stage.outputs or [plan.Output("present", Literal(True), query.location)]
    lower: plan.Operator = plan.Project(
        _Inlining().moved(pipeline.project.input, pipeline.source, pipeline.source), outputs
    )
    for each in filter(None, (pipeline.sort, pipeline.limit)):
        lower = walk.with_terms(replace(each, input=lower), _Inlining().term)
    inner = plan.Query(lower, query.location, query.outer, is_nested=True)
    scan = plan.SubqueryScan.of(inner, list(stage.columns.values()))
    query.rewrite(walk.replaced(query.root, pipeline.limit, replace(project, input=scan)))


def _can_divide(query: plan.Query, level: _Level) -> bool:
    if (groups := query.pipeline.aggregate) is None:
        return True
    if level >= _Level.GROUPS:
        return not groups.infers_keys and not any(x.tested and x.query.outer for x in query.subqueries)
    # An aggregate of outer columns alone belongs to the enclosing query.
    outer, used = walk.fields(query.outer), (walk.fields(each.arguments) for each in groups.calls)
    return not any(fields and fields <= outer for fields in used)
