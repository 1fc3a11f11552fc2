"""Generates nested queries, and compares their results with PostgreSQL's.

The queries combine lateral joins, correlated subqueries with limits and aggregates, views, series, functions,
set operations and pages. The tables have NULL and duplicate keys, and one is empty. Each limit follows an
order that is total for what the query returns.

usage: postgres_nested_queries.py [--count N] [--seed N] [--storages N]
"""

import argparse
import sys
from collections import Counter
from contextlib import closing
from decimal import Decimal
from random import Random
from typing import NamedTuple

import psycopg
from crescando_postgres.follow import Follower

import crescando
from crescando.errors import CrescandoError
from crescando.query.cut import schedule

COLUMNS = {"id": "int", "k": "int", "v": "int", "s": "text", "d": "date", "n": "numeric", "f": "float8"}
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
        self._n_aliases, self._common = 0, {}

    def statement(self):
        clauses = []
        for number in range(self._rng.choice([0, 0, 0, 1, 2])):
            kinds = self._kinds()
            body = self._constants(kinds, []) if self._chance(0.3) else self._query(kinds, [], 1)
            clauses.append(f"w{number} AS ({body})")
            self._common[f"w{number}"] = {f"c{n}": kind for n, kind in enumerate(kinds)}
        body = self._query(self._kinds(), [], 2, is_statement=True)
        return f"WITH {', '.join(clauses)} {body}" if clauses else body

    def _chance(self, probability):
        return self._rng.random() < probability

    def _kinds(self):
        others = self._rng.choices(["int", "text", "date", "numeric"], [4, 3, 2, 1], k=self._rng.randrange(3))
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
        if self._chance(0.5):
            return f"({self._query([kind], outer, depth, limit=1)})"
        source, own = self._from(outer, depth)
        return f"(SELECT {self._aggregate(own, kind)} FROM {source}{self._where(own, outer, depth)})"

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
        elif kind == "numeric":
            forms += f"sum({value})", f"round(avg({number}), 4)"
        return self._rng.choice(forms)

    def _comparison(self, own, others):
        rng = self._rng
        kind = rng.choices(["int", "text", "date", "numeric", "float8"], [12, 3, 3, 1, 1])[0]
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
            match rng.randrange(3):
                case 0:
                    source, inner = self._from(scope, depth - 1)
                    test = f"{negation}EXISTS (SELECT FROM {source}{self._where(inner, scope, depth - 1)})"
                case 1:
                    operator = rng.choice([f"{negation}IN", "<> ALL" if negation else "= ANY"])
                    rows = self._query(["int"], seen, depth - 1)
                    is_array = not operator.endswith("IN") and self._n_aliases % 3 == 0
                    test = f"{number} {operator} ({f'ARRAY({rows})' if is_array else rows})"
                    test = f"({test}) IS TRUE" if self._n_aliases % 5 == 0 else test
                case _:
                    value = self._scalar_subquery(seen, "int", depth - 1)
                    value = f"coalesce({value}, {constant(rng, 'int')})" if self._chance(0.3) else value
                    test = f"{number} {rng.choice('=<>')} {value}"
            return f"({test} OR {self._test(own, outer, 0)})" if self._chance(0.25) else test
        kind = rng.choice(["int", "int", "text", "date"])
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
            sql = f"LATERAL ({self._query(kinds, seen, depth - 1)}) {alias}"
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
                on += f" AND {self._comparison(added, outer) if outer else self._test(added, [], 0)}"
            sql, own = f"{sql} {side}JOIN {item} ON {on}", own + added
        return sql, own

    def _query(self, kinds, outer, depth, limit=0, is_statement=False):
        """Return a query with the columns c0, c1 and so on. With a `limit` of None it is only sorted."""
        rng = self._rng
        sql, keys = self._select(kinds, outer, depth, is_statement)
        if self._chance(0.08):
            operator = rng.choice(["UNION ALL", "UNION ALL", "UNION", "EXCEPT", "INTERSECT"])
            sql, keys = f"({sql}) {operator} ({self._select(kinds, outer, max(depth - 1, 0), False)[0]})", []
        if limit == 0 and not self._chance(0.5 if is_statement else 0.3):
            return sql
        keys += (str(n) for n in range(1, len(kinds) + 1))
        sql += f" ORDER BY {', '.join(key + rng.choice(['', ' DESC']) for key in keys)}"
        if limit is None:
            return sql
        return f"{sql} LIMIT {limit or rng.choice([1, 1, 2, 4])}" + rng.choice(["", "", "", " OFFSET 1"])

    def _select(self, kinds, outer, depth, is_statement):
        """Return a SELECT without ORDER BY, and some keys that can begin one."""
        rng = self._rng
        source, own = self._from(outer, depth)
        where, distinct, groups, keys = self._where(own, outer, depth), "", "", []
        form = rng.choices(["rows", "groups", "total", "distinct", "window"], [10, 3, 3, 1, 2])[0]
        if form == "groups":
            key = rng.choice([each for each in own if each.kind == "int"])
            outputs = (
                [key.sql, *(self._aggregate(own, kind) for kind in kinds[1:])] if kinds[0] == "int" else None
            )
            outputs = outputs or [self._aggregate(own, kind) for kind in kinds]
            if depth > 0 and kinds[1:] and self._chance(0.3):
                outputs[-1] = self._scalar_subquery([key], kinds[-1], depth - 1)
            groups = f" GROUP BY {key.sql}" + rng.choice(["", "", " HAVING count(*) > 1"])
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
        items = ", ".join(f"{each} AS c{n}" for n, each in enumerate(outputs))
        return f"SELECT {distinct}{items} FROM {source}{where}{groups}", keys


