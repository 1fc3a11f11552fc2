"""Moves the calls with effects out of a query, into steps that the client applies to its rows in order.

    SELECT pg_try_advisory_lock(id) FROM jobs ORDER BY due LIMIT 2 OFFSET 1

becomes the input ``SELECT id FROM jobs ORDER BY due LIMIT 3``, a call for each of its rows, and a page that
skips the first. Storage and DuckDB evaluate whole batches before they sort and limit them, whereas PostgreSQL
pulls one row at a time through the select list, and through the subqueries that only filter and project.

A call that a sort, group, join or aggregate needs runs for all rows anyway, and stays in the input.
Below a limit, each branch of UNION ALL or VALUES is divided in the same way.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import reduce
from operator import add
from typing import NamedTuple, TypeGuard

from msgspec.structs import replace

from crescando.expressions.expression import Call, ColumnName, Expr, Literal, call, references, with_children
from crescando.query.logical import plan, walk
from crescando.query.logical.building import (
    count_uses,
    selecting,
    standalone,
    used_tables,
    with_limit,
    with_outputs,
)
from crescando.query.logical.copying import copied
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.features import (
    PROJECTION,
    SELECTION,
    Feature,
    has_only,
)
from crescando.query.logical.laziness import argument_guards, is_sorted_by_index, may_fail
from crescando.query.logical.regularity import returns_sets
from crescando.query.logical.volatility import are_volatile, call_identity, has_effect, is_effect
from crescando.query.rewrite.branches import branches, only_appends
from crescando.query.rewrite.normalize import unwrapped

_ROWS_MAX = 1 << 56
"""Replaces a larger bound, so that a sum of bounds cannot overflow."""

_ROW_WISE = SELECTION | {Feature.VOLATILE_CALL, Feature.SORT, Feature.LIMIT, Feature.WITH}


class EffectCall(NamedTuple):
    """A call for the rows that pass its `guard`, if it has one. Its results become the column `label`."""

    invocation: plan.Invocation
    guard: Expr | None
    arguments: Sequence[Expr]
    label: str


class RowCalls(NamedTuple):
    """Calls that are made row by row. None of them uses the result of another."""

    calls: list[EffectCall]


class Fetch(NamedTuple):
    """Adds the value of a `query` with effects, which runs once, when the first row passes the `guard`."""

    query: plan.Query
    guard: Expr | None
    label: str


class Compute(NamedTuple):
    """Adds a column."""

    label: str
    term: Expr


class Test(NamedTuple):
    """Keeps the rows for which a condition is true."""

    condition: Expr


class Page(NamedTuple):
    """Applies OFFSET and LIMIT, either of which can be NULL. No row is evaluated after it is full."""

    offset: Expr
    limit: Expr


Step = RowCalls | Fetch | Compute | Test | Page


class Postponed(NamedTuple):
    """A query as an `input` and the `steps` that follow it."""

    input: plan.Query
    steps: Sequence[Step]
    outputs: Sequence[tuple[str, Expr]]
    levels: Sequence[plan.Query]
    """The query, and the subqueries that the steps have absorbed."""
    branches: Sequence[Postponed] = ()
    """If there are any, they supply the rows of the input, which supplies only the types."""

    @property
    def queries(self) -> list[plan.Query]:
        """The queries that an execution may run."""
        inputs = [query for each in self.branches for query in each.queries] or [self.input]
        return [*inputs, *(each.query for each in self.steps if isinstance(each, Fetch))]

    @property
    def depends_on_order(self) -> bool:
        """Whether it is more than one call for all rows, or the calls of a single row."""
        if self.branches or any(isinstance(each, Fetch) for each in self.steps):
            return True
        if isinstance(self.input.pipeline.source, plan.OneRow) and not returns_sets(self.input):
            return False
        if any(each.pipeline.sort or each.pipeline.limit for each in self.levels):
            return True
        n_calls = sum(len(each.calls) for each in self.steps if isinstance(each, RowCalls))
        return n_calls > 1 or any(isinstance(each, Test) for each in self.steps)


class _Guards(NamedTuple):
    """Conditions that are all true where an expression is needed."""

    late: tuple[Expr, ...] = ()
    """Over the columns of the steps, for the calls."""
    early: tuple[Expr, ...] = ()
    """Those that the input can evaluate, for its subqueries and routines, which can fail."""

    @property
    def combined(self) -> Expr | None:
        """The `late` ones as a condition that is never NULL, and evaluates them in order."""
        guard: Expr | None = None
        for each in reversed(self.late):
            guard = call("case", each, True if guard is None else guard, False)
        return guard


class _DeclinedError(Exception):  # A signal, not an error.
    """The client cannot evaluate a part of the query."""


def input_label(position: int) -> str:
    """Return the name by which the steps use a column of the input."""
    return f"\0input {position}"


def postponed(query: plan.Query, following: Sequence[Step] = ()) -> Postponed | None:
    """Divide an uncorrelated query; return None if it has no call to postpone.

    `following` are the steps that its rows then pass through, if it is a branch.

    Before: SELECT nextval('tickets'), kind FROM sales ORDER BY id LIMIT 2
    After:  SELECT nextval('tickets'), kind FROM (SELECT kind FROM sales ORDER BY id LIMIT 2) input
    """
    levels = [query]
    while inner := _streamed_query(levels[-1], query):
        levels.append(inner)
    for depth in range(len(levels), 0, -1):
        with suppress(_DeclinedError):
            return _Builder(filters_late=True).build(levels[:depth], following)
    return None


def _branch(query: plan.Query, following: Sequence[Step]) -> Postponed:
    """Like `postponed`, but a query without such a call becomes an input without steps."""
    query = standalone(query)
    if has_effect(query) and (divided := postponed(query, following)):
        return divided
    outputs = [(name, ColumnName(input_label(at))) for at, name in enumerate(query.names)]
    return Postponed(_limited(query, following) if query.pipeline.project else query, [], outputs, [query])


def _limited(source: plan.Query, steps: Sequence[Step]) -> plan.Query:
    """Limit an input to the rows that fill the first page, unless a condition precedes that."""
    bounds: list[Expr] = []
    for step in steps:
        if isinstance(step, Test) or source.pipeline.limit:
            break
        if isinstance(step, Page):
            if not step.offset.same_as(Literal(None)):
                bounds.append(call("least", call("coalesce", step.offset, 0), _ROWS_MAX))
            if not step.limit.same_as(Literal(None)):
                count = call("least", step.limit, _ROWS_MAX) if bounds else step.limit
                return with_limit(source, reduce(add, bounds, count))
    return source


def postponed_outputs(query: plan.Query) -> Postponed | None:
    """Like `postponed`, for the select list alone, so that the input has just the rows to lock or write."""
    with suppress(_DeclinedError):
        return _Builder(filters_late=False).build([query])
    return None


def _is_row_wise(query: plan.Query) -> bool:
    """Return whether each row that passes a query's filter becomes one row below its limit."""
    return has_only(query, _ROW_WISE)


