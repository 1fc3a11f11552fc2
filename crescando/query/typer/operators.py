"""Types the operators of a plan, with their aggregates, subqueries and invocations."""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from crescando.catalog.datatypes.arrays import array_type
from crescando.compute.statement.functions import aggregate_type, common_type
from crescando.errors import StatementError, TypeMismatchError
from crescando.expressions.expression import Call, Expr, Literal, Placeholder, references, with_children
from crescando.expressions.interval import parts_of
from crescando.expressions.parameters import NOW, Rebind, Value, fill, placeholders
from crescando.query.logical import plan, walk
from crescando.query.logical.errors import check_width, naming_errors, too_deep
from crescando.query.typer.columns import TypedColumn, shared_column, shared_type
from crescando.query.typer.expressions import ExpressionTyper, TypedExpression
from crescando.schema import DataType
from crescando.sql.clock import current_time
from crescando.sql.tree import COMPARISON_SYMBOLS

_BOOL, _STRING = DataType.BOOL, DataType.STRING

Columns = Sequence[TypedColumn]


class TypedCall(NamedTuple):
    """The arguments of an aggregate or window function, the types that they are converted to, and its own."""

    arguments: Sequence[TypedExpression]
    kinds: Sequence[DataType]
    result: DataType


_Expressions = dict[tuple[int, DataType | None], tuple[Expr, TypedExpression]]
"""By identity, since ``==`` builds an expression. Each entry keeps its expression alive."""


class KeptTypes(NamedTuple):
    """What a `Typing` leaves for later executions. It omits the parameters, which can include a session."""

    parameters: Mapping[int | str, type]
    expressions: _Expressions


