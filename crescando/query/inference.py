"""Infers the types of a statement's parameters from their context, as PostgreSQL does.

The typing step passes each expression of the plan to `_Inference.visit`. A parameter takes the
first type that is found for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from crescando.client.execution.dispatcher import Catalog
from crescando.engine.functions import FUNCTIONS, plugins
from crescando.errors import StatementError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.intervals import INTERVAL_TYPE, SHIFTED
from crescando.expressions.expression import Call, Expr, InList, Literal, Placeholder
from crescando.expressions.interval import parts_of
from crescando.query.bind.binder import QueryBinder, WriteSources
from crescando.query.bind.scope import NameScope, find_field
from crescando.query.bind.write_statements import bind_write
from crescando.query.logical import plan
from crescando.query.logical.merge_into import MergeInto
from crescando.query.typer import TypedColumn, Typing
from crescando.query.typer.expressions import ExpressionTyper, InputColumn
from crescando.schema import DataType
from crescando.sql.aggregates import aggregate_of
from crescando.sql.constant import normalise
from crescando.sql.tree import COMPARISON_SYMBOLS, DEFINITIONS, WRITES, Node, Parsed

_BOOL, _INT, _STRING = DataType.BOOL, DataType.INT32, DataType.STRING

_LOGIC = frozenset({"and", "or", "not", "is_true", "is_false", "is_unknown"})
_ARITHMETIC = frozenset({"+", "-", "*", "%", "div", "floordiv", "truediv", "neg"})
_CHOOSING = frozenset({"coalesce", "greatest", "least", "nullif"})


def sample(kind: DataType | None) -> Any:
    """Return a value that a parameter of this type can have."""
    return None if kind is None else normalise(kind.descriptor.sample)


def list_keys(parsed: Parsed) -> set[int | str]:
    """Return the parameters that take a list, as in ``x IN $1``."""
    fields = (each.args.get("field") for each in parsed.tree.walk() if each.key == "in")
    return {each.value for each in fields if each and each.key == "placeholder"}


def infer(parsed: Parsed, catalog: Catalog, given: Mapping[int | str, DataType]) -> dict[int | str, DataType]:
    """Return `given` with the types that the statement implies. Errors end the search."""
    tree = parsed.tree.expression if parsed.tree.key in DEFINITIONS else parsed.tree
    if tree is None or given.keys() >= set(parsed.keys):
        return dict(given)
    inference = _Inference(parsed, given)
    with suppress(StatementError, RecursionError):
        _InferringTyping(parsed, catalog, inference).visit(tree)
    return inference.types


def type_sources(typing: Typing, sources: WriteSources) -> None:
    """Type the tables and WITH queries of a write."""
    for table in sources.common:
        typing.common_table(table)
    for source in filter(None, (sources.target, sources.other)):
        typing.source(source)


class _Inference:
    """The `types` found so far, and `values` of those types for the typing step."""

    def __init__(self, parsed: Parsed, given: Mapping[int | str, DataType]) -> None:
        self.types: dict[int | str, DataType] = {}
        self._lists = list_keys(parsed)
        self.values: dict[int | str, Any] = {key: () if key in self._lists else None for key in parsed.keys}
        for key, kind in given.items():
            self.assign(key, kind)

    def assign(self, key: int | str, kind: DataType | None) -> None:
        """Assign a type to a parameter, unless it has one."""
        if kind is not None and key not in self.types:
            self.types[key] = kind
            # A string may have to spell a date or another value; NULL adapts in the same places.
            if kind is not _STRING and key not in self._lists:
                self.values[key] = sample(kind)

    def visit(self, expression: Expr, wanted: DataType | None) -> None:
        """Type the parameters of an expression over inputs, whose context expects the type `wanted`."""
        self._type(expression, wanted)

    def _type(self, term: Expr, wanted: DataType | None) -> DataType | None:
        """Type the parameters below a term, and return its own type; None if it adapts to its context."""
        if isinstance(term, Placeholder):
            self.assign(term.key, wanted)
            return self.types.get(term.key)
        if isinstance(term, InputColumn):
            leaf = term.input.column
            return None if leaf.constant is None else leaf.type
        if isinstance(term, InList):
            items = [term.values] if isinstance(term.values, Placeholder) else term.values
            listed = [each if isinstance(each, Expr) else Literal(each) for each in items]
            # One constant gives the type as well as thousands.
            constants = [each for each in listed if isinstance(each, Literal) and each.value is not None]
            self._unify([term.term, *constants[:1], *(x for x in listed if isinstance(x, Placeholder))], None)
            return _BOOL
        if isinstance(term, Literal):
            if term.value is None:
                return None
            if type(term.value) is int and abs(term.value) < 1 << 31:
                return _INT
        elif isinstance(term, Call) and not self._call(term, wanted):
            return None
        return self._bound_type(term)

    def _call(self, call: Call, wanted: DataType | None) -> bool:
        """Type the arguments of a call, and return whether they determine its type."""
        op, args = call.op, call.args
        if op == "case":
            for condition in args[:-1:2]:
                self._type(condition, _BOOL)
            return self._unify([*args[1::2], args[-1]], wanted) is not None
        if op in _CHOOSING:
            return self._unify(args, wanted) is not None
        if op in _ARITHMETIC:
            return self._arithmetic(op, args, wanted)
        if op in COMPARISON_SYMBOLS:
            self._unify(args, None)
            return True
        # The last type also stands for all further arguments.
        kinds: Sequence[DataType | None] = (_BOOL if op in _LOGIC else None,)
        if op == "cast":
            kinds = (call.target,)
        elif op in FUNCTIONS:
            kinds = FUNCTIONS[op].argument_types
        elif plugins.is_plugin(op):
            kinds = plugins.resolved(op).argument_types
        elif parts_of(call):
            kinds = (_INT,)
        for at, each in enumerate(args):
            # As in PostgreSQL, the operand of a cast gives its own operands no type.
            is_direct = op != "cast" or isinstance(each, Placeholder)
            if self._type(each, kinds[min(at, len(kinds) - 1)] if is_direct else None) is None:
                self._type(each, kinds[0] if op == "cast" else None)
        return True

    def _arithmetic(self, op: str, args: Sequence[Expr], wanted: DataType | None) -> bool:
        kinds = [self._type(each, None) for each in args]
        known = next(filter(None, kinds), None)
        if any(map(parts_of, args)):
            is_time = wanted is not None and not wanted.is_number
            known = (wanted if is_time else DataType.TIMESTAMP) if op in ("+", "-") else _INT
        elif known is DataType.DATE and op == "+":
            known = _INT
        elif kinds[0] in SHIFTED and op != "-":
            known = INTERVAL_TYPE if op == "+" else DataType.FLOAT64
        for each, kind in zip(args, kinds, strict=True):
            if kind is None and (known or wanted):
                self._type(each, known or wanted)
        return (known or wanted) is not None

    def _unify(self, terms: Sequence[Expr], wanted: DataType | None) -> DataType | None:
        """Assign to the terms without a type that of the first other one, or else `wanted`."""
        kinds = [self._type(each, None) for each in terms]
        pairs = list(zip(terms, kinds, strict=True))
        # A literal adapts to a column, so it decides only if nothing else does.
        ranked = [x for term, x in pairs if not isinstance(term, Literal)] + [wanted, *kinds]
        shared = next(filter(None, ranked), None)
        for term, kind in pairs:
            if kind is None and shared is not None:
                self._type(term, shared)
        return shared

    def _bound_type(self, term: Expr) -> DataType | None:
        if isinstance(term, Call) and (term.op in COMPARISON_SYMBOLS or term.op in ("and", "or", "not")):
            return _BOOL
        with suppress(StatementError):
            return Binder(None, self.values).projection(term).type
        return None


class _InferringTyping(Typing):
    """Binds a statement, and infers the parameters of each expression just before it is typed."""

    def __init__(self, parsed: Parsed, catalog: Catalog, inference: _Inference) -> None:
        super().__init__(inference.values)
        self._parsed, self._binder = parsed, QueryBinder(parsed, catalog, expands_views=False)
        self._catalog, self._inference = catalog, inference

    def visit(self, node: Node) -> None:
        """Visit every expression of a statement."""
        for each in node.walk():
            if each.key in ("limit", "offset"):
                self._expect([each.expression], [DataType.INT64])
            elif each.key == "function" and each.this == "generate_series":
                self._expect(each.expressions, [DataType.INT64] * 3)
            elif entry := aggregate_of(each):
                self._expect(each.expressions, entry.arguments[entry.is_ordered_set :])
        if node.key == "merge":
            self._merge()
        elif node.key in WRITES:
            self._write(node)
        else:
            self.columns(self._binder.plan(node))

    def _expect(self, nodes: Iterable[Node], kinds: Iterable[DataType | None]) -> None:
        """Type those of `nodes` that are just a parameter."""
        for node, kind in zip(nodes, kinds, strict=False):
            while node is not None and node.key in ("paren", "alias"):
                node = node.this
            if node is not None and node.key == "placeholder":
                self._inference.assign(node.value, kind)

    def _over_inputs(self, term: Expr, typer: ExpressionTyper, wanted: DataType | None) -> Expr:
        expression = super()._over_inputs(term, typer, wanted)
        self._inference.visit(expression, wanted)
        return expression

    def _infer(self, term: Expr, wanted: DataType | None) -> None:
        self._over_inputs(term, ExpressionTyper(self.values), wanted)

    def comparison(self, subquery: plan.Subquery) -> list[tuple[DataType, DataType]]:
        for term in subquery.tested:
            self.column(term)
        for term, kind in zip(subquery.tested, _types_of(self.columns(subquery.query)), strict=True):
            self._infer(term, kind)
        return super().comparison(subquery)

    def _leaf(self, leaf: plan.Leaf) -> Sequence[TypedColumn]:
        columns = super()._leaf(leaf)
        if isinstance(leaf, plan.Values):
            for row in leaf.rows:
                self._expect_terms(row, _types_of(columns))
        elif isinstance(leaf, plan.SetOperation):
            for each in leaf.operands:
                self._expect_outputs(each, _types_of(columns))
        return columns

    def _expect_terms(self, terms: Iterable[Expr], kinds: Iterable[DataType | None]) -> None:
        for term, kind in zip(terms, kinds, strict=False):
            if isinstance(term, Placeholder):
                self._inference.assign(term.key, kind)

    def _expect_outputs(self, query: plan.Query, kinds: Sequence[DataType | None]) -> None:
        source = query.pipeline.source
        if project := query.pipeline.project:
            self._expect_terms(project.terms(), kinds)
        elif isinstance(source, plan.SubqueryScan):
            self._expect_outputs(source.query, kinds)
        elif isinstance(source, plan.SetOperation):
            for each in source.operands:
                self._expect_outputs(each, kinds)

    def _write(self, node: Node) -> None:
        sources = self._binder.write(node)
        type_sources(self, sources)
        target = sources.target
        if node.key != "insert":
            self._changed(node, target, sources.scope())
        else:
            self._inserted(node.expression, self._column_types(node.columns, target), sources.outer)
            if conflict := node.args.get("conflict"):
                self._changed(conflict, target, sources.scope("excluded"))
        if returning := node.args.get("returning"):
            terms = self._binder.expressions(sources.scope("old", "new"))
            self.outputs([each for item in returning.expressions for each in terms.outputs(item)])

    def _merge(self) -> None:
        merge = bind_write(self._parsed, self._catalog, expands_views=False)
        assert isinstance(merge, MergeInto)
        query = merge.as_query()
        self.source(query.pipeline.source)
        for clause in merge.clauses:
            if clause.condition is not None:
                self._infer(clause.condition, _BOOL)
            for columns, value in clause.assignments:
                match value:
                    case plan.Reference(target=plan.Subquery(query=row)) if len(columns) > 1:
                        self._expect_outputs(row, [each.type for each in columns])
                        self.columns(row)
                    case Expr():
                        self._infer(value, columns[0].type)
        self.outputs(query.pipeline.outputs)

    def _changed(self, node: Node, target: plan.Leaf, scope: NameScope) -> None:
        """Visit SET and WHERE."""
        for each in node.expressions:
            columns = each.columns
            kinds, value = self._column_types([x.this for x in columns], target), each.expression
            if len(columns) == 1:
                self._stored_values(scope, [value], kinds)
            else:
                self._inserted(value, kinds, scope)
        if where := node.args.get("where"):
            self._stored_values(scope, [where.this], [_BOOL])

    def _column_types(self, names: Sequence[Node], table: plan.Leaf) -> list[DataType | None]:
        fields = [find_field(self._parsed, name, table.fields) for name in names] or table.fields
        return [self.of(each).type if each else None for each in fields]

    def _inserted(self, source: Node, kinds: Sequence[DataType | None], scope: NameScope) -> None:
        if source and source.key == "values":
            for row in source.expressions:
                if row.key != "rows":
                    self._stored_values(scope, row.expressions, kinds)
        elif source:
            query = self._binder.subquery(source, scope)
            self._expect_outputs(query, kinds)
            self.columns(query)

    def _stored_values(
        self, scope: NameScope, nodes: Sequence[Node], kinds: Sequence[DataType | None]
    ) -> None:
        terms = self._binder.expressions(scope)
        for node, kind in zip(nodes, kinds, strict=False):
            if node.key != "default":
                self._infer(terms.expression(node), kind)


def _types_of(columns: Sequence[TypedColumn]) -> list[DataType | None]:
    return [None if each.constant is None else each.type for each in columns]
