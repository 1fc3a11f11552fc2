"""Generates nested queries and writes, and compares their results with PostgreSQL's.

The queries combine lateral joins, correlated subqueries with limits and aggregates, views, series, functions,
set operations, pages, recursion, grouping sets and set-returning calls. The tables have NULL and duplicate
keys, and one is empty. Each limit follows an order that is total for what the query returns.

usage: PYTHONPATH=plugins/postgres/tests python -m tests.thresholds postgres_nested_queries
           [--count N] [--seed N] [--storages N] [--moves]
"""

import argparse
import gc
import re
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from decimal import Decimal
from random import Random
from typing import NamedTuple

from crescando_postgres.follow import Follower

import crescando
from tests.stored_sql import stored_sql

COLUMNS = {
    "id": "int",
    "k": "int",
    "v": "int",
    "s": "text",
    "d": "date",
    "n": "numeric",
    "f": "float8",
    "b": "bool",
}
SIZES = {"parents": 9, "children": 40, "notes": 25, "nothing": 0}

VIEWS = """
CREATE VIEW priced AS SELECT c.*, coalesce(c.n, c.v * r.n) AS cost FROM children c
    LEFT JOIN LATERAL (SELECT * FROM parents WHERE s = c.s AND (k = c.k OR k IS NULL) AND d < c.d
        ORDER BY k, d DESC, id LIMIT 1) r ON true;
CREATE VIEW totals AS SELECT k, s, count(*) AS rows, sum(v) AS total, max(d) AS d FROM children GROUP BY k, s;
CREATE VIEW everything AS SELECT id, k, s, d FROM children UNION ALL SELECT id, v, s, d FROM notes;
CREATE VIEW latest AS SELECT DISTINCT ON (k) k, id, s, n FROM notes ORDER BY k, d DESC, id;
CREATE VIEW named AS SELECT c.id, c.k, p.s, p.d, (SELECT count(*) FROM notes WHERE k = c.v) AS notes
    FROM children c LEFT JOIN parents p ON p.id = c.k
"""
RELATIONS = dict.fromkeys(SIZES, COLUMNS) | {
    "priced": COLUMNS | {"cost": "numeric"},
    "totals": {"k": "int", "s": "text", "rows": "int", "total": "int", "d": "date"},
    "everything": {"id": "int", "k": "int", "s": "text", "d": "date"},
    "latest": {"k": "int", "id": "int", "s": "text", "n": "numeric"},
    "named": {"id": "int", "k": "int", "s": "text", "d": "date", "notes": "int"},
}
WEIGHTS = 6, 8, 6, 1, 2, 2, 2, 2, 2

FUNCTIONS = """
CREATE FUNCTION doubled(x bigint, extra int DEFAULT 1) RETURNS bigint LANGUAGE sql STRICT
    AS 'SELECT x * 2 + extra';
CREATE FUNCTION size_of(parent bigint) RETURNS bigint LANGUAGE sql STABLE
    AS 'SELECT count(*) FROM children WHERE k = parent';
CREATE FUNCTION first_notes(parent bigint) RETURNS TABLE (id int, s text) LANGUAGE sql STABLE
    AS 'SELECT n.id, n.s FROM notes n WHERE n.k = parent ORDER BY n.id LIMIT 2'
"""

VOLATILE = (
    "SELECT c0 + floor(random()) + 1, count(*) FROM {} GROUP BY c0 + floor(random())",
    "SELECT max(c0 + (SELECT floor(random()) FROM parents LIMIT 1)) FROM {}",
    "SELECT c0, nextval('tickets') > 0 FROM {} ORDER BY 1 LIMIT 2",
    "SELECT (SELECT nextval('tickets') > 0 FROM notes WHERE k = c0 ORDER BY id LIMIT 1) FROM {}",
    "SELECT (SELECT true FROM notes WHERE k = c0 UNION ALL SELECT nextval('tickets') > 0 LIMIT 1) FROM {}",
)
"""Queries of an item of FROM, whose volatile calls do not change their results."""

SORTED = re.compile(r"(ORDER BY|LIMIT)[^)]*$")

