"""A joined write conflicts only with writes to the rows that it joins."""

import pytest

import crescando
from crescando.client.transactions.write_paths import LARGE_ROWS
from crescando.errors import ConflictError

N_ROWS = 6 * LARGE_ROWS
N_JOINED = LARGE_ROWS - 1

UPDATE = "UPDATE item SET n = n + 1 FROM numbers WHERE id = k AND k BETWEEN {low} AND {high}"
MERGE = (
    "MERGE INTO item USING (SELECT k FROM numbers WHERE k BETWEEN {low} AND {high}) AS s ON id = k "
    "WHEN MATCHED THEN UPDATE SET n = n + 1"
)

pytestmark = pytest.mark.real_thresholds


@pytest.fixture
def store():
    with crescando.open(atomic_statements=True) as store:
        store.sql("CREATE TABLE item (id BIGINT PRIMARY KEY, n BIGINT)")
        store.sql("CREATE TABLE numbers (k BIGINT PRIMARY KEY)")
        store.table("item").insert({"id": list(range(N_ROWS)), "n": [0] * N_ROWS}).result()
        store.table("numbers").insert({"k": list(range(2 * N_ROWS))}).result()
        yield store


@pytest.mark.parametrize("statement", [UPDATE, MERGE], ids=["update", "merge"])
def test_after_a_large_write_that_the_snapshot_does_not_see(store, statement):
    with store.begin(isolation="repeatable read") as transaction:
        transaction.sql("UPDATE item SET n = 1 WHERE id = 0")
        store.sql(UPDATE.format(low=4 * LARGE_ROWS, high=N_ROWS))
        transaction.sql(statement.format(low=1, high=N_JOINED))
    assert store.sql("SELECT sum(n) FROM item").rows() == [(1 + 2 * LARGE_ROWS + N_JOINED,)]


@pytest.mark.parametrize("other", ["INSERT INTO stock VALUES (100, 0)", "DELETE FROM stock WHERE id = 2"])
@pytest.mark.parametrize("definition", ["PRIMARY KEY", ""])
def test_a_merge_depends_only_on_the_keys_of_its_source(definition, other):
    merge = (
        "MERGE INTO stock s USING arrivals a ON s.id = a.id "
        "WHEN MATCHED THEN UPDATE SET n = s.n + a.n WHEN NOT MATCHED THEN INSERT VALUES (a.id, a.n)"
    )
    with crescando.open() as store:
        store.sql(f"CREATE TABLE stock (id INT {definition}, n INT)")
        store.sql("INSERT INTO stock VALUES (1, 0), (2, 0)")
        store.sql("CREATE TABLE arrivals AS SELECT id, 5 AS n FROM (VALUES (1), (3)) v (id)")
        with store.begin(isolation="repeatable read") as transaction:
            transaction.sql(merge)
            store.sql(other)
        assert store.sql("SELECT id, n FROM stock WHERE n > 0 ORDER BY id").rows() == [(1, 5), (3, 5)]
        store.sql("DELETE FROM stock WHERE id = 3")
        transaction = store.begin(isolation="repeatable read")
        transaction.sql(merge)
        store.sql("INSERT INTO stock VALUES (3, 0)")
        with pytest.raises(ConflictError):
            transaction.commit()


def test_the_largest_buffered_update_reads_only_its_keys(store):
    store.sql(f"DELETE FROM numbers WHERE k >= {N_JOINED}")
    with store.begin(isolation="repeatable read") as transaction:
        transaction.sql("UPDATE item SET n = 1 WHERE id = 0")
        transaction.sql("UPDATE item SET n = n + 1 FROM numbers WHERE id = k")
        store.sql(f"UPDATE item SET n = 1 WHERE id = {N_ROWS - 1}")
    assert store.sql("SELECT sum(n) FROM item").rows() == [(N_JOINED + 2,)]
