"""Statements that differ in literals share a translation and a plan, and keep PostgreSQL's results."""
# ruff: noqa: E501

import gc
import re
from collections import Counter
from random import Random

import postgres_cases as cases
import pytest
from test_postgres_dialect import _differences, _is_equal, _outcome, ours, referee  # noqa: F401

import crescando
from crescando.client.execution import dispatcher
from crescando.query.runner import plan_cache
from crescando.sql import recent
from crescando.sql.postgres import statements, translator, variants
from crescando.sql.tree import Node
from tests.scale import quick_cases, scaled

SETUP = """
CREATE TABLE hits (id int PRIMARY KEY, at timestamptz, wall timestamp, day date, tag text, price numeric(8,2),
doc jsonb); INSERT INTO hits SELECT g, timestamptz '2024-03-01Z' + g * interval '7 hours', timestamp
'2024-03-01' + g * interval '6 hours',
    date '2024-02-20' + g / 2, 't' || g % 30, g * 1.25, jsonb_build_object('t' || g % 30, g) FROM
    generate_series(1, 90) g;
INSERT INTO hits (id) VALUES (0)
"""

SHARED = (
    "SELECT count(*) FROM hits WHERE at >= date_trunc('day', timestamptz '2024-04-01Z' - interval '{n} days')",
    "SELECT count(*) FROM hits WHERE at < now() + interval '-{n} months' OR day > date '{day}' - {n}",
    "SELECT count(*) FROM hits WHERE at > to_timestamp('{day} 10', 'YYYY-MM-DD HH24') AND wall::date <= '{day}'",
    "SELECT count(*) FROM hits WHERE at >= (SELECT '{day}'::timestamptz + (-{n} || ' day')::interval)",
    "SELECT floor(price / {n}.5) * {n}.5, count(*) FROM hits GROUP BY floor(price / {n}.5) * {n}.5 ORDER BY floor(price / {n}.5) * {n}.5",
    "SELECT floor(extract(epoch FROM at) / {n}000) * {n}000, max(id) FROM hits GROUP BY 1 ORDER BY 1",
    "SELECT k, count(*) FROM (SELECT CASE WHEN price > {n} THEN 't{n}' ELSE 'low' END k FROM hits) s GROUP BY k ORDER BY k",
    "SELECT id / {n}, count(*) FILTER (WHERE tag = 't{n}') FROM hits GROUP BY 1 HAVING id / {n} > 0 ORDER BY 1",
    "SELECT sum((doc ->> 't{n}')::int), sum(price * 0.{n}) FROM hits",
    "SELECT id FROM hits WHERE id IN ({numbers}) OR tag NOT IN ({tags}) AND day in({days}) ORDER BY id",
    "SELECT count(*) FROM hits a JOIN hits b ON b.id = a.id + 1 WHERE b.tag IN ({tags})",
    "SELECT d, n FROM generate_series('{day}'::timestamp, '2024-04-01', '{n} days') d "
    "LEFT JOIN (SELECT day, count(*) n FROM hits GROUP BY 1) s ON day = d ORDER BY 1",
    "SELECT x, n FROM (VALUES ('t{n}'), ('none')) v (x) LEFT JOIN (SELECT tag, count(*) n FROM hits GROUP BY 1) s ON tag = x ORDER BY 1",
    "SELECT count(*) AS \"top 10\" /* panel 7 */ FROM hits WHERE upper(tag) LIKE upper('T{n}%')",
    "SELECT id FROM hits WHERE tag = ANY ('{{t{n},NULL,t2}}') AND id <> ALL ('{{3,{n}}}'::int[]) ORDER BY id",
)

