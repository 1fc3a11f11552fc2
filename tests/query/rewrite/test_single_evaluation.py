"""A volatile call has one value per row. Chance failures are rarer than 1e-9."""

import pytest

import crescando

INVARIANTS = [
    "SELECT bool_and(r = s) FROM (SELECT random() AS r, r + 0 AS s FROM t) q",
    "SELECT max(r) < 0.5 FROM (SELECT random() AS r FROM t WHERE r < 0.5) q",
    "SELECT max(r) < 0.5 FROM (SELECT random() AS r FROM t ORDER BY r + 1 LIMIT 40) q",
    "SELECT max(r) < 0.5 FROM (SELECT id + 1 AS j, random() AS r FROM t GROUP BY j HAVING r < 0.5) q",
    "SELECT min(k) >= 500 FROM (SELECT floor(random() * 1000) AS k FROM t "
    "GROUP BY floor(random() * 1000) HAVING floor(random() * 1000) >= 500) q",
    "SELECT sum(random()) <> sum(random()) FROM t",
    "SELECT count(*) BETWEEN 20 AND 140 FROM t WHERE random() BETWEEN (SELECT min(id) * 0.4 FROM t) AND 0.6",
    "WITH c AS NOT MATERIALIZED (SELECT random() AS r) SELECT a.r = b.r FROM c a, c b",
]
N_CALLS = {
    "SELECT id, g, avg(nextval('s')) FROM t WHERE g = 1 GROUP BY id": 100,
    "SELECT g, avg(nextval('s')) FROM t GROUP BY ALL": 400,
    "SELECT avg(nextval('s')) FROM t": 400,
    "SELECT id, g, avg(nextval('s')), (SELECT max(u.id) FROM t u WHERE u.id < t.id) FROM t GROUP BY id": 400,
    "SELECT avg(nextval('s')) FILTER (WHERE id > 390) FROM t WHERE g = 0": 3,
    "SELECT g + 1 AS h, sum(id), avg(nextval('s')) OVER () FROM t GROUP BY h HAVING h > 1 ORDER BY h": 3,
    "SELECT nextval('s') % 2 AS r, count(*) FROM t GROUP BY r HAVING r = 1": 400,
    "SELECT nextval('s') AS r, r + 1 FROM t ORDER BY id LIMIT 2": 2,
    "SELECT (SELECT nextval('s')) AS r, r + 1": 1,
    "SELECT id FROM t WHERE (SELECT nextval('s')) BETWEEN g AND id": 1,
    "DELETE FROM t WHERE (SELECT nextval('s')) IN (-id, -g)": 1,
}


@pytest.fixture(scope="module")
def store():
    with crescando.open() as store:
        store.sql("CREATE SEQUENCE s")
        store.sql("CREATE TABLE t (id int PRIMARY KEY, g int)")
        store.sql("INSERT INTO t SELECT n, n % 4 FROM generate_series(1, 400) n")
        yield store


@pytest.mark.parametrize("statement", INVARIANTS)
def test_all_uses_of_a_call_agree(store, statement):
    assert store.sql(statement).rows() == [(True,)]


@pytest.mark.parametrize("statement", N_CALLS)
def test_a_sequence_advances_once_per_row(store, statement):
    [(before,)] = store.sql("SELECT nextval('s')")
    store.sql(statement)
    assert store.sql("SELECT currval('s')").rows() == [(before + N_CALLS[statement],)]


def test_a_write_reads_the_value_of_a_conditional_call(store):
    store.sql("CREATE TABLE u AS SELECT * FROM t WHERE id < 4")
    write = "UPDATE u SET g = CASE WHEN id > 0 THEN nextval('s') END - currval('s') RETURNING g"
    assert store.sql(write).rows() == [(0,)] * 3


def test_an_aggregate_cannot_read_the_value_of_a_call(store):
    with pytest.raises(crescando.errors.NotSupportedError, match="currval"):
        store.sql("SELECT sum(nextval('s') - currval('s')) FROM t")


def test_an_invariant_fails_without_the_rule(store, monkeypatch):
    monkeypatch.setattr("crescando.query.cut.planner.evaluate_once", lambda _: None)
    assert store.sql(f"{INVARIANTS[0]} LIMIT 1").rows() == [(False,)]
