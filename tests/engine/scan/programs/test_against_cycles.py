"""Random queries on changing tables of many zones give the same results with and without programs.

The reference is a cycle for one table, and DuckDB for a join.
"""

from collections import Counter
from functools import partial
from itertools import count, filterfalse, islice
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.engine.scan import executors
from crescando.engine.scan.executors import Chooser
from crescando.engine.scan.programs import joins
from crescando.engine.scan.programs.execution import Execution
from crescando.errors import CrescandoError
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import in_cycles, spy
from tests.scale import scaled
from tests.sql.paths import in_duckdb

pytestmark = pytest.mark.differential

N_SHAPES, N_SALES = scaled(50, 3_000), 70_000

TABLES = (
    "CREATE TABLE shops (id text PRIMARY KEY, region text, size int)",
    "CREATE TABLE goods (id int PRIMARY KEY, name text, line int, price numeric(8, 2), maker text)",
    "CREATE TABLE tags (good int, tag text, weight bigint)",
    "CREATE TABLE sales (id bigint PRIMARY KEY, shop text, good int, buyer bigint, sold timestamp, "
    "total numeric(10, 2), fee numeric, rate double precision, units int, paid boolean)",
    "INSERT INTO shops SELECT 's' || x, nullif('r' || x % 5, 'r0'), x % 7 FROM generate_series(0, 39) x",
    "INSERT INTO goods SELECT x, 'item ' || x, nullif(x % 12, 3), x % 900 / 4.0, 's' || x % 50 "
    "FROM generate_series(0, 2999) x",
    "INSERT INTO tags SELECT nullif(x * 7 % 2000, 14), 't' || x % 9, x::bigint * 3000000000000 "
    "FROM generate_series(0, 2999) x",
    "INSERT INTO sales SELECT x, 's' || x * 13 % 44, nullif(x * 7919 % 3100, 5), "
    "x::bigint * 104729 % 5003 * 1000003, timestamp '2024-01-01' + x * interval '7 minutes', "
    "(x % 9000 - 500) / 100.0, (x % 300 / 8.0)::numeric(8, 3), "
    f"nullif(x % 101, 7) / 16.0 - 2, x % 10, x % 3 = 0 FROM generate_series(1, {N_SALES}) x",
)

WRITES = (
    "INSERT INTO sales VALUES ({id}, 'new {n}', {n}, {id}, timestamp '2024-01-01' + {n} * interval '1 day', "
    "{n} * 1000, {n}.5, 1e{n}, {id}, true)",
    "INSERT INTO sales (id, good) VALUES ({id}, {n})",
    "UPDATE sales SET total = total + 1, sold = sold + interval '30 days' WHERE id % 1000 = {n}",
    "DELETE FROM sales WHERE id BETWEEN {n} * 600 AND {n} * 600 + 40",
    "UPDATE goods SET id = {id} WHERE id = {n}",
    "DELETE FROM goods WHERE id = {n} + 100",
    "INSERT INTO goods VALUES ({n} + 100, 'again', 1, 1, 's1') ON CONFLICT DO NOTHING",
    "INSERT INTO shops VALUES ('new {n}', 'r{n}', {n}) ON CONFLICT DO NOTHING",
)