def _streamed_query(query: plan.Query, root: plan.Query) -> plan.Query | None:
    """Return the query with effects from which another one takes its rows one at a time."""
    scan = query.pipeline.source
    if not isinstance(scan, plan.SubqueryScan) or query.pipeline.sort or not _is_row_wise(query):
        return None
    inner = (scan.common or scan).query
    if scan.common and (scan.common.is_recursive or count_uses(inner, root) > 1):
        return None
    if scan.view and not walk.scans(inner):  # Only the version of a table reveals that a view was replaced.
        return None
    return inner if has_effect(inner) else None


def _shares_no_rows(part: plan.Query, root: plan.Query) -> bool:
    """Return whether a part of a plan can run by itself without reading other rows of a WITH query."""
    return all(
        count_uses(each, root) <= 1 or is_deterministic(each) for each in used_tables(walk.queries(part))
    )


def _conditional_subqueries(term: Expr, *, is_conditional: bool) -> Iterator[plan.Subquery]:
    """Yield the subqueries that an expression needs only for some values of its other parts."""
    if not isinstance(term, plan.Reference):
        for at, each in enumerate(term.children()):
            has_guard = isinstance(term, Call) and bool(argument_guards(term.op, term.args[:at], at))
            yield from _conditional_subqueries(each, is_conditional=is_conditional or has_guard)
    elif is_effect(term.target):
        for each in term.target.arguments:
            yield from _conditional_subqueries(each, is_conditional=is_conditional)
    elif is_conditional and isinstance(term.target, plan.Subquery):
        yield term.target


