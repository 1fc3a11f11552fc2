"""Generates joins of up to five tables, and compares four partitions with PostgreSQL.

The thresholds are low, and each statement takes a random one of its plans, so that every join passes keys
between its steps.

python -m tests.placement.joins --statements 5000
"""

import argparse
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from random import Random
from unittest.mock import patch

import crescando
from crescando.query.execute.joins import rounds
from crescando.query.execute.joins.distributed import distributor, execution, schedule
from tests.query.composed.comparison import postgres
from tests.thresholds import low_thresholds

STATEMENTS_PER_LOAD = 25

TABLES = {
    "lines": ("id int PRIMARY KEY, k bigint, m numeric(6,1)", 120),
    "orders": ("id bigint PRIMARY KEY, k int, m numeric(8,2)", 40),
    "people": ("id smallint PRIMARY KEY, k smallint, m int", 16),
    "notes": ("id int, k int, m numeric", 30),
    "kinds": ("id int PRIMARY KEY, k int, m numeric(6,1)", 8),
}
_SHARED = "n int, s text, c char(3), at timestamp, x float8"

_KEYS = 4 * ["{0}.k = {1}.id"] + 2 * ["{0}.id = {1}.k", "{0}.k = {1}.k"]
_KEYS += ["{0}.id = {1}.id", "{0}.m = {1}.m", "{0}.m = {1}.id", "{0}.s = {1}.s", "{0}.c = {1}.c"]
_KEYS += ["lower({0}.s) = lower({1}.s)", "{0}.at = {1}.at", "coalesce({0}.k, 1) = {1}.id"]
_KEYS += ["{0}.k = {1}.k AND {0}.s = {1}.s", "{0}.k = {1}.id AND {0}.n = {1}.n"]


def rows(rng, table):
    def value(choices):
        return "NULL" if rng.random() < null_share else rng.choice(choices)

    null_share, size = rng.choice([0, 0.1, 0.2]), TABLES[table][1]
    strings = ["''", "'a'", "'A'", "'é'", "'bc'", "'a '", "'d'"]
    numbers = ["1", "2", "3", "7"] if table == "people" else ["1", "2.0", "2.5", "2.50", "3", "7.5"]
    times = [f"'2024-01-0{day} 12:00'" for day in range(1, 8)]
    columns = range(20), numbers, range(-2, 6), strings, strings, times, [0.25, -7.5, 1e9, 0]
    ids = rng.sample(range(size + 4), 0 if rng.random() < 0.03 else size)
    return [f"({each}, {', '.join(str(value(choices)) for choices in columns)})" for each in ids]


class Statement:
    def __init__(self, seed):
        self._rng, self._n_aliases = Random(seed), 0

    def _alias(self):
        self._n_aliases += 1
        return f"t{self._n_aliases}"

    def _test(self, t):
        c = self._rng.randrange(6)
        tests = [f"{t}.n > {c - 2}", f"{t}.id < {4 * c + 3}", f"{t}.s IN ('a', 'é', 'd')", f"{t}.k <> {c}"]
        return self._rng.choice([*tests, f"({t}.k IS NULL OR {t}.m > 2)", f"{t}.s NOT LIKE '%c'"])

    def _table(self, depth):
        rng, table = self._rng, self._rng.choice(list(TABLES))
        if depth > 1 or rng.random() < 0.85:
            return table
        source, (t, *others) = self._source(depth + 1)
        u = rng.choice([t, *others])
        columns = f"{t}.{rng.choice(['id', 'k'])} AS id, count({u}.k) AS k, max({u}.m) AS m, sum({u}.n) AS n"
        columns += f', min({t}.s COLLATE "C") AS s, NULL::char(3) AS c, max({t}.at) AS at, sum({u}.x) AS x'
        return f"(SELECT {columns} FROM {source} GROUP BY 1{' HAVING count(*) > 1' * (rng.random() < 0.3)})"

    def _subquery(self, outer, depth):
        rng = self._rng
        source, (t, *others) = self._source(depth + 1)
        negation, on = rng.choice(["", "NOT "]), rng.choice(_KEYS).format(outer, rng.choice([t, t, *others]))
        column, value = (
            rng.choice(["k", "id", "s", "m"]),
            rng.choice(["count(*)", f"avg({t}.n)", f"max({t}.k)"]),
        )
        return rng.choice(
            [
                f"{negation}EXISTS (SELECT 1 FROM {source} AND {on})",
                f"{negation}EXISTS (SELECT 1 FROM {source} AND {on} AND {t}.n <> {outer}.n)",
                f"{outer}.{column} {negation}IN (SELECT {t}.{column} FROM {source})",
                f"{outer}.k {negation}IN (SELECT {t}.id FROM {source})",
                f"{outer}.n < (SELECT {value} FROM {source} AND {on})",
                f"{outer}.n < (SELECT {value} FROM {source})",
            ]
        )

    def _source(self, depth):
        """Return FROM and WHERE, and the aliases of the tables."""
        rng, aliases = self._rng, [self._alias()]
        sql = f"{self._table(depth)} {aliases[0]}"
        for _ in range(rng.choice([0, 0, 1] if depth else [1, 1, 2, 2, 3])):
            t = self._alias()
            on = rng.choice(_KEYS).format(rng.choice(aliases), t)
            on += f" AND {self._test(rng.choice([t, t, *aliases]))}" * (rng.random() < 0.25)
            sql += f" {rng.choice(['', '', 'LEFT '])}JOIN {self._table(depth)} {t} ON {on}"
            aliases.append(t)
        tests = [self._test(t) for t in aliases if rng.random() < 0.3]
        if rng.random() < 0.1:
            tests.append(f"{aliases[0]}.n + {aliases[-1]}.k > 3")
        if depth < 2 and rng.random() < 0.35:
            tests.append(self._subquery(rng.choice(aliases), depth))
        return f"{sql} WHERE {' AND '.join(tests) or f'{aliases[0]}.id >= 0'}", aliases

    def _aggregate(self, t):
        values = ["count(*)", f"count({t}.k)", f"sum({t}.n)", f"sum({t}.m * {t}.n)", f"min({t}.at)"]
        others = [f"avg({t}.n)", f"count(DISTINCT {t}.s)", f"sum(coalesce({t}.n, 1))", f"sum({t}.x)"]
        return self._rng.choice(2 * values + others)

    def sql(self):
        rng, (source, aliases) = self._rng, self._source(0)
        t, u, form = rng.choice(aliases), rng.choice(aliases), rng.randrange(6)
        if form == 0:
            return f"SELECT {t}.id, {u}.k, {u}.s, {aliases[-1]}.n FROM {source}"
        if form == 1:
            return f"SELECT {t}.n, {u}.id FROM {source} ORDER BY 1, 2 LIMIT 7"
        totals = ", ".join(self._aggregate(u) for _ in range(rng.randint(1, 2)))
        if form == 2:
            return f"SELECT {totals} FROM {source}"
        keys = rng.choice([f"{t}.id, {t}.s", f"{t}.id, {t}.s", f"{t}.id, {u}.s", f"{t}.n, {t}.k % 2"])
        tail = rng.choice(["", " HAVING count(*) > 2", " ORDER BY 3 DESC, 1, 2 LIMIT 4"])
        return f"SELECT {keys}, {totals} FROM {source} GROUP BY 1, 2{tail}"