# Each has a predicate, a grouping key and a number for the columns that it adds.
JOINS = (
    ("JOIN goods g ON g.id = s.good", "g.line < {n} % 12", "g.name", "g.price * s.units"),
    ("LEFT JOIN goods g ON g.id = s.good", "(g.line IS NULL OR g.price > {n})", "g.line", "g.price"),
    ("JOIN shops h ON h.id = s.shop", "h.region <> 'r2'", "upper(h.region)", "h.size + s.units"),
    ("LEFT JOIN shops h ON h.id = s.shop AND h.size > 2", "coalesce(h.size, 9) > 3", "h.region", "h.size"),
    ("JOIN tags t ON t.good = s.good", "t.tag IN ('t1', 't{n}')", "t.tag", "t.weight"),
    ("LEFT JOIN tags t ON t.good = s.good", "t.weight IS NOT NULL", "t.tag", "t.good"),
    (
        "JOIN goods g ON g.id = s.good JOIN shops m ON m.id = g.maker",
        "m.size = {n} % 7",
        "m.region",
        "m.size * g.line",
    ),
    (
        "JOIN (SELECT good, count(*) AS n, max(tag) AS tag, sum(weight) AS w FROM tags GROUP BY 1) a "
        "ON a.good = s.good",
        "a.n > 1",
        "a.tag",
        "a.w",
    ),
    (
        "JOIN (SELECT line, sum(price) AS total, sum(nullif(id % 4, line)) AS n FROM goods GROUP BY 1 "
        "HAVING sum(id) > {n} * 3800) b ON b.line = s.units",
        "b.n > 300",
        "b.total",
        "b.n",
    ),
    (
        "LEFT JOIN (SELECT line, avg(price) AS price FROM goods WHERE id < {n} GROUP BY 1) p "
        "ON p.line = s.units",
        "s.total > p.price",
        "p.price",
        "p.line",
    ),
)
PREDICATES = (
    "s.sold >= timestamp '2024-01-01' + {n} * interval '3 days'",
    "s.sold BETWEEN '2024-03-01' AND '2024-04-{day} 10:00'",
    "s.shop = 's{day}'",
    "s.shop LIKE 's{day}%'",
    "upper(s.shop) = 'S{day}'",
    "coalesce(s.shop, 's1{day}') LIKE 's1%'",
    "(s.shop = 's{day}' OR s.good < {n} OR s.total > 80 AND s.units = 3)",
    "(s.id < {n} * 50 OR s.id > 69000 OR s.good = {n})",
    "(s.id <= {n}00 OR s.sold >= '2024-11-{day}')",
    "s.good IN ({n}, 17, 2000, 3050)",
    "s.id < {n} * 700",
    "s.total > {n}.555",
    "s.rate < {day} / 8.0",
    "s.total * s.units > {n}",
    "s.id % {day} = 0",
    "(s.paid OR s.units = {day})",
    "extract(hour FROM s.sold) < {day}",
    "sqrt(s.id) > {n}",
    "EXISTS (SELECT 1 FROM tags x WHERE x.good = s.good AND x.tag = 't2')",
    "NOT EXISTS (SELECT 1 FROM goods x WHERE x.id = s.good)",
    "s.good IN (SELECT id FROM goods WHERE line = {day} % 12)",
)
KEYS = (
    "s.shop",
    "s.units",
    "s.buyer",
    "s.rate",
    "s.paid",
    "s.fee",
    "s.good / {day}",
    "date_trunc('month', s.sold)",
    "s.sold::date",
    "to_char(s.sold, 'YYYY-MM')",
    "s.shop || s.units",
    "CASE WHEN s.total > {n} THEN 'high' ELSE 'low' END",
)
NUMBERS = (
    "s.total",
    "s.fee",
    "s.rate",
    "s.units",
    "s.buyer",
    "s.good",
    "s.total * (1 - s.fee)",
    "s.units * {n} + s.good",
    "s.total / 3",
    "100 / s.units",
    "CASE WHEN s.paid THEN s.total ELSE 0 END",
    "length(s.shop)",
)
AGGREGATES = "count({})", "count(DISTINCT {})", "sum({})", "sum({})", "avg({})", "min({})", "max({})"


def shape(random):
    predicates, keys, numbers, source = list(PREDICATES), list(KEYS), list(NUMBERS), "sales s"
    if random.random() < 0.6:
        join, predicate, key, number = random.choice(JOINS)
        source, predicates = f"{source} {join}", predicates + [predicate] * 8
        keys, numbers = keys + [key] * 8, numbers + [number] * 8
    where = " AND ".join(random.sample(predicates, random.randrange(4))) or "true"
    if random.random() < 0.25:
        first, direction = random.choice(["s.sold", "s.id", *numbers, *keys]), random.choice(("ASC", "DESC"))
        outputs = f"{first}, s.id, {random.choice(keys)}"
        return f"SELECT {outputs} FROM {source} WHERE {where} ORDER BY 1 {direction}, 2, 3 LIMIT {{day}}"
    groups = random.sample(keys, random.randrange(3))
    totals = [random.choice(AGGREGATES).format(each) for each in random.sample(numbers, 2)]
    totals.append(random.choice(("count(*)", "min(s.shop)", "count(DISTINCT s.shop)", "max(s.sold)")))
    clause = " GROUP BY " + ", ".join(str(n + 1) for n in range(len(groups))) if groups else ""
    return f"SELECT {', '.join(groups + totals)} FROM {source} WHERE {where}{clause}"


