"""Ordinary expressions call no Python function per row or group, on any executor."""

import json
import sys
import threading
from collections import Counter
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import wraps
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.query.execute.analytic import callbacks, database
from tests.compute.compiled import using
from tests.query.execute.test_interpreter import interpreted
from tests.scale import quick_cases, quick_cover
from tests.sql.paths import in_duckdb

FEW, MANY = 300, 1_500

PACKAGES = (
    "crescando.compute",
    "crescando.engine",
    "crescando.catalog.datatypes",
    "crescando.query",
    "crescando.client.data",
)

COLUMNS = "id int PRIMARY KEY, n numeric, p numeric(9,2), f float8, at timestamptz, doc jsonb"

EXPRESSIONS = [
    "n / p, p / 3, id / n, n % 7, n * n - p, -n, abs(n), n / p / n",
    "round(n / p, 2), round(n, id % 3), trunc(n), floor(n), ceil(n), round(f), round(f::numeric, 1)",
    "n > p, n / 3 = p, n > 5, greatest(n, p), nullif(n, 0), coalesce(n, 0)",
    "(n / 7)::float8, n::int, n::numeric(12,1), n::text, p::text, id::text",
    "f / id, sqrt(f), ln(f), power(f, 2)",
    "sqrt(n), n ^ 2",
    "doc ->> 'name', doc #>> '{tags,1}', doc -> 'tags' ->> -1, doc::json -> 'tags'",
    "(doc ->> 'id')::int, (doc ->> 'price')::numeric, (doc ->> 'price')::float8, (doc -> 'id')::int",
    "doc -> 'tags'",
    "doc ? 'id', jsonb_typeof(doc -> 'id'), jsonb_array_length(doc -> 'tags')",
    "at + interval '1 month 2 hours', at::date + id, at - '2020-01-01', age(at, '2020-01-01')",
    "date_trunc('week', at), at AT TIME ZONE 'Europe/Berlin', date_bin('5 min', at, '2020-01-01')",
    "extract(epoch FROM at), extract(dow FROM at), date_part('hour', at), extract(second FROM at)",
    "extract(epoch FROM at - '2020-01-01'), date_part('epoch', at), date_part('day', at - '2020-01-01')",
    "date_part('epoch', at - '2020-01-01')",
    "to_char(at, 'YYYY-MM'), to_timestamp(id), at + id * interval '1 day'",
    "('x' || md5(id::text))::bit(64)::bigint::numeric(65,0) * 18446744073709551616",
    "json_build_object('id', id, 'n', n, 'f', f, 'at', at, 'day', '2020-01-01'::date + id)",
    "jsonb_build_object('name', doc ->> 'name', 'p', p, 'list', jsonb_build_array(id, n, at)), to_jsonb(r)",
    "row_to_json(r), to_json(at - '2020-01-01'), to_json(ARRAY[id, 2]), doc ->> 'tags', (doc::text)::json",
    "at::text::timestamptz, at::text::timestamp, at::text::date, at::time::text, f::float4::text",
    "(ARRAY[n])[1], cardinality(ARRAY[id] || '{1}'), array_to_string(string_to_array(at::text, ':'), '')",
    "age(at, '2020-01-01') > '4 years', justify_interval(at - '2020-01-01'), extract(day FROM age(at))",
    "unnest(ARRAY[n, p]), unnest(ARRAY[id::text])",
]
AGGREGATES = [
    "sum(f), avg(f)",
    "sum(n), avg(n), avg(p), avg(id), sum(n / p), sum(CASE WHEN id % 7 = 0 THEN p ELSE 0 END)",
    "stddev(n), variance(p), stddev_pop(id)",
    "sum(DISTINCT n), avg(DISTINCT n)",
    "sum(p) / sum(sum(p)) OVER (), sum(sum(n)) OVER (ORDER BY id / 3)",
]
COLLECTING = [
    "json_agg(r ORDER BY at), json_agg(n), json_agg(at), jsonb_agg(json_build_object('id', id, 'f', f))",
    "array_to_json(array_agg(r)), to_json((array_agg(ROW(id, ROW(n, doc))))[1])",
    "json_object_agg(id, n), jsonb_object_agg(doc ->> 'name', doc)",
    "array_agg(n ORDER BY f), array_agg(DISTINCT f), array_agg(at - '2020-01-01'), string_agg(id::text, ',')",
    "mode() WITHIN GROUP (ORDER BY n), percentile_cont(0.5) WITHIN GROUP (ORDER BY age(at, '2020-01-01'))",
    "sum(age(at, '2020-01-01')), avg(DISTINCT age(at, '2020-01-01')), max(age(at, '2020-01-01'))",
]


