"""UPDATE ... FROM, DELETE ... USING, and writes with correlated subqueries.

One query selects the target rows and their new values. One ordinary UPDATE or DELETE then finds these rows
again and takes the values from lists, with the operator ``lookup``. Both run in one transaction.

A row is identified by its primary key or, without one, by all its columns that the statement reads. Only a
volatile function can distinguish rows that agree in those. With one, the identity is the whole row and its
number among equal rows; see `transactions.equal_rows`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, NoReturn

import numpy as np
from msgspec.structs import replace

from crescando.client.binder.bind import Binder
from crescando.client.binder.generated import with_generated_assignments
from crescando.client.binder.sizes import checked_size
from crescando.client.binder.template import Params, ReturnedColumn, Template
from crescando.client.data.answer import Answer
from crescando.client.data.coercion import coerced_column
from crescando.client.data.columns import null_column, take
from crescando.client.data.fitting import fitted_column
from crescando.client.execution.clauses import RowEvaluator
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.local_rows import hashable
from crescando.client.execution.outcome import WriteResult
from crescando.client.expressions.draws import has_draws
from crescando.client.expressions.expression import CLOCKS, ColumnName, Expr, resolve
from crescando.engine.expressions.constants import as_value
from crescando.engine.expressions.row_hash import hash_rows
from crescando.engine.expressions.values import from_column
from crescando.engine.statement.functions import LOOKUP
from crescando.engine.statement.partition import carries_positions
from crescando.engine.statement.ranges import key_ranges
from crescando.engine.statement.shape import Apply, Assignment, Column, ColumnRef, Kind, Parameter, Term
from crescando.errors import (
    ReadFailedError,
    SqlError,
    TableChangedError,
    TransactionTooLargeError,
    counted,
)
from crescando.protocol.requests import Request
from crescando.query.analytic import FUNCTIONS
from crescando.query.analytic.extracts import KEYS_MAX
from crescando.query.correlation import target_columns
from crescando.query.locking import LockedSubqueries, locking_queries, rows_to_write
from crescando.query.logical.binder import bind
from crescando.query.logical.volatility import is_repeatable, is_volatile
from crescando.query.plans import Binding, ParamValues, PlanContext, SqlPlan, indented
from crescando.query.running import StatementRun
from crescando.query.select import plan_query
from crescando.query.sequence_functions import has_sequence_call
from crescando.query.sequence_outputs import SequenceOutputs
from crescando.query.translate import AGGREGATES, TableScope, name_of
from crescando.query.writes import (
    ReturningScope,
    Subqueries,
    UpdateOrDelete,
    WritePlan,
    WriteScope,
    failed_after_write,
    with_sequence_defaults,
)
from crescando.schema import DataType
from crescando.sql import tree
from crescando.sql.constant import normalise
from crescando.sql.tree import QUERIES, LockStrength, Node, connected, identifier, literal, table_alias
from crescando.transactions.dispatcher import TransactionDispatcher
from crescando.transactions.equal_rows import OCCURRENCE, occurrences
from crescando.transactions.layout import TableLayout, condition, shifted
from crescando.transactions.overlay import CHANGED_MAX
from crescando.transactions.retry import retrying
from crescando.types import FULL_RING

_END = "\0end"
"""The name of the output that follows each group of the query's outputs, whose width ``*`` leaves open."""

_ROW_NUMBER = "\0row number"


def plan_update_or_delete(context: PlanContext, node: Node) -> SqlPlan:
    """Plan an UPDATE or DELETE."""
    node = with_sequence_defaults(context, node)
    is_joined = bool(node.args.get("sources")) or any(map(has_sequence_call, _inputs(node)))
    is_joined |= any(_is_row_subquery(each) for each in node.expressions)
    queries = [each for root in _inputs(node) for each in _own_nodes(root) if each.key in QUERIES]
    is_joined |= any(each.parent.name == "array_of_rows" for each in queries)  # Only a query can build it.
    if queries and node.this and not is_joined:
        is_joined = bool(target_columns(context, node, queries))
    return (JoinedWrite if is_joined else UpdateOrDelete)(context, node)


def _is_row_subquery(item: Node) -> bool:
    return bool(len(item.columns) > 1 and item.expression.key == "subquery")


def _inputs(node: Node) -> list[Node]:
    """Return a write's assigned values and its WHERE clause."""
    values = [each.expression for each in node.expressions]
    return [*values, node.args["where"]] if node.args.get("where") else values