def _only_selects(query: plan.Query) -> bool:
    """Return whether a query is just a select list with one row."""
    return isinstance(query.pipeline.source, plan.OneRow) and has_only(
        query, PROJECTION | {Feature.VOLATILE_CALL}
    )


def _definition(operand: plan.Operand) -> Expr | None:
    """Return the expression that an alias, or a subquery such as ``(SELECT f(t.id))``, stands for."""
    match operand:
        case plan.Output():
            return operand.term
        case plan.Subquery("VALUE", query) if query.outer and _only_selects(query) and has_effect(query):
            return query.pipeline.outputs[0].term
    return None


def _operands(term: Expr) -> Iterator[plan.Operand]:
    """Yield the calls with effects that the client could make, and the other operands that it then needs."""
    for reference in references(term):
        assert isinstance(reference, plan.Reference)
        if (definition := _definition(reference.target)) is not None:
            yield from _operands(definition)
            continue
        yield reference.target
        if is_effect(reference.target):
            for argument in reference.target.arguments:
                yield from _operands(argument)


def _calls(terms: Sequence[Expr]) -> set[object]:
    return {call_identity(each) for each in plan.operands(terms) if is_effect(each)}


def _is_pure(term: Expr) -> bool:
    """Return whether an expression has one value for a row, however often it is evaluated."""
    is_set = any(
        isinstance(each, plan.Invocation) and each.name == "unnest" for each in plan.operands([term])
    )
    return not (is_set or are_volatile([term]))


def _pushed_down(tests: Sequence[Expr], scan: plan.SubqueryScan) -> tuple[plan.Query, list[Expr]]:
    """Move the conditions that need no effect into a subquery, as PostgreSQL does; return the others too."""
    inner = (scan.common or scan).query
    if scan.common or inner.pipeline.limit or not inner.pipeline.project or not _is_row_wise(inner):
        return inner, list(tests)
    outputs = (walk.without_aliases(inner.pipeline.outputs[at].term) for at in scan.positions)
    known: dict[plan.Operand, Expr] = {
        field: term for field, term in zip(scan.fields, outputs, strict=True) if walk.is_scalar(term)
    }

    def inlined(term: Expr) -> Expr:
        if isinstance(term, plan.Reference) and term.target in known:
            return known[term.target]
        return walk.with_arguments(term, inlined)

    pushed, kept = [], []
    for each in map(walk.without_aliases, tests):
        is_correlated = any(isinstance(x, plan.Subquery) and x.query.outer for x in plan.operands([each]))
        if walk.fields([each]) <= known.keys() and not (is_correlated or are_volatile([each])):
            pushed.append(inlined(each))
        else:
            kept.append(each)
    return inner.with_root(walk.with_row_filter(inner, pushed)), kept


def _filtered(tests: Sequence[Expr], scan: plan.SubqueryScan) -> plan.Query:
    """Return the query of a scan, with those conditions on its fields that can precede its effects."""
    query = scan.query
    if not (isinstance(query.root, plan.SetOperation) and only_appends(query.root)):
        return _pushed_down(tests, scan)[0]
    operands = [_filtered(tests, replace(scan, query=unwrapped(each))) for each in query.root.operands]
    return query.with_root(replace(query.root, operands=operands))