RELATED = (
    "SELECT id % {} FROM hits WHERE id < 9 ORDER BY id % {}, id",
    "SELECT DISTINCT id % {} FROM hits ORDER BY id % {}",
    "SELECT id / {}, count(*) FROM hits GROUP BY id / {} ORDER BY 1",
    "SELECT id + {} FROM hits WHERE id < 2 GROUP BY ROLLUP (id + {}, id) ORDER BY 1",
    "SELECT generate_series(0, {}), generate_series(0, {})",
    "SELECT round(price / {}, {}), round(price, 2)::text FROM hits WHERE id = 7",
    "SELECT wall - interval '{} months {} days' FROM hits WHERE id = 7",
    "SELECT (price * 1{}.{}5)::text, (price * 1e-{})::text FROM hits WHERE id = 7",
    "SELECT {}, -{}, '{}' || tag FROM hits WHERE id = 7",
    "SELECT id = ANY ('{{{},{}}}'), count(*) FROM hits GROUP BY id = ANY ('{{{},2}}') ORDER BY 1",
    "SELECT (at AT TIME ZONE {}::text)::date, count(*) FROM hits WHERE id < {} GROUP BY 1 ORDER BY 1",
)


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(SETUP)
    return ours, referee


@pytest.fixture
def calls(monkeypatch):
    """The numbers of translations and plans of queries."""
    counts, bound, plan = Counter(), statements.Statement.bound, plan_cache.plan_statement

    def counted_bound(statement, *arguments):
        counts["translations"] += statement.kind == "query"
        return bound(statement, *arguments)

    def counted_plan(*arguments):
        counts["plans"] += 1
        return plan(*arguments)

    monkeypatch.setattr(statements.Statement, "bound", counted_bound)
    monkeypatch.setattr(plan_cache, "plan_statement", counted_plan)
    return counts


def filled(template, n):
    items = range(10, n + 1)
    return template.format(
        n=n,
        day=f"2024-03-{n}",
        numbers=", ".join(map(str, items)),
        tags=",".join(f"'t{each}'" for each in items),
        days=", ".join(f"'2024-03-{each}'" for each in items),
    )


def test_a_position_does_not_keep_an_equal_literal_from_varying(both, calls):
    query = "WITH given AS (SELECT {} AS step) SELECT id % step, count(*) FROM hits, given GROUP BY 1 ORDER BY {}, 1"
    assert not _differences(*both, [(query.format(2, 2),)])
    calls.clear()
    ours_rows, expected = (each.execute(query.format(7, 2)).fetchall() for each in both)
    assert _is_equal(ours_rows, expected)
    assert not +calls
    assert not _differences(*both, [(query.format(7, 1),), (query.format(1, 1),)])


@pytest.mark.parametrize("template", SHARED)
def test_other_constants_need_no_translation_or_plan(both, calls, template):
    assert not _differences(*both, [(filled(template, n),) for n in (11, 12, 13)])
    assert calls["translations"]
    assert calls["plans"]
    calls.clear()
    for n in (14, 19, 27):
        ours_rows, expected = (each.execute(filled(template, n)).fetchall() for each in both)
        assert _is_equal(ours_rows, expected)
    assert not +calls


@pytest.mark.parametrize(
    "template",
    [
        "SELECT count(*) FROM hits WHERE id > '{n}'",
        "SELECT count(*), 17095000{n} FROM hits WHERE at > to_timestamp(17095000{n}000 / 1000)",
        "SELECT count(*) FROM hits WHERE id > {n}" + " " * 20_000 + "AND id < 50",
        "WITH given AS (SELECT {n} AS low) SELECT count(*), min(id - low) FROM hits, given WHERE id > low",
    ],
    ids=["a quoted integer", "times since 1970", "a long query", "a named integer"],
)
def test_the_first_refresh_needs_no_translation_or_plan(both, calls, template):
    assert not _differences(*both, [(filled(template, 11),)])
    calls.clear()
    ours_rows, expected = (each.execute(filled(template, 27)).fetchall() for each in both)

    assert _is_equal(ours_rows, expected)
    assert not +calls


@pytest.mark.parametrize("template", SHARED)
def test_a_shared_plan_takes_the_path_of_the_statement_as_written(both, monkeypatch, template):
    plans, plan = [], plan_cache.plan_statement

    def recorded(*arguments):
        plans.append(plan(*arguments))
        return plans[-1]

    monkeypatch.setattr(plan_cache, "plan_statement", recorded)
    both[0].execute(f"EXPLAIN {filled(template, 11)} OFFSET 0")
    for n in (11, 12, 13):
        both[0].execute(filled(template, n) + " OFFSET 0")
    assert type(plans[-1]) is type(plans[0])
    assert plans[-1].keys


