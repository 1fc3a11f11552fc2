"""random() and gen_random_uuid() draw once per row, call and execution.

The seeds are unpredictable by design. Each assertion fails by chance with a probability below 1e-9.
"""

import uuid

import pyarrow as pa
import pytest

import crescando
from crescando.errors import CrescandoError

N = 200


@pytest.fixture
def store():
    with crescando.open() as store:
        store.sql(
            "CREATE TABLE t (id integer PRIMARY KEY, u uuid DEFAULT gen_random_uuid(), "
            "v uuid DEFAULT gen_random_uuid(), x float8 DEFAULT random())"
        )
        store.sql(f"INSERT INTO t (id) SELECT * FROM generate_series(1, {N})")
        yield store


def drawn(store, statement="SELECT u, v, x FROM t"):
    """Return the values of a result, which must all differ."""
    values = [value for row in store.sql(statement).rows() for value in row]
    assert len(set(values)) == len(values)
    assert all(0 <= x < 1 if isinstance(x, float) else uuid.UUID(str(x)).version == 4 for x in values)
    return set(values)


def test_every_kind_of_insert_draws_the_defaults(store):
    for n in range(4):
        store.sql(f"INSERT INTO t (id) VALUES ({1000 + n})")
        store.sql(f"INSERT INTO t VALUES ({1010 + n}, gen_random_uuid(), DEFAULT, random())")
        store.sql(f"INSERT INTO t (id, u) VALUES ({1020 + n}, gen_random_uuid()), ({1030 + n}, DEFAULT)")
    store.sql("INSERT INTO t SELECT -id, gen_random_uuid(), gen_random_uuid(), random() FROM t WHERE id < 5")
    table = store.table("t")
    table.insert([{"id": 2000}, {"id": 2001}, {"id": 2002, "x": 0.5}])
    table.upsert([{"id": 2003}, {"id": 2004}])
    table.insert(pa.table({"id": range(3000, 3005)}))
    assert len(drawn(store)) == 3 * (N + 30)


def test_each_update_draws_anew(store):
    seen = drawn(store)
    upsert = "INSERT INTO t (id) SELECT id FROM t WHERE true ON CONFLICT (id) DO UPDATE"
    for statement in [
        "UPDATE t SET u = gen_random_uuid(), v = gen_random_uuid(), x = random() WHERE id > 0",
        "UPDATE t SET u = DEFAULT, v = DEFAULT, x = DEFAULT",
        "UPDATE t SET u = DEFAULT, v = DEFAULT, x = random() * s.x FROM t s WHERE s.id = t.id",
        f"{upsert} SET u = excluded.u, v = gen_random_uuid(), x = random()",
    ] * 3:
        store.sql(statement)
        new = drawn(store)
        assert seen.isdisjoint(new)
        seen |= new


def test_a_transaction_commits_what_it_has_read(store):
    with store.begin() as transaction:
        transaction.sql("UPDATE t SET u = DEFAULT, x = random() WHERE random() < 0.5")
        inside = drawn(transaction)
    assert drawn(store) == inside


def test_queries_draw_for_each_row(store):
    store.sql("CREATE VIEW w AS SELECT id, random() AS r, gen_random_uuid() AS u FROM t")
    for query in (
        "SELECT random(), random(), gen_random_uuid(), gen_random_uuid()",
        "SELECT random(), random(), gen_random_uuid(), gen_random_uuid() FROM t a, t b WHERE b.id < 3",
        "SELECT random() FROM t GROUP BY id % 5",
        "SELECT r, u FROM w",
    ):
        assert drawn(store, query).isdisjoint(drawn(store, query))
    shuffled = "SELECT id FROM t ORDER BY random() LIMIT 20"
    assert store.sql(shuffled).rows() != store.sql(shuffled).rows()
    assert 50 < len(store.sql("SELECT id FROM t WHERE random() < 0.5 + 0 * id").rows()) < 150
    assert store.sql("SELECT id FROM w WHERE r <> r OR u <> u").rows() == []
    rows = store.sql("SELECT random() AS r, random() FROM t ORDER BY r").rows()
    assert rows == sorted(rows)
    groups = store.sql("SELECT floor(random() * 3) AS n, count(*) FROM t GROUP BY 1 ORDER BY 1").rows()
    assert [n for n, _ in groups] == [0, 1, 2]


def test_the_subject_of_case_is_drawn_once(store):
    choice = "CASE floor(random() * 2) WHEN 0 THEN 1 WHEN 1 THEN 2 END"
    store.sql(f"UPDATE t SET x = {choice}")
    store.sql(f"CREATE VIEW w AS SELECT {choice} AS x FROM t")
    for query in ("SELECT x FROM t", "SELECT x FROM w", f"SELECT {choice} FROM t"):
        assert set(store.sql(query).rows()) == {(1,), (2,)}


def test_an_added_column_differs_even_in_equal_rows(store):
    store.sql("CREATE TABLE same AS SELECT 1 AS one FROM t")
    store.sql("ALTER TABLE same ADD COLUMN u uuid NOT NULL DEFAULT gen_random_uuid()")
    assert len(drawn(store, "SELECT u FROM same")) == N


def test_a_check_cannot_draw(store):
    with pytest.raises(CrescandoError, match="cannot use a random value"):
        store.sql("ALTER TABLE t ADD CHECK (x < random() + 1)")


def test_the_operations_of_a_batch_draw_separately(store):
    update = store.table("t").prepare_update("id = ?", "x = random()", returning="x")
    assert len({each.result().returned.rows()[0] for each in update.many([(1,)] * 5)}) == 5


@pytest.mark.parametrize(("engine", "key"), [("scan", ""), ("kv", "PRIMARY KEY")])
def test_replicas_agree(engine, key):
    with crescando.open(storages=2, replication=2, engine=engine) as store:
        store.sql(f"CREATE TABLE t (id integer {key}, u uuid, v uuid, x float8)")
        store.table("t").insert([{"id": n} for n in range(N)])
        store.sql("UPDATE t SET u = gen_random_uuid(), v = gen_random_uuid(), x = random()")
        store.sql("DELETE FROM t WHERE random() < 0.5")
        assert 50 < len(drawn(store)) // 3 < 150
        cluster = store.cluster
        copies = [row for each in cluster.replicas("t") for row in cluster.read_replica(*each, "t").rows()]
        assert sorted(copies) == sorted(2 * store.sql("SELECT * FROM t").rows())
