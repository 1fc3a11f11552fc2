"""The subqueries of writes: their types, their errors and their plans."""

from decimal import Decimal

import pytest

import crescando
from crescando import errors
from crescando.query.cut.shared_join import SharedJoin

JOINED = "SELECT sum(n) FROM sales JOIN shops ON shop = shops.id"


@pytest.fixture(scope="module")
def shared():
    with crescando.open() as store:
        store.sql("CREATE TABLE shops (id int PRIMARY KEY, factor double, day text)")
        store.sql("INSERT INTO shops VALUES (1, 1.5, '2024-01-08'), (2, 2, NULL)")
        store.sql("CREATE TABLE sales (shop int, n int)")
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n bigint, price decimal(8, 2), day date)")
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DELETE FROM sales")
    shared.sql("INSERT INTO sales VALUES (1, 10), (2, 20), (3, 40)")
    shared.sql("REPLACE INTO t VALUES (1, 0, 1, '2024-01-01'), (2, NULL, 2, '2024-02-01')")
    return shared


def test_a_result_is_converted_to_the_type_of_its_column(store):
    first = "FROM shops WHERE id = 1"
    result = store.sql(
        f"UPDATE t SET price = price + (SELECT factor {first}), n = (SELECT max(factor) FROM shops) "
        f"WHERE coalesce(day, (SELECT day::date {first})) < (SELECT day::date {first}) RETURNING price, n"
    )
    assert result.rows() == [(Decimal("2.50"), 2)]


def test_a_failed_subquery_prevents_the_whole_write_if_one_row_needs_it(store):
    update = "UPDATE t SET n = coalesce(n + 1, (SELECT n FROM sales))"
    with pytest.raises(errors.ReadFailedError, match="returned 3 rows"):
        store.sql(update)
    assert store.sql("SELECT n FROM t ORDER BY id").rows() == [(0,), (None,)]
    assert store.sql(f"{update} WHERE n >= 0 RETURNING n").rows() == [(1,)]


@pytest.mark.parametrize(
    ("statement", "line"),
    [
        (f"UPDATE t SET n = ({JOINED})", "Shared join"),
        (
            f"DELETE FROM t WHERE n IN (SELECT rank() OVER (ORDER BY n) FROM ({JOINED} GROUP BY n) s (n))",
            "fragment",
        ),
        (
            "UPDATE t SET n = s.n FROM (SELECT shop, sum(n) AS n FROM sales GROUP BY shop) s WHERE shop = id",
            "fragment",
        ),
    ],
)
def test_queries_of_writes_use_shared_joins_and_the_cut(store, statement, line):
    assert any(line in each for (each,) in store.sql(f"EXPLAIN {statement}").rows())


@pytest.mark.real_thresholds
def test_several_joins_read_one_state(store, monkeypatch):
    run, calls = SharedJoin.run, []

    def with_a_write_in_between(*args):
        calls.append(answer := run(*args))
        store.sql("INSERT INTO sales VALUES (1, 100)")
        return answer

    monkeypatch.setattr(SharedJoin, "run", with_a_write_in_between)
    result = store.sql(f"UPDATE t SET n = ({JOINED}) + ({JOINED} WHERE n > 0) WHERE id = 1 RETURNING n")
    assert (result.rows(), len(calls)) == ([(60,)], 2)


def test_a_subquery_takes_its_type_from_a_parameter():
    with crescando.open() as store:
        store.sql("CREATE TABLE tasks (id int PRIMARY KEY, due date)")
        store.sql("INSERT INTO tasks VALUES (1, NULL)")
        store.sql("UPDATE tasks SET due = CASE WHEN id = 1 THEN (SELECT $1::date) END", ["2024-01-02"])

        assert store.sql("SELECT due::text FROM tasks").rows() == [("2024-01-02",)]

        store.sql("CREATE TABLE months AS SELECT NULL::timestamp AS start")
        store.sql("UPDATE months SET start = date_trunc('month', (SELECT $1::timestamp))", ["2024-01-02"])

        assert store.sql("SELECT start::text FROM months").rows() == [("2024-01-01 00:00:00",)]