class Typing:
    """The types of one plan for some parameter values. Each part is typed once, when it is first needed.

    Type errors raise `StatementError`. The queries in `known` are not visited. If the `earlier` typing of
    the plan had parameters of the same types, its expressions are kept, with new constants.
    """

    def __init__(
        self,
        values: Mapping[int | str, Value],
        known: Mapping[plan.Query, Columns] | None = None,
        earlier: KeptTypes | None = None,
    ) -> None:
        self.values, self._now = values, current_time()
        self._queries = dict(known or {})
        self._tables: dict[plan.CommonTable, Columns] = {}
        self._operands: dict[plan.Operand, TypedColumn] = {}
        self._calls: dict[plan.Aggregation, TypedCall] = {}
        self._expressions: _Expressions = {}
        self.kept = KeptTypes({key: type(value) for key, value in values.items()}, self._expressions)
        self._earlier: _Expressions = {}
        if earlier is not None and earlier.parameters == self.kept.parameters:
            self._earlier, self._slot_values = earlier.expressions, {NOW.key: self._now, **values}

    # Operators.
    def statement(self, query: plan.Query) -> Columns:
        """Like `columns`, for the outermost query."""
        try:
            return self.columns(query)
        except RecursionError:
            raise too_deep(query.location) from None

    def columns(self, query: plan.Query) -> Columns:
        """Type a query, and return its columns. Those of the enclosing queries must have been typed."""
        if query in self._queries:
            return self._queries[query]
        pipeline = query.pipeline
        for table in walk.common_tables(query):
            self.common_table(table)
        self.source(pipeline.source)
        if pipeline.project:
            columns = self.outputs(pipeline.outputs)  # First, because any operator can use an alias.
        elif isinstance(pipeline.source, plan.SubqueryScan):
            columns = self.columns(pipeline.source.query)  # Parentheses leave constants adaptable.
        else:
            columns = list(map(self.of, pipeline.source.columns()))
        for operator in query.operators:
            match operator:
                case plan.Filter():
                    self.conditions(operator.condition)
                case plan.GroupBy() | plan.Distinct() | plan.SortBy():
                    for term in operator.terms():
                        self.column(term)
                case plan.Limit():
                    self._row_count("LIMIT", operator.count, operator.count_location)
                    self._row_count("OFFSET", operator.offset, operator.offset_location)
        self._queries[query] = columns
        return columns

    def forget_queries(self) -> None:
        """Type all queries again on their next use, since a rewrite has changed their columns."""
        self._queries, self._tables = {}, {}

    def forget_query(self, query: plan.Query) -> None:
        """Type a query again on its next use, since a rewrite has given it other operators."""
        self._queries.pop(query, None)

    def outputs(self, outputs: Sequence[plan.Output]) -> Columns:
        """Type the columns of a projection."""
        check_width(outputs)
        for each in outputs:
            self._operands[each] = self.column(each.term)._replace(name=each.name)
        return list(map(self.of, outputs))

    def source(self, root: plan.Operator) -> None:
        """Type a leaf, or a join of leaves."""
        for operator in plan.operators(root):
            if isinstance(operator, plan.Leaf):
                self._operands.update(zip(operator.fields, self._leaf(operator), strict=True))
            elif isinstance(operator, plan.Join):
                self.conditions(operator.on)
                for each in operator.merged:
                    kind = shared_type([self.of(each.left), self.of(each.right)], "USING")
                    self._operands[each.field] = TypedColumn(each.field.name, kind)

    def _leaf(self, leaf: plan.Leaf) -> Columns:
        match leaf:
            case plan.Scan():
                stored = {each.name: each for each in leaf.schema.columns}
                return [
                    TypedColumn.stored(x.name, stored[y])
                    for x, y in zip(leaf.fields, leaf.names, strict=True)
                ]
            case plan.SubqueryScan():
                return self._subquery_scan(leaf)
            case plan.Series():
                bounds = list(map(self.column, leaf.bounds))
                if len(bounds) not in (2, 3) or not all(each.type.is_integer for each in bounds):
                    raise TypeMismatchError(
                        "generate_series() takes integers: start, stop and optionally step"
                    )
                return [TypedColumn(leaf.fields[0].name, DataType.INT64)]
            case plan.Values():
                return _shared(leaf, [list(map(self.column, row)) for row in leaf.rows], "VALUES")
            case plan.SetOperation():
                return _shared(leaf, list(map(self.columns, leaf.operands)), leaf.operators[-1].split()[0])
        return ()

    def _subquery_scan(self, scan: plan.SubqueryScan) -> Columns:
        with naming_errors(scan.view) if scan.view else nullcontext():
            columns = self.common_table(scan.common) if scan.common else self.columns(scan.query)
        if scan.view:  # If it has recorded no declared types, only its query can supply them.
            pairs = zip(scan.view.columns, columns, strict=True)
            columns = [each._replace(declared=stored.declared or each.declared) for stored, each in pairs]
        return [columns[at].seen_as(x.name) for x, at in zip(scan.fields, scan.positions, strict=True)]

    def common_table(self, table: plan.CommonTable) -> Columns:
        """Type a WITH query."""
        if table not in self._tables:
            self._tables[table] = self._recursive(table) if table.is_recursive else self.columns(table.query)
        return self._tables[table]

    def _recursive(self, table: plan.CommonTable) -> Columns:
        """Widen the columns of a recursive query until they hold the results of its step."""
        union = cast(plan.SetOperation, table.query.root)
        start, step = union.operands
        columns = _shared(union, [self.columns(start)], "UNION")
        caches: list[dict[Any, Any]] = [
            self._queries,
            self._tables,
            self._operands,
            self._calls,
            self._expressions,
        ]
        sizes = list(map(len, caches))
        while True:
            self._tables[table] = columns
            widened = _shared(union, [columns, self.columns(step)], "UNION")
            if widened == columns:
                return columns
            columns = widened
            for cache, size in zip(
                caches, sizes, strict=True
            ):  # Discard what followed from the narrow types.
                while len(cache) > size:
                    cache.popitem()

    def _row_count(self, word: str, term: Expr | None, location: plan.Location) -> None:
        if term is not None:
            count = self.column(term)
            if not count.type.is_integer or (isinstance(count.constant, int) and count.constant < 0):
                raise location.error(f"{word} must be a non-negative integer")

    # Expressions.
    def column(self, term: Expr) -> TypedColumn:
        """Return the type of an expression's result."""
        field = walk.as_field(term)
        return self._operands[field] if field else self.expression(term).column

    def conditions(self, predicate: Expr | None) -> list[TypedExpression]:
        """Type each conjunct of a predicate."""
        return [self.expression(each, _BOOL) for each in walk.conditions(predicate)]

    def expression(self, term: Expr, wanted: DataType | None = None) -> TypedExpression:
        """Type an expression: as a predicate if BOOL is `wanted`, and with a cast to any other such type."""
        key = id(term), wanted
        if key not in self._expressions:
            typed = self._refilled(self._earlier[key][1]) if key in self._earlier else None
            self._expressions[key] = term, typed or self._typed(term, wanted)
        return self._expressions[key][1]

    def _refilled(self, typed: TypedExpression) -> TypedExpression | None:
        inputs = typed.inputs.values()
        if typed.slots is not None and all(self.of(cast(plan.Operand, x.source)) == x.column for x in inputs):
            with suppress(Rebind, StatementError):
                return replace(typed, constants=fill(typed.slots, self._slot_values))
        return None

    def _typed(self, term: Expr, wanted: DataType | None) -> TypedExpression:
        typer = ExpressionTyper(self.values)
        expression = self._over_inputs(term, typer, wanted)
        if wanted is not None and wanted is not _BOOL:
            expression = expression.engine_cast(wanted)
        typed = typer.typed(expression, is_predicate=wanted is _BOOL)
        if any(walk.is_clock(cast(plan.Reference, each).target) for each in references(term)):
            typed.slots = None  # It has the time as a literal.
        return typed

    def _over_inputs(self, term: Expr, typer: ExpressionTyper, wanted: DataType | None) -> Expr:
        """Type the operands of an expression, and replace them with temporary columns."""

        def operand(reference: plan.Reference) -> Expr:
            target = reference.target
            if isinstance(target, plan.Invocation):
                if walk.is_clock(target):
                    return Literal(self._now.date() if target.name == "current_date" else self._now)
                if target.name == "routine" and target.refusal:
                    raise reference.location.unsupported(target.refusal)
            return typer.input(target, self.of(target))

        return plan.substituted(term, operand)

    # Operands.
    def of(self, operand: plan.Operand) -> TypedColumn:
        """Return the type of a column or another operand."""
        if operand not in self._operands:
            match operand:
                case plan.Aggregation():
                    self._operands[operand] = TypedColumn(f"{operand.name}()", self.call(operand).result)
                case plan.Subquery():
                    self._operands[operand] = self._subquery(operand)
                case plan.Invocation():
                    self._operands[operand] = self._invocation(operand)
        return self._operands[operand]

    def _invocation(self, call: plan.Invocation) -> TypedColumn:
        arguments = list(map(self.column, call.arguments))
        if call.routine:
            return TypedColumn(f"{call.routine.name}()", call.routine.result)
        if call.name != "unnest":
            return TypedColumn(f"{call.name}()", DataType.FLOAT64 if call.name == "random" else _STRING)
        if (element := arguments[0].type.descriptor.element) is None:
            raise TypeMismatchError(f"unnest() takes an array, not {arguments[0].type.value}")
        return TypedColumn("unnest()", element)

    def _subquery(self, subquery: plan.Subquery) -> TypedColumn:
        if subquery.tested:
            self.comparison(subquery)
        first = self.columns(subquery.query)[0]
        if subquery.form == "VALUE":
            return first.seen_as("subquery")._replace(literal_scale=None)
        if subquery.form == "ARRAY":
            return TypedColumn("array", _array_of(first.type))
        return TypedColumn(subquery.form, _BOOL)

    def comparison(self, subquery: plan.Subquery) -> list[tuple[DataType, DataType]]:
        """Return the types in which IN, ANY or ALL compares each tested value with its column."""
        kinds, tested = [], list(map(self.column, subquery.tested))
        for left, right in zip(tested, self.columns(subquery.query), strict=True):
            if left.type.is_exact and right.type.is_exact:  # No type of ours may hold both.
                kinds.append((left.type, right.type))
            else:
                kind = shared_type([left, right], subquery.form)
                kinds.append((kind, kind))
        return kinds

    def call(self, call: plan.Aggregation) -> TypedCall:
        """Type an aggregate or window function with its clauses."""
        if call not in self._calls:
            if call.filter is not None:
                self.expression(call.filter, _BOOL)
            typed, terms = self._signature(call), [each.term for each in call.order]
            if window := call.window:
                terms += [*window.partition, *(each.term for each in window.order)]
                if window.frame:  # An interval is not always a value.
                    terms += (x for x, _ in window.frame.bounds if x is not None and not parts_of(x))
            for term in terms:
                self.column(term)
            self._calls[call] = typed
        return self._calls[call]

    def _signature(self, call: plan.Aggregation) -> TypedCall:
        name, entry = call.name, call.signature
        arguments, kinds = [], []
        for term, kind in zip(call.arguments, entry.arguments, strict=False):
            arguments.append(argument := self.expression(term, _STRING if kind is _STRING else None))
            value = argument.column
            if kind and value.constant is not None and common_type([value.type, kind]) is not kind:
                raise TypeMismatchError(f"{name}() takes {kind.value}, not {value.type.value}; cast it")
            kinds.append(kind or value.type)
        if entry.method == "neighbor" and len(arguments) == 3:
            kinds[0] = kinds[2] = shared_type([arguments[0].column, arguments[2].column], f"{name}()")
        if entry.method == "sum":
            return TypedCall(arguments, kinds, aggregate_type(name, kinds[0]))
        if name == "array_agg":
            return TypedCall(arguments, kinds, _array_of(kinds[0]))
        return TypedCall(arguments, kinds, entry.result or kinds[0])