CREATE_WRITTEN = "CREATE TABLE drafts (id int PRIMARY KEY, k int, v int, s text, d date)"
FILL_WRITTEN = "DELETE FROM drafts", "INSERT INTO drafts SELECT id, k, v, s, d FROM notes WHERE id < 12"
WRITTEN_COLUMNS = {name: COLUMNS[name] for name in ("id", "k", "v", "s", "d")}


class Statement(NamedTuple):
    sql: str
    is_write: bool = False
    is_stored: bool = False
    """Whether it runs in the grammar of stored views."""


class Column(NamedTuple):
    sql: str
    kind: str


def constant(rng, kind):
    return {
        "int": str(rng.randrange(7)),
        "text": f"'{rng.choice('abcd')}'::text",
        "date": f"DATE '2025-01-0{rng.randrange(1, 9)}'",
        "numeric": rng.choice(["1.5", "1.50", "2.0", "3.25", "4"]) + "::numeric",
        "float8": f"{rng.choice(['0', '-0', '0.5', '2', '3'])!r}::float8",
        "bool": rng.choice(["true", "true", "false"]),
    }[kind]


def setup():
    """Return the statements that create the tables and views."""
    rng, statements = Random(1), []
    for table, size in SIZES.items():
        columns = ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items())
        statements.append(f"CREATE TABLE {table} ({columns}, PRIMARY KEY (id))")
        kinds = list(COLUMNS.values())[1:]
        rows = [
            [str(n), *("NULL" if rng.random() < 0.15 else constant(rng, x) for x in kinds)]
            for n in range(size)
        ]
        if rows:
            statements.append(f"INSERT INTO {table} VALUES " + ", ".join(f"({', '.join(x)})" for x in rows))
    return statements + VIEWS.split(";")


