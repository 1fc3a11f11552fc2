"""Rules that divide one query into a lower one, which reduces the rows, and an upper one that reads it.

They leave the original unchanged, because `query.cut` keeps a split only if storage can run its lower query.
Its joins, filters and groups must not be volatile. Its lower part is never correlated, so storage can run
that once for all outer rows.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    call,
    identity_of,
    with_columns,
)
from crescando.query.logical import plan, walk
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.features import (
    PLAIN_SELECT,
    Feature,
    feature_of,
    has_only,
)
from crescando.query.logical.laziness import is_strict
from crescando.query.logical.substitution import Substitution, refresh
from crescando.query.logical.tie_breakers import is_costly_key, rarely_needed_keys
from crescando.query.rewrite.divisions import Division
from crescando.query.rewrite.normalize import unwrapped
from crescando.schema import DataType

_SUM_FORMS = "widen", "float8up"
"""Calls that select the kind of a sum, and so must stay directly below it."""

_SPLITTABLE = PLAIN_SELECT | {Feature.GROUPING_SETS, Feature.VOLATILE_CALL, Feature.SET_RETURNING_CALL}
"""Volatile and set-returning calls stay in the upper query."""

_Halves = tuple[plan.Operator, plan.Operator]


class UnsplittableError(Exception):  # A signal, not an error.
    """The rule does not apply."""


def signature_of(term: Expr) -> str:
    """Return a string that only equal expressions share."""
    if walk.as_field(term):
        return repr(term)

    def spelled(column: ColumnName) -> Expr:
        if not (isinstance(column, plan.Reference) and isinstance(column.target, plan.Aggregation)):
            return column
        return ColumnName(f"{column!r} {list(map(signature_of, plan.arguments(column.target)))}")

    return identity_of(with_columns(term, spelled))


def _frame_offsets(term: Expr) -> list[Expr]:
    match term:
        case plan.Reference(target=plan.Aggregation(window=plan.Over(frame=plan.WindowFrame() as frame))):
            return [offset for offset, _ in frame.bounds if offset is not None]
    return []


class Split:
    """One division of a query. `type_of` returns the type of an expression over the query's FROM clause.

    Attributes
    ----------
    lower, upper : plan.Query
        The two queries.
    input : plan.Query
        The lower query, or the equivalent that the upper one reads.
    """

    def __init__(self, query: plan.Query, division: Division, type_of: Callable[[Expr], DataType]) -> None:
        self._query, self._division, self._type_of = query, division, type_of
        self._lower_fields = division.fields
        groups = query.pipeline.aggregate
        self._keys = list(map(walk.without_aliases, groups.terms())) if groups else []
        if not (has_only(query, _SPLITTABLE) and all(map(walk.is_scalar, self._keys))):
            raise UnsplittableError
        self._tie_breakers = set(map(signature_of, rarely_needed_keys(query)))
        self._outputs: list[plan.Output] = []
        self._exported: dict[str, plan.Field] = {}
        self._moved: dict[plan.Query, plan.Query] = {}
        """The correlated subqueries of the upper query, by their originals."""
        rows = walk.filtered(division.source, division.lower_conditions, query.location)
        pending = plan.OneRow(())  # The lower query's columns are known only after the upper one is built.
        lower, upper = self._divide(rows, pending)
        if not self._outputs:
            self._export(Literal(True))
        self.lower = refresh(query.with_root(walk.with_calls(plan.Project(lower, self._outputs))))
        self.input = self.lower
        self._scan = plan.SubqueryScan.of(self.lower, list(self._exported.values()))
        self.upper = refresh(query.with_root(walk.with_calls(walk.replaced(upper, pending, self._scan))))

    def read_from(self, query: plan.Query) -> None:
        """Make the upper query read an equivalent of the lower one."""
        self.input = query
        self.upper.rewrite(walk.replaced(self.upper.root, self._scan, replace(self._scan, query=query)))

    def _divide(self, rows: plan.Operator, scan: plan.Operator) -> _Halves:
        """Stack the lower operators on `rows`, up to their projection, and the upper ones on `scan`."""
        raise NotImplementedError

    def _is_lower(self, operand: plan.Operand) -> bool:
        return operand in self._lower_fields or walk.is_clock(operand)

    def _can_export(self, term: Expr) -> bool:
        operands = plan.operands([term])
        if self._division.is_left_joined and not is_strict(term):
            return False  # It would be NULL in a row without a match.
        return all(map(self._is_lower, operands)) and not all(map(walk.is_clock, operands))

    def _export(self, term: Expr) -> Expr:
        """Make an expression an output of the lower query, and return its column."""
        signature = signature_of(term)
        if signature not in self._exported:
            field = walk.as_field(term)
            name = field.name if field else f"column{len(self._outputs) + 1}"
            self._outputs.append(plan.Output(name, term, self._query.location))
            self._exported[signature] = plan.Field(name, "", 0)
        return plan.Reference(self._exported[signature], self._query.location)

    def _above(self, term: Expr, *, is_operand: bool = False) -> Expr:
        """Return an expression over the lower query, which computes its largest possible parts."""
        match term:
            case Call(op="is_null", args=(tested,)) if signature_of(tested) in self._exported:
                # DuckDB can hash a null-safe equality only if it sees the whole of it.
                return self._export(tested).is_null()
        if (field := walk.as_field(term)) and self._is_lower(field):
            return self._export(term)
        if is_costly_key(term) and signature_of(term) in self._tie_breakers:
            return self._with_arguments(term, self._above)
        is_sum_form = isinstance(term, Call) and term.op in _SUM_FORMS
        if self._can_export(term) and not is_sum_form and (not is_operand or walk.is_self_typed(term)):
            return self._export(term)
        is_call = not isinstance(term, plan.Reference)
        offsets = set(map(id, _frame_offsets(term)))  # They are added to the sort key.
        return self._with_arguments(
            term, lambda each: self._above(each, is_operand=is_call or id(each) in offsets)
        )

    def _with_arguments(self, term: Expr, convert: walk.Convert) -> Expr:
        converted = walk.with_arguments(term, convert)
        match converted:
            case plan.Reference(target=plan.Subquery(query=inner) as subquery) if inner.outer:
                if inner not in self._moved:
                    self._moved[inner] = self._exporting(inner.outer).query(inner)
                subquery.query = self._moved[inner]
        return converted

    def _exporting(self, uses: Sequence[Expr]) -> Substitution:
        """Return what makes a dependent part of the upper query read the lower one's columns."""
        fields = [each for each in plan.operands(uses) if isinstance(each, plan.Field)]
        location = self._query.location
        return Substitution(
            {x: self._export(plan.Reference(x, location)) for x in fields if self._is_lower(x)}
        )


