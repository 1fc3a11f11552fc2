"""Rules that divide one SELECT into a lower query, which reduces the rows, and an upper one that reads it.

They leave the original unchanged, because `query.cut` keeps a split only if storage can run its lower query.
The SELECT must not be volatile, and only the lower part may have correlated subqueries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crescando.client.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    call,
    identity_of,
    with_columns,
)
from crescando.query.logical import plan, walk
from crescando.query.rewrite.divisions import Division
from crescando.query.rewrite.normalize import unwrapped
from crescando.schema import DataType

_SUM_FORMS = "widen", "float8up"
"""Calls that select the kind of a sum, and so must stay directly below it."""


class UnsplittableError(Exception):  # A signal, not an error.
    """The rule does not apply."""


def _signature(term: Expr) -> str:
    """Return a string that only equal expressions share."""

    def spelled(column: ColumnName) -> Expr:
        if not (isinstance(column, plan.Reference) and isinstance(column.target, plan.Aggregate)):
            return column
        return ColumnName(f"{column!r} {list(map(_signature, walk.arguments(column.target)))}")

    return identity_of(with_columns(term, spelled))


class Split:
    """One division of a query. `type_of` returns the type of an expression over the query's FROM clause.

    Attributes
    ----------
    lower, upper : plan.Select
        The two queries.
    item : plan.Derived
        The use of the lower one in the upper one.
    """

    def __init__(self, query: plan.Select, division: Division, type_of: Callable[[Expr], DataType]) -> None:
        self._query, self._division, self._type_of = query, division, type_of
        self._lower_fields = division.fields
        self._keys = list(map(walk.without_aliases, walk.group_keys(query.group)))
        if query.group == [] or walk.has_variable_bounds(query) or not all(map(walk.is_scalar, self._keys)):
            raise UnsplittableError
        if walk.has_constant_in_sets(query):
            raise UnsplittableError
        self._outputs: list[plan.Output] = []
        self._exported: dict[str, plan.Field] = {}
        where = walk.conjunction(division.lower_conditions)
        self.lower = plan.Select(
            division.source, self._outputs, where=where, parsed=query.parsed, node=query.node, names=()
        )
        self.item = plan.Derived((), self.lower)
        self.upper = self._divide()
        if not self._outputs:
            self._export(Literal(True))
        self.item.fields = list(self._exported.values())
        self.lower.names = [each.name for each in self._outputs]
        for each in (self.lower, self.upper):
            each.has_aggregates, each.has_subqueries = (
                bool(walk.aggregates(each)),
                bool(walk.subqueries(each)),
            )

    def _divide(self) -> plan.Select:
        """Complete the lower query, and return the upper one."""
        raise NotImplementedError

    def _is_lower(self, operand: plan.Operand) -> bool:
        return operand in self._lower_fields or walk.is_clock(operand)

    def _can_export(self, term: Expr) -> bool:
        operands = walk.operands([term])
        return all(map(self._is_lower, operands)) and not all(map(walk.is_clock, operands))

    def _export(self, term: Expr) -> Expr:
        """Make an expression an output of the lower query, and return its column."""
        signature = _signature(term)
        if signature not in self._exported:
            field = walk.as_field(term)
            name = field.name if field else f"column{len(self._outputs) + 1}"
            self._outputs.append(plan.Output(name, term, self._query.node))
            self._exported[signature] = plan.Field(name, "", 0)
        return plan.Reference(self._exported[signature], self._query.node)

    def _above(self, term: Expr, *, is_operand: bool = False) -> Expr:
        """Return an expression over the lower query, which computes its largest possible parts."""
        match term:
            case Call(op="is_null", args=(tested,)) if _signature(tested) in self._exported:
                # DuckDB can hash a null-safe equality only if it sees the whole of it.
                return self._export(tested).is_null()
        is_sum_form = isinstance(term, Call) and term.op in _SUM_FORMS
        if self._can_export(term) and not is_sum_form and (not is_operand or walk.is_self_typed(term)):
            return self._export(term)
        is_call = not isinstance(term, plan.Reference)
        return self._with_arguments(term, lambda each: self._above(each, is_operand=is_call))

    @staticmethod
    def _with_arguments(term: Expr, convert: walk.Convert) -> Expr:
        match term:
            case plan.Reference(target=plan.Subquery(query=inner)) if inner.outer:
                raise UnsplittableError
        return walk.with_arguments(term, convert)


class GroupsBelow(Split):
    """Computes the groups below the windows, subqueries or DISTINCT ON that use them."""

    def _is_lower(self, operand: plan.Operand) -> bool:
        return (isinstance(operand, plan.Aggregate) and operand.window is None) or super()._is_lower(operand)

    def _divide(self) -> plan.Select:
        query, division = self._query, self._division
        if division.upper_joins or division.upper_conditions or not walk.is_grouped(query):
            raise UnsplittableError
        having = list(map(walk.without_aliases, walk.conditions(query.having)))
        self.lower.group = query.group and walk.with_group_keys(query.group, walk.without_aliases)
        self.lower.having = walk.conjunction([each for each in having if self._can_export(each)])
        where = walk.conjunction([self._above(each) for each in having if not self._can_export(each)])
        upper = replace(
            walk.with_results(query, self._above), source=self.item, where=where, group=None, having=None
        )
        if walk.is_grouped(upper) or not walk.is_grouped(self.lower):
            raise UnsplittableError
        return upper


class RowsBelow(Split):
    """Joins, filters and computes the rows below all other clauses."""

    def _divide(self) -> plan.Select:
        query, division = self._query, self._division
        self._upper_keys = {_signature(each): self._above(each) for each in self._keys}
        convert = self._above_groups if walk.is_grouped(query) else self._above
        joins = [replace(each, on=walk.optional(self._above, each.on)) for each in division.upper_joins]

        def clause(term: Expr) -> Expr:
            return convert(walk.without_aliases(term))

        return replace(
            walk.with_results(query, convert),
            source=plan.Joins(self.item, joins) if joins else self.item,
            where=walk.conjunction(list(map(self._above, division.upper_conditions))),
            group=query.group and walk.with_group_keys(query.group, clause),
            having=walk.optional(clause, query.having),
        )

    def _above_groups(self, term: Expr) -> Expr:
        """Convert an expression over groups. It must use the keys, which a grouping set can make NULL."""
        if (key := self._upper_keys.get(_signature(term))) is not None:
            return key
        match term:
            case plan.Reference(target=plan.Aggregate(window=None) as target) if target.name != "grouping":
                return self._aggregate(term, target)
            case plan.Reference(target=plan.Field() as field) if field in self._lower_fields:
                raise UnsplittableError  # Only its table's primary key determines it.
        return self._with_arguments(term, self._above_groups)

    def _aggregate(self, term: Expr, target: plan.Aggregate) -> Expr:
        return self._above(term)


class PartialGroupsBelow(RowsBelow):
    """Groups the rows by everything that the upper query reads, which then combines these partial groups.

    This serves grouping sets, unions, joins that storage cannot run, and aggregates of distinct values.
    """

    def _divide(self) -> plan.Select:
        if not walk.is_grouped(self._query):
            raise UnsplittableError
        upper = super()._divide()
        keys = [each.term for each in self._outputs if walk.is_scalar(each.term)]
        if self._identifies_rows(keys) or self._needs_spellings(upper, keys):
            raise UnsplittableError
        if keys:
            self.lower.group = keys
        else:
            self.lower.having = self._call("count") > 0  # No rows must give no group.
        return upper

    def _needs_spellings(self, upper: plan.Select, keys: Sequence[Expr]) -> bool:
        """A group keeps only one of equal values, such as 1.5 and 1.50, or 0 and -0.

        Return whether the upper query computes with such a key before it groups the rows.
        """
        terms = [each for each in walk.group_keys(upper.group) if walk.as_field(each) is None]
        terms += walk.conditions(upper.where)
        if isinstance(upper.source, plan.Joins):
            terms += (each.on for each in upper.source.joins if each.on is not None)
        for each in walk.aggregates(upper):
            if each.window is None and each.name != "grouping":
                terms += walk.arguments(each)
        used = walk.fields(terms)
        kinds = (self._type_of(each) for each in keys if self._exported[_signature(each)] in used)
        return any(kind.is_float or kind.descriptor.canonical for kind in kinds)

    def _identifies_rows(self, keys: Sequence[Expr]) -> bool:
        table, fields = self._division.source, set(map(walk.as_field, keys))
        if not isinstance(table, plan.Table) or not table.schema.primary_key:
            return False
        names = {name for field, name in zip(table.fields, table.columns, strict=True) if field in fields}
        return names.issuperset(table.schema.primary_key)

    def _call(self, name: str, *arguments: Expr, filter: Expr | None = None) -> Expr:
        return plan.Reference(
            plan.Aggregate(name, arguments, False, filter, [], [], None, False), self._query.node
        )

    def _aggregate(self, term: Expr, target: plan.Aggregate) -> Expr:
        name = target.name
        is_lower = all(map(self._is_lower, walk.operands(walk.arguments(target))))
        if name in ("min", "max") and is_lower:
            return self._call(name, self._export(term))
        if name in ("min", "max") or target.is_distinct:
            return self._above(term)
        if name == "count":
            return call("coalesce", self._total("count", target, is_lower), 0)
        if name not in ("sum", "avg") or self._type_of(term).is_float:
            raise UnsplittableError  # Rounded sums do not add up to the rounded sum.
        total = self._total("sum", target, is_lower)
        if name == "sum":
            return total
        return call("div", total, call("nullif", self._total("count", target, is_lower), 0))

    def _total(self, name: str, target: plan.Aggregate, is_lower: bool) -> Expr:
        """Return the count or sum of an aggregate's argument, or NULL if there are no rows."""
        arguments = target.arguments
        match name, arguments:
            case "count", [Call(op="widen", args=narrow)]:
                arguments = narrow
        if is_lower:
            return self._call("sum", self._export(self._call(name, *arguments, filter=target.filter)))
        # Each row of the upper query stands for this many.
        weight = self._export(self._call("count"))
        if arguments:
            value = self._above(arguments[0])
            weight = value * weight if name == "sum" else call("case", value.is_null(), 0, weight)
        return self._call("sum", weight, filter=walk.optional(self._above, target.filter))