def _comparable(found):
    return Counter(tuple(round(x, 9) if isinstance(x, Decimal) else x for x in row) for row in found)


@contextmanager
def random_plans(rng, counts):
    """Make the cost of each schedule random, and count what the executions use."""
    initialize, outcome, fail = (
        schedule.Schedule.__init__,
        execution.Execution.outcome,
        rounds._RoundRead.fail,
    )

    def with_random_cost(self, *arguments):
        initialize(self, *arguments)
        self.cost -= rng.random() * 3e5

    def counting(self):
        result = yield from outcome(self)
        division, estimates, written = self.schedule.division, self.schedule.estimates, self.planner.written
        used = {
            "distributed": True,
            "keys": any(each.edges for each in estimates.values()),
            "key steps": len(estimates) > len(division.steps),
            "passes": self.n_passes > 1,
            "other driver": division.root.table != written.root.table,
            "grouped first": len(list(division.root.walk())) > len(list(written.root.walk())),
            "whole copies": bool(division.whole),
        }
        counts.update(name for name, is_used in used.items() if is_used)
        return result

    def failing(self, error):
        counts[f"failed: {str(error)[:80]}"] += 1
        fail(self, error)

    with ExitStack() as stack:
        stack.enter_context(patch.object(schedule.Schedule, "__init__", with_random_cost))
        stack.enter_context(patch.object(execution.Execution, "outcome", counting))
        stack.enter_context(patch.object(rounds._RoundRead, "fail", failing))
        stack.enter_context(patch.object(execution, "COPY_BYTES", rng.choice([256, 1 << 20, 1 << 20])))
        if rng.random() < 0.2:
            stack.enter_context(patch.object(distributor, "SMALL_ROWS", 20))
        yield


def differences(oracle, seeds, counts):
    """Yield a description of each statement whose rows differ."""
    with low_thresholds(), crescando.open(storages=4, timeout_s=120) as store:

        def in_both(sql, own=""):
            store.sql(sql + own)
            oracle.main.execute(sql)

        for table, (columns, _) in TABLES.items():
            oracle.main.execute(f"DROP TABLE IF EXISTS {table}")
            own = " WITH (placement = reference)" * (table == "kinds")
            in_both(f"CREATE TABLE {table} ({columns}, {_SHARED})", own)
        loaded = None
        for seed in seeds:
            if seed // STATEMENTS_PER_LOAD != loaded:
                loaded = seed // STATEMENTS_PER_LOAD
                for table in TABLES:
                    in_both(f"DELETE FROM {table}")
                    if values := rows(Random(f"{table} {loaded}"), table):
                        in_both(f"INSERT INTO {table} VALUES {', '.join(values)}")
            sql = Statement(seed).sql()
            expected = _comparable(oracle.main.execute(sql).fetchall())
            with random_plans(Random(f"plans {seed}"), counts):
                found = _comparable(store.sql(sql).rows())
            counts.update(["statements", *["with rows"] * bool(expected)])
            if found != expected:
                yield f"seed {seed}: {sql}\n  extra: {found - expected}\n  missing: {expected - found}"


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--statements", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first statement")
    options, counts = parser.parse_args(), Counter()
    with postgres() as oracle:
        for difference in differences(oracle, range(options.seed, options.seed + options.statements), counts):
            counts["different"] += 1
            print(difference, flush=True)
    print(dict(counts))
    sys.exit(bool(counts["different"]))


if __name__ == "__main__":
    main()