def _own_nodes(root: Node) -> Iterator[Node]:
    """Walk an expression without entering its subqueries."""
    yield from root.walk(prune=lambda each: each.key in QUERIES)


def _sources(node: Node) -> list[Node]:
    """Return copies of the comma-separated items of FROM or USING, each with its own joins."""
    if not (first := node.args.get("sources")):
        return []
    items = [first.copy(joins=[])]
    for join in first.args.get("joins") or ():
        if not join.is_comma:
            items[-1].args.setdefault("joins", []).append(join.copy())
        else:
            items.append(join.this.copy())
    return [each.linked() for each in items]


def _filtered(select: Node, conditions: Sequence[Node]) -> Node:
    """Return a copy of a query with further conditions."""
    where = select.args.get("where")
    conditions = [where.this, *conditions] if where else conditions
    return select.copy(where=Node("where", this=connected("and", conditions)) if conditions else None)


@dataclass(frozen=True, slots=True)
class _JoinKeys:
    """The values that an equijoin allows in a column of the target.

    If they are few, the query reads only those rows, so that writers of other rows cause no conflict.
    """

    context: PlanContext
    column: Node
    type: DataType
    query: SqlPlan

    @staticmethod
    def of(context: PlanContext, node: Node, scope: TableScope) -> _JoinKeys | None:
        sources, where = _sources(node), node.args.get("where")
        if len(sources) != 1 or not where:
            return None
        columns = set(target_columns(context, node, [where.this]))

        def uses_target(part: Node) -> bool:
            return not columns.isdisjoint(part.walk())

        if uses_target(node.args["sources"]):
            return None
        conjuncts = where.this.conjuncts()
        pairs = [(each.this, each.expression) for each in conjuncts if each.key == "eq"]
        for own, other in (*pairs, *(pair[::-1] for pair in pairs)):
            if not (own.key == other.key == "column" and uses_target(own)) or uses_target(other):
                continue
            if (name := resolve(name_of(context.parsed, own.this), scope.names)) in scope.names:
                select = Node(
                    "select",
                    expressions=[other],
                    distinct=Node("distinct"),
                    joins=sources[0].args.pop("joins", None),
                    from_=Node("from", this=sources[0]),
                    with_=node.args.get("with_"),
                    limit=Node("limit", expression=literal(KEYS_MAX + 1)),
                )
                select = _filtered(select, [each for each in conjuncts if not uses_target(each)])
                if is_volatile(bind(context.parsed, context.catalog, select)):
                    return None  # The write's own query would find other keys.
                return _JoinKeys(context, own, scope.schema.column(name).type, plan_query(context, select))
        return None

    def restricted(self, select: Node, run: StatementRun, params: Params) -> SqlPlan | None:
        """Return `select` restricted to the current values, unless they are many or of another type."""
        keys: Answer = self.query.run(run, params)
        kind = keys.types[0]
        if len(keys) > KEYS_MAX or not (kind is self.type or (kind.is_integer and self.type.is_integer)):
            return None
        listed = Node("constants", -1, tuple(normalise(key) for (key,) in keys.rows()) or (None,))
        return plan_query(
            self.context, _filtered(select, [Node("in", this=self.column, expressions=[listed])])
        )


class _JoinedReturning(ReturningScope):
    """Translates RETURNING. The columns of other tables, in `foreign`, come from the query."""

    def __init__(self, context: PlanContext, node: Node) -> None:
        super().__init__(context, node.this, node.key == "delete")
        self._has_sources = bool(node.args.get("sources"))
        self.foreign: list[Node] = []

    def _is_foreign(self, column: Node) -> bool:
        name, known = (column.args["table"], self.qualifiers()) if column.table else (column.this, self.names)
        is_known = name.name.lower() in CLOCKS or resolve(name_of(self.parsed, name), known) in known
        return self._has_sources and not is_known

    def expression(self, node: Node) -> Expr:
        if node.key != "column" or not self._is_foreign(node):
            return super().expression(node)
        self.foreign.append(node.copy())
        return ColumnName(f"{len(self.foreign) - 1}.0")

    def items(self, nodes: Sequence[Node]) -> Iterator[tuple[str, Expr] | int]:
        """Yield each output, or the index in `foreign` of a ``*`` that stands for several."""
        for node in nodes:
            is_other = node.key == "column" and node.is_star and self._is_foreign(node)
            if not is_other:
                yield from self.outputs([node])
            if is_other or (node.key == "star" and self._has_sources):
                self.foreign.append(node.copy())
                yield len(self.foreign) - 1


