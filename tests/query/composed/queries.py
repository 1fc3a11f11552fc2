"""Generates queries whose rows do not depend on the plan. Their outputs are named c0, c1 and so on."""

import re
from collections.abc import Callable
from typing import NamedTuple

from tests.query.composed import vocabulary as words
from tests.query.composed.expressions import Expressions, Term, listed, of_kind

MAY_FOLD = re.compile(r"coalesce\((?!t\d)|WHEN (TRUE|FALSE) ")
"""PostgreSQL may fold such a key to a constant, which it sets to NULL in only some uses of a subtotal."""


class Query(NamedTuple):
    sql: str
    kinds: list[str]
    is_sorted: bool = False

    @property
    def columns(self):
        return {f"c{n}": kind for n, kind in enumerate(self.kinds)}


class Statement(NamedTuple):
    template: str
    is_sorted: bool = False
    table: str | None = None
    """The table that it writes."""
    invariant: Callable | None = None
    """For a random write, a test of the returned rows and the table's rows before and after it."""
    locked: str | None = None
    """The table whose row locks are compared."""
    has_effects: bool = False
    """Whether it runs through the server, where the state of the session is compared afterwards."""
    may_fail: bool = False
    """Whether PostgreSQL's data errors are independent of its plan, so the store must report them too."""