class Generator:
    """Writes one statement. It calls the `FUNCTIONS` only if it `has_functions`."""

    def __init__(self, seed, has_functions=False):
        self._rng, self._has_functions = Random(seed), has_functions
        self._n_aliases, self._common, self._tables = 0, {}, set()

    def statement(self):
        if self._chance(0.005):  # The translation anticipates some of the rules.
            rows = f"(SELECT k AS c0 FROM children WHERE v > {constant(self._rng, 'int')}) given"
            return Statement(self._rng.choice(VOLATILE[:2]).format(rows), is_stored=True)
        # Deeper statements combine more rules, but most of them have an empty result, which hides a fault.
        depth, is_write = self._rng.choice([1, 1, 1, 1, 2]), self._chance(0.12)
        tables = [self._common_table([], depth - 1) for _ in range(self._rng.choice([0, 0, 0, 1, 1, 2]))]
        if is_write:
            sql = self._write(depth - 1)
        elif self._chance(0.06):
            sql = self._page()
        elif self._chance(0.1):
            sql = self._ranking()
        elif self._chance(0.03):
            sql = self._rng.choice(VOLATILE).format(f"({self._query(['int'], [], 0)}) given")
        else:
            sql = self._query(self._kinds(), [], depth, is_statement=True)
        if tables:
            is_recursive = any(each.startswith("walk") for each in tables)
            sql = f"WITH {'RECURSIVE ' * is_recursive}{', '.join(tables)} {sql}"
        return Statement(sql, is_write)

    def _common_table(self, outer, depth):
        """Return a WITH query, which later items of FROM can read."""
        self._n_aliases += 1
        if self._chance(0.4):
            name, kinds = f"walk{self._n_aliases}", ["int", "int"]
            body = self._recursion(name, outer, depth)
        else:
            name, kinds = f"w{self._n_aliases}", self._kinds()
            body = self._constants(kinds, outer) if self._chance(0.3) else self._query(kinds, outer, depth)
        self._common[name] = {f"c{n}": kind for n, kind in enumerate(kinds)}
        return f"{name} AS {self._enclosed(body)}"

    def _recursion(self, name, outer, depth):
        """Return a walk of up to three steps. Its columns are a key, and the number of steps."""
        rng, table = self._rng, self._rng.choice(["parents", "notes"])
        start = rng.choice(
            [
                f"SELECT k AS c0, 0 AS c1 FROM {table} WHERE id = {self._column(outer, 'int')}",
                f"SELECT {self._column(outer, 'int')}::int AS c0, 0 AS c1",
                f"SELECT c0::int, 0 AS c1 FROM ({self._query(['int'], outer, 0, limit=2)}) first",
            ]
        )
        previous = rng.choice([name, name, f"(SELECT DISTINCT * FROM {name})", f"(SELECT * FROM {name})"])
        reached = [Column(f"{name}_before.c0", "int")]
        item, own, _ = self._item(reached + outer, depth)
        link = rng.choice(["{} = {}", "{} = {}", "{} = ANY (ARRAY[{}])", "{} IN (SELECT {})"])
        tests = [link.format(self._column(own, "int"), reached[0].sql)]
        tests += [self._test(own, reached + outer, depth)] if self._chance(0.3) else []
        step = (
            f"SELECT DISTINCT {self._value(own, 'int')}::int, {name}_before.c1 + 1 "
            f"FROM {previous} {name}_before "
            f"{rng.choice(['', '', 'LEFT '])}JOIN {item} ON {' AND '.join(tests)} WHERE {name}_before.c1 < 3"
        )
        return f"{start} {rng.choice(['UNION', 'UNION ALL'])} {step}"

    def _ranking(self):
        """Return the first groups of a join by a primary key, or of its rows without a match."""
        rng = self._rng
        own, other = ([Column(f"{x}.{name}", kind) for name, kind in COLUMNS.items()] for x in "ab")
        first, second = rng.sample(["parents", "children", "notes"], 2)
        on = f"b.{rng.choice(['k', 'v', 'id'])} = a.{rng.choice(['id', 'k'])}"
        on += f" AND {self._comparison(other, own)}" if self._chance(0.3) else ""
        source, where = f"{first} a LEFT JOIN {second} b ON {on}", self._where(own, [], 0)
        if self._chance(0.4):
            where += f" {'AND' if where else 'WHERE'} b.{rng.choice(['id', 'id', 'k', 's'])} IS NULL"
            return f"SELECT a.s, rank() OVER (ORDER BY {rng.choice('aaab')}.v) FROM {source}{where}"
        name = rng.choice("ab")
        keys = f"{name}.id" + rng.choice(["", f", {name}.s", f", upper({name}.s)", ", a.s || b.s", ", b.d"])
        having = " HAVING count(*) > 1" * self._chance(0.2)
        order = rng.choice(["3 DESC, 2, 1", "3, 1", "2, 1, 3"])
        outputs = f"{name}.id, {name}.s, {self._aggregate(other, 'int')}"
        rows = f"SELECT {outputs} FROM {source}{where} GROUP BY {keys}{having}"
        return f"{rows} ORDER BY {order} LIMIT 3 OFFSET {rng.randrange(2)}"

    def _page(self):
        """Return a query of a few rows of one table, with outputs that do not choose them."""
        rng, own = self._rng, [Column(f"page.{name}", kind) for name, kind in COLUMNS.items()]
        source = "children page"
        outputs = ["page.s", self._value(own, "int", 1), rng.choice(["count(*) OVER ()", "page.d"])]
        order = f"{self._value(own, 'int')} + 0, page.id"
        if self._chance(0.6):
            item, added, _ = self._item(own, 1)
            key = next(each for each in added if each.kind == "int")
            source += f" LEFT JOIN {item} ON {key.sql} = page.k"
            outputs.append(self._value(added, "int"))
            order += ", 4"
        rows = f"SELECT {', '.join(outputs)} FROM {source}{self._where(own, [], 1)}"
        return f"{rows} ORDER BY {order} LIMIT 4 OFFSET {rng.randrange(3)}"

    def _write(self, depth):
        own = [Column(f"drafts.{name}", kind) for name, kind in WRITTEN_COLUMNS.items()]
        rng, key = self._rng, self._column(own, "int")
        match rng.randrange(5):
            case 0:
                rows = self._query(["int", "text"], [], depth)
                numbered = f"SELECT 100 + row_number() OVER (ORDER BY c0, c1), c0, c1 FROM ({rows}) given"
                return f"INSERT INTO drafts (id, k, s) {numbered}"
            case 1:
                value = self._scalar_subquery(own, "int", depth)
                return f"UPDATE drafts SET v = {value}{self._where(own, [], 1)}"
            case 2:
                verb = rng.choice(
                    ["UPDATE drafts SET v = drafts.id + given.c0 FROM", "DELETE FROM drafts USING"]
                )
                return f"{verb} ({self._query(['int'], [], depth)}) given WHERE {key} = given.c0"
        verb = rng.choice(["UPDATE drafts SET v = -id", "DELETE FROM drafts"])
        rows = self._query(["int"], own if self._chance(0.3) else [], depth)
        return f"{verb} WHERE {key} {rng.choice(['IN', 'NOT IN'])} ({rows})"

    def _enclosed(self, query):
        return f"(({query}))" if self._chance(0.1) else f"({query})"

    def _chance(self, probability):
        return self._rng.random() < probability

    def _kinds(self):
        others = self._rng.choices(
            ["int", "text", "date", "numeric", "bool"], [4, 3, 2, 1, 1], k=self._rng.randrange(3)
        )
        return ["int", *others]

    def _column(self, columns, kind):
        found = [each.sql for each in columns if each.kind == kind]
        return self._rng.choice(found) if found else constant(self._rng, kind)

    def _value(self, columns, kind, depth=0):
        rng, column = self._rng, self._column(columns, kind)
        if depth > 0 and self._chance(0.35):
            return self._scalar_subquery(columns, kind, depth - 1)
        if self._chance(0.7):
            return column
        other = self._column(columns, kind)
        forms = [
            f"coalesce({column}, {constant(rng, kind)})",
            f"CASE WHEN {column} < {other} THEN {other} END",
        ]
        if kind in ("int", "date"):
            forms += [f"({column} + 1)"] * 2
        if kind == "int" and self._has_functions:
            forms += f"doubled({column})", f"size_of({column})"
        return rng.choice(forms)

    def _scalar_subquery(self, outer, kind, depth):
        if kind == "text" and self._chance(0.3):
            return f"ARRAY({self._query(['int'], outer, depth, limit=None)})::text"
        if self._chance(0.06):
            return f"((SELECT CAST({self._column(outer, kind)} AS {kind})))"
        if self._chance(0.5):
            return f"({self._query([kind], outer, depth, limit=1)})"
        source, own = self._from(outer, depth)
        value = self._aggregate(own, kind)
        if kind == "int" and self._chance(0.2):  # It then has one row or none.
            value = f"unnest(array_remove(ARRAY[{value}], NULL))"
        return f"(SELECT {value} FROM {source}{self._where(own, outer, depth)})"

    def _aggregate(self, columns, kind):
        """An aggregate without its own columns would belong to an enclosing query."""
        value, number = self._value(columns, kind), self._column(columns, "int")
        forms = [f"min({value})", f"max({value})"]
        if kind == "int":
            forms += ["count(*)", f"count({number})", f"count(DISTINCT {number})", f"sum({number})::int"]
            forms.append(f"count(*) FILTER (WHERE {number} > 2)")
        elif kind == "text":
            forms += (
                f"string_agg({value}, ',' ORDER BY {value})",
                f"json_agg({number} ORDER BY {number})::text",
            )
        elif kind == "bool":
            forms = [f"bool_and({value})", f"bool_or({number} > 2)"]
        elif kind == "numeric":
            forms += f"sum({value})", f"round(avg({number}), 4)"
        return self._rng.choice(forms)

    def _comparison(self, own, others):
        rng = self._rng
        kind = rng.choices(["int", "text", "date", "numeric", "float8"], [12, 3, 3, 1, 1])[0]
        kind = kind if any(each.kind == kind for each in own) else "int"
        a, b = (
            self._value(own, kind),
            self._value(others, "int" if kind == "numeric" and self._chance(0.5) else kind),
        )
        op = rng.choices(["=", "<", ">=", "IS NOT DISTINCT FROM", "<>"], [14, 2, 2, 1, 1])[0]
        test = f"{a} {op} {b}" if self._chance(0.5) else f"{b} {op} {a}"
        if kind == "int" and self._chance(0.08):
            array = f"ARRAY[{b}, {self._value(others, kind)}]"
            contained = f"{array}::bigint[] {'@>' if op == '=' else '&&'} ARRAY[{a}::bigint]"
            test = f"{a} = ANY ({array})" if self._n_aliases % 2 else contained
        return f"({test} OR {a} IS NULL)" if self._chance(0.06) else test

    def _test(self, own, outer, depth):
        rng, scope = self._rng, own + outer
        if depth > 0 and self._chance(0.45):
            negation, number = rng.choice(["", "", "NOT "]), self._value(own, "int")
            seen = scope if self._chance(0.5) else []
            match rng.randrange(7):
                case 0:
                    test = f"{negation}EXISTS ({self._query(['int'], scope, depth - 1)})"
                case 1 | 2:
                    source, inner = self._from(scope, depth - 1)
                    test = f"{negation}EXISTS (SELECT FROM {source}{self._where(inner, scope, depth - 1)})"
                case 3 | 4:
                    operator = rng.choice([f"{negation}IN", "<> ALL" if negation else "= ANY"])
                    rows = self._query(["int"], seen, depth - 1)
                    is_array = not operator.endswith("IN") and self._n_aliases % 3 == 0
                    test = f"{number} {operator} ({f'ARRAY({rows})' if is_array else rows})"
                    test = f"({test}) IS TRUE" if self._n_aliases % 5 == 0 else test
                case _:
                    value = self._scalar_subquery(seen, "int", depth - 1)
                    value = f"coalesce({value}, {constant(rng, 'int')})" if self._chance(0.3) else value
                    if self._chance(0.25):
                        value += f" {rng.choice('+-')} {self._scalar_subquery(seen, 'int', 0)}"
                    test = f"{number} {rng.choice('=<>')} {value}"
            return f"({test} OR {self._test(own, outer, 0)})" if self._chance(0.25) else test
        if self._chance(0.12):
            return self._column(own, "bool")
        if self._chance(0.03):
            return f"{self._column(own, 'int')} >= (SELECT CAST({rng.randrange(4)}.5 AS float8))"
        kind = rng.choice([each.kind for each in own if each.kind in ("int", "text", "date")])
        value = self._value(own, kind)
        if self._chance(0.15):
            return f"{value} IS {rng.choice(['', 'NOT '])}NULL"
        return f"{value} {rng.choice(['=', '<', '>', '<>', '>=', '<='])} {constant(rng, kind)}"

    def _where(self, own, outer, depth):
        tests = [
            self._comparison(own, outer) for _ in range(self._rng.choice([1, 1, 1, 2, 0]) if outer else 0)
        ]
        tests += [self._test(own, outer, depth) for _ in range(self._rng.choice([0, 1, 1, 1, 2]))]
        return f" WHERE {' AND '.join(tests)}" if tests else ""

    def _constants(self, kinds, outer):
        return "SELECT " + ", ".join(f"{self._value(outer, kind)} AS c{n}" for n, kind in enumerate(kinds))

    def _item(self, outer, depth):
        """Return an item of FROM, its columns, and whether it can use the `outer` ones."""
        rng, self._n_aliases = self._rng, self._n_aliases + 1
        alias, kinds, seen = f"t{self._n_aliases}", self._kinds(), outer if self._chance(0.65) else []
        columns = {f"c{n}": kind for n, kind in enumerate(kinds)}
        if depth > 0 and self._chance(0.45):
            sql = f"LATERAL {self._enclosed(self._query(kinds, seen, depth - 1))} {alias}"
        elif self._chance(0.05):
            sql = f"LATERAL ({self._constants(kinds, seen)}) {alias}"
        elif self._chance(0.04):
            rows = (f"({', '.join(self._value(seen, kind) for kind in kinds)})" for _ in range(2))
            sql = f"LATERAL (VALUES {', '.join(rows)}) {alias} ({', '.join(columns)})"
        elif self._chance(0.05):
            sql, columns = (
                f"generate_series(1, least({self._column(seen, 'int')}, 3)) {alias} (c0)",
                {"c0": "int"},
            )
        elif self._chance(0.03):
            days = "generate_series(TIMESTAMP '2025-01-03', '2025-01-06', '1 day') day"
            sql, columns = f"(SELECT day::date AS d, 1 AS c0 FROM {days}) {alias}", {"d": "date", "c0": "int"}
        elif self._chance(0.03):
            sql, columns = f"unnest(ARRAY[{self._column(seen, 'int')}, 2]) {alias} (c0)", {"c0": "int"}
        elif self._has_functions and self._chance(0.04):
            sql, columns = f"first_notes({self._column(seen, 'int')}) {alias}", {"id": "int", "s": "text"}
        else:
            is_common = self._common and self._chance(0.5)
            name = rng.choice(list(self._common)) if is_common else rng.choices(list(RELATIONS), WEIGHTS)[0]
            sql, columns, seen = f"{name} {alias}", (RELATIONS | self._common)[name], []
            if name in SIZES:
                self._tables.add(alias)
        return sql, [Column(f"{alias}.{name}", kind) for name, kind in columns.items()], bool(seen)

    def _from(self, outer, depth):
        rng = self._rng
        sql, own, _ = self._item(outer, depth)
        for _ in range(rng.choice([0, 0, 1, 1, 2] if depth else [0, 0, 0, 1])):
            item, added, is_dependent = self._item(own + outer, depth)
            if self._chance(0.08):
                other, further, is_correlated = self._item(outer, 0)
                item = (
                    f"({item} {rng.choice(['', 'LEFT '])}JOIN {other} ON {self._comparison(further, added)})"
                )
                added, is_dependent = added + further, is_dependent or is_correlated
            side = rng.choices(["", "LEFT ", "RIGHT ", "FULL "], [8, 10, 1, 1])[0]
            if side in ("RIGHT ", "FULL ") and (is_dependent or outer):
                side = "LEFT "
            on = "true" if is_dependent and self._chance(0.8) else self._comparison(added, own)
            if side == "FULL ":
                on = " = ".join(rng.choice([x.sql for x in each if x.kind == "int"]) for each in (added, own))
            elif self._chance(0.2):
                on += (
                    f" AND {self._comparison(added, outer) if outer else self._test(own + added, [], depth)}"
                )
            sql, own = f"{sql} {side}JOIN {item} ON {on}", own + added
        return sql, own

    def _query(self, kinds, outer, depth, limit=0, is_statement=False):
        """Return a query with the columns c0, c1 and so on. With a `limit` of None it is only sorted."""
        if is_statement or not self._chance(0.04):
            return self._body(kinds, outer, depth, limit, is_statement)
        known = dict(self._common)
        table = self._common_table(outer, 0)
        sql = f"WITH RECURSIVE {table} {self._body(kinds, outer, depth, limit, is_statement)}"
        self._common = known
        return sql

    def _body(self, kinds, outer, depth, limit, is_statement):
        rng = self._rng
        sql, keys = self._select(kinds, outer, depth, is_statement)
        if self._chance(0.08):
            operator = rng.choice(["UNION ALL", "UNION ALL", "UNION", "EXCEPT", "INTERSECT"])
            sql, keys = f"({sql}) {operator} ({self._select(kinds, outer, max(depth - 1, 0), False)[0]})", []
        if limit == 0 and not self._chance(0.5 if is_statement else 0.3):
            return sql
        keys += (str(n) for n in range(1, len(kinds) + 1))
        sql += f" ORDER BY {', '.join(key + rng.choice(['', ' DESC']) for key in keys)}"
        if limit is None or (limit == 0 and self._chance(0.1)):
            return sql
        return f"{sql} LIMIT {limit or rng.choice([1, 1, 2, 4])}" + rng.choice(["", "", "", " OFFSET 1"])

    def _select(self, kinds, outer, depth, is_statement):
        """Return a SELECT without ORDER BY, and some keys that can begin one."""
        rng = self._rng
        source, own = self._from(outer, depth)
        where, distinct, groups, keys = self._where(own, outer, depth), "", "", []
        form = rng.choices(["rows", "groups", "total", "distinct", "window"], [10, 5, 3, 1, 2])[0]
        if form == "groups":
            key = rng.choice([each for each in own if each.kind == "int"])
            grouping, grouped = self._grouping(key, own, outer)
            outputs = [self._of_group(grouped, own, kind, 0.2 if n else 0.9) for n, kind in enumerate(kinds)]
            if depth > 0 and kinds[1:] and self._chance(0.3):
                seen = [key]
                if self._chance(0.4):  # In the subquery, it is still an aggregate of this query.
                    seen.append(Column(f"{rng.choice(['min', 'max'])}({self._column(own, 'int')})", "int"))
                outputs[-1] = self._scalar_subquery(seen, kinds[-1], depth - 1)
            groups = f" GROUP BY {grouping}" + rng.choice(["", "", " HAVING count(*) > 1"])
        elif form == "total":
            outputs = [self._aggregate(own, kind) for kind in kinds]
        else:
            outputs = [self._value(own, kind, depth) for kind in kinds]
            if form == "window" and kinds[-1] == "int":
                partition, order = self._column(own, "int"), self._column(own, rng.choice(["int", "date"]))
                outputs[-1] = rng.choice(
                    [f"rank() OVER (PARTITION BY {partition} ORDER BY {order})", "count(*) OVER ()"]
                )
            if form == "distinct":
                distinct = "DISTINCT "
            elif self._chance(0.7):
                first = rng.choice([each for each in own if each.kind in ("int", "date", "text")])
                keys = [first.sql, *([own[0].sql] if is_statement and self._chance(0.6) else [])]
        if kinds[0] == "int" and self._chance(0.1):
            outputs[0] = self._set_of(outputs[0])
        items = ", ".join(f"{each} AS c{n}" for n, each in enumerate(outputs))
        return f"SELECT {distinct}{items} FROM {source}{where}{groups}", keys

    def _grouping(self, key, own, outer):
        """Return the items of GROUP BY, and the columns that the select list can use."""
        if self._chance(0.45):
            table, _, name = key.sql.partition(".")
            is_primary = name == "id" and table in self._tables
            return key.sql, [each for each in own if each.sql.startswith(f"{table}.")] if is_primary else [
                key
            ]
        others = [each for each in (outer if self._chance(0.2) else own) if each.kind in ("int", "text")]
        other = self._rng.choice(others or [key])
        forms = "{}, {}", "ROLLUP ({}, {})", "CUBE ({}, {})", "GROUPING SETS ({}, {})", "{}, ROLLUP ({})"
        # Whether a set makes an outer column NULL depends on PostgreSQL's plan, so no output shows one.
        return self._rng.choice(forms).format(key.sql, other.sql), [key] if other in outer else [key, other]

    def _of_group(self, grouped, own, kind, share_of_keys):
        is_key = any(each.kind == kind for each in grouped) and self._chance(share_of_keys)
        return self._value(grouped, kind) if is_key else self._aggregate(own, kind)

    def _set_of(self, number):
        """Return a call that can remove its row or repeat it."""
        forms = (
            "generate_series(2, least({}, 4))",
            "unnest(ARRAY[{}, 2])",
            "unnest(array_remove(ARRAY[{}], NULL))",
        )
        return self._rng.choice(forms).format(number)