class JoinedWrite(WritePlan):
    """An UPDATE or DELETE whose rows or values depend on a join with other rows."""

    _numbers_rows = False
    """Whether equal rows can have different outcomes."""
    _old_columns: tuple[str, ...]
    """The columns of the target that the query returns. They begin with the identity."""

    def prepare(self, context: PlanContext, node: Node, table: Node) -> None:
        """Translate the statement."""
        scope = WriteScope(context, table, Subqueries(None))
        self.schema, self._kind = scope.schema, Kind(node.key)
        self._check(scope, node)
        constants: dict[str, Expr] = {}
        self._selected: list[tuple[tuple[str, ...], Node]] = []
        for names, value in scope.set_list(node) if self._kind is Kind.UPDATE else ():
            if (
                len(names) > 1
                or has_sequence_call(value)
                or any(each.key in ("column", *QUERIES) for each in value.walk())
            ):
                self._selected.append((names, value))
            else:
                constants[names[0]] = scope.assigned(names[0], value)
        returning = _JoinedReturning(context, node)
        clause = node.args.get("returning")
        self._outputs = list(returning.items(clause.expressions)) if clause else []
        self._is_bare_star = [each.key == "star" for each in returning.foreign]
        self._plan_input(context, node, scope, returning.foreign, any(map(has_draws, constants.values())))
        if clause:
            identity = (ReturnedColumn(f"id.{name}", name, True) for name in self._identity)
            self.returning = (*identity, *returning.columns.values())
        # The selected columns are bound as ``c = c``; `_request` substitutes their values.
        unchanged = tuple((name, ColumnName(name)) for names, _ in self._selected for name in names)
        template = Template(
            self._kind, None, assignments=unchanged + self.coercing(constants), returning=self.returning
        )
        self._binding = Binding(context.dispatcher, template, self.schema)
        self.subqueries.count = 1

    def _plan_input(
        self, context: PlanContext, node: Node, scope: WriteScope, foreign: Sequence[Node], draws_values: bool
    ) -> None:
        """Choose the identity of a row, and plan the query."""
        key, read = self.schema.primary_key, self._columns_read(node)
        self._identity = self._old_columns = key or read
        self._tree = self._select(node, scope.label, foreign)
        is_stable = not is_volatile(bind(context.parsed, context.catalog, self._tree))
        if not key and (draws_values or not is_stable):
            self._identity = self._old_columns = self.schema.column_names
            self._numbers_rows = True
            self._tree = self._select(node, scope.label, foreign)
        elif not is_stable:
            self._old_columns = tuple(dict.fromkeys(key + read))
            self._tree = self._select(node, scope.label, foreign)
        self._query = plan_query(context, self._tree)
        self._locked = LockedSubqueries(context, node, self._tree)
        self._calls = self._query if isinstance(self._query, SequenceOutputs) else None
        if self._calls:  # They run after the rows are locked.
            self._tree, self._query = self._calls.tree, self._calls.query
        self._is_repeatable = is_stable or is_repeatable(bind(context.parsed, context.catalog, self._tree))
        self._join_keys = _JoinKeys.of(context, node, scope)

    def _check(self, scope: WriteScope, node: Node) -> None:
        error = scope.parsed.error
        for each in (each for root in _inputs(node) for each in _own_nodes(root)):
            if each.key == "window" or (each.key == "function" and each.this in AGGREGATES | FUNCTIONS):
                raise error(
                    each, "an aggregate or window function is not allowed here; use a subquery", "42803"
                )
        for cte in node.args["with_"].expressions if node.args.get("with_") else ():
            if cte.alias.lower() == self.schema.name.lower():
                raise scope.parsed.unsupported(
                    cte, "a WITH query with the name of the written table is not supported; rename it"
                )
        for each in (each for root in _sources(node) for each in _own_nodes(root)):
            if each.key in ("table", "subquery", "values") and (each.alias or each.name) == scope.label:
                raise error(
                    each, f"the table name {scope.label!r} is used twice; give one of them an alias", "42712"
                )

    def _columns_read(self, node: Node) -> tuple[str, ...]:
        """Return at least the columns that the query can read."""
        roots = [*_inputs(node), *_sources(node)]
        columns = [each for root in roots for each in root.walk() if each.key == "column"]
        words = {each.name.lower() for each in columns}
        names = self.schema.column_names
        return tuple(name for name in names if name.lower() in words or "*" in words) or names[:1]

    def _select(self, node: Node, label: str, foreign: Sequence[Node]) -> Node:
        """Build the query. Its groups of outputs are `_old_columns`, each of `_selected`, and `foreign`."""
        joins = [Node("join", this=each, kind="CROSS") for each in _sources(node)]
        groups = [[tree.column(label, name) for name in self._old_columns]]
        for number, (names, value) in enumerate(self._selected):
            if len(names) == 1:
                groups.append([value])
                continue
            # One join, so that all values come from the same row; the count reveals a second one.
            relation, rows = f"\0row {number}", Node("subquery", this=value, alias=table_alias("\0rows"))
            count = Node("function", this="count", expressions=[Node("star")], over=Node("window"))
            padding = [_hidden("\0padding") for _ in names]  # Lets `_new_values` report too few columns.
            outputs = [count, Node("star"), *padding]
            counted_rows = Node("select", expressions=outputs, from_=Node("from", this=rows))
            alias = table_alias(relation, [f"\0{number}.{n}" for n in range(len(names) + 1)])
            lateral = Node("lateral", this=Node("subquery", this=counted_rows), alias=alias)
            joins.append(Node("join", this=lateral, side="LEFT", on=literal(True)))
            groups.append([Node("column", this=Node("star"), table=identifier(relation))])
        groups += ([each] for each in foreign)
        target, distinct = node.this, None
        if node.args.get("sources"):  # A row with several partners is written once.
            if self._numbers_rows:
                target, keys = _numbered(target, label), [tree.column(label, _ROW_NUMBER)]
            else:
                keys = [self._exact(label, name) for name in self._identity]
            distinct = Node("distinct", on=Node("tuple", expressions=keys))
        return Node(
            "select",
            expressions=[each for group in groups for each in (*group, _hidden(_END))],
            from_=Node("from", this=target),
            joins=joins,
            distinct=distinct,
            where=node.args.get("where"),
            with_=node.args.get("with_"),
        ).copy()

    def _exact(self, label: str, name: str) -> Node:
        """Return a key that differs whenever the stored values of a column do, as for 5 and 5.0."""
        column = tree.column(label, name)
        if self.schema.column(name).type.descriptor.canonical:
            return Node("cast", this=column, to=Node("type", -1, DataType.STRING))
        return column

    def run(self, run: StatementRun, params: Any) -> Any:
        """Run the query and the write in the caller's transaction, or else in their own."""
        home = run.dispatcher
        if home.home is not home:
            return self._execute(run, params, has_own_transaction=False)

        def attempt(dispatcher: TransactionDispatcher) -> WriteResult:
            catalog = dispatcher.catalog()
            plan = self if catalog.get(self.schema.name) == self.schema else self.replanned(catalog)
            run.dispatcher = dispatcher
            try:
                with dispatcher.writing():
                    result = plan._execute(run, params, has_own_transaction=True)
            finally:
                run.dispatcher = home
            run.check()
            run.track(dispatcher)
            return result

        return retrying(home, attempt, run.left_s)

    def _execute(self, run: StatementRun, params: Params, *, has_own_transaction: bool) -> WriteResult:
        if (node := self._locked.restricted(run, params)) is not None:
            plan = JoinedWrite(self._planned[0], node)
            return plan._execute(run, params, has_own_transaction=has_own_transaction)
        dispatcher: Dispatcher = run.dispatcher
        values = self.with_coerced(params)

        def query() -> Any:
            restricted = self._join_keys and self._join_keys.restricted(self._tree, run, params)
            return (restricted or self._query).run(run, params)

        # A locking clause that could not take its locks relies on validation.
        is_validated = not isinstance(dispatcher, TransactionDispatcher) or locking_queries(self._tree)
        strength = LockStrength.UPDATE if self._kind is Kind.DELETE else LockStrength.NO_KEY_UPDATE
        answer: Answer
        if is_validated:
            answer = query()
        else:
            answer = rows_to_write(
                run, self.schema, strength, query, self._old_columns, is_repeatable=self._is_repeatable
            )
        if dispatcher.catalog().get(self.schema.name) != self.schema:
            self.rebind(params, dispatcher.catalog())
        if len(answer) > CHANGED_MAX:
            raise TransactionTooLargeError(
                f"a write with a join or a correlated subquery can change at most {CHANGED_MAX:,} rows of "
                f"table {self.schema.name!r}; change them in parts"
            )
        answer = self._calls.completed(run, params, answer) if self._calls else answer
        ends = [-1, *(at for at, name in enumerate(answer.names) if name == _END)]
        groups = [
            list(zip(answer.names[start + 1 : stop], answer._columns[start + 1 : stop], strict=True))
            for start, stop in pairwise(ends)
        ]
        old, *assigned = ([each for _, each in group] for group in groups[: len(self._selected) + 1])
        identity, new = old[: len(self._identity)], list(self._new_values(assigned))
        seed = int.from_bytes(dispatcher.nonce()[:7])
        refs = [ColumnRef(each.id, each.type) for each in map(self.schema.column, self._identity)]
        if self._numbers_rows:
            identity = _with_occurrences(seed, identity)
            first = np.flatnonzero(identity[-1].values == 0)
            request = replace(
                self._request(
                    values, seed, refs, [take(x, first) for x in old], [take(x, first) for x in new]
                ),
                numbered=self._request(values, seed, [*refs, OCCURRENCE], identity, new),
            )
        else:
            request = self._request(values, seed, refs, identity, new)
        foreign = groups[len(self._selected) + 1 :]

        def outputs(returned: Answer) -> Answer:
            return self._returned(returned, values, seed, identity, foreign)

        if self.returning:  # Type errors must be reported before the write.
            empty = [null_column(self.schema.column(each.column), 0) for each in self.returning]
            outputs(Answer.of(answer.position, tuple(each.name for each in self.returning), empty))
        run.check()
        flight = dispatcher.send_one(request, self, params)
        handle = dispatcher.track(WriteHandle(self._home, self.schema, request.shape.returning, (flight,)))
        result: WriteResult = run.track(handle).result(run.left_s)
        try:
            return result if result.returned is None else replace(result, returned=outputs(result.returned))
        except ReadFailedError as error:
            raise (error if has_own_transaction else failed_after_write(error, result)) from None

    def _new_values(self, groups: Sequence[Sequence[Column]]) -> Iterator[Column]:
        """Yield the values of each selected column, in its type."""
        for (names, _), group in zip(self._selected, groups, strict=True):
            columns = group
            if len(names) > 1:
                counts, *columns = group[: -len(names)]
                if len(columns) != len(names):
                    raise SqlError(
                        f"the subquery must return {counted(len(names), 'column')}, not {len(columns)}"
                    )
                if (most := max(map(int, filter(None, counts.to_list())), default=0)) > 1:
                    raise ReadFailedError(
                        f"a subquery used as a row returned {most} rows; use LIMIT 1", sqlstate="21000"
                    )
            for name, column in zip(names, columns, strict=True):
                # The write itself rejects NULL, as any other UPDATE does.
                target = replace(self.schema.column(name), nullable=True)
                yield fitted_column(self.schema.name, target, coerced_column(column, target))

    def _request(
        self,
        values: ParamValues,
        seed: int,
        refs: Sequence[ColumnRef],
        identity: Sequence[Column],
        assigned: Sequence[Column],
    ) -> Request:
        """Return the write of the rows whose columns `refs` have the values of `identity`."""
        schema, hashes = self.schema, _hashes(seed, identity)
        request = self._binding.request(values)
        parameters = list(request.parameters)

        def parameter(value: Any, kind: DataType) -> Parameter:
            parameters.append(value)
            return Parameter(len(parameters) - 1, kind, isinstance(value, tuple))

        hashed = Apply("row_hash", (parameter(seed, DataType.INT64), *refs), DataType.INT64)
        where: Term | None
        if not len(hashes):
            where = parameter(False, DataType.BOOL)
        elif schema.primary_key:
            keys = list(map(hashable, zip(*(each.to_list() for each in identity), strict=True)))
            where, listed = TableLayout(schema).key_predicate(keys, seed)
            assert where is not None
            where = shifted(where, len(parameters))
            parameters += listed
        else:
            where = condition("in", hashed, parameter(tuple(hashes.tolist()), DataType.INT64))
        assignments, all_keys = list(request.shape.assignments), None
        if OCCURRENCE in refs:
            assignments = [Assignment(x.column, _drawn_separately(x.term)) for x in assignments]
        for at, column in enumerate(assigned):
            # A key that is not listed yields NULL.
            if column.valid is None:
                listed_keys = all_keys = all_keys or parameter(tuple(hashes.tolist()), DataType.INT64)
            else:
                listed_keys = parameter(tuple(hashes[column.valid].tolist()), DataType.INT64)
            known = parameter(tuple([x for x in column.to_list() if x is not None]), column.type)
            term = Apply(LOOKUP, (hashed, listed_keys, known), column.type)
            assignments[at] = Assignment(assignments[at].column, term)
        binder = Binder(schema, {})
        complete = with_generated_assignments(binder, schema, assignments, len(parameters))
        parameters += (slot.stored for slot in binder.slots)
        shape = replace(request.shape, where=where, assignments=complete, names=-1)
        is_everywhere = carries_positions(schema) or not len(hashes)
        ranges = (FULL_RING,) if is_everywhere else key_ranges(schema, where, tuple(parameters))
        request = replace(request, shape=shape, parameters=tuple(parameters), ranges=ranges)
        return checked_size(request, self._home.backend.request_bytes_max)

    def _returned(
        self,
        returned: Answer,
        values: ParamValues,
        seed: int,
        identity: Sequence[Column],
        foreign: Sequence[Sequence[tuple[str, Column]]],
    ) -> Answer:
        """Evaluate RETURNING on the written rows, joined with the query's columns of other tables."""
        names, columns = list(returned.names), list(returned._columns)
        if foreign:
            hashes = _hashes(seed, identity)
            order = np.argsort(hashes)
            written = columns[: len(self._identity)]
            if self._numbers_rows:
                written = _with_occurrences(seed, written)
            rows = order[np.searchsorted(hashes[order], _hashes(seed, written))]
            for number, group in enumerate(foreign):
                names += (f"{number}.{at}" for at in range(len(group)))
                columns += (take(column, rows) for _, column in group)
        outputs: list[tuple[str, Expr]] = []
        for item in self._outputs:
            if not isinstance(item, int):
                outputs.append(item)
                continue
            # The query's ``*`` also has the target's columns and those of row subqueries.
            first = len(self.schema.columns) if self._is_bare_star[item] else 0
            listed = list(enumerate(foreign[item]))[first:]
            outputs += ((name, ColumnName(f"{item}.{at}")) for at, (name, _) in listed if name[:1] != "\0")
        evaluator = RowEvaluator(names, columns, "RETURNING", values)
        labels, terms = zip(*outputs, strict=True)
        return Answer.of(returned.position, labels, list(map(evaluator.compute, terms)))

    def rebind(self, inputs: Any, catalog: Catalog, /) -> NoReturn:
        """Refuse, since the query must run again too; the executor then plans the statement anew."""
        raise TableChangedError

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write and its query."""
        what = f"{self._kind.value.capitalize()} {self.schema.name} by ({', '.join(self._identity)})"
        return [f"{what}, in one transaction with its query", *indented(self._query.explain(run, params))]


def _hidden(name: str) -> Node:
    """Return a constant output."""
    return Node("alias", this=literal(True), alias=identifier(name))


def _numbered(table: Node, label: str) -> Node:
    """Return an item of FROM with the columns of a table and `_ROW_NUMBER`."""
    number = Node(
        "alias", this=tree.function("row_number", over=Node("window")), alias=identifier(_ROW_NUMBER)
    )
    rows = Node("select", expressions=[Node("star"), number], from_=Node("from", this=table))
    return Node("subquery", this=rows, alias=table_alias(label))


def _with_occurrences(seed: int, rows: Sequence[Column]) -> list[Column]:
    numbers = occurrences(_hashes(seed, rows).tolist())
    return [*rows, Column(DataType.INT64, np.array(numbers, np.int64))]


def _drawn_separately(term: Term) -> Term:
    """Add `OCCURRENCE` to the hashes of the row from which a term derives its random values."""
    if not isinstance(term, Apply):
        return term
    if term.op == "row_hash":
        return replace(term, args=(*term.args, OCCURRENCE))
    return replace(term, args=tuple(map(_drawn_separately, term.args)))


def _hashes(seed: int, columns: Sequence[Column]) -> np.ndarray:
    """Return what ``row_hash`` gives for each row."""
    if not len(columns[0]):
        return np.zeros(0, np.int64)
    hashed = hash_rows([as_value([seed], DataType.INT64), *map(from_column, columns)])
    return hashed.broadcast(len(columns[0])).data
