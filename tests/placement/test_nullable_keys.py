"""A partition key may be NULL, and may lie outside the primary key."""

from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

import crescando
from crescando.errors import ConstraintError, CrescandoError
from tests.scale import quick_cases

CHANGES = [
    "INSERT INTO {t} VALUES ({id}, {tenant}, 1)",
    "INSERT INTO {t} (id, n) VALUES ({id}, 2)",
    "INSERT INTO {t} (id, n) VALUES ({id}, 3), ({other}, 4)",
    "INSERT INTO {t} VALUES ({id}, {tenant}, 5), ({other}, NULL, 6) ON CONFLICT DO NOTHING",
    "INSERT INTO {t} VALUES ({id}, {tenant}, 7) ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant",
    "INSERT INTO {t} VALUES ({id}, {tenant}, 8) ON CONFLICT ON CONSTRAINT {t}_pkey DO UPDATE SET n = 0",
    "INSERT INTO {t} SELECT id + 40, tenant, n FROM {t} WHERE id < {id} / 4",
    "UPDATE {t} SET tenant = {tenant} WHERE id BETWEEN {id} AND {id} + 3 RETURNING *",
    "UPDATE {t} SET tenant = {tenant} WHERE tenant IS NULL AND id % 3 = {id} % 3",
    "UPDATE {t} SET id = {other} WHERE id = {id}",
    "UPDATE {t} SET n = n + 1 WHERE tenant IS NOT DISTINCT FROM {tenant}",
    "UPDATE {t} a SET tenant = b.tenant FROM {t} b WHERE a.id = {id} AND b.id = {other}",
    "DELETE FROM {t} WHERE id IN ({id}, {other}) OR id > 40 RETURNING id",
    "INSERT INTO {t}_notes VALUES ({id})",
    "SELECT id, tenant, count(*) FROM {t} WHERE tenant = {tenant} OR tenant IS NULL GROUP BY id",
    "SELECT * FROM {t} WHERE tenant = {tenant} FOR UPDATE",
    "SELECT count(*), max(c) FROM (SELECT count(*) AS c FROM {t} GROUP BY tenant) s",
]


def outcome(session, statements, table):
    results = []
    try:
        for each in statements:
            result = session.sql(each.replace("{t}", table))
            has_rows = "RETURNING" in each or each.startswith("SELECT")
            results.append(sorted(result.rows(), key=repr) if has_rows else getattr(result, "affected", None))
    except CrescandoError as error:
        if statements[0] == "BEGIN":
            session.sql("ROLLBACK")
        return results, error.sqlstate
    return results, None


@quick_cases(every=3)
@pytest.mark.parametrize("kind", ["int", "text", "float8"])
@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_the_placement_changes_no_result(kind, engine):
    rng = Random(kind + engine)
    with crescando.open(storages=4, engine=engine) as store, store.subsession() as session:
        for table, options in ("plain", ""), ("placed", "WITH (partition_key = tenant)"):
            session.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, tenant {kind}, n int) {options}")
            session.sql(f"CREATE TABLE {table}_notes (id int REFERENCES {table} ON DELETE CASCADE)")
        for _ in range(70):
            statements = [
                each.format(
                    t="{t}",
                    id=rng.randrange(30),
                    other=rng.randrange(30),
                    tenant=rng.choice(["NULL", "NULL", *(f"'{n}'" for n in range(5))]),
                )
                for each in rng.choices(CHANGES, k=rng.choice([1, 1, 3]))
            ]
            if len(statements) > 1:
                statements = ["BEGIN", *statements, "COMMIT"]
            statements += ["SELECT * FROM {t}", "SELECT * FROM {t}_notes"]
            assert outcome(session, statements, "placed") == outcome(session, statements, "plain"), statements
        assert store.table("placed").count("tenant IS NULL") > 0


@pytest.fixture
def store():
    with crescando.open(storages=3) as found:
        found.sql("CREATE TABLE t (id int PRIMARY KEY, tenant int) WITH (partition_key = tenant)")
        yield found


def test_racing_inserts_into_different_partitions_keep_the_key_unique(store):
    def insert(tenant):
        with store.subsession() as session:
            sql = "INSERT INTO t VALUES (?, ?) ON CONFLICT DO NOTHING"
            return sum(session.sql(sql, [each, tenant]).affected for each in range(20))

    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(insert, [None, 1, 2, 3])) == 20
    assert store.sql("SELECT count(*), count(DISTINCT id) FROM t").rows() == [(20, 20)]


def test_loads_observe_the_key(store):
    def load(rows):
        with store.begin_load("t", job=str(rows), columns=list(rows)) as job:
            with store.stage(job.ticket, partition=0, attempt=0) as part:
                part.write(rows)
                receipt = part.finish()
            job.commit([receipt])

    load({"id": [1, 2]})
    load({"id": [3, 4], "tenant": [None, 7]})
    with pytest.raises(ConstraintError, match="t_pkey"):
        load({"id": [1], "tenant": [5]})
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(1, None), (2, None), (3, None), (4, 7)]


def test_the_key_outlasts_changes_of_the_table(store):
    store.sql("INSERT INTO t VALUES (1, NULL), (2, 5)")
    for change in (
        "RENAME id TO k",
        "SET (placement = reference)",
        "SET (partition_key = tenant)",
        "ALTER k TYPE bigint",
        "DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (k)",
        "SET (partition_key = k)",
        "SET (partition_key = tenant)",
    ):
        store.sql(f"ALTER TABLE t {change}")
        assert store.table("t").schema.declared_key == ("k",)
        with pytest.raises(CrescandoError) as raised:
            store.sql("INSERT INTO t VALUES (1, 9)")
        assert raised.value.sqlstate == "23505"
    for change in "ALTER k DROP NOT NULL", "ADD PRIMARY KEY (tenant)", "ALTER k TYPE int USING 1":
        with pytest.raises(CrescandoError):
            store.sql(f"ALTER TABLE t {change}")
    assert store.sql("SELECT * FROM t ORDER BY k").rows() == [(1, None), (2, 5)]
    store.sql("ALTER TABLE t DROP k")
    assert store.table("t").schema.declared_key == ()


def test_null_keys_stay_together_when_their_range_is_split():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (tenant int NOT NULL, n int) PARTITION BY HASH (tenant)")
        store.sql("ALTER TABLE t ALTER tenant DROP NOT NULL")
        store.sql("INSERT INTO t SELECT nullif(g % 7, 0), g FROM generate_series(1, 700) g")
        for _ in range(3):
            store.cluster.expand(store.cluster.start_storage()).result(60)
            store.sql("INSERT INTO t VALUES (NULL, 0)")
        groups = "SELECT count(*), max(c) FROM (SELECT count(*) AS c FROM t GROUP BY tenant) s"
        assert store.sql(groups).rows() == [(7, 103)]
