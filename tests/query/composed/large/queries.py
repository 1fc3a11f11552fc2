"""Composes queries whose joins follow references, so that their cost stays linear in the rows."""

from crescando.engine.scan.executors import CROWD_OF_SHAPE
from crescando.engine.scan.programs.teams import MEMBERS_MIN
from tests.query.composed import vocabulary as words
from tests.query.composed.expressions import Term, listed, of_kind
from tests.query.composed.large.tables import REFERENCES, TABLES
from tests.query.composed.queries import Queries, Query

BALANCES = [
    "SELECT sum(o.amount) - sum(i.amount) FROM orders o JOIN items i ON i.ord = o.ord WHERE i.line = 0",
    "SELECT (SELECT sum(amount) FROM orders) - (SELECT sum(amount) FROM items)",
    "SELECT count(*) - count(o.ord) FROM items i LEFT JOIN orders o ON o.ord = i.ord",
    "SELECT count(*) FROM orders o WHERE NOT EXISTS (SELECT 1 FROM items i WHERE i.ord = o.ord)",
]
"""The transactions on an order and its items keep these in balance, which a part of one would not."""

FAILING = [
    "SELECT sum(100 / (k - 1)) FROM items",
    "SELECT sum(100 / (i.k - o.k)) FROM items i JOIN orders o ON o.ord = i.ord",
]
"""These divide by zero in some rows, so their programs decline."""

_ORDERS = "orders o JOIN accounts a ON a.account = o.account"
_TEAM_FORMS = [
    f"SELECT a.region, count(*), sum(o.amount) FROM {_ORDERS} "
    "WHERE a.k = {k} AND o.amount > {amount} GROUP BY a.region",
    f"SELECT count(DISTINCT o.account), min(o.ts), max(a.d) FROM {_ORDERS} "
    "WHERE a.region IN ({regions}) AND o.tz BETWEEN {low} AND {high}",
    f"SELECT o.k, count(*), sum(a.k) FROM {_ORDERS} "
    "WHERE NOT (a.k = {k} OR o.amount < {amount}) GROUP BY o.k",
    f"SELECT o.ord, o.s, a.region FROM {_ORDERS} "
    "WHERE a.k <> {k} AND o.tz < {high} ORDER BY o.ord DESC LIMIT 7",
    "SELECT p.k, count(*), sum(i.amount) FROM items i JOIN orders o ON o.ord = i.ord "
    "JOIN products p ON p.product = i.product "
    "WHERE p.s LIKE {pattern} AND o.tz >= {low} AND i.k + o.k > {k} GROUP BY p.k",
    "SELECT count(*), count(a.account), sum(a.k) FROM orders o "
    "LEFT JOIN accounts a ON a.account = o.account AND a.k = {k} WHERE o.tz < {high}",
    "SELECT count(*), sum(e.k) FROM orders o JOIN events e ON e.ord = o.ord "
    "WHERE o.amount > {amount} AND e.s NOT LIKE {pattern}",
    "SELECT o.k, count(*) FROM orders o WHERE o.tz > {low} "
    "AND EXISTS (SELECT 1 FROM items i WHERE i.ord = o.ord AND i.k = {k}) GROUP BY o.k",
    "SELECT count(*), sum(o.amount) FROM orders o WHERE o.amount < {amount} "
    "AND NOT EXISTS (SELECT 1 FROM items i WHERE i.ord = o.ord AND i.d < {day})",
    "SELECT count(*), sum(g.n) FROM orders o "
    "JOIN (SELECT ord, sum(k) AS n FROM items WHERE d >= {day} GROUP BY ord) g ON g.ord = o.ord "
    "WHERE o.k <> {k}",
]
_TEAMS = 6
"""The forms in each round."""