class Queries(Expressions):
    """In all methods, `depth` limits the levels of subqueries, and `kinds` prescribes the output types."""

    def __init__(self, rng, views):
        super().__init__(rng)
        self._views, self._common = views, {}

    def query(self, depth, kinds=None, outer=()):
        if depth and self.chance(0.12):
            return self._with_query(depth, kinds, outer)
        if depth and self.chance(0.15):
            query = self._set_operation(depth - 1, kinds, outer)
        else:
            query = self._select(depth, kinds, outer)
        return self._sorted(query, has_limit=self.chance(0.7)) if self.chance(0.2) else query

    def _sorted(self, query, *, has_limit):
        sql = query.sql
        if not query.is_sorted:
            sql += f" ORDER BY {self.order(self.rng.sample(list(query.columns), len(query.kinds)))}"
        if has_limit:
            sql += f" LIMIT {self.rng.choice(['0', '1', '2', '3', '3', '5', '4 OFFSET 1'])}"
        return Query(sql, query.kinds, is_sorted=True)

    def _with_query(self, depth, kinds, outer):
        name = f"w{next(self.numbers)}"
        if self.chance(0.15):
            start = f"SELECT CAST(c0 AS int) AS c0 FROM ({self.query(depth - 1, ['int']).sql}) q"
            step = f"SELECT c0 + 1 FROM {name} WHERE c0 BETWEEN 0 AND 2"
            common = Query(f"{start} {self.rng.choice(['UNION', 'UNION ALL'])} {step}", ["int"])
            head = f"RECURSIVE {name} AS"
        else:
            common = self.query(depth - 1, outer=outer)
            head = f"{name} {self.rng.choice(['AS', 'AS', 'AS MATERIALIZED', 'AS NOT MATERIALIZED'])}"
        self._common[name] = common.columns
        body = self.rng.choice([self._select, self._select, self._set_operation])(depth - 1, kinds, ())
        del self._common[name]
        return body._replace(sql=f"WITH {head} ({common.sql}) {body.sql}")

    def _set_operation(self, depth, kinds, outer):
        operator = "UNION ALL"
        if self.chance(0.4):
            operator = self.rng.choice(["UNION", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"])
        first = self.query(depth, kinds, outer)
        return Query(f"({first.sql}) {operator} ({self.query(depth, first.kinds).sql})", first.kinds)

    def _select(self, depth, kinds, outer):
        source, scope = self.source(depth)
        where = self.where(depth, scope, outer)
        if self.chance(0.08):
            item, added = self.item(depth)
            where += f" {'AND' if where else 'WHERE'} {self.equality(scope, added)}"
            source, scope = f"{item}, {source}", scope + added
        clauses = f"FROM {source}{where}"
        correlated = scope
        if self.chance(0.4):
            grouping, scope = self._grouping(depth, scope)
            clauses += grouping
            correlated = [each for each in scope if each in correlated]
        if self.chance(0.08):
            scope = self.some(scope, 3)
            scope = [*scope, self.positional_window(scope)]
        elif self.chance(0.15):
            scope = [*self.some(scope, 2), self.window(scope)]
        elif depth and self.chance(0.15):
            scope = [*self.some(scope, 2), self.value(depth - 1, self.rng.choice(scope).kind, correlated)]
        if kinds:
            outputs = [Term(self.scalar(scope, kind), kind) for kind in kinds]
        else:
            outputs = self.rng.sample(scope, min(len(scope), self.rng.randint(2, 4)))
            outputs += [self.term(scope) for _ in range(self.rng.randrange(2))]
        body = f"{selected(outputs)} {clauses}"
        query = Query(f"SELECT {body}", [each.kind for each in outputs])
        if self.chance(0.05):
            sql = f"SELECT DISTINCT ON (c0) {body} ORDER BY {self.order(query.columns)}"
            return Query(sql, query.kinds, is_sorted=True)
        return query._replace(sql=f"SELECT DISTINCT {body}") if self.chance(0.08) else query

    def _grouping(self, depth, scope):
        """Return GROUP BY and HAVING, and the scope that follows them."""
        keys = list(dict.fromkeys(self.key(scope) for _ in range(self.rng.choice([0, 1, 1, 2, 2, 3]))))
        results = [*keys, *(self.aggregate(scope) for _ in range(self.rng.randint(1, 2)))]
        clauses = f" GROUP BY {listed(keys)}" if keys else ""
        if keys and self.chance(0.3) and not MAY_FOLD.search(listed(keys)):
            form = self.rng.choice(["ROLLUP ({})", "CUBE ({})", "GROUPING SETS ({}, ())"])
            clauses = f" GROUP BY {form.format(listed(keys))}"
            if self.chance(0.4):
                results.append(Term(f"grouping({listed(self.some(keys, 2))})", "int"))
        if self.chance(0.2):
            is_nested = depth and self.chance(0.3)
            clauses += (
                f" HAVING {self._test(depth - 1, results, ()) if is_nested else self.condition(results)}"
            )
        return clauses, results

    def where(self, depth, scope, outer=()):
        conditions = [self.condition(scope) for _ in range(self.rng.choice([0, 0, 0, 1, 1]))]
        if outer:
            conditions.append(self.equality(scope, outer).replace("=", self.rng.choice("===<")))
        if depth and self.chance(0.25):
            test = self._test(depth - 1, scope, scope)
            conditions.append(f"({test} OR {self.condition(scope)})" if self.chance(0.2) else test)
        return f" WHERE {' AND '.join(conditions)}" if conditions else ""

    def _test(self, depth, scope, outer):
        tested = self.key(scope)
        if self.chance(0.2):
            return f"{tested.sql} {self.rng.choice('=>')} {self.value(depth, tested.kind, outer).sql}"
        query = self.query(depth, [tested.kind], outer if self.chance(0.4) else ())
        if self.chance(0.4):
            return f"{self.rng.choice(['EXISTS', 'NOT EXISTS'])} ({query.sql})"
        return f"{tested.sql} {self.rng.choice(['IN', 'IN', 'NOT IN', '< ANY', '>= ALL'])} ({query.sql})"

    def value(self, depth, kind, outer):
        """Return a scalar subquery."""
        source, scope = self.source(depth)
        clauses = f"FROM {source}{self.where(depth, scope, outer if self.chance(0.5) else ())}"
        aggregates = of_kind([self.aggregate(scope) for _ in range(4)], kind)
        if aggregates:
            return Term(f"(SELECT {aggregates[0].sql} {clauses})", kind)
        return Term(f"(SELECT {self.scalar(scope, kind)} {clauses} ORDER BY 1 LIMIT 1)", kind)

    def source(self, depth):
        """Return a FROM clause and its scope."""
        sql, scope = self.item(depth)
        for _ in range(self.rng.choice([0, 0, 0, 0, 1, 1, 2])):
            join, added = self._join(depth, scope)
            sql, scope = f"{sql} {join}", scope + added
        return sql, scope

    def _join(self, depth, left):
        if depth and self.chance(0.08):
            query = self.query(depth - 1, outer=left)
            sql, right = self._aliased(f"({query.sql})", query.columns)
            return f"{self.rng.choice(['JOIN', 'LEFT JOIN'])} LATERAL {sql} ON TRUE", right
        arrays = [each for each in left if each.kind.endswith("[]")]
        if arrays and self.chance(0.25):
            array = self.rng.choice(arrays)
            sql, right = self._aliased(f"unnest({array.sql})", {"c0": array.kind.removesuffix("[]")})
            return self.rng.choice([f"CROSS JOIN {sql} (c0)", f"LEFT JOIN {sql} (c0) ON TRUE"]), right
        sql, right = self.item(depth)
        if self.chance(0.08):
            join, added = self._join(0, right)
            sql, right = f"({sql} {join})", right + added
        side = self.rng.choice(["JOIN"] * 4 + ["LEFT JOIN"] * 3 + ["RIGHT JOIN", "FULL JOIN"])
        if self.chance(0.08) and _can_join_naturally(left, right):
            return f"NATURAL {side} {sql}", right
        if self.chance(0.2) and (name := _shared_name(left, right)):
            return f"{side} {sql} USING ({name.sql})", right
        on = self.equality(left, right)
        if side != "FULL JOIN" and self.chance(0.15):
            on = on.replace("=", self.rng.choice(["<", "IS NOT DISTINCT FROM"]))
        if on != "TRUE" and self.chance(0.2):
            on += f" AND {self.condition(left + right)}"
        return f"{side} {sql} ON {on}", right

    def item(self, depth):
        if self._common and self.chance(0.6):
            return self._aliased(*self.rng.choice(list(self._common.items())))
        if depth and self.chance(0.5):
            if self.chance(0.15):
                query = self._sorted(self._select(depth - 1, None, ()), has_limit=True)
            elif self.chance(0.15):
                query = self._set_operation(depth - 1, None, ())
            else:
                query = self.query(depth - 1)
            return self._aliased(f"({query.sql})", query.columns)
        if self._views and self.chance(0.15):
            return self._aliased(*self.rng.choice(list(self._views.items())))
        if self.chance(0.05):
            kind = self.rng.choice(self.kinds)
            values = f"(VALUES ({self.literal(kind)}), ({self.literal(kind)}))"
            rows, kind = self.rng.choice([(values, kind), ("generate_series(0, 3)", "int")])
            sql, scope = self._aliased(rows, {"c0": kind})
            return f"{sql} (c0)", scope
        return self.table(self.rng.choice(list(words.TABLES)))

    def table(self, name):
        columns = {column: words.DECLARED.get(kind, kind) for column, kind in words.TABLES[name].items()}
        return self._aliased(name, columns)

    def _aliased(self, sql, columns):
        alias = f"t{next(self.numbers)}"
        scope = [Term(f"{alias}.{name}", kind) for name, kind in columns.items() if kind in self.kinds]
        return f"{sql} AS {alias}", scope


def selected(terms):
    return ", ".join(f"{each.sql} AS c{n}" for n, each in enumerate(terms))


def unqualified(column):
    return Term(column.sql.partition(".")[2], column.kind)


def _can_join_naturally(left, right):
    """Return whether each shared name has one type, and occurs once on each side."""
    left, right = list(map(unqualified, left)), list(map(unqualified, right))
    names = [each.sql for each in left + right]
    shared = [each for each in left if any(each.sql == other.sql for other in right)]
    return all(each in right and names.count(each.sql) == 2 for each in shared)


def _shared_name(left, right):
    """Return a column that each side has exactly once, for USING."""
    left, right = list(map(unqualified, left)), list(map(unqualified, right))
    names = [each.sql for each in left + right]
    return next((each for each in left if each in right and names.count(each.sql) == 2), None)