def with_filters_below_effects(root: plan.Query) -> plan.Query:
    """Return a plan whose subqueries of FROM make no calls for the rows that their readers reject.

    ``SELECT * FROM (SELECT id, pg_try_advisory_lock(id) FROM jobs) j WHERE id < 3`` becomes
    ``SELECT * FROM (SELECT id, pg_try_advisory_lock(id) FROM jobs WHERE id < 3) j WHERE id < 3``.
    """
    root = copied(root)
    pending = [root]
    while pending:
        query = pending.pop()
        for step in walk.join_steps(query.pipeline.source) or ():
            scan = step.item
            if isinstance(scan, plan.SubqueryScan) and not (step.is_left or scan.common):
                tests = [*step.conditions, *walk.tests_of(query.pipeline.row_filter)]
                if tests and has_effect(scan.query):
                    filtered = replace(scan, query=_filtered(tests, scan))
                    query.rewrite(walk.replaced(query.root, scan, filtered))
        common = used_tables([query])
        pending += (each for each in walk.children(query) if each not in common)
        pending += (each.query for each in walk.common_tables(query))
    return root


def _lateral_call(query: plan.Query) -> plan.SubqueryScan | None:
    """Return the last item of FROM if it has effects for each row before it, as ``t, f(t.id)`` has."""
    match query.pipeline.source:
        case plan.Join(right=plan.SubqueryScan(common=None, query=inner) as scan) as join:
            is_unconditional = join.on is None or join.on.same_as(Literal(True))
            keeps_rows = is_unconditional and join.side in (plan.COMMA, "INNER", "LEFT")
            if keeps_rows and inner.outer and _only_selects(inner) and has_effect(inner):
                return scan
    return None