_BUCKETS = {
    "timestamptz": [
        ("timestamptz", "date_trunc('week', {})"),
        ("date", "CAST({} AS date)"),
        ("numeric", "extract(dow FROM {})"),
        ("numeric", "floor(extract(epoch FROM {}) / 43200) * 43200"),
    ],
    "timestamp": [
        ("timestamp", "date_trunc('month', {})"),
        ("numeric", "extract(hour FROM {})"),
        ("text", "to_char({}, 'YYYY-MM')"),
    ],
    "numeric": [("numeric", "floor({} / 25) * 25"), ("int", "width_bucket({}, 0, 400, 8)")],
    "float8": [("float8", "floor({} / 16)")],
    "int": [("int", "({} / 1000)"), ("text", "CAST({} % 7 AS text)")],
}
_STATISTICS = "sum({})", "round(avg({}), 4)", "round(stddev({}), 2)", "round(var_pop({} % 100), 2)"


def probes(values):
    """Yield simple queries that any row changes by entering a hot period, or by getting another partner."""
    for name, table in TABLES.items():
        for column in table.ordered:
            if column not in table.key:
                middle = values.rng.choice(values.hot)
                low, high = (values.at(name, column, middle + x) for x in (-values.radius, values.radius))
                yield f"SELECT count(*), sum(k) FROM {name} WHERE {column} BETWEEN {low} AND {high}"
                if values.rng.random() < 0.5:
                    where = values.rng.choice(["TRUE", "k = 1", f"{column} < {high}"])
                    direction = values.rng.choice(["ASC", "DESC", "DESC NULLS LAST"])
                    yield f"SELECT {column}, k FROM {name} WHERE {where} ORDER BY 1 {direction}, 2 LIMIT 5"
    for child, parent, columns in REFERENCES:
        tables = f"{child} c JOIN {parent} p ON {' AND '.join(f'c.{x} = p.{x}' for x in columns)}"
        where = values.rng.choice(["", f" WHERE p.k = {values.rng.randrange(4)}"])
        yield f"SELECT count(*), sum(p.k), sum(c.k * p.k) FROM {tables}{where}"
    middle = values.rng.choice(values.hot)
    low, high = (values.at("orders", "ord", middle + x) for x in (-values.radius, values.radius))
    yield (
        "SELECT count(*), sum(g.n) FROM orders o "
        "LEFT JOIN (SELECT ord, sum(k) AS n FROM items GROUP BY ord) g "
        f"ON g.ord = o.ord WHERE o.tz BETWEEN {values.at('orders', 'tz', middle - 0.01)} "
        f"AND {values.at('orders', 'tz', middle + 0.01)} AND o.ord NOT BETWEEN {low} AND {high}"
    )


def teams(values):
    """Yield joins of a few shapes, each with enough variants of its constants to form a team."""
    rng = values.rng
    for form in rng.sample(_TEAM_FORMS, _TEAMS):
        for _ in range(rng.randint(MEMBERS_MIN, 2 * MEMBERS_MIN)):
            middle, radius = values.position(), rng.choice([values.radius, 0.05, 0.3])
            yield form.format(
                k=rng.randrange(4),
                amount=values.at("orders", "amount", rng.random() / 2),
                low=values.at("orders", "tz", middle - radius),
                high=values.at("orders", "tz", middle + radius),
                day=values.at("items", "d", middle),
                regions=", ".join(values.at("accounts", "region", rng.random()) for _ in range(3)),
                pattern=rng.choice(["'a%'", "'%b%'", "'_'", "'%c'", "'%'"]),
            )


def crowd(values):
    """Yield so many queries of two shapes that, sent together, they run in a cycle and not as programs.

    Timing can divide them among several batches, of which one must still be a crowd.
    """
    for number in range(4 * CROWD_OF_SHAPE):
        middle = values.rng.choice(values.hot[:2]) + values.rng.uniform(-0.01, 0.01)
        low, high = (values.at("events", "tz", middle + x) for x in (-values.radius, values.radius))
        yield f"SELECT count(*), max(k) FROM events WHERE tz BETWEEN {low} AND {high}"
        yield f"SELECT ord, line FROM items ORDER BY ord DESC, line LIMIT {number + 1}"