def below_union(split: Split, types_of: Callable[[plan.Query], object]) -> list[plan.Select]:
    """Apply the lower query to each operand of a UNION ALL that it reads, and return these copies."""
    lower = split.lower
    if not isinstance(split, RowsBelow) or lower.source is None:
        return []
    chain = lower.source if isinstance(lower.source, plan.Joins) else plan.Joins(lower.source, ())
    if any(each.side in ("RIGHT", "FULL") for each in chain.joins):
        return []
    for item in (chain.first, *(each.item for each in chain.joins if each.side != "LEFT")):
        if not isinstance(item, plan.Derived | plan.Table) or not isinstance(item.query, plan.SetOperation):
            continue
        union, operands = item.query, list(map(unwrapped, item.query.operands))
        has_other_columns = isinstance(item, plan.Table) and tuple(item.columns) != item.schema.column_names
        if set(union.operators) != {"UNION ALL"} or has_other_columns:
            continue
        are_reduced = all(isinstance(each, plan.Select) and walk.is_grouped(each) for each in operands)
        if are_reduced or any(types_of(each) != types_of(union) for each in operands):
            continue
        copies = [
            replace(lower, source=_with_item(chain, item, plan.Derived(item.fields, each)))
            for each in operands
        ]
        split.item.query = replace(union, operands=copies, names=lower.names)
        return copies
    return []


def _with_item(chain: plan.Joins, old: plan.Source, new: plan.Source) -> plan.Source:
    joins = [replace(each, item=new) if each.item is old else each for each in chain.joins]
    first = new if chain.first is old else chain.first
    return plan.Joins(first, joins) if joins else first