class GroupsBelow(Split):
    """Computes the groups below the windows, subqueries or DISTINCT ON that use them.

    Before: SELECT shop, rank() OVER (ORDER BY sum(price)) FROM sales GROUP BY shop
    After:  SELECT shop, rank() OVER (ORDER BY total)
            FROM (SELECT shop, sum(price) AS total FROM sales GROUP BY shop) s
    """

    def _is_lower(self, operand: plan.Operand) -> bool:
        return (isinstance(operand, plan.Aggregation) and operand.window is None) or super()._is_lower(
            operand
        )

    def _divide(self, rows: plan.Operator, scan: plan.Operator) -> _Halves:
        query, division = self._query, self._division
        groups = query.pipeline.aggregate
        if division.upper_joins or division.upper_conditions or not groups:
            raise UnsplittableError
        if not walk.fields(self._keys) <= self._lower_fields:
            raise UnsplittableError  # The lower query must not be correlated.
        having = list(map(walk.without_aliases, walk.tests_of(query.pipeline.group_filter)))
        lower_tests = [each for each in having if self._can_export(each)]
        upper_tests = [self._above(each) for each in having if not self._can_export(each)]
        upper = walk.with_results(query, walk.filtered(scan, upper_tests, query.location), self._above)
        if _aggregates(upper) or not (groups.keys or groups.calls):
            raise UnsplittableError
        lower = walk.with_terms(replace(groups, input=rows), walk.without_aliases)
        return walk.filtered(lower, lower_tests, query.location), upper


def _aggregates(root: plan.Operator) -> list[plan.Aggregation]:
    """Return the aggregates that some operators use."""
    used = plan.operands(term for each in plan.operators(root) for term in each.terms())
    return [each for each in used if isinstance(each, plan.Aggregation) and each.window is None]