def comparable(rows, is_sorted):
    """Either of two equal numbers may stand for a group, or come first."""
    found = [tuple(each.normalize() if isinstance(each, Decimal) else each for each in row) for row in rows]
    return found if is_sorted else Counter(found)


def outcome(run, statement):
    """Return the rows of a query, those that a write leaves, or an error."""
    try:
        if not statement.is_write:
            return comparable(run(statement.sql), is_sorted=bool(SORTED.search(statement.sql)))
        for each in (*FILL_WRITTEN, statement.sql):
            run(each)
        return comparable(run("SELECT * FROM drafts"), is_sorted=False)
    except Exception as error:  # noqa: BLE001 - an internal error is a difference too
        return error


def differences(store, theirs, seeds, has_functions=False):
    """Yield each statement whose outcome, with or without rewrites, differs from that in PostgreSQL."""

    def in_postgres(sql):
        cursor = theirs.execute(sql)
        return cursor.fetchall() if cursor.description else []

    theirs.execute("SET jit = off")
    with store.subsession(execution="duckdb") as plain, store.subsession(execution="auto") as rewriting:
        for sql in ("CREATE SEQUENCE tickets", CREATE_WRITTEN, *FILL_WRITTEN):
            theirs.execute(sql.replace("CREATE", "CREATE TEMPORARY"))  # It must not be published.
            rewriting.sql(sql)
        for seed in seeds:
            statement = Generator(seed, has_functions).statement()
            expected = outcome(in_postgres, statement)
            run = stored_sql if statement.is_stored else crescando.Session.sql
            sessions = [("without rewrites", plain), ("with rewrites", rewriting)]
            if seed % 8 == 0 or " a LEFT JOIN " in statement.sql:  # A repeated ranking defers its keys.
                sessions += ("keeping results", rewriting), ("reusing results", rewriting)
            for name, session in sessions:
                found = outcome(lambda sql, run=run, session=session: run(session, sql).rows(), statement)
                if found != expected:
                    outcomes = f"expected {expected!r:.300}\n  {name} {found!r:.300}"
                    yield f"seed {seed}: {statement.sql}\n  {outcomes}"


