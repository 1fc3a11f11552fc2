"""Equal rows get their own random values in a write without a join. Chance failures are rarer than 1e-9."""

from contextlib import nullcontext

import pytest

import crescando
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer import repeated_rows
from crescando.spec import ClusterSpec
from tests.scale import quick_cover


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=2, replication=2) as store:
        yield store


def value(session, query):
    return session.sql(query).rows()[0][0]


@pytest.mark.parametrize("options", [None, {}, {"locks": True}], ids=["alone", "optimistic", "locking"])
def test_each_row_draws_for_itself(store, options):
    session = store.subsession()
    session.sql("DROP TABLE IF EXISTS bag")
    session.sql(
        "CREATE TABLE bag (g int, x float8 DEFAULT random(), y float8 GENERATED ALWAYS AS (x * 2) STORED)"
    )
    session.sql("INSERT INTO bag (g, x) SELECT n % 5, 2 FROM generate_series(1, 500) n")
    session.sql("INSERT INTO bag (g, x) SELECT 2, n FROM generate_series(3, 102) n")
    with nullcontext(session) if options is None else session.begin(**options) as writer:
        returned = writer.sql("UPDATE bag SET x = random() WHERE g = 0 RETURNING x + 0").rows()
        writer.sql("UPDATE bag SET x = DEFAULT WHERE g = (SELECT min(g) + 1 FROM bag)")
        n_deleted = writer.sql("DELETE FROM bag WHERE g = 2 AND random() < 0.5").affected
        assert writer.sql_many("UPDATE bag SET x = random() WHERE g = $1", [(3,), (9,)]) == 100
    assert sorted(returned) == session.sql("SELECT x FROM bag WHERE g = 0 ORDER BY x").rows()
    assert value(session, "SELECT count(DISTINCT x) FROM bag WHERE x < 1 AND y = x * 2") == 300
    assert value(session, "SELECT count(*) FROM bag") == 600 - n_deleted
    for rows in ("x = 2", "x > 2"):
        assert 10 < value(session, f"SELECT count(*) FROM bag WHERE g = 2 AND {rows}") < 90
    session.sql("UPDATE bag SET x = random()")
    assert value(session, "SELECT count(DISTINCT x) FROM bag") == 600 - n_deleted


@quick_cover
@pytest.mark.parametrize("engine", ["scan", "kv"])
@pytest.mark.parametrize("limit", [(write_paths, "BUSY_ROWS"), (write_paths, "CHANGED_MAX")])
def test_a_write_that_is_too_large_to_number_is_merged_or_warns(limit, engine, monkeypatch, caplog):
    monkeypatch.setattr(*limit, 500)
    with crescando.open(spec=ClusterSpec(engine=engine)) as store:
        store.sql("CREATE TABLE bag (g int, x float8)")
        store.sql("INSERT INTO bag SELECT greatest(n, 200), 2 FROM generate_series(1, 700) n")
        store.sql("UPDATE bag SET x = 3 WHERE random() < 0.2")
        assert value(store, "SELECT count(DISTINCT x) FROM bag WHERE g = 200") == 2
        assert "share their random values" not in caplog.text

        assert store.sql("UPDATE bag SET x = random()").affected == 700
        assert value(store, "SELECT count(*) FROM bag WHERE x < 1") == 700
        has_warned = "200 rows of table 'bag' share their random values" in caplog.text
        assert has_warned == (engine == "kv")
        assert has_warned or value(store, "SELECT count(DISTINCT x) FROM bag") == 700


@pytest.mark.real_thresholds
def test_the_search_for_equal_rows_is_divided_if_it_is_too_large(monkeypatch):
    with crescando.open() as store:
        store.sql("CREATE TABLE large AS SELECT n / 1.0 AS x FROM generate_series(1, 2000) n")
        store.sql("INSERT INTO large SELECT 0 FROM generate_series(1, 9)")
        refusals = []

        def within_memory(*arguments, original=repeated_rows._hashes):
            if len(hashes := (yield from original(*arguments))) > 600:
                refusals.append(len(hashes))
                raise crescando.errors.QueryMemoryError("out of memory")
            return hashes

        monkeypatch.setattr(repeated_rows, "_hashes", within_memory)
        assert len(set(store.sql("UPDATE large SET x = random() WHERE x < random() RETURNING x").rows())) == 9
        assert refusals[0] == 2009


def filled_bag(store, definition="g int, x float8"):
    """Return a table with five groups of 100 equal rows."""
    store.sql("DROP TABLE IF EXISTS bag")
    store.sql(f"CREATE TABLE bag ({definition})")
    store.sql("INSERT INTO bag (g, x) SELECT n % 5, 2 FROM generate_series(1, 500) n")
    return store.table("bag")


@pytest.mark.parametrize("definition", ["g int, x float8", "g int CHECK (g < 9), x float8, u int UNIQUE"])
@pytest.mark.parametrize(
    "enclosing",
    [
        nullcontext,
        lambda store: store.begin(),
        lambda store: store.begin(locks=True),
        lambda store: store.begin(isolation="repeatable read", locks=True),
        lambda store: store.write_batch(),
    ],
    ids=["alone", "optimistic", "locking", "repeatable", "batch"],
)
def test_each_row_draws_for_itself_in_the_table_api(store, enclosing, definition):
    filled_bag(store, definition)
    with enclosing(store) as writer:
        bag = writer.table("bag")
        bag.insert([{"g": 5, "x": 2.0}] * 100)
        updated = bag.update("g IN (0, 5)", "x = random()", returning=["x"])
        deleted = bag.delete("g = ? AND random() < 0.5", (1,))
        many = bag.prepare_update("g = ?", "x = random()").many([(2,), (9,), (3,)])
    assert [each.result().affected for each in many] == [100, 0, 100]
    drawn = store.sql("SELECT x FROM bag WHERE g IN (0, 5) ORDER BY x").rows()
    assert sorted(updated.result().returned.rows()) == drawn
    assert value(store, "SELECT count(DISTINCT x) FROM bag WHERE x < 1") == 400
    assert 10 < deleted.result().affected < 90
    assert value(store, "SELECT count(*) FROM bag") == 600 - deleted.result().affected


def test_a_pending_write_of_the_table_api_keeps_its_order(store):
    bag = filled_bag(store)
    bag.update(None, "x = random()")
    bag.insert([(7, 2.0)] * 2)
    assert value(store, "SELECT count(DISTINCT x) FROM bag") == 501
    assert bag.count("x = 2") == 2


@pytest.mark.parametrize(
    "enclosing", [nullcontext, lambda store: store.begin()], ids=["alone", "transaction"]
)
def test_the_table_api_refuses_only_a_large_write_with_equal_rows(store, enclosing, monkeypatch):
    monkeypatch.setattr(write_paths, "BUSY_ROWS", 200)
    monkeypatch.setattr(write_paths, "LARGE_ROWS", 50)
    filled_bag(store)
    with enclosing(store) as writer:
        bag = writer.table("bag")
        with pytest.raises(crescando.errors.TransactionTooLargeError, match="'bag' has equal rows"):
            bag.update(None, "x = random()").result()
        for group in range(5):
            bag.update("g = ?", "x = random()", (group,)).result()
        assert bag.update(None, "x = random() + 5").result().affected == 500
    assert value(store, "SELECT count(DISTINCT x) FROM bag WHERE x >= 5") == 500
