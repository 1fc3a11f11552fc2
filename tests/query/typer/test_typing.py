"""One step types a plan: without generating SQL, and once for all values of the same types."""

from decimal import Decimal
from unittest.mock import patch

import pytest

import crescando
from crescando.errors import CrescandoError
from crescando.expressions.binder.bind import Binder
from crescando.query.bind.binder import QueryBinder
from crescando.query.execute.analytic.compiler import QueryCompiler
from tests.sql.paths import in_storage, with_cut


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (id INT PRIMARY KEY, price DECIMAL(8,2), name TEXT, day DATE)")
        opened.sql("INSERT INTO t VALUES (1, 1.25, 'a', '2020-01-31'), (2, 7.5, 'b', '2021-06-01')")
        yield opened


def counting(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


def test_describing_and_merging_generate_no_sql(store):
    with counting(QueryCompiler, "__init__") as compilers:
        description = store.describe("SELECT rank() OVER (ORDER BY id), day FROM t WHERE name > ?")
        rows = in_storage(store, "SELECT x FROM (SELECT id + 1 AS x FROM t WHERE id = ?) q", (2,)).rows()

    assert [each.type.value for each in description.columns] == ["int64", "date"]
    assert (description.parameters, rows) == ((crescando.DataType.STRING,), [(3,)])
    assert not compilers.called


def test_a_cut_query_is_bound_once_and_interpreted_without_a_program(store):
    query = "SELECT rank() OVER (ORDER BY sum(price)) FROM t GROUP BY ROLLUP (name) ORDER BY 1"
    with counting(QueryBinder, "plan") as bound, counting(QueryCompiler, "program") as compiled:
        assert with_cut(store, query).rows() == [(1,), (2,), (3,)]

    assert (bound.call_count, compiled.call_count) == (1, 0)


def test_a_query_without_fragments_keeps_its_types_and_programs(store):
    query = "SELECT sum(n * ?) FROM generate_series(1, 3) AS s(n)"
    assert store.sql(query, (1,)).rows() == [(6,)]

    with counting(Binder, "projection") as typed, counting(QueryCompiler, "program") as compiled:
        assert [store.sql(query, (n,)).rows()[0][0] for n in (2, 1, 2)] == [12, 6, 12]

    assert (typed.call_count, compiled.call_count) == (0, 1)


NUMBERS = [
    1,
    2,
    1 << 40,
    1 << 70,
    0.5,
    0.125,
    0.0,
    -0.0,
    Decimal("1.5"),
    Decimal("1.50"),
    Decimal("1e20"),
    None,
    True,
]


@pytest.mark.parametrize(
    ("output", "values"),
    [
        ("price * $1", NUMBERS),
        ("coalesce($1, id)", NUMBERS),
        ("price > $1", NUMBERS),
        ("round(price, $1)", [0, 1, 5, -1]),
        ("lag(price, 1, $1) OVER (ORDER BY id) + 1", NUMBERS),
        ("(SELECT max(x + price) FROM (VALUES ($1), ($1)) v(x))", NUMBERS),
        ("day > $1", ["2020-01-01", "2020-06-01", "2020-01-31 12:00", "x"]),
        ("id IN $1", [[1], [2], [], [1.5], [None], list(range(2, 99))]),
    ],
)
def test_earlier_values_do_not_affect_a_result(store, output, values):
    def outcome(session, alias, value):
        try:
            answer = session.sql(f"SELECT {output} AS {alias} FROM t ORDER BY id", (value,))
        except CrescandoError as error:
            return error.sqlstate
        return answer.types, repr(answer.rows())

    with store.subsession(execution="duckdb") as session:
        reused = [outcome(session, "same", each) for each in values]
        fresh = [outcome(session, f"new{n}", each) for n, each in enumerate(values)]

    assert reused == fresh
    assert isinstance(fresh[0], tuple)


def test_a_recursive_step_is_typed_with_the_widened_columns(store):
    step = "SELECT (SELECT n * 2) + 0.25 FROM r WHERE n < 3"
    rows = store.sql(f"WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL {step}) SELECT n FROM r ORDER BY n").rows()

    assert rows == [(1,), (2.25,), (4.75,)]


def test_a_widened_column_of_a_recursion_widens_those_that_read_it(store):
    step = "SELECT a + 0.5, a * 3, b * 1 FROM r WHERE a < 2.5"
    query = f"WITH RECURSIVE r(a, b, c) AS (SELECT 1, 0, 0 UNION ALL {step}) SELECT * FROM r ORDER BY a"

    assert store.sql(query).rows() == [(1, 0, 0), (1.5, 3, 0), (2, 4.5, 3), (2.5, 6, 4.5)]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT name, sum(price) FROM t WHERE day > '2020-01-01' GROUP BY name",
        "SELECT a.name FROM t a JOIN t b ON a.id = b.id + 1 WHERE b.price > 1",
        "SELECT id FROM t JOIN (SELECT name, max(price) m FROM t GROUP BY name) s USING (name) WHERE m > 2",
    ],
)
def test_the_names_of_a_request_are_not_resolved_again(store, query):
    with patch("crescando.expressions.binder.bind.resolve", side_effect=AssertionError):
        assert len(in_storage(store, query)) > 0


def test_a_join_sorts_the_columns_of_a_grouped_subquery_by_value():
    with crescando.open() as store:
        store.sql("CREATE TABLE bids (id int PRIMARY KEY, price numeric)")
        store.sql("INSERT INTO bids VALUES (1, 20.00), (2, 20), (3, 20.0)")
        query = (
            "SELECT b.id FROM bids b JOIN (SELECT id, max(price) AS top FROM bids GROUP BY id) s USING (id) "
            "ORDER BY top, b.id DESC"
        )
        assert in_storage(store, query).rows() == [(3,), (2,), (1,)]
