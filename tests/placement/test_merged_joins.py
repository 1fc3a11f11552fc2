"""Joins that would gather a partitioned table on one process run where its rows are instead."""

import pytest

import crescando
from crescando.client.execution.placement_advice import WINDOW_READS
from crescando.query.cut.shared_join import SharedJoin
from crescando.query.execute.joins import statistics
from crescando.query.execute.joins.copies import Copies
from tests.placement import shop
from tests.placement.moves import moved


@pytest.fixture(scope="module")
def stores():
    with (
        crescando.open() as whole,
        crescando.open(storages=4) as spread,
    ):
        for store in whole, spread:
            store.sql("CREATE TABLE members (id int PRIMARY KEY, name text) WITH (placement = reference)")
            store.sql("CREATE TABLE events (id int PRIMARY KEY, member int, cost int)")
            store.sql("INSERT INTO members SELECT g, repeat(md5(g::text), 9) FROM generate_series(1, 600) g")
            store.sql(
                "INSERT INTO events SELECT g, nullif(g % 500, 0), g % 7 FROM generate_series(1, 30000) g"
            )
        yield whole, spread


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM members m WHERE NOT EXISTS (SELECT 1 FROM events WHERE member = m.id AND cost > 1)",
        "SELECT count(*) FROM members m WHERE EXISTS (SELECT 1 FROM events WHERE member = m.id)",
        "SELECT id FROM members WHERE id IN (SELECT member FROM events WHERE cost > 1)",
        "SELECT id FROM members WHERE id NOT IN (SELECT member FROM events)",
        "SELECT m.id, count(e.id), sum(cost) FROM members m LEFT JOIN events e ON member = m.id GROUP BY 1",
        "SELECT m.id, cost FROM members m LEFT JOIN events e ON member = m.id WHERE m.id IN (3, 555)",
        "SELECT m.id FROM members m LEFT JOIN events e ON member = m.id WHERE e.id IS NULL",
        "SELECT id, (SELECT sum(cost) FROM events WHERE member = m.id) AS cost FROM members m",
        "SELECT count(*), max(n) FROM (SELECT count(*) AS n FROM events GROUP BY member) s",
        "SELECT max(n) FROM (SELECT count(*) n FROM events JOIN members m ON m.id = member GROUP BY name) s",
    ],
)
def test_only_the_matches_are_merged(stores, query, monkeypatch):
    monkeypatch.setattr(statistics, "CHOICE_S", 600)  # Reading the sizes again would move further rows.
    whole, spread = stores

    assert sorted(spread.sql(query).rows()) == sorted(whole.sql(query).rows())
    assert sorted(spread.sql_nowait(query).result().rows()) == sorted(whole.sql(query).rows())
    assert 0 < moved(spread, query).n_rows <= 4 * 500 + 600


def test_the_advised_statement_sends_queries_to_one_process():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, tenant int, state int)")

        def advice():
            for n in range(WINDOW_READS + 1):
                store.sql("SELECT count(*) FROM t WHERE state = ? AND tenant = ?", [n % 3, n])
            return store.placement_advice()

        assert advice() == []
        store.cluster.expand(store.cluster.start_storage()).result(60)
        (found,) = advice()
        assert found.column == "tenant"
        store.sql(found.fix)
        assert advice() == []


@pytest.mark.parametrize(
    "query",
    [
        "SELECT max(n) FROM (SELECT count(*) AS n FROM events WHERE tenant = {0} GROUP BY member) s",
        "SELECT id FROM kinds k WHERE NOT EXISTS (SELECT 1 FROM events "
        "WHERE tenant = {0} AND id % 50 = k.id)",
        "SELECT count(*) FROM events e JOIN members m ON m.id = member "
        "WHERE e.tenant = {0} AND m.tenant = {1}",
    ],
)
def test_a_join_within_one_tenant_runs_whole_on_its_process(query, monkeypatch):
    with crescando.open() as whole, crescando.open(storages=4) as spread:
        for store in whole, spread:
            store.sql("CREATE TABLE kinds (id int PRIMARY KEY) WITH (placement = reference)")
            store.sql("INSERT INTO kinds SELECT g FROM generate_series(0, 49) g")
            for table, other in ("events", "member"), ("members", "age"):
                store.sql(
                    f"CREATE TABLE {table} (id int, tenant int, {other} int) PARTITION BY HASH (tenant)"
                )
                store.sql(f"INSERT INTO {table} SELECT g, g % 10, g % 37 FROM generate_series(1, 900) g")
        shop.await_sharing(spread)

        def compare(*tenants):
            sql = query.format(*tenants)
            assert sorted(spread.sql(sql).rows()) == sorted(whole.sql(sql).rows())

        for other in [*range(10), "NULL"]:
            compare(other, 3)
        monkeypatch.delattr(Copies, "current")
        monkeypatch.setattr(SharedJoin, "_run_cut", None)
        for tenant in range(10):
            compare(tenant, tenant)