class Calls:
    """Counts the calls of Python and C functions by place, in the threads that have it as their profiler."""

    def __init__(self):
        self.counter = Counter()

    def __call__(self, frame, event, argument):
        if event in ("call", "c_call") and frame.f_globals.get("__name__", "").startswith(PACKAGES):
            self.counter[frame.f_code, frame.f_lasti] += 1

    def profiled(self, function):
        """Wrap a callback, since DuckDB's own threads have no profiler."""

        @wraps(function)
        def wrapper(*args):
            before = sys.getprofile()
            sys.setprofile(self)
            try:
                return function(*args)
            finally:
                sys.setprofile(before)

        return wrapper

    def of(self, function, *args):
        self.counter.clear()
        self.profiled(function)(*args)
        return self.counter.copy()


def rows(n_rows):
    rng, ids = Random(3), range(1, n_rows + 1)
    return {
        "id": list(ids),
        "n": [Decimal(rng.randrange(1, 10**7)).scaleb(-rng.randrange(4)) for _ in ids],
        "p": [Decimal(rng.randrange(1, 10**7)).scaleb(-2) for _ in ids],
        "f": [rng.uniform(1, 100) for _ in ids],
        "at": [datetime(2024, 1, 1, tzinfo=UTC) + timedelta(days=rng.uniform(0, 30)) for _ in ids],
        "doc": [json.dumps({"id": n, "name": f"é{n}", "price": n / 4, "tags": [n, f"t{n}"]}) for n in ids],
    }


@pytest.fixture(scope="module")
def calls_per_row():
    calls = Calls()
    helpers = {name: each._replace(body=calls.profiled(each.body)) for name, each in database.HELPERS.items()}

    def measured(path, query):
        path(store, query.replace("$t", "warm"))
        few, many = (calls.of(path, store, query.replace("$t", name)) for name in ("few", "many"))
        return max((many - few).values(), default=0) / (MANY - FEW)

    callback = calls.profiled(callbacks.evaluate_callback)
    with (
        using("numba"),
        patch.multiple(database, _instances={}, HELPERS=helpers),
        patch.object(callbacks, "evaluate_callback", callback),
    ):
        threading.setprofile(calls)
        try:
            with crescando.open(timeout_s=120) as store:
                for name, n_rows in {"warm": 3, "few": FEW, "many": MANY}.items():
                    store.sql(f"CREATE TABLE {name} ({COLUMNS})")
                    store.table(name).insert(rows(n_rows)).result()
                yield measured
        finally:
            threading.setprofile(None)


def as_planned(store, query):
    return store.sql(query)


@pytest.mark.real_pages
@pytest.mark.parametrize("path", [as_planned, in_duckdb])
class TestCalls:
    @quick_cover
    @pytest.mark.parametrize("outputs", EXPRESSIONS)
    def test_rows(self, calls_per_row, path, outputs):
        assert calls_per_row(path, f"SELECT {outputs} FROM $t r") < 0.25

    @quick_cover
    @pytest.mark.parametrize("outputs", AGGREGATES + COLLECTING)
    def test_groups(self, calls_per_row, path, outputs):
        assert calls_per_row(path, f"SELECT {outputs} FROM $t r GROUP BY id / 3") < 0.25

    def test_a_function_without_a_vectorised_form_is_detected(self, calls_per_row, path):
        assert calls_per_row(path, "SELECT similar_to_escape(id::text) FROM $t") > 0.9


def in_the_interpreter(store, query):
    assert interpreted(store, query)[1], query


@quick_cases(every=2)
@pytest.mark.parametrize("outputs", COLLECTING)
@pytest.mark.real_thresholds
def test_groups_in_the_interpreter(calls_per_row, outputs):
    rows = "(SELECT * FROM $t ORDER BY id LIMIT 9999) r"
    assert calls_per_row(in_the_interpreter, f"SELECT {outputs} FROM {rows} GROUP BY id / 3") < 0.25