class LargeQueries(Queries):
    """Generators with equal `rng` give the same query, with other constants from `values`."""

    def __init__(self, rng, values):
        super().__init__(rng, {})
        self.kinds = [
            *words.PLAIN_TYPES,
            "float8",
            "date",
            "timestamp",
            "timestamptz",
            "interval",
            "jsonb",
            "grade",
        ]
        self._values, self._tables = values, {}

    def statement(self):
        (form,) = self.rng.choices([self._report, self._top, self._top_of_groups, self.query], [5, 3, 1, 3])
        return form(self.rng.choice([0, 1, 1, 2]))

    def _report(self, depth):
        source, scope = self.source(depth)
        where = self.where(depth, scope)
        keys = list(dict.fromkeys(self.key(scope) for _ in range(self.rng.randrange(3))))
        outputs = [*keys, Term("count(*)", "int"), self.aggregate(scope), self.aggregate(scope)]
        grouping = f" GROUP BY {listed(keys)}" if keys else ""
        query = _selecting(outputs, f"{source}{where}{grouping}")
        return self._sorted(query, has_limit=True) if keys and self.chance(0.25) else query

    def _top(self, depth):
        source, scope = self.source(depth)
        first = self.rng.choice(scope[:3])  # The ordered columns of a table come first.
        query = _selecting([first, *self.some(scope, 3)], f"{source}{self.where(depth, scope)}")
        others = self.order(list(query.columns)[1:])
        direction = self.rng.choice(["", " DESC", " DESC NULLS LAST"])
        limit = self.rng.choice(["1", "10", "10 OFFSET 5", "200"])
        return Query(
            f"{query.sql} ORDER BY c0{direction}, {others} LIMIT {limit}", query.kinds, is_sorted=True
        )

    def _top_of_groups(self, depth):
        source, scope = self.source(depth)
        outputs = [self.key(scope), self.rng.choice(scope[:3]), self.rng.choice(scope)]
        partition, order = outputs[0].sql, self.order([each.sql for each in outputs[1:]])
        clauses = f"{source}{self.where(depth, scope)}"
        if self.chance(0.3):
            query = _selecting(outputs, f"{clauses} ORDER BY {partition}, {order}")
            return query._replace(sql=query.sql.replace("SELECT", f"SELECT DISTINCT ON ({partition})", 1))
        function = self.rng.choice(["row_number", "rank", "dense_rank"])
        rank = Term(f"{function}() OVER (PARTITION BY {partition} ORDER BY {order})", "int")
        query = _selecting([*outputs, rank], clauses)
        return query._replace(
            sql=f"SELECT * FROM ({query.sql}) q WHERE c3 {self.rng.choice(['= 1', '<= 3'])}"
        )

    def key(self, scope):
        column = self.rng.choice(scope)
        if column.kind in _BUCKETS and self.chance(0.6):
            kind, form = self.rng.choice(_BUCKETS[column.kind])
            return Term(f"({form.format(column.sql)})", kind)
        return super().key(scope)

    def aggregate(self, scope, over=""):
        numbers = of_kind(scope, "int") + of_kind(scope, "numeric")
        if over or not numbers or self.chance(0.7):
            return super().aggregate(scope, over)
        return Term(self.rng.choice(_STATISTICS).format(self.rng.choice(numbers).sql), "numeric")

    def table(self, name):
        # Arithmetic on the number of a card could overflow, so only joins and periods use it.
        declared = {column: kind for column, kind in TABLES[name].columns.items() if column != "card"}
        sql, scope = self._aliased(name, {x: words.DECLARED.get(kind, kind) for x, kind in declared.items()})
        self._tables[_alias(scope[0])] = name
        return sql, scope

    def item(self, depth):
        """Return the only table that is small enough for an arbitrary join."""
        return self.table("regions")

    def source(self, depth):
        if self._common and self.chance(0.7):
            return self._aliased(*self.rng.choice(list(self._common.items())))
        if depth and self.chance(0.15):
            query = self.rng.choice([self._report, self._top, self.query])(depth - 1)
            return self._aliased(f"({query.sql})", query.columns)
        sql, scope = self.table(self.rng.choice(["accounts", "orders", "orders", "items", "items", "events"]))
        for number in range(self.rng.choice([0, 0, 1, 1, 1, 2, 2, 3])):
            item, added, on = self._related(scope, may_expand=number == 0, is_grouped=self.chance(0.1))
            if self.chance(0.2):
                on += f" AND {self.condition(self.rng.choice([added, scope + added]))}"
            (side,) = self.rng.choices(["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"], [24, 12, 2, 1])
            sql, scope = f"{sql} {side} {item} ON {on}", scope + added
        return sql, scope

    def _aliases(self, scope):
        return [each for each in dict.fromkeys(map(_alias, scope)) if each in self._tables]

    def _related(self, scope, *, may_expand, is_grouped=False):
        """Return a FROM item, its scope, and the condition that joins it to a table of `scope`."""
        choices = []
        for alias in self._aliases(scope):
            for child, parent, columns in REFERENCES:
                if child == self._tables[alias]:
                    choices.append((alias, parent, columns))
                if parent == self._tables[alias] and (may_expand or is_grouped or "ord" in columns):
                    choices.append((alias, child, columns))
        alias, name, columns = self.rng.choice(choices)
        item, added = self.table(name)
        if is_grouped:
            keys, value = ", ".join(columns), self.aggregate(added)
            groups = f"(SELECT {keys}, {value.sql} AS c0 FROM {item}{self.where(0, added)} GROUP BY {keys})"
            item, added = self._aliased(groups, {"c0": value.kind})
        return item, added, " AND ".join(f"{alias}.{x} = {_alias(added[0])}.{x}" for x in columns)

    def where(self, depth, scope, outer=()):
        conditions = [self.condition(scope)] if self.chance(0.3) else []
        if aliases := self._aliases(scope):
            if self.chance(0.7):
                conditions.append(self._period(self.rng.choice(aliases[:2])))
            if depth and self.chance(0.25):
                conditions.append(self._correlated_test(scope))
        return f" WHERE {' AND '.join(conditions)}" if conditions else ""

    def _period(self, alias):
        name = self._tables[alias]
        column, middle = self.rng.choice(list(TABLES[name].ordered)), self._values.position()
        radius = self._values.rng.choice([0.002, 0.01, 0.05, 0.3])
        low, value, high = (self._values.at(name, column, middle + x) for x in (-radius, 0, radius))
        term = f"{alias}.{column}"
        weights = {
            f"{term} >= {low} AND {term} < {high}": 4,
            f"{term} BETWEEN {low} AND {high}": 2,
            f"{term} > {low}": 2,
            f"{term} <= {value}": 1,
            f"({term} > {high} OR {term} IS NULL)": 1,
        }
        if column in ("ts", "tz"):
            day = self._values.at(name, "d", middle)
            weights |= {
                f"CAST({term} AS date) = {day}": 2,
                f"date_trunc('hour', {term}) BETWEEN {low} AND {high}": 1,
                f"{term} + interval '1 month' < {day}": 1,
            }
        else:
            weights |= {f"{term} = {value}": 2, f"{term} IN ({low}, {value}, {high})": 2}
        return self.rng.choices(list(weights), list(weights.values()))[0]

    def _correlated_test(self, scope):
        item, inner, on = self._related(scope, may_expand=len(self._aliases(scope)) == 1)
        where = self.where(0, inner) or " WHERE TRUE"
        if " AND " not in on and self.chance(0.3):
            tested, selected = on.split(" = ")
            return (
                f"{tested} {self.rng.choice(['IN', 'IN', 'NOT IN'])} (SELECT {selected} FROM {item}{where})"
            )
        forms = ["EXISTS (SELECT 1 {})", "NOT EXISTS (SELECT 1 {})", "(SELECT count(*) {}) = 1"]
        return self.rng.choice(forms).format(f"FROM {item}{where} AND {on}")


def _alias(column):
    return column.sql.partition(".")[0]


def _selecting(outputs, clauses):
    columns = ", ".join(f"{each.sql} AS c{n}" for n, each in enumerate(outputs))
    return Query(f"SELECT {columns} FROM {clauses}", [each.kind for each in outputs])
