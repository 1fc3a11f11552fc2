"""Instructions and memos give the evaluator's results, on generated keys, aggregates and conditions."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.engine.scan import executors
from crescando.engine.scan.programs import arithmetic, grains, lookups, operands, totals
from crescando.engine.scan.programs.calls import EvaluatorCall
from crescando.engine.scan.programs.program import Program
from crescando.errors import CrescandoError
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import in_cycles, spy
from tests.scale import quick_cases, scaled

N_ROWS = 3_000

# St. John's changed its offset at one minute past midnight in this week.
START = datetime(2006, 3, 30, tzinfo=UTC)
ZONES = "UTC", "America/New_York", "America/St_Johns", "Asia/Kathmandu", "Australia/Lord_Howe"

COLUMNS = """id int PRIMARY KEY, k int, small smallint, big bigint, price numeric(9,2), free numeric,
    x float8, y real, ok boolean, label text, at timestamptz"""


def _row(rng, number):
    values = [
        rng.randrange(45),
        rng.randrange(-9, 10),
        rng.choice([-(1 << 62), (1 << 62) + 5, 7]) if rng.random() < 0.1 else rng.randrange(1 << 40),
        Decimal(rng.randrange(-2_000, 9_000)).scaleb(-2),
        Decimal(rng.choice(["1", "1.50", "-2.125", "40"])),
        rng.choice([0.1, -0.0, 1e-310, -3.5e200, rng.random()]),
        rng.randrange(-40, 40) / 4,
        rng.random() < 0.3,
        rng.choice(["a", "B", "é", "12"]),
        START + timedelta(minutes=rng.randrange(7 * 1440), microseconds=rng.choice([0, -1, 999])),
    ]
    return number, *(None if rng.random() < 0.05 else each for each in values)


@pytest.fixture(scope="module")
def store():
    rng = Random(0)
    with (
        using("numba"),
        patch.object(executors, "PROGRAM_ROWS_MIN", 0),
        crescando.open() as opened,
    ):
        for table, n_rows in (("f", N_ROWS), ("d", 40)):
            opened.sql(f"CREATE TABLE {table} ({COLUMNS})")
            opened.table(table).insert([_row(rng, n) for n in range(n_rows)]).result()
        yield opened


def _time(rng, t):
    unit, zone = rng.choice(["minute", "hour", "day", "week", "month"]), rng.choice(ZONES)
    at = rng.choice([f"{t}.at", f"({t}.at AT TIME ZONE '{zone}')", f"({t}.at + interval '90 minutes')"])
    step = rng.choice([900, 7_001, 86_400])
    return rng.choice(
        [
            f"date_trunc('{unit}', {at})",
            f"date_trunc('{unit}', {t}.at, '{zone}')",
            f"extract({unit} FROM {at})",
            f"{at}::date",
            f"to_char({at}, '{rng.choice(['YYYY-MM-DD', 'Dy HH24', 'DD OF'])}')",
            f"floor(extract(epoch FROM {at}) / {step}) * {step}",
            f"date_bin('5 hours', {t}.at, '2006-01-01 00:20Z')",
        ]
    )


def _number(rng, names, depth):
    t = rng.choice(names)
    if not depth or rng.random() < 0.25:
        return rng.choice(
            [f"{t}.small", f"{t}.price", f"{t}.k", f"{t}.id", f"{t}.big", f"{t}.free", "3", "0.25"]
        )
    a, b = _number(rng, names, depth - 1), _number(rng, names, depth - 1)
    count = rng.choice(["0", "3", "12", "28", "(-6)", f"{t}.small"])
    return rng.choice(
        [
            f"({a} {rng.choice('+-*')} {b})",
            f"({a} * {rng.choice(['1000000', '-100000000000000', '1.5'])})",
            f"(-{a})::{rng.choice(['smallint', 'bigint', 'numeric', 'numeric(6,3)', 'numeric(25,1)'])}",
            f"coalesce({a}, {b})",
            f"CASE WHEN {_test(rng, names, depth - 1)} THEN {a} {rng.choice(['', f'ELSE {b}'])} END",
            f"floor({a} / {rng.choice(['7', '2.5', '0.003', '-4'])})",
            f"({a} / {rng.choice(['4', b])})",
            f"{rng.choice(['abs', 'floor', 'ceil', 'trunc', 'round'])}({a})",
            f"{rng.choice(['round', 'trunc'])}({t}.price - 0.05, {rng.randint(-1, 3)})",
            f"{rng.choice(['greatest', 'least', 'nullif'])}({a}, {b})",
            f"({t}.{rng.choice(['small', 'k', 'big'])} {rng.choice(['&', '|', '<<', '>>'])} {count})",
        ]
    )


def _test(rng, names, depth):
    t, u = rng.choice(names), rng.choice(names)
    if depth and rng.random() < 0.5:
        a, b = _test(rng, names, depth - 1), _test(rng, names, depth - 1)
        return rng.choice([f"({a} AND {b})", f"({a} OR {b})", f"(NOT {a})", f"(({a}) IS NOT TRUE)"])
    op = rng.choice(["=", "<>", "<", "<=", ">", ">="])
    compared = f"{_number(rng, names, depth)} {op} {_number(rng, names, 0)}"
    others = f"{t}.ok", f"{t}.x IS NULL", f"lower({t}.label) {op} {u}.label", f"{t}.at {op} {u}.at"
    return rng.choice([compared, rng.choice(others)])


def _statement(rng):
    names = rng.choice(["f", "ffd"])
    t = rng.choice(names)
    keys = [_time(rng, t), _number(rng, names, 2), _test(rng, names, 1), f"{t}.label", f"{t}.y"]
    keys = rng.choices(keys, [4, 2, 1, 1, 0.3], k=rng.choice([0, 1, 1, 2]))
    arguments = [_number(rng, names, 2), _number(rng, names, 1), f"{t}.x", f"{t}.y", f"{t}.small::float8"]
    arguments.append(f"CASE WHEN {_test(rng, names, 1)} THEN {t}.{rng.choice('xy')} END")
    aggregates = [
        f"{rng.choice(['sum', 'avg', 'min', 'max', 'count'])}({x})" for x in rng.sample(arguments, 2)
    ]
    sql = f"SELECT {', '.join([*keys, *aggregates])}, count(*) FROM f"
    if "d" in names:
        sql += f" {rng.choice(['LEFT', 'INNER'])} JOIN d ON d.id = f.k WHERE {_test(rng, names, 2)}"
    return f"{sql} GROUP BY {', '.join(str(n + 1) for n in range(len(keys)))}" if keys else sql


def _outcome(store, sql):
    try:
        return Counter(map(repr, store.sql(sql).rows()))
    except CrescandoError as error:
        return error.sqlstate


def _compiled_again():
    return patch.object(Program, "accepts", lambda *_: False)


def _differences(store, seeds):
    for rng in map(Random, seeds):
        sql = _statement(rng)
        store.sql(f"SET TIME ZONE '{rng.choice(ZONES)}'")
        with in_cycles(), patch.object(operands, "NODES_MAX", 0), _compiled_again():
            expected = _outcome(store, sql)
        with patch.object(lookups, "ENTRIES_MAX", rng.choice([1, 1 << 18, 1 << 18])), _compiled_again():
            if _outcome(store, sql) != expected:
                yield sql


def test_generated_statements_agree_with_the_evaluator(store, kernel_set):
    first = 0 if kernel_set == "numpy" else 10_000
    assert not list(_differences(store, range(first, first + scaled(80, 3_000))))


@quick_cases(every=2)
@pytest.mark.parametrize(
    ("owner", "name", "planted"),
    [
        (grains.Grains, "_in_zone", lambda _, grain, *__: grain),
        (
            arithmetic,
            "fitted",
            lambda x, kind, fitted=arithmetic.fitted: fitted(x and x._replace(low=0, high=0), kind),
        ),
        (arithmetic, "rounded", lambda _, *rest, rounded=arithmetic.rounded: rounded("floor", *rest)),
        (totals, "KEY_MAX", 0),
    ],
)
def test_a_planted_bug_is_found(store, monkeypatch, owner, name, planted):
    monkeypatch.setattr(owner, name, planted)

    assert next(_differences(store, range(400)), None)


def test_a_dashboard_query_evaluates_no_expression_on_its_rows(store):
    sql = """
        SELECT floor(extract(epoch FROM f.at) / 86400) * 86400, upper(d.label), sum(f.price * (1 - d.small)),
            avg(f.y), count(*) FILTER (WHERE f.ok OR f.price > d.price)
        FROM f LEFT JOIN d ON d.id = f.k GROUP BY 1, 2"""
    with spy(EvaluatorCall, "emit") as general, spy(Program, "run") as run:
        assert len(store.sql(sql)) > 30

    assert run.called
    assert not general.called
