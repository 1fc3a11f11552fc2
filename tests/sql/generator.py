"""Seeded tables and statements for the differential test, in SQL that PostgreSQL accepts unchanged.

Every divisor is guarded, so that no statement fails. Those that sum inexact floats are marked, since their
results depend on the plan.
"""

import random
from dataclasses import dataclass

COLUMNS = {
    "id": "INTEGER PRIMARY KEY",
    "g": "INTEGER",
    "i": "INTEGER",
    "n": "BIGINT",
    "m": "DECIMAL(6,2)",
    "p": "DECIMAL(9,3)",
    "f": "DOUBLE PRECISION",
    "x": "DOUBLE PRECISION",
    "s": "TEXT",
    "b": "BOOLEAN",
    "d": "DATE",
}
TABLES = {"t": 14, "u": 9}
"""The number of rows of each table."""

DECIMALS = ["0.00", "0.10", "0.20", "0.30", "0.70", "0.80", "0.99", "1.10", "3.30", "4.95", "-1.10", "2.00"]
STRINGS = ["''", "'a'", "'ab'", "'B'", "'a b'", "'1'", "'10%'"]
DATES = ["DATE '2024-01-31'", "DATE '2024-02-29'", "DATE '2024-03-01'", "DATE '1999-12-31'"]
OPERATORS = ["=", "<>", "<", "<=", ">", ">="]
TESTS = ["NULL", "NOT NULL", "TRUE", "NOT TRUE", "FALSE", "NOT FALSE", "UNKNOWN", "NOT UNKNOWN"]

_VALUES = {
    "g": ["0", "1", "2", "3"],
    "i": ["-3", "0", "0", "1", "2", "3", "7"],
    "n": ["-2", "0", "1", "3", "10", "33"],
    "m": DECIMALS,
    "p": [*DECIMALS, "0.005", "1.125"],
    "f": ["0.0", "0.25", "-1.5", "2.0", "3.0"],  # Their sums are exact in any order.
    "x": ["0.1", "0.1", "0.2", "0.3", "3.3", "-1.1"],
    "s": STRINGS,
    "b": ["TRUE", "FALSE"],
    "d": DATES,
}


@dataclass(frozen=True)
class Statement:
    sql: str
    is_exact: bool
    """Whether the result is independent of the order in which floats are summed."""
    preview: str = ""
    """For a write, which always changes `t`, the query that returns what its RETURNING must."""
    arguments: dict | None = None
    """Those of the equivalent `Table.select`."""


def random_rows(rng, n_rows):
    """Return rows in SQL by their key. Values follow the group `g`, so that many equal its mean."""
    rows = {}
    for key in range(n_rows):
        group = rng.choice(_VALUES["g"])
        values = [group if rng.random() < 0.9 else "NULL"]
        for name in list(_VALUES)[1:]:
            chooser = rng if rng.random() < 0.5 else random.Random(f"{group} {name} {n_rows}")
            values.append("NULL" if rng.random() < 0.15 else chooser.choice(_VALUES[name]))
        rows[key] = f"({key}, {', '.join(values)})"
    return rows


def statement(seed):
    return _Generator(random.Random(seed)).statement()


def table_read(seed):
    """Return a query of `t` that `Table.select` can express."""
    generator = _Generator(random.Random(seed))
    value, where = generator.value(["t"], 2), generator.predicate(["t"], 2)
    key = f"{generator.exact(['t'], 1)} {generator.one('ASC', 'DESC', 'NULLS FIRST', 'DESC NULLS LAST')}"
    parts = f"t.id, {value} AS v", where, f"{key}, t.id"
    columns, where, order_by = (each.replace("t.", "") for each in parts)
    sql = f"SELECT {columns} FROM t WHERE {where} ORDER BY {order_by} LIMIT 4"
    return Statement(sql, True, "", {"columns": columns, "where": where, "order_by": order_by, "limit": 4})