class _Builder:
    """Collects the steps, from the innermost query outwards."""

    def __init__(self, *, filters_late: bool) -> None:
        self._filters_late = filters_late
        self._steps: list[Step] = []
        self._columns: dict[plan.Operand, Expr] = {}
        """The column of the steps behind each operand that has one."""
        self._results: dict[object, tuple[Expr | None, Expr]] = {}
        """By the identity of a call, the guard of the rows for which it has been made, and its result."""
        self._early: set[object] = set()
        """The identities of the calls that stay in the input."""
        self._inputs: list[plan.Output] | None = None
        """The outputs of the input, while the steps can still add to them."""
        self._late_fields: set[plan.Field] = set()
        self._is_grouped = False
        self._fetched: dict[plan.Location, plan.Query] = {}
        """By the location of each subquery that the steps run, a query for its value. Copies share it."""

    def build(self, levels: Sequence[plan.Query], following: Sequence[Step] = ()) -> Postponed:
        root = levels[0]
        if self._filters_late:
            self._find_fetched_subqueries(levels)
        source, columns = self._level(root, len(levels) - 1)
        outputs, steps = list(zip(root.names, columns, strict=True)), [*self._steps, *following]
        if not (parts := branches(source)):
            return Postponed(standalone(_limited(source, steps)), self._steps, outputs, levels)
        if not (any(isinstance(each, Page) for each in steps) and _shares_no_rows(source, root)):
            raise _DeclinedError
        return Postponed(standalone(source), self._steps, outputs, levels, [_branch(x, steps) for x in parts])

    def _find_fetched_subqueries(self, levels: Sequence[plan.Query]) -> None:
        """Choose the uncorrelated subqueries with effects that may not be needed at all."""
        found: list[plan.Subquery] = []
        for level in levels:
            may_be_empty = not isinstance(level.pipeline.source, plan.OneRow)
            for operator in level.operators:
                is_conditional = may_be_empty and isinstance(operator, plan.Project)
                for term in operator.terms():
                    found += _conditional_subqueries(term, is_conditional=is_conditional)
        for each in found:
            query, location = each.query, each.query.location
            if has_effect(query) and not (query.outer or each.tested) and _shares_no_rows(query, levels[0]):
                value = selecting(plan.OneRow(()), [plan.Reference(each, location)], location)
                self._fetched[location] = standalone(value)

    def _is_fetched(self, operand: plan.Operand) -> TypeGuard[plan.Subquery]:
        return isinstance(operand, plan.Subquery) and operand.query.location in self._fetched

    def _level(self, query: plan.Query, depth: int) -> tuple[plan.Query, list[Expr]]:
        """Return the input, and the columns of a query that absorbs `depth` subqueries."""
        if not depth:
            return self._innermost(query)
        pipeline, scan = query.pipeline, query.pipeline.source
        assert isinstance(scan, plan.SubqueryScan)
        inner, tests = _pushed_down(walk.tests_of(pipeline.row_filter), scan)
        source, columns = self._level(inner, depth - 1)
        self._columns.update(zip(scan.fields, (columns[at] for at in scan.positions), strict=True))
        self._add_tests(tests)
        self._add_outputs(pipeline.outputs)
        self._add_page(pipeline.limit)
        return source, [self._columns[each] for each in query.root.columns()]

    def _innermost(self, query: plan.Query) -> tuple[plan.Query, list[Expr]]:
        pipeline = query.pipeline
        if self._filters_late and branches(query):
            return query, [ColumnName(input_label(at)) for at in range(len(query.names))]
        if pipeline.project is None or (pipeline.distinct and not pipeline.distinct.keys):
            raise _DeclinedError
        # A sort reads all rows before it returns one, unless an index has its order.
        is_lazy = not (pipeline.sort and pipeline.limit) or is_sorted_by_index(query)
        filters_late = self._filters_late and is_lazy and _is_row_wise(query)
        lateral = _lateral_call(query) if filters_late and not pipeline.sort else None
        self._is_grouped = pipeline.aggregate is not None
        self._late_fields = set(lateral.fields if lateral else ())
        keys = self._find_early_calls(query, filters_late)
        tests = walk.tests_of(pipeline.row_filter)
        late_tests = list(filter(self._is_late, tests))
        if self._early and (late_tests or lateral):
            raise _DeclinedError  # The input would make its calls for rows that the steps then reject.

        self._inputs, self._location = list(pipeline.outputs), query.location
        late_outputs = []
        for at, each in enumerate(pipeline.outputs):
            if each not in keys and (self._is_late(each.term) or (late_tests and may_fail(each.term))):
                self._inputs[at] = replace(each, term=Literal(True))
                late_outputs.append(each)
            else:
                self._columns[each] = ColumnName(input_label(at))
        if lateral:
            outputs = lateral.query.pipeline.outputs
            self._add_outputs(outputs)
            columns = (self._columns[outputs[at]] for at in lateral.positions)
            self._columns.update(zip(lateral.fields, columns, strict=True))
        self._add_tests(late_tests)
        self._add_outputs(late_outputs)
        if not any(isinstance(each, RowCalls | Fetch) for each in self._steps):
            raise _DeclinedError

        rows = pipeline.source.left if lateral and isinstance(pipeline.source, plan.Join) else pipeline.source
        rows = walk.filtered(rows, [each for each in tests if not self._is_late(each)], query.location)
        source = query.with_root(walk.replaced(query.root, pipeline.row_filter or pipeline.source, rows))
        source, self._inputs = with_outputs(source, self._inputs), None
        self._is_grouped, self._late_fields = False, set()
        if pipeline.limit and not walk.has_variable_bounds(query):
            self._add_page(pipeline.limit)
            source = with_limit(source, None)
        return source, [self._columns[each] for each in pipeline.outputs]

    def _find_early_calls(self, query: plan.Query, filters_late: bool) -> set[plan.Operand]:
        """Set `_early`, and return the operands of the clauses that stay in the input."""
        pipeline = query.pipeline
        movable = [pipeline.project, pipeline.row_filter if filters_late else None]
        terms, fixed = list[Expr](), list[Expr]()
        for operator in query.operators:
            (terms if operator in movable else fixed).extend(operator.terms())
        operands = [each for term in terms for each in _operands(term) if not is_effect(each)]
        early = [*fixed, *(term for each in operands for term in plan.arguments(each))]
        self._early = _calls(early)
        for each in filter(self._is_fetched, plan.operands(early)):
            del self._fetched[each.query.location]
        return set(plan.operands(fixed))

    def _is_late(self, term: Expr) -> bool:
        """Return whether the input cannot compute an expression."""
        if self._late_fields & walk.fields([term]):
            return True
        return any(
            self._is_fetched(each) or (is_effect(each) and call_identity(each) not in self._early)
            for each in _operands(term)
        )

    # Steps.
    def _add_tests(self, tests: Sequence[Expr]) -> None:
        for each in sorted(tests, key=self._is_late):
            self._steps.append(Test(self._lowered(each, _Guards())))

    def _add_outputs(self, outputs: Sequence[plan.Output]) -> None:
        """Add the calls of a select list, and then its columns."""
        for output, term in [(each, self._lowered(each.term, _Guards())) for each in outputs]:
            label = f"\0column {len(self._steps)}"
            self._steps.append(Compute(label, term))
            self._columns[output] = ColumnName(label)

    def _add_page(self, limit: plan.Limit | None) -> None:
        if limit:
            self._steps.append(
                Page(*(Literal(None) if x is None else x for x in (limit.offset, limit.count)))
            )

    def _lowered(self, term: Expr, guards: _Guards) -> Expr:
        """Return an expression over the columns of the steps. It is needed only if all `guards` are true."""
        if isinstance(term, plan.Reference):
            return self._operand(term, guards)
        is_constant = all(map(walk.is_clock, plan.operands([term])))
        if self._is_grouped and not (is_constant or self._is_late(term)):
            return self._exported(term, guards)  # It may be a key, whose columns are not available.
        if not isinstance(term, Call):
            return with_children(term, lambda each: self._lowered(each, guards))
        arguments: list[Expr] = []
        for position, each in enumerate(term.args):
            late = argument_guards(term.op, arguments, position) if self._is_late(each) else []
            written = argument_guards(term.op, term.args[:position], position)
            early = [x for x in written if _is_pure(x) and not self._is_late(x)]
            arguments.append(self._lowered(each, _Guards((*guards.late, *late), (*guards.early, *early))))
        return Call(term.op, tuple(arguments), term.target)

    def _operand(self, reference: plan.Reference, guards: _Guards) -> Expr:
        target = reference.target
        if target in self._columns:
            return self._columns[target]
        if (definition := _definition(target)) is not None:
            return self._lowered(definition, _Guards() if isinstance(target, plan.Output) else guards)
        if isinstance(target, plan.Invocation) and walk.is_clock(target):
            return call(target.name)
        if is_effect(target) and call_identity(target) not in self._early:
            return self._call(target, guards)
        if self._is_fetched(target):
            label = f"\0subquery {len(self._steps)}"
            self._steps.append(Fetch(self._fetched[target.query.location], guards.combined, label))
            return ColumnName(label)
        if guards.early and isinstance(target, plan.Subquery | plan.Invocation) and _is_pure(reference):
            return self._exported(reference, guards)
        self._columns[target] = self._exported(reference, _Guards())
        return self._columns[target]

    def _exported(self, term: Expr, guards: _Guards) -> Expr:
        """Make the input compute an expression, and return its column."""
        if self._inputs is None or self._late_fields & walk.fields([term]):
            raise _DeclinedError
        for each in reversed(guards.early):
            term = call("case", each, term, None)
        label = input_label(len(self._inputs))
        self._inputs.append(plan.Output(label, term, self._location))
        return ColumnName(label)

    def _call(self, invocation: plan.Invocation, guards: _Guards) -> Expr:
        """Add a call. A copy of an earlier one runs only for the rows that the earlier one skipped."""
        identity = call_identity(invocation)
        earlier = self._results.get(identity)
        if earlier and earlier[0] is None:
            return earlier[1]
        arguments = [self._lowered(each, guards) for each in invocation.arguments]
        guard = guards.combined
        label = f"\0call {sum(len(each.calls) for each in self._steps if isinstance(each, RowCalls))}"
        own_guard = guard
        result: Expr = ColumnName(label)
        if earlier:
            was_made, value = earlier
            own_guard = call("case", was_made, False, True if guard is None else guard)
            guard = None if guard is None else call("case", was_made, True, guard)
            result = call("case", was_made, value, result)
        self._append(EffectCall(invocation, own_guard, arguments, label))
        self._results[identity] = guard, result
        return result

    def _append(self, new: EffectCall) -> None:
        terms = [*new.arguments, *walk.conditions(new.guard)]
        used = {column.name for term in terms for column in references(term)}
        last = self._steps[-1] if self._steps else None
        if isinstance(last, RowCalls) and used.isdisjoint(each.label for each in last.calls):
            last.calls.append(new)
        else:
            self._steps.append(RowCalls([new]))
