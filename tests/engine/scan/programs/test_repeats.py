"""Equal expressions are evaluated once, and those of a joined table once for each of its rows."""

from dataclasses import replace

import pytest

import crescando
from crescando.compute.functions import FUNCTIONS
from tests.compute.compiled import using
from tests.sql.paths import in_duckdb

N_PEOPLE, N_VISITS = 300, 9_000


@pytest.fixture(scope="module")
def store():
    with using("numba"), crescando.open(timeout_s=120) as opened:
        opened.sql("CREATE TABLE people (id int PRIMARY KEY, born date, seen timestamp, wait interval)")
        opened.sql(
            "INSERT INTO people SELECT x, date '1960-01-01' + nullif(x, 7) * 3, "
            "timestamp '1960-01-01' + nullif(x, 9) * interval '3 days 1 second', "
            f"x * interval '500000 years' FROM generate_series(1, {N_PEOPLE}) x"
        )
        opened.sql("CREATE TABLE visits (id int PRIMARY KEY, person int)")
        opened.sql(f"INSERT INTO visits SELECT x, x % {N_PEOPLE + 2} FROM generate_series(1, {N_VISITS}) x")
        yield opened


@pytest.fixture
def n_ages(monkeypatch):
    """The number of rows of each call of ``age``."""
    counts, age = [], FUNCTIONS["age"]

    def counted(*values):
        counts.append(max(len(each.data) for each in values))
        return age.vector(*values)

    monkeypatch.setitem(FUNCTIONS, "age", replace(age, vector=counted))
    return counts


def histogram(comparand, bounds):
    counts = ", ".join(f"count(*) FILTER (WHERE {comparand} {each})" for each in bounds)
    return f"SELECT {counts} FROM visits v LEFT JOIN people p ON p.id = v.person"


BOUNDS = ">= '29 years'", "< '10600 days'", "= '29 years 11 months 28 days'", "<> '28 years'", "> NULL"


@pytest.mark.parametrize("column", ["born", "seen"])
def test_a_histogram_of_a_joined_column(store, n_ages, column):
    query = histogram(f"age(timestamp '1990-01-01', {column})", BOUNDS)
    found = store.sql(query).rows()
    assert 0 < sum(n_ages) < N_VISITS / 2
    assert found == in_duckdb(store, query).rows()


def test_constants_that_were_equal_may_differ_later(store):
    query = histogram("age($1::timestamp, seen)", BOUNDS[:2]).replace("$1", "$2", 1)
    for times in (["1990-01-01"] * 2, ["1990-01-01", "1991-01-01"]):
        assert store.sql(query, times).rows() == in_duckdb(store, query, times).rows()


@pytest.mark.parametrize(
    ("comparand", "bounds"),
    [
        ("-wait", ["< '-1000000 years'", "> '-1 day'"]),
        ("p.id <> 5 AND 1000 / (extract(epoch FROM seen)::int8 + 314323195)", ["> 0", "< 0"]),
    ],
)
def test_a_comparand_may_fail_where_it_is_not_needed(store, comparand, bounds):
    query = histogram(comparand, bounds)
    assert store.sql(query).rows() == in_duckdb(store, query).rows()


def test_the_evaluator_repeats_no_function(store, n_ages):
    arms = " ".join(
        f"WHEN age(timestamp '1990-01-01', seen) {x} THEN 'class {n}'" for n, x in enumerate(BOUNDS)
    )
    store.sql(f"SELECT CASE {arms} END FROM people")
    assert n_ages == [N_PEOPLE]