class GenericTyping(Typing):
    """Types a plan before its parameters are known. Each counts as NULL, which fits any place."""

    def __init__(self) -> None:
        super().__init__({})

    @staticmethod
    def is_exact(terms: Sequence[Expr]) -> bool:
        """Return whether expressions have the same types for all parameters, given that their columns do."""
        nested = [output.term for each in walk.queries_in(terms) for output in each.pipeline.outputs]
        return not any(map(_is_typed_by_parameter, [*terms, *nested]))

    def with_values(self, values: Mapping[int | str, Value]) -> Typing:
        """Return a typing for some parameters, which reuses the expressions that have none."""
        kept = {key: entry for key, entry in self._expressions.items() if not placeholders([entry[0]])}
        return Typing(values, earlier=KeptTypes({key: type(x) for key, x in values.items()}, kept))

    def _over_inputs(self, term: Expr, typer: ExpressionTyper, wanted: DataType | None) -> Expr:
        return _without_parameters(super()._over_inputs(term, typer, wanted))


def _is_typed_by_parameter(term: Expr) -> bool:
    """Return whether an expression has a parameter outside its casts and comparisons."""
    if isinstance(term, Call):
        is_fixed = term.op == "cast" or term.op in COMPARISON_SYMBOLS
        return not is_fixed and any(map(_is_typed_by_parameter, term.args))
    if isinstance(term, plan.Reference):
        return any(map(_is_typed_by_parameter, plan.arguments(term.target)))
    return isinstance(term, Placeholder)


def _without_parameters(term: Expr) -> Expr:
    return Literal(None) if isinstance(term, Placeholder) else with_children(term, _without_parameters)


def _shared(leaf: plan.Leaf, rows: Sequence[Columns], what: str) -> Columns:
    """Return the columns of a leaf, with types that hold those of all rows."""
    return [shared_column(x.name, y, what) for x, y in zip(leaf.fields, zip(*rows, strict=True), strict=True)]


def _array_of(element: DataType) -> DataType:
    if element.descriptor.element or element.precision:
        fix = "; cast it to vardecimal" if element.precision else ""
        raise TypeMismatchError(f"an array cannot have elements of type {element.value}{fix}")
    return array_type(element)