class RowsBelow(Split):
    """Joins, filters and computes the rows below all other clauses.

    Before: SELECT region, lag(price) OVER (ORDER BY a.id) FROM sales a JOIN shops s ON s.id = shop
            WHERE kind = 'a'
    After:  SELECT region, lag(price) OVER (ORDER BY id)
            FROM (SELECT region, price, a.id FROM sales a JOIN shops s ON s.id = shop WHERE kind = 'a') x
    """

    def _divide(self, rows: plan.Operator, scan: plan.Operator) -> _Halves:
        query, division = self._query, self._division
        self._upper_keys = {signature_of(each): self._above(each) for each in self._keys}
        convert = self._above_groups if query.pipeline.aggregate else self._above
        steps = list(map(self._upper_join, division.upper_joins))
        results = walk.with_results(query, scan, convert)
        conditions = list(map(self._above, division.upper_conditions))
        if division.is_left_joined:
            first, *steps = (x._replace(item=scan) if x.item is division.source else x for x in steps)
        source = walk.joined(first.item if division.is_left_joined else scan, steps)
        source = walk.filtered(source, conditions, query.location)
        return rows, walk.replaced(results, scan, walk.with_groups(query, source, convert))

    def _upper_join(self, step: walk.JoinStep) -> walk.JoinStep:
        item = self._with_lower_arrays(step.item)
        uses = item.query.outer if isinstance(item, plan.SubqueryScan) else item.terms()
        if uses:
            item = self._exporting(uses).leaf(item)
        conditions = walk.conditions(walk.optional(self._above, walk.conjunction(step.conditions)))
        return walk.JoinStep(item, step.is_left, conditions)

    def _with_lower_arrays(self, item: plan.Operator) -> plan.Operator:
        """Move the arrays that a lateral subquery expands into the lower query, where many rows share one.

        An array can fail, so the upper query must expand every row of the lower one.

        Before: SELECT k, count(*) FROM sales, unnest(string_to_array(kind, ',')) k GROUP BY k
        After:  SELECT k, sum(n) FROM (SELECT string_to_array(kind, ',') AS parts, count(*) AS n
                    FROM sales GROUP BY 1) s, unnest(parts) k
                GROUP BY k
        """
        division = self._division
        if not (isinstance(item, plan.SubqueryScan) and self._query.pipeline.aggregate):
            return item
        root, is_tested = item.query.root, (walk.fields([x]) for x in division.upper_conditions)
        if division.upper_joins[1:] or any(each.isdisjoint(item.fields) for each in is_tested):
            return item
        if self._query.outer or not (isinstance(root, plan.Project) and isinstance(root.input, plan.OneRow)):
            return item

        def converted(term: Expr) -> Expr:
            match term:
                case plan.Reference(target=plan.Invocation(name="unnest", arguments=[Call() as array])):
                    if self._can_export(array):
                        return walk.with_arguments(term, self._export)
            return term

        outputs = [replace(each, term=converted(each.term)) for each in root.outputs]
        return replace(item, query=refresh(item.query.with_root(replace(root, outputs=outputs))))

    def _above_groups(self, term: Expr) -> Expr:
        """Convert an expression over groups. It must use the keys, which a grouping set can make NULL."""
        if (key := self._upper_keys.get(signature_of(term))) is not None:
            return key
        match term:
            case plan.Reference(target=plan.Aggregation(window=None) as target) if target.name != "grouping":
                return self._aggregate(term, target)
            case plan.Reference(target=plan.Field() as field) if field in self._lower_fields:
                raise UnsplittableError  # Only its table's primary key determines it.
        return self._with_arguments(term, self._above_groups)

    def _aggregate(self, term: Expr, target: plan.Aggregation) -> Expr:
        return self._above(term)


