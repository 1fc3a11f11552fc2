"""Distinct values, percentiles and the first rows of groups agree with PostgreSQL."""

import asyncio
from collections import Counter
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.compute.expressions import aggregate
from crescando.engine.scan import executors
from crescando.engine.scan.programs import assembler, compiler, lookups, totals
from crescando.engine.scan.programs import rows as output_rows
from crescando.engine.scan.programs.program import Program
from tests.compute.compiled import using
from tests.scale import quick_cases, scaled
from tests.sql.paths import duckdb_runs

psycopg = pytest.importorskip("psycopg")

COLUMNS = """id int PRIMARY KEY, k int, small smallint, big bigint, price numeric(9,2), free numeric,
    x float8, label text, at timestamptz"""

HASH = "('{}' || md5(d.id::text))::bit(64)::bigint::numeric(65, 0) * 18446744073709551616"


def _row(rng, number):
    values = [
        number // 4,
        rng.randrange(-70, 70),
        rng.choice([-(1 << 63), (1 << 63) - 1, rng.randrange(1 << 40)]),
        Decimal(rng.randrange(-200, 900)).scaleb(-2),
        Decimal(rng.choice(["1", "1.50", "-2.125", "40"]) if number > 1 else "NaN"),
        rng.randrange(-9, 9) / 4,
        rng.choice("abc"),
        datetime(1969, 12, 29, tzinfo=UTC) + timedelta(seconds=150 * number + rng.randrange(9) * 100),
    ]
    return number, *(None if rng.random() < 0.08 else each for each in values)


@pytest.fixture(scope="module", params=[1, 3], ids=["one storage", "three"])
def both(request, source_server):
    rng = Random(0)
    with (
        source_server.database() as database,
        psycopg.connect(database.url, autocommit=True) as oracle,
        crescando.open(storages=request.param) as store,
    ):
        oracle.execute("SET TIME ZONE 'UTC'")
        for table, n_rows in (("f", 3_000), ("d", 700)):
            rows = [_row(rng, n) for n in range(n_rows)]
            store.sql(f"CREATE TABLE {table} ({COLUMNS})")
            store.table(table).insert(rows).result()
            oracle.execute(f"CREATE TABLE {table} ({COLUMNS})")
            with oracle.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        yield store, oracle


def _source(rng):
    """Return the names of some tables, and their clauses with a place for a constant."""
    names, joined = rng.choice(
        [("f", "f"), ("fd", "f JOIN d ON d.id = f.k"), ("fd", "d LEFT JOIN f ON d.id = f.k")]
    )
    return names, f"FROM {joined} WHERE {names[-1]}.id >= <n>"


def _key(rng, names):
    keys = (
        "@.label",
        "@.label",
        "@.small",
        "@.k",
        "@.x",
        "@.id % 7",
        "@.small / 9",
        "@.at::date",
        "extract(year FROM @.at)",
    )
    bins = f"floor(extract(minute FROM @.at) / {rng.choice([15, 25])})", "md5(@.small::text) || '!'"
    unit = rng.choice(["day", "hour", "minute", "quarter"])
    return rng.choice([*keys, *bins, f"date_trunc('{unit}', @.at)"]).replace("@", rng.choice(names))


def _aggregate(rng, names):
    number = rng.choice(["@.small", "@.k", "@.big", "@.price", "@.x", "@.price * @.small"])
    exact = rng.choice(["@.small", "@.big", "@.price", "@.free", "@.id / 4.0"])
    within = f"({rng.choice([0, 0.1, 0.5, 0.95, 1])}) WITHIN GROUP (ORDER BY {{}} {rng.choice(['', 'DESC'])})"
    printed = rng.choice(["upper(@.big::text)", "@.small::text", "upper('n' || md5(@.k::text))"])
    spans = f"f.at - {names[-1]}.at", "age(@.at, '1970-02-01Z')", "interval '-30 days'", "interval '0'"
    span, other_span = rng.choice(spans[:2]), rng.choice(spans)
    calls = [
        f"count(DISTINCT {number})",
        "min(@.label) || max(@.small::text)",
        f"avg(@.id) + sum(@.k) + min({number}) + count(@.x)",
        f"sum(({span} {rng.choice(['<', '>=', '<>'])} {other_span})::int)",
        f"count(DISTINCT {rng.choice(['@.k', '@.label', '@.at::date'])})",
        f"percentile_cont{within.format(number)}",
        f"percentile_disc{within.format(rng.choice(['@.big', '@.price', '@.x', '@.at::date']))}",
        f"{rng.choice(['sum', 'avg'])}(DISTINCT {rng.choice([exact, exact, '@.x'])})",
        f"avg((@.at::date - {names[-1]}.at::date + @.small)::float8)",
        f"sum(({printed} {rng.choice(['', 'I'])}LIKE '{rng.choice(['%1%', '-_%', '%a%', 'N%B'])}')::int)",
    ]
    if "d" in names:
        other = HASH.format(rng.choice(["x", "x", "x1"]))
        calls.append(f"sum(DISTINCT d.price + {HASH.format('x')}) - sum(DISTINCT {other})")
    return (rng.choice(calls) + rng.choice(["", "", " FILTER (WHERE @.small > 20)"])).replace(
        "@", rng.choice(names)
    )