def outcome(run, query):
    try:
        rows = run(query).rows()
    except CrescandoError as error:
        return type(error)
    if is_join(query) and "avg(" in query:  # DuckDB's mean of floats can differ in the last bit.
        rows = [[f"{x:.13g}" if isinstance(x, float) else x for x in row] for row in rows]
    return Counter(map(repr, rows))


def is_join(query):
    return " JOIN " in query or "(SELECT " in query


def reference(store, query):
    """Return the `outcome` of a query without a program."""
    with in_cycles():
        return outcome(partial(in_duckdb, store) if is_join(query) else store.sql, query)


@pytest.fixture(scope="module")
def store():
    with using("numba"), crescando.open(timeout_s=120) as store:
        for statement in TABLES:
            store.sql(statement)
        yield store


def play(run, run_reference, monkeypatch, seeds):
    """Return the share of the queries that a program has answered. Both functions return an `outcome`."""
    answered, end, n_answered = [], Execution.end, 0
    monkeypatch.setattr(Execution, "end", lambda self: answered.append(self.results) or end(self))
    for seed in seeds:
        random = Random(seed)
        template = shape(random)
        for turn in range(3):
            constants = {"n": random.randrange(1, 100), "day": random.randrange(10, 29)}
            if seed > 10 and random.random() < 0.3:
                run(random.choice(WRITES).format(id=100_000 + 3 * seed + turn, **constants))
            query = template.format(**constants)
            expected = run_reference(query)
            answered.clear()
            assert run(query) == expected, (seed, query)
            n_answered += any(answered)
    return n_answered / (3 * len(seeds))


def test_programs_equal_the_reference(store, monkeypatch):
    assert play(partial(outcome, store.sql), partial(reference, store), monkeypatch, range(N_SHAPES)) > 0.6


def mixed_shapes(n_shapes):
    """Yield queries of one table, with every aggregate on several types among them."""
    for column in "good", "shop", "sold", "fee", "rate", "total":
        yield f"SELECT units, count({column}), count(DISTINCT {column}), max({column}) FROM sales GROUP BY 1"
    yield "SELECT count(DISTINCT units), count(rate), sum(fee), avg(rate) FROM sales"
    queries = (shape(Random(seed)).format(n=seed % 99 + 1, day=10 + seed % 19) for seed in count())
    yield from islice(filterfalse(is_join, queries), n_shapes)


def test_a_transaction_adds_its_own_rows_to_the_result_of_a_program(store):
    with store.session("writer") as session, spy(Execution, "end") as ended:
        session.sql("BEGIN")
        for write in WRITES[:2]:
            session.sql(write.format(id=900_000 + len(write), n=7))
        for query in mixed_shapes(N_SHAPES // 10):
            with in_cycles():
                expected = outcome(session.sql, query)
            assert outcome(session.sql, query) == expected, query
        session.sql("ROLLBACK")
    assert sum(call.args[0].results is not None for call in ended.call_args_list) >= 7


def test_the_results_of_programs_and_cycles_merge(monkeypatch):
    monkeypatch.setattr(executors, "PROGRAM_ROWS_MIN", 0)
    can_be_programs, engines = Chooser.can_be_programs, []

    def only_in_one(engine, *arguments):
        engines.append(engine)
        return engine is engines[0] and can_be_programs(engine, *arguments)

    with using("numba"), crescando.open(storages=2, replication=1) as store, spy(Execution, "end") as ended:
        store.sql(TABLES[3])
        store.sql(TABLES[-1].replace(str(N_SALES), "5000"))
        for query in mixed_shapes(N_SHAPES // 2):
            with in_cycles():
                expected = outcome(store.sql, query)
            with patch.object(Chooser, "can_be_programs", only_in_one):
                assert outcome(store.sql, query) == expected, query
    assert len(set(engines)) == 2
    assert sum(call.args[0].results is not None for call in ended.call_args_list) >= 7


def test_a_planted_bug_is_found(store, monkeypatch):
    monkeypatch.setattr(joins, "_is_found", lambda assembler, numbers: assembler.within(numbers, 1, 1 << 62))

    with pytest.raises(AssertionError):
        play(partial(outcome, store.sql), partial(reference, store), monkeypatch, range(100))
