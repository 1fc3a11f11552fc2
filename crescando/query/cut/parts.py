"""The parts of a cut query, which its executions share."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.expressions.binder.template import PLANS_MAX
from crescando.query.cut.cutter import Conditions, Cutter
from crescando.query.cut.edges import KeyTest, key_tests
from crescando.query.cut.fragments import Fragment, Read, read_of
from crescando.query.cut.remainder import Remainder, is_slow_in_duckdb
from crescando.query.cut.restrictions import KeyFilter, KeyForm, Restriction, first_rows_of
from crescando.query.cut.unions import union_sources
from crescando.query.execute.analytic.tables import used_columns
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries
from crescando.query.typer import TypedColumn, Typing

_Conditions = tuple[tuple[KeyFilter, KeyForm], ...]


class Parts:
    """The cut of a query, for the types of some parameter values. It is thread-safe.

    It changes `root`, which is the `query` after the rules, in place.

    Attributes
    ----------
    fragments : dict
        The queries that storage runs.
    stages : dict
        The queries that the client computes ahead of the remainder, because their results restrict reads.
        Each follows those that it reads.
    filters : list
        How results can restrict reads.
    """

    def __init__(
        self,
        context: PlanContext,
        query: plan.Query,
        root: plan.Query,
        typing: Typing,
        conditions: Conditions,
    ) -> None:
        self.context, self.conditions, self.root = context, conditions, root
        self._omits_columns = _stored_columns(root) < _stored_columns(query)
        cutter = Cutter(context, root, typing, conditions)
        self.fragments = cutter.fragments
        self._needs_interpreter = any(is_slow_in_duckdb(each, typing) for each in cutter.remainder)
        self._needs_interpreter |= bool(union_sources(root, self.fragments))
        tests = key_tests(list(cutter.remainder), self.fragments, typing)
        staged = _staged(root, self.fragments, tests)
        _detach_inputs(cutter.remainder, {*self.fragments, *staged})
        given: dict[plan.Query, Sequence[TypedColumn]] = {x: y.columns for x, y in self.fragments.items()}
        self.stages: dict[plan.Query, Remainder] = {}
        for each in staged:
            self.stages[each] = Remainder(each, given, typing.kept)
            given[each] = [column.seen_as(column.name) for column in typing.columns(each)]
        self.remainder = Remainder(root, given, typing.kept, is_final=True)
        self.filters = [
            KeyFilter(test, number, given[test.keys.scan.query], typing.kept)
            for number, test in enumerate(tests)
            if test.keys.scan.query in given and test.fragment not in self.fragments_of(test.keys.scan.query)
        ]
        self.has_joins = any(isinstance(each.read, JoinTemplate) for each in self.fragments.values())
        self._restricted: dict[_Conditions, Read | None] = {}

    @property
    def reduces(self) -> bool:
        """Whether it reads less than copies of its tables would, or avoids what DuckDB does slowly."""
        if self._needs_interpreter:
            return True
        has_constant_keys = any(each.source in self.stages for each in self.filters)
        return (
            self._omits_columns or has_constant_keys or any(each.reduces for each in self.fragments.values())
        )

    def fragments_of(self, query: plan.Query) -> set[plan.Query]:
        """Return the fragments on which the result of a fragment or stage depends."""
        if query in self.fragments:
            return {query}
        return {each for source in self.stages[query].inputs for each in self.fragments_of(source)}

    def restricted(
        self, fragment: Fragment, restrictions: Sequence[Restriction], values: ParamValues
    ) -> Read | None:
        """Return a fragment's read with further conditions, unless storage declines those."""
        key = tuple((each.filter, each.form) for each in restrictions)
        if key not in self._restricted:
            conditions = [each.condition(form) for each, form in key]
            query, read = fragment.query.with_root(walk.with_row_filter(fragment.query, conditions)), None
            wanted = first_rows_of(restrictions) or fragment.wanted
            with suppress(UnshareableError, StatementError):
                read, _ = read_of(
                    self.context, query, Typing(values), wanted, may_join=self.conditions.may_join
                )
            known = self._restricted if len(self._restricted) < PLANS_MAX + len(self.filters) else {}
            self._restricted = {**known, key: read}
            return read
        return self._restricted.get(key)


def _stored_columns(root: plan.Query) -> set[tuple[str, str]]:
    """Return the names of the tables and columns that a plan uses."""
    return {(schema.name, each.name) for schema, used in used_columns(root).values() for each in used}


def _staged(
    root: plan.Query, fragments: Collection[plan.Query], tests: Sequence[KeyTest]
) -> list[plan.Query]:
    """Return the sources of keys that are no fragments, and the shared queries that those read.

    Each must be computed only once, since a limit could choose other rows the second time.
    """
    pending, staged = [each.keys.scan.query for each in tests], set[plan.Query]()
    while pending:
        if (query := pending.pop()) not in fragments and query not in staged:
            staged.add(query)
            leaves = (leaf for each in _above(query, fragments) for leaf in walk.leaves(each.root))
            pending += (
                x.query for x in leaves if isinstance(x, plan.SubqueryScan) and x.common and not x.query.outer
            )
    return [each for each in evaluated_queries(root) if each in staged]


def _above(query: plan.Query, fragments: Collection[plan.Query]) -> list[plan.Query]:
    """Return a query and those that it reads, down to the fragments."""
    found = [query]
    for each in found:
        found += (x for x in walk.children(each) if x not in fragments and x not in found)
    return found


def _detach_inputs(remainder: Collection[plan.Query], inputs: Collection[plan.Query]) -> None:
    """Remove the WITH queries that have become inputs, or that only fragments read."""

    def detached(operator: plan.Operator) -> plan.Operator:
        if isinstance(operator, plan.SubqueryScan) and operator.common and operator.common.query in inputs:
            return replace(operator, common=None)
        if isinstance(operator, plan.With):
            tables = [
                each for each in operator.tables if each.query in remainder and each.query not in inputs
            ]
            return replace(operator, tables=tables) if tables else operator.input
        return operator

    for query in remainder:
        query.rewrite(walk.transformed(query.root, detached))