def test_the_first_query_of_a_shape_plans_for_other_conditions(both, calls):
    query = "SELECT tag, rank() OVER (ORDER BY sum(price)) FROM hits WHERE at > '{day}' AND id > {n} GROUP BY 1 ORDER BY 1"
    for n in (11, 17, 11):
        ours_rows, expected = (each.execute(filled(query, n)).fetchall() for each in both)
        assert ours_rows == expected
    assert calls == {"translations": 1, "plans": 1}


@pytest.mark.parametrize("scale", ["2", "id % 3"])
@pytest.mark.parametrize("order", ["", "DESC", "NULLS FIRST"])
def test_equal_numerics_tie_in_the_order_of_groups(both, scale, order):
    query = f"SELECT max(round(floor(price / 20) - 2, {scale})) + 0, id FROM hits GROUP BY id ORDER BY 1 {order}, id DESC"
    ours_rows, expected = (each.execute(query).fetchall() for each in both)
    assert ours_rows == expected


def related(template):
    """Return statements whose literals first vary together, and then apart."""
    rng = Random(template)
    rows = [[n] * 3 for n in (3, 4, 5)] + [rng.choices((0, 3, 4, 5), k=3) for _ in range(scaled(8, 60))]
    return [(template.format(*each),) for each in rows]


@pytest.mark.parametrize("template", RELATED)
def test_literals_that_were_equal_can_differ(both, template):
    assert not _differences(*both, related(template))


def test_the_comparison_notices_literals_that_wrongly_share_a_parameter(both, monkeypatch):
    lift = variants.Lifted._lift

    def without_ties(variant, *arguments):
        lift(variant, *arguments)
        variant._ties.clear()

    monkeypatch.setattr(variants.Lifted, "_lift", without_ties)
    assert _differences(*both, related(RELATED[0] + " DESC"))


def test_shared_and_unshared_translations_agree(both):
    def varied(text, step):
        def changed(found):
            if found[0].isdigit():
                return str(int(found[0]) + step)
            return re.sub(r"\d(?=\D*$)|(?<=')[a-z](?=[a-z%]?')", str(step), found[0], count=1)

        return re.sub(r"'[^']*'|(?<!BY )\b\d+\b", changed, text)

    differences = []
    for text in cases.EQUAL[:: scaled(12, 1)]:
        for step in (1, 2):
            _outcome(both[0], varied(text, step))
        for statement in (varied(text, 3), text):
            alone = statement.replace(" ", f" /* {'own' if statement is text else 'varied'} */ ", 1)
            shared, unshared = _outcome(both[0], statement), _outcome(both[0], alone)
            if not _is_equal(shared, unshared):
                differences.append(f"{statement}: {shared} instead of {unshared}")
    assert not differences, "\n".join(differences)


def test_a_relative_time_is_read_at_each_execution(both, server):
    cache, schemas = translator.PostgresTranslator(), server.store.schemas()
    cache.translate("SELECT id FROM hits WHERE at > '2024-01-01'", schemas)
    assert cache.translate("SELECT id FROM hits WHERE at > 'Now'", schemas).derived


def test_new_shapes_do_not_evict_those_in_use(both, server, calls, monkeypatch):
    monkeypatch.setattr(translator, "CACHED_MAX", 20)
    cache, schemas = translator.PostgresTranslator(), server.store.schemas()
    for n in range(100):
        cache.translate(f"SELECT id AS hot{n % 8} FROM hits WHERE id = {n}", schemas)
        cache.translate(f"SELECT id AS new{n} FROM hits WHERE id = 1", schemas)
    assert calls["translations"] == 108
    cache.translate("SELECT id AS new0 FROM hits WHERE id = 1", schemas)
    assert calls["translations"] == 109


def test_new_plans_do_not_evict_those_in_use(calls, monkeypatch):
    monkeypatch.setattr(dispatcher, "STATEMENTS_MAX", 10)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY)")
        calls.clear()
        for n in range(30):
            store.sql(f"SELECT id FROM t WHERE id > {n}")
            store.sql(f"SELECT id AS new{n} FROM t")
    assert calls["plans"] == 30 + 1