def _with_changing_keys(seeds, source, follower):
    """Yield the seeds, and move some rows to another partition key, or to NULL, before every tenth."""
    for seed in seeds:
        if seed % 10 == 0:
            rng = Random(seed)
            for table in "children", "notes":
                key = "NULL" if rng.random() < 0.25 else constant(rng, "int")
                source.execute(f"UPDATE {table} SET k = {key} WHERE id % 9 = {rng.randrange(9)}")
            follower.wait(60)
        yield seed


@contextmanager
def _moving(cluster):
    """Keep adding and removing a storage process."""
    has_ended, extra = threading.Event(), cluster.start_storage()

    def move():
        while True:
            cluster.expand(extra).result(120)
            has_ended.wait(0.3)
            cluster.contract(extra).result(120)
            if has_ended.wait(0.3):
                return

    with ThreadPoolExecutor(1) as pool:
        mover = pool.submit(move)
        try:
            yield
        finally:
            has_ended.set()
        mover.result()


def followed_differences(source, seeds, n_storages, has_moves=False):
    """Like `differences`, on a follower. With moves, tables have a nullable partition key that changes."""
    source.execute(";".join([*setup(), FUNCTIONS, "CREATE PUBLICATION p FOR ALL TABLES"]))
    # The other tables are small, and so on every storage process.
    keys = ["public.children.k", "public.notes.k"] if has_moves else [f"public.{x}.id" for x in SIZES]
    with (
        source.connect() as theirs,
        crescando.open(storages=n_storages, timeout_s=60) as store,
        closing(Follower(store, source.url, "p", partition_by=keys)) as follower,
    ):
        follower.wait(60)
        seeds = _with_changing_keys(seeds, source, follower) if has_moves else seeds
        with _moving(store.cluster) if has_moves and n_storages > 1 else nullcontext():
            yield from differences(store, theirs, seeds, has_functions=True)


def main():
    from postgres_source import SourceServer

    parser = argparse.ArgumentParser()
    for name, default in {"count": 10_000, "seed": 0, "storages": 1}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--moves", action="store_true")
    options, n_different = parser.parse_args(), 0
    gc.set_threshold(100_000)
    seeds = range(options.seed, options.seed + options.count)
    with closing(SourceServer(statement_timeout="60s")) as server, server.database() as source:
        for difference in followed_differences(source, seeds, options.storages, options.moves):
            n_different += 1
            print(difference, flush=True)
    print(f"{options.count:,} statements, {n_different} different")
    return bool(n_different)


if __name__ == "__main__":
    sys.exit(main())