def _update(names, assigned, values, source, where):
    """Return an UPDATE of `t`, and the query for what it returns."""
    targets = names[0] if len(names) == 1 else f"({', '.join(names)})"
    returned = ", ".join(f"t.{name}" for name in dict.fromkeys(["id", *names]))
    outputs = ", ".join(values if "id" in names else ["t.id", *values])
    return (
        f"UPDATE t SET {targets} = {assigned}{source and ' FROM ' + source} {where} RETURNING {returned}",
        f"SELECT {outputs} FROM t{source and ', ' + source} {where}",
    )


class _Generator:
    """Each expression method takes the aliases in scope and the levels of nesting that remain."""

    def __init__(self, rng):
        self.rng = rng
        self.is_exact = True
        self.n_subqueries = 0
        """How many more the statement may have."""
        self.may_correlate = True

    def one(self, *choices):
        """Choose a string, or a function that makes one."""
        choice = self.rng.choice(choices)
        return choice() if callable(choice) else choice

    def maybe(self, probability, make):
        return make() if self.rng.random() < probability else ""

    def column(self, scope, names):
        return f"{self.rng.choice(scope)}.{self.rng.choice(names)}"

    # Values.
    def choice(self, kind, scope, depth):
        def value():
            return kind(scope, depth - 1)

        def case():
            condition = self.predicate(scope, depth - 1)
            return f"CASE WHEN {condition} THEN {value()} ELSE {self.one(value, 'NULL')} END"

        return self.one(
            lambda: f"{self.one('coalesce', 'nullif', 'greatest', 'least')}({value()}, {value()})",
            case,
        )

    def integer(self, scope, depth):
        if depth <= 0 or self.rng.random() < 0.4:
            return self.column(scope, "gin")
        a = self.integer(scope, depth - 1)

        def other():
            return self.one(lambda: self.integer(scope, depth - 1), "0", "2", "3")

        return self.one(
            lambda: f"({a} {self.one('+', '-', '*')} {other()})",
            lambda: f"({a} {self.one('/', '%')} nullif({other()}, 0))",
            lambda: f"{self.one('abs', '-')}({a})",
            lambda: f"length({self.string(scope, depth - 1)})",
            lambda: f"({self.column(scope, 'd')} - {self.one(*DATES[:3])}) % 5",
            lambda: self.choice(self.integer, scope, depth),
        )

    def decimal(self, scope, depth):
        if depth <= 0 or self.rng.random() < 0.4:
            return self.column(scope, "mp")
        a = self.decimal(scope, depth - 1)

        def other():
            return self.one(lambda: self.decimal(scope, 0), lambda: self.integer(scope, 0), self.literal)

        return self.one(
            lambda: f"({a} {self.one('+', '-', '*')} {other()})",
            lambda: f"({other()} {self.one('+', '-', '*')} {a})",
            lambda: f"({a} % nullif({self.decimal(scope, 0)}, 0))",
            lambda: f"{self.one('round', 'trunc')}({a}, {self.one('0', '1', '2')})",
            lambda: f"{self.one('abs', '-', 'floor', 'ceil')}({a})",
            lambda: f"CAST({a} AS DECIMAL(12,{self.one('1', '4')}))",
            lambda: f"{self.one('coalesce', 'nullif', 'greatest')}({a}, {self.literal()})",
            lambda: self.choice(self.decimal, scope, depth),
        )

    def literal(self):
        return self.one(*DECIMALS)

    def exact(self, scope, depth):
        return self.rng.choice([self.integer, self.decimal, self.decimal])(scope, depth)

    def quotient(self, scope, depth):
        a = self.decimal(scope, depth - 1)
        return self.one(
            lambda: f"{a} / nullif({self.exact(scope, 0)}, 0)",
            lambda: f"{a} / {self.one('1', '3', '0.1', '1.1')}",
            lambda: f"{self.integer(scope, 0)} * {self.literal()}",
        )

    def real(self, scope, depth):
        a = self.column(scope, "fx")
        return self.one(
            a,
            lambda: f"({a} {self.one('+', '-', '*')} {self.exact(scope, 0)})",
            lambda: f"CAST({self.decimal(scope, depth - 1)} AS DOUBLE PRECISION)",
            lambda: f"coalesce({a}, {self.decimal(scope, 0)})",
        )

    def string(self, scope, depth):
        if depth <= 0 or self.rng.random() < 0.4:
            return self.column(scope, "s")
        a = self.string(scope, depth - 1)
        return self.one(
            lambda: f"({a} || {self.one(lambda: self.column(scope, 'smpbd'), self.literal, *STRINGS[:2])})",
            lambda: f"({self.integer(scope, depth - 1)} || {a})",
            lambda: f"{self.one('upper', 'trim', 'reverse')}({a})",
            lambda: f"substr({a}, {self.one('1', '2')}, 2)",
            lambda: self.choice(self.string, scope, depth),
        )

    def value(self, scope, depth):
        kinds = [self.integer, self.decimal, self.decimal, self.quotient, self.real, self.string]
        return self.rng.choice([*kinds, lambda *args: f"({self.predicate(*args)})"])(scope, depth)

    # Predicates.
    def operands(self, scope, depth):
        def exact():
            return self.one(lambda: self.exact(scope, depth), self.literal)

        pair = self.one(
            lambda: [self.exact(scope, depth), exact()],
            lambda: [self.exact(scope, depth), exact()],
            lambda: [self.quotient(scope, depth), exact()],
            lambda: [self.real(scope, depth), self.one(exact, lambda: self.real(scope, depth))],
            lambda: [self.string(scope, depth), self.one(*STRINGS)],
            lambda: [self.column(scope, "b"), self.one("TRUE", "FALSE", "NULL", self.column(scope, "b"))],
            lambda: [self.column(scope, "d"), self.one(*DATES)],
        )
        return self.rng.sample(pair, 2)

    def comparison(self, scope, depth):
        """Return a predicate that binds more tightly than IS."""
        negated = self.one("", "NOT ")

        def number():
            return self.rng.choice([self.exact, self.exact, self.quotient, self.real])(scope, depth)

        def compared():
            return f" {self.one(*OPERATORS)} ".join(self.operands(scope, depth))

        return self.one(
            compared,
            compared,
            compared,
            lambda: self.column(scope, "b"),
            lambda: f"{number()} {negated}BETWEEN {self.literal()} AND {self.exact(scope, 0)}",
            lambda: f"{number()} {negated}IN ({self.literal()}, {self.one(self.literal, '2', 'NULL')})",
            lambda: f"{self.string(scope, depth)} {negated}LIKE " + self.one("'a%'", "'_'", "'%1%'"),
            lambda: (
                f"({self.column(scope, 'gi')}, {self.column(scope, 'mp')}) {self.one(*OPERATORS)} (1, 1.10)"
            ),
        )

    def predicate(self, scope, depth):
        if self.n_subqueries and self.rng.random() < 0.6:
            self.n_subqueries -= 1
            return self.subquery_predicate(scope) + self.maybe(0.2, lambda: f" IS {self.one(*TESTS)}")
        if depth <= 0:
            return self.comparison(scope, 0)

        def tested():
            tests = self.rng.choices(TESTS, k=self.rng.randint(1, 3))
            return " IS ".join([self.comparison(scope, depth - 1), *tests])

        def inner():
            return self.predicate(scope, depth - 1)

        def simple():
            return self.comparison(scope, 0)

        distinct = self.one(" IS DISTINCT FROM ", " IS NOT DISTINCT FROM ")
        return self.one(
            lambda: self.comparison(scope, depth),
            lambda: self.comparison(scope, depth),
            tested,
            lambda: f"{self.value(scope, depth - 1)} IS {self.one('NULL', 'NOT NULL')}",
            lambda: f"({tested()} = {self.column(scope, 'b')} IS {self.one(*TESTS)})",
            lambda: distinct.join(
                self.one(lambda: self.operands(scope, depth - 1), lambda: [simple(), simple()])
            ),
            lambda: f"NOT {inner()}",
            lambda: f"{inner()} {self.one('AND', 'OR')} {inner()}",
            lambda: f"({inner()} OR {inner()})",
        )

    def subquery_predicate(self, scope):
        alias = f"z{self.n_subqueries}"
        inner = [alias]
        conditions = [
            self.one(f"{alias}.g = {self.one(*_VALUES['g'])}", lambda: self.predicate(inner, 0), "TRUE")
        ]
        is_correlated = self.may_correlate and self.rng.random() < 0.4
        if is_correlated:
            conditions.append(f"{alias}.g = {self.column(scope, 'g')}")
        source = f"FROM {self.one(*TABLES)} {alias} WHERE {' AND '.join(conditions)}"
        op, negated, name = self.one(*OPERATORS), self.one("", "NOT "), self.one(*"mmpinx")

        def against_aggregate():
            function = self.one("avg", "avg", "min", "max", "sum")
            self.is_exact &= name != "x" or function in ("min", "max")
            return f"{self.column(scope, name)} {op} (SELECT {function}({alias}.{name}) {source})"

        def computed():
            function = self.one("avg", "max", "count")
            query = f"(SELECT {function}({alias}.m) {source})"
            term = self.one(f"{query} * 0.1", f"{query} + {self.column(scope, 'm')}", f"{query} - 1")
            return f"{self.decimal(scope, 0)} {op} {term}"

        def listed():
            item = self.rng.choice([self.exact, self.quotient, self.real])(inner, 1)
            test = self.one(f"{negated}IN", f"{op} ANY", f"{op} ALL")
            return f"{self.exact(scope, 1)} {test} (SELECT {item} {source})"

        def row():
            names = self.rng.sample(["g", "in", "mp", "s", "b", "d", "mx"], self.rng.randint(2, 3))
            left, right = (", ".join(self.column(each, x) for x in names) for each in (scope, inner))
            return f"({left}) {negated}IN (SELECT {right} {source})"

        def exists():
            return f"{negated}EXISTS (SELECT 1 {source})"

        return self.one(
            against_aggregate, against_aggregate, computed, listed, exists if is_correlated else row
        )

    # Aggregates and windows.
    def aggregate(self, scope, *, is_window=False):
        function = self.one("count", "sum", "sum", "avg", "avg", "min", "max")
        guard = self.maybe(0.3, lambda: self.predicate(scope, 1))
        argument = self.one(lambda: self.exact(scope, 1), lambda: self.column(scope, "mpfi"))
        if self.rng.random() < 0.2:
            divisor = self.column(scope, "in")
            argument, guard = f"{self.column(scope, 'in')} / {divisor}", f"{divisor} <> 0"
        elif self.rng.random() < 0.03:
            is_float = self.one(True, False)
            argument = self.column(scope, "x") if is_float else self.quotient(scope, 1)
            self.is_exact &= not is_float
        elif not is_window and self.rng.random() < 0.1:
            argument = f"DISTINCT {argument}"
        elif function == "count":
            argument = self.one(argument, "*")
        return f"{function}({argument})" + (guard and f" FILTER (WHERE {guard})")

    def sort_key(self, key):
        return f"{key}{self.one('', ' DESC')} NULLS {self.one('FIRST', 'LAST')}"

    def window(self, scope):
        partition = self.maybe(0.5, lambda: f"PARTITION BY {self.column(scope, 'gb')} ")
        name = self.one(*"mmpif")
        order = f"{partition}ORDER BY {self.sort_key(self.column(scope, name))}"
        total = f"{order}, {scope[0]}.id"

        def frame(*offsets):
            start = self.one("UNBOUNDED PRECEDING", "CURRENT ROW", *(f"{x} PRECEDING" for x in offsets))
            end = self.one("UNBOUNDED FOLLOWING", "CURRENT ROW", *(f"{x} FOLLOWING" for x in offsets))
            return f"BETWEEN {start} AND {end}"

        def over(window):
            return f"{self.aggregate(scope, is_window=True)} OVER ({window})"

        steps = ("0.1", "0.2", "1.1", "2.2", "1") if name in "mp" else ("1", "2")
        return self.one(
            lambda: over(partition),
            lambda: over(f"{order} RANGE {frame(*steps)}"),
            lambda: over(f"{order} GROUPS {frame(1)}"),
            lambda: over(f"{total} ROWS {frame(1, 2)}"),
            lambda: f"{self.one('rank', 'dense_rank', 'cume_dist')}() OVER ({order})",
            lambda: (
                f"{self.one('lag', 'lead')}({self.decimal(scope, 1)}, 1, {self.literal()}) OVER ({total})"
            ),
            lambda: f"{self.column(scope, 'm')} {self.one(*OPERATORS)} avg({scope[0]}.m) OVER ({partition})",
        )

    # Statements.
    def several(self, make):
        return ", ".join(make() for _ in range(self.rng.randint(1, 3)))

    def where(self, scope, probability=0.6):
        return self.maybe(probability, lambda: f" WHERE {self.predicate(scope, 2)}")

    def source(self):
        if self.rng.random() < 0.75:
            return "t", ["t"]
        side = self.one("INNER", "LEFT", "RIGHT", "FULL")
        on = self.one("t.g = u.g", "t.id = u.i", "t.m = u.p", "t.m = u.x", "t.s = u.s")
        on += self.maybe(0.4, lambda: f" AND {self.comparison(['t', 'u'], 0)}")
        return f"t {side} JOIN u ON {on}", ["t", "u"]

    def plain(self):
        source, scope = self.source()
        items = self.several(lambda: self.value(scope, 2))
        if len(scope) == 1 and self.rng.random() < 0.2:
            order = f"{self.sort_key(self.exact(scope, 1))}, t.id"
            return f"SELECT t.id, {items} FROM t{self.where(scope)} ORDER BY {order} LIMIT 4 OFFSET 1"
        return (
            f"SELECT {self.one('t.id,', 't.id,', 'DISTINCT')} {items} FROM {source}{self.where(scope, 0.8)}"
        )

    def grouped(self):
        source, scope = self.source()
        key = self.one("", lambda: self.column(scope, "gmsb"), lambda: self.exact(scope, 1))
        items = self.several(lambda: self.aggregate(scope))
        sql = (
            f"SELECT {key and key + ', '}{items} FROM {source}{self.where(scope, 0.4)}{key and ' GROUP BY 1'}"
        )
        bound = self.one(self.literal, "min(t.m)", "max(t.p)")
        tested = self.one("avg(t.m)", lambda: self.aggregate(scope))
        return sql + self.maybe(0.4, lambda: f" HAVING {tested} {self.one(*OPERATORS)} {bound}")

    def windowed(self):
        return f"SELECT t.id, {self.several(lambda: self.window(['t']))} FROM t{self.where(['t'], 0.3)}"

    def nested(self):
        self.n_subqueries = self.one(1, 1, 2)
        return f"SELECT t.id FROM t WHERE {self.subquery_or_predicate()}"

    def subquery_or_predicate(self):
        return self.predicate(["t"], 1) if self.n_subqueries != 1 else self.only_subquery()

    def only_subquery(self):
        self.n_subqueries = 0
        return self.subquery_predicate(["t"]) + self.maybe(0.3, lambda: f" IS {self.one(*TESTS)}")

    def derived(self):
        op, name = self.one(*OPERATORS), self.one(*"mp")
        constants = self.one(
            f"(VALUES ({self.literal()}), ({self.literal()}), ({self.one('NULL', '2')})) v(c)",
            f"(SELECT {self.literal()} AS c UNION ALL SELECT {self.literal()}) v",
            f"(SELECT {self.literal()} AS c) v",
        )
        term = self.one("v.c", f"v.c {self.one('+', '-', '*')} t.p", "coalesce(t.p, v.c) + 0.1")
        means = f"(SELECT g, avg({name}) AS c FROM t GROUP BY g) v"
        operator = self.one("UNION", "UNION ALL", "INTERSECT", "EXCEPT", "EXCEPT ALL")
        return self.one(
            f"SELECT t.id, {term} FROM t {self.one('INNER', 'LEFT')} JOIN {constants} ON t.m {op} {term}",
            f"SELECT t.id, v.c FROM t JOIN {means} ON v.g = t.g WHERE t.{name} {op} v.c",
            f"SELECT t.m + t.p FROM t {operator} SELECT c FROM {constants}",
            f"SELECT t.id, t.s FROM t {operator} SELECT * FROM (SELECT id, NULL AS s FROM u) v",
            lambda: f"SELECT {self.exact(['t'], 1)} FROM t {operator} SELECT {self.exact(['u'], 1)} FROM u",
        )

    def assignment(self, scope):
        return self.one(
            lambda: ("n", self.integer(scope, 2)),
            lambda: ("p", f"round({self.decimal(scope, 1)}, 3)"),
            lambda: ("s", self.string(scope, 2)),
            lambda: ("b", self.predicate(scope, 1)),
            # PostgreSQL checks a key after each row, so the new keys are unlike all old ones.
            lambda: ("id", f"t.id + 100 * (1 + abs(coalesce({self.column(scope, 'gi')}, 0)))"),
        )

    def write(self):
        self.may_correlate, self.n_subqueries = self.rng.random() < 0.5, self.one(0, 1, 1, 2)
        where = f"WHERE {self.subquery_or_predicate()}"
        if self.rng.random() < 0.4:
            return f"DELETE FROM t {where} RETURNING id", f"SELECT t.id FROM t {where}"
        name, value = self.assignment(["t"])
        return _update([name], value, [value], "", where)

    def joined_write(self):
        def where(*conditions):
            return f"WHERE {' AND '.join([*conditions, f'({self.predicate(scope, 1)})'])}"

        def delete():
            rest = where(self.one("t.g = u.g", "t.m = u.p", "t.s = u.s", "t.i < u.n"))
            return f"DELETE FROM t USING u {rest} RETURNING t.id", f"SELECT DISTINCT t.id FROM t, u {rest}"

        def update():
            name, value = self.assignment(scope)
            # With one partner per row, the result is defined.
            return _update([name], value, [value], "u", where(f"u.id = {self.column(['t'], 'gin')}"))

        def correlated():
            names = self.rng.sample("nmxsd", self.one(1, 2))
            source = f"FROM {self.one(*TABLES)} z WHERE z.g {self.one(*OPERATORS)} t.g"
            items = [f"{self.one('min', 'max')}(z.{name})" for name in names]
            if self.rng.random() < 0.5:
                items, source = [f"z.{name}" for name in names], f"{source} ORDER BY z.id LIMIT 1"
            values = [f"(SELECT {item} {source})" for item in items]
            return _update(names, f"(SELECT {', '.join(items)} {source})", values, "", self.where(["t"]))

        scope = ["t", "u"]
        return self.one(delete, update, update, correlated)

    def statement(self):
        kinds = [self.plain, self.grouped, self.windowed, self.nested, self.derived]
        made = self.rng.choices([*kinds, self.write, self.joined_write], [30, 22, 10, 14, 8, 11, 5])[0]()
        sql, preview = (made, "") if isinstance(made, str) else made
        return Statement(sql, self.is_exact, preview)