def _grouped(rng):
    names, source = _source(rng)
    keys = [_key(rng, names) for _ in range(rng.randrange(3))]
    outputs = keys + [_aggregate(rng, names) for _ in range(rng.randint(not keys, 2))]
    positions = ", ".join(str(n + 1) for n in range(len(keys)))
    return f"SELECT {', '.join(outputs)} {source} {positions and 'GROUP BY'} {positions}"


def _ranked(rng):
    names, source = _source(rng)
    keys = ", ".join(_key(rng, names) for _ in range(rng.choice([1, 1, 2])))
    first = f"{rng.choice(names)}.{rng.choice(['small', 'big', 'price * 2', 'x', 'at', 'label'])}"
    order = f"{first} {rng.choice(['', 'DESC'])} NULLS {rng.choice(['FIRST', 'LAST'])}"
    total = f"{order}, f.id, {names[-1]}.id"
    call = rng.choice(
        ["row_number() OVER ({} {total})", "rank() OVER ({} {order})", "dense_rank() OVER ({} {order})"]
    )
    call = call.format(
        rng.choice([f"PARTITION BY {keys} ORDER BY"] * 4 + ["ORDER BY"]), total=total, order=order
    )
    other = rng.choice(["f.label"] * 5 + ["count(*) OVER ()"])
    second_use = rng.choice(["0", "(SELECT count(*) FROM r)"])
    ranked = f"(SELECT f.id, {other} o, {call} {rng.choice(['', '- 2'])} n {source})"
    test = rng.choice(
        ["r.n = 1", "r.n <= 3", "4 > r.n", "r.n BETWEEN 2 AND 5", "r.n < <n>", "r.n < 2.5", "r.n > 2"]
    )
    return rng.choice(
        [
            f"SELECT DISTINCT ON ({keys}) f.id, f.price {source} ORDER BY {keys}, {total}",
            f"SELECT * FROM {ranked} r WHERE {test}",
            f"WITH r AS {ranked} SELECT *, {second_use} FROM r WHERE {test}",
            f"SELECT d.id, r.n FROM d LEFT JOIN {ranked} r ON r.id = d.id AND {test}",
            f"SELECT d.id, r.n FROM {ranked} r LEFT JOIN d ON r.id = d.id AND {test}",
        ]
    )


def _shown(rows):
    return Counter(tuple(map(str, row)) for row in rows)


def _differences(both, generate, seeds):
    async def together(statements):
        return await asyncio.gather(*map(store.sql_nowait, statements))

    store, oracle = both
    for seed in seeds:
        sql = generate(rng := Random(seed))
        statements = [
            sql.replace("<n>", str(n)) for n in rng.sample([0, 3, 300, 690, 9_999], rng.choice([1, 3]))
        ]
        with (
            using(rng.choice(["numpy", "numba"])),
            patch.object(compiler, "_MAP_SIZE", rng.choice([-(10**9), 1 << 14])),
            patch.object(lookups, "ENTRIES_MAX", rng.choice([1, 1 << 18])),
            patch.object(totals, "_BITMAP_VALUES_MAX", rng.choice([0, 1 << 24])),
            patch.object(assembler, "_REGION_WORDS", 2),
            patch.object(assembler, "CALLING_TILE_ROWS", 1_024),
            patch.object(aggregate, "_DISTINCT_SUM_ROWS", rng.choice([0, 1 << 20])),
            patch.object(executors, "PROGRAM_ROWS_MIN", rng.choice([0, 0, 1 << 20])),
        ):
            answers = asyncio.run(together(statements))
        for statement, answer in zip(statements, answers, strict=True):
            if _shown(answer.rows()) != _shown(oracle.execute(statement)):
                yield seed, statement


@quick_cases("three")
def test_aggregates_of_many_values_run_in_storage(both):
    with duckdb_runs() as run:
        assert not list(_differences(both, _grouped, range(scaled(70, 2_000))))

    assert not run.called


@quick_cases("three")
def test_a_repeated_number_in_a_distinct_sum_is_found(both, monkeypatch):
    monkeypatch.setattr(aggregate, "repeated_numbers", lambda groups, _: [each[:0] for each in groups])

    assert next(_differences(both, _grouped, range(70)), None)


@pytest.mark.parametrize("value", ["-(id % 2)::float8", "x * 'Infinity'", "id::float8 * 5e304 - 9e307"])
def test_percentiles_of_special_floats(both, value):
    store, oracle = both
    calls = [
        f"percentile_{x}({y}) WITHIN GROUP (ORDER BY {value})" for x in ("cont", "disc") for y in (0.3, 1)
    ]
    sql = f"SELECT {', '.join(calls)} FROM f GROUP BY label"

    assert _shown(store.sql(sql).rows()) == _shown(oracle.execute(sql))


@quick_cases("three")
def test_first_rows_of_partitions(both):
    assert not list(_differences(both, _ranked, range(scaled(40, 2_000))))


@quick_cases("three")
def test_a_misplaced_null_among_the_first_rows_is_found(both, monkeypatch):
    monkeypatch.setattr(output_rows, "KEY_MIN", output_rows.KEY_MAX)
    monkeypatch.setattr(Program, "accepts", lambda *_: False)  # Earlier tests have left correct programs.

    assert next(_differences(both, _ranked, range(100)), None)