def test_statements_that_never_recur_are_freed_without_a_collection(monkeypatch):
    def nodes_after(numbers):
        for n in numbers:
            store.sql_nowait(f"SELECT count(*) AS n{n} FROM t WHERE id > 1").result()
            store.sql(f"SELECT a.id AS n{n} FROM t a JOIN t b USING (id) WHERE b.id > 1 GROUP BY 1")
            store.sql(f"SELECT rank() OVER (ORDER BY count(*)) AS n{n} FROM t WHERE id > 1 GROUP BY id")
            store.sql(f"INSERT INTO t VALUES (1) ON CONFLICT (id) DO NOTHING RETURNING id AS n{n}")
            store.sql(f"DELETE FROM t WHERE id > 1 RETURNING id AS n{n}")
        return sum(type(each) is Node for each in gc.get_objects())

    monkeypatch.setattr(recent, "UNUSED_MAX", 6)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY)")
        gc.disable()
        try:
            assert nodes_after(range(5)) >= nodes_after(range(5, 15))
        finally:
            gc.enable()


def test_array_literals_of_other_lengths_and_with_nulls_have_their_own_results(both):
    arrays = (
        "{1,2}",
        "{3,3}",
        "{4}",
        "{5,NULL}",
        "{NULL,6}",
        "{NULL}",
        "{}",
        "{7,8,9}",
        "[0:1]={2,5}",
        "{1,x}",
    )
    tests = (
        "id = ANY ('{}')",
        "id <> ALL ('{}'::int[])",
        "price < ALL ('{}')",
        "substr(tag, 2) LIKE ANY ('{}')",
    )
    queries = [(f"SELECT sum(id) FROM hits WHERE {x.format(y)}",) for x in tests for y in arrays]

    assert not _differences(*both, queries)


def test_a_working_set_can_exceed_the_entries_on_probation(calls, monkeypatch):
    monkeypatch.setattr(recent, "UNUSED_MAX", 3)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY)")
        for turn in range(4):
            calls.clear()
            for n in range(12):
                store.sql(f"SELECT id AS c{n} FROM t WHERE id > {turn}")
    assert not +calls


MOMENTS = ("2024-03-10", "2024-11-03", "2018-11-04", "2018-02-18", "2011-12-31", "1970-01-01", "1968-04-01")


@quick_cases(every=2)
@pytest.mark.parametrize("zone", ["UTC", "America/Havana", "America/Sao_Paulo", "Pacific/Apia"])
def test_comparisons_of_truncated_times_select_the_same_rows(both, zone):
    rng, days = Random(zone), ", ".join(f"(timestamptz '{each}Z')" for each in MOMENTS)

    def comparison():
        column = rng.choice(("at", "wall", "day", "(at AT TIME ZONE 'America/New_York')"))
        unit = rng.choice(("year", "quarter", "month", "week", "day", "day", "hour", "second"))
        left = rng.choice(("{}", "{}::date", "date_trunc('{1}', {0})", "date_trunc('{1}', {0})::date"))
        kind, hour = rng.choice(("date", "timestamp", "timestamptz")), rng.choice((0, 0, 0, 1, 2, 23))
        sides = [left.format(column, unit), f"{kind} '{rng.choice(MOMENTS)} {hour}:00'"]
        if rng.random() < 0.1:
            sides = [f"extract(year FROM {column})", rng.choice(("1970", "2012", "1969.5", "99999"))]
        rng.shuffle(sides)
        return f"count(*) FILTER (WHERE {rng.choice(('=', '<', '<=', '>', '>=', '<>')).join(sides)})"

    for each in both:
        each.execute(
            "CREATE TABLE moments AS SELECT at, at::timestamp AS wall, at::date AS day FROM ("
            f"SELECT d + g * interval '30 min' - e * interval '1 us' AS at FROM (VALUES {days}, (NULL)) v (d), "
            f"generate_series(-80, 80) g, generate_series(0, 1) e) s; SET TIME ZONE '{zone}'"
        )
    try:
        queries = [(f"SELECT {comparison()} FROM moments",) for _ in range(scaled(50, 400))]
        assert not (found := _differences(*both, queries)), "\n".join(found)
    finally:
        for each in both:
            each.execute("DROP TABLE moments; SET TIME ZONE 'UTC'")