class PartialGroupsBelow(RowsBelow):
    """Groups the rows by everything that the upper query reads, which then combines these partial groups.

    This serves grouping sets, unions, joins that storage cannot run, and aggregates of distinct values.

    Before: SELECT shop, kind, sum(price) FROM sales GROUP BY ROLLUP (shop, kind)
    After:  SELECT shop, kind, sum(total)
            FROM (SELECT shop, kind, sum(price) AS total FROM sales GROUP BY shop, kind) s
            GROUP BY ROLLUP (shop, kind)
    """

    def _divide(self, rows: plan.Operator, scan: plan.Operator) -> _Halves:
        if not self._query.pipeline.aggregate:
            raise UnsplittableError
        rows, upper = super()._divide(rows, scan)
        keys = [each.term for each in self._outputs if walk.is_scalar(each.term)]
        if self._has_small_groups(keys) or self._needs_spellings(upper, keys):
            raise UnsplittableError
        groups = plan.GroupBy(rows, keys, (), self._query.location)
        if keys:
            return groups, upper
        return plan.Filter(groups, self._call("count") > 0, groups.location), upper  # No rows give no group.

    def _needs_spellings(self, upper: plan.Operator, keys: Sequence[Expr]) -> bool:
        """A group keeps only one of equal values, such as 1.5 and 1.50, or 0 and -0.

        Return whether the upper query computes with such a key before it groups the rows.
        """
        groups = next(each for each in plan.operators(upper) if isinstance(each, plan.GroupBy))
        terms = [each for each in groups.terms() if walk.as_field(each) is None]
        for operator in plan.operators(groups.input):
            terms += operator.query.outer if isinstance(operator, plan.SubqueryScan) else operator.terms()
        for each in _aggregates(upper):
            if each.name != "grouping":
                terms += plan.arguments(each)
        used = walk.fields(terms)
        kinds = (self._type_of(each) for each in keys if self._exported[signature_of(each)] in used)
        return any(kind.is_float or kind.descriptor.canonical for kind in kinds)

    def _has_small_groups(self, keys: Sequence[Expr]) -> bool:
        """Return whether the keys include a primary key or a stored timestamp, which few rows share."""
        table, fields = self._division.source, set(map(walk.as_field, keys))
        if any(walk.as_field(each) and self._type_of(each).is_timestamp for each in keys):
            return True
        if not isinstance(table, plan.Scan) or not table.schema.unique_key:
            return False
        names = {name for field, name in zip(table.fields, table.names, strict=True) if field in fields}
        return names.issuperset(table.schema.unique_key)

    def _call(self, name: str, *arguments: Expr, filter: Expr | None = None) -> Expr:
        return plan.Reference(
            plan.Aggregation(name, arguments, False, filter, [], [], None, False), self._query.location
        )

    def _aggregate(self, term: Expr, target: plan.Aggregation) -> Expr:
        name, signature = target.name, target.signature
        is_extreme = signature.is_extreme and signature.in_storage
        is_lower = all(map(self._is_lower, plan.operands(plan.arguments(target))))
        if self._division.is_left_joined:  # A row without a match must not count.
            is_lower = is_lower and any(map(is_strict, plan.arguments(target)))
        if is_extreme and is_lower:
            return self._call(name, self._export(term))
        if is_extreme or target.is_distinct:
            return self._above(term)
        if name == "count":
            return call("coalesce", self._total("count", target, is_lower), 0)
        if signature.method != "sum" or self._type_of(term).is_float:
            raise UnsplittableError  # Rounded sums do not add up to the rounded sum.
        total = self._total("sum", target, is_lower)
        if name == "sum":
            return total
        return call("div", total, call("nullif", self._total("count", target, is_lower), 0))

    def _total(self, name: str, target: plan.Aggregation, is_lower: bool) -> Expr:
        """Return the count or sum of an aggregate's argument, or NULL if there are no rows."""
        arguments = target.arguments
        match name, arguments:
            case "count", [Call(op="widen", args=narrow)]:
                arguments = narrow
        if is_lower:
            return self._call("sum", self._export(self._call(name, *arguments, filter=target.filter)))
        # Each row of the upper query stands for this many.
        weight = self._export(self._call("count"))
        if self._division.is_left_joined:
            weight = call("coalesce", weight, 1)
        if arguments:
            value = self._above(arguments[0])
            weight = value * weight if name == "sum" else call("case", value.is_null(), 0, weight)
        return self._call("sum", weight, filter=walk.optional(self._above, target.filter))


def below_union(split: Split, types_of: Callable[[plan.Query], object]) -> list[plan.Query]:
    """Apply the lower query to each operand of a UNION ALL that it reads, and return these copies.

    Before: SELECT kind, max(price)
            FROM (SELECT kind, price FROM sales UNION ALL SELECT kind, price FROM refunds) u GROUP BY kind
    After:  SELECT kind, max(price)
            FROM (SELECT kind, max(price) AS price FROM sales GROUP BY kind
                UNION ALL SELECT kind, max(price) FROM refunds GROUP BY kind) u
            GROUP BY kind
    """
    lower = split.lower
    if not isinstance(split, RowsBelow):
        return []
    for step in walk.join_steps(lower.pipeline.source) or ():
        if step.is_left or not isinstance(scan := step.item, plan.SubqueryScan) or scan.query.outer:
            continue
        union = scan.query.root
        if not isinstance(union, plan.SetOperation) or set(union.operators) != {"UNION ALL"}:
            continue
        can_be_repeated = feature_of(scan) is Feature.SHARED_SCAN and is_deterministic(scan.query)
        if not (feature_of(scan) is Feature.SUBQUERY_SCAN or can_be_repeated):
            continue
        operands = list(map(unwrapped, union.operands))
        are_reduced = all(each.pipeline.aggregate for each in operands)
        if are_reduced or any(types_of(each) != types_of(scan.query) for each in operands):
            continue
        scans = [plan.SubqueryScan(scan.fields, each, scan.positions) for each in operands]
        copies = [lower.with_root(walk.replaced(lower.root, scan, each)) for each in scans]
        fields = [plan.Field(name, "", 0) for name in lower.names]
        split.read_from(scan.query.with_root(plan.SetOperation(fields, copies, union.operators)))
        return copies
    return []