def comparable(rows, is_sorted):
    """Either of two equal numbers may stand for a group, or come first."""
    found = [tuple(each.normalize() if isinstance(each, Decimal) else each for each in row) for row in rows]
    return found if is_sorted else Counter(found)


def differences(run, theirs, seeds, has_functions=False):
    """Yield each statement for which `run` returns other rows than a connection to PostgreSQL."""
    for seed in seeds:
        statement = Generator(seed, has_functions).statement()
        is_sorted = " LIMIT " in statement.rpartition(")")[2]
        expected = comparable(theirs.execute(statement).fetchall(), is_sorted)
        try:
            found = comparable(run(statement), is_sorted)
        except (CrescandoError, psycopg.Error) as error:
            found = error
        if found != expected:
            yield f"seed {seed}: {statement}\n  expected {str(expected)[:300]}\n  found {str(found)[:300]}"


def main():
    from postgres_source import SourceServer

    parser = argparse.ArgumentParser()
    for name, default in {"count": 10_000, "seed": 0, "storages": 1}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options, n_different = parser.parse_args(), 0
    schedule.SMALL_ROWS = 0  # Keys must restrict the reads of these small tables too.
    with (
        closing(SourceServer(jit="off")) as server,
        server.database() as source,
        source.connect() as theirs,
        crescando.open(dialect="postgres", storages=options.storages, timeout_s=60) as store,
    ):
        source.execute(";".join([*setup(), FUNCTIONS, "CREATE PUBLICATION p FOR ALL TABLES"]))
        keys = [f"public.{table}.id" for table in SIZES]  # Small tables would be on every storage process.
        with closing(Follower(store, source.url, "p", partition_by=keys)) as follower:
            follower.wait(60)
            seeds = range(options.seed, options.seed + options.count)
            for difference in differences(lambda x: store.sql(x).rows(), theirs, seeds, has_functions=True):
                n_different += 1
                print(difference, flush=True)
    print(f"{options.count:,} statements, {n_different} different")
    return bool(n_different)


if __name__ == "__main__":
    sys.exit(main())
