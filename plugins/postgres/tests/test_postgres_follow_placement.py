"""A follower places its tables on several storage processes."""

from functools import partial
from random import Random

import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import FollowError, follower, replication, verify
from crescando_postgres.follow.schema import placement
from crescando_postgres.mirror import Mirror
from postgres_nested_queries import followed_differences
from postgres_pair import Pair, rows, warnings_of

import crescando
from crescando.client.execution import placement_advice
from crescando.errors import ConstraintError
from crescando.query.execute.joins.distributed import advice
from tests.scale import full_only, scaled

SCRIPT = """
    CREATE TABLE plans (id int PRIMARY KEY, name text);
    CREATE TABLE events (id int PRIMARY KEY, tenant int NOT NULL, plan int, body text);
    CREATE TABLE visits (tenant int NOT NULL, event int);
    ALTER TABLE events ALTER body SET STORAGE EXTERNAL; ALTER TABLE visits REPLICA IDENTITY FULL;
    INSERT INTO plans SELECT g, 'plan ' || g FROM generate_series(0, 4) g;
    INSERT INTO events SELECT g, g % 17, g % 5, repeat(g::text, CASE WHEN g < 30 THEN 3000 ELSE 1 END)
        FROM generate_series(0, 9999) g;
    INSERT INTO visits SELECT g % 17, g FROM generate_series(0, 9999) g
"""
TABLES = "plans", "events", "visits"


@pytest.fixture
def pair(source, monkeypatch):
    monkeypatch.setattr(replication, "BATCH_S", 0.01)
    monkeypatch.setattr(placement, "SMALL_BYTES", 100_000)
    with crescando.open(storages=3, timeout_s=120) as store, ServerThread(store, "127.0.0.1:0") as server:
        found = Pair(source, server)
        yield found
        found.stop()


def test_large_tables_are_partitioned_and_the_status_shows_it(pair):
    pair.start(SCRIPT)
    pair.check(*TABLES)
    expected = {"plans": "reference", "events": "partitioned by id", "visits": "partitioned at random"}

    assert pair.follower.status.placements == expected
    listed = rows(pair.server.url, "SELECT tablename, placement FROM crescando_placements")[1]
    assert {name.decode(): each.decode() for name, each in listed} == expected


def test_the_reference_tables_fit_into_the_fullest_process():
    sizes = {1: 10 << 20, 2: 200 << 20, 3: 900 << 20}

    assert placement.small_tables(sizes, None) == {1, 2}
    assert placement.small_tables(sizes, 300 << 20) == {1}


@pytest.mark.parametrize("is_nullable", [False, True])
def test_rows_follow_a_partition_key_outside_their_identity(pair, is_nullable):
    pair.start(SCRIPT.replace(" NOT NULL", "") if is_nullable else SCRIPT, partition_by="tenant")
    pair.check("plans")
    rng = Random(is_nullable)
    for _ in range(6):
        changes = [
            rng.choice(
                [
                    "UPDATE events SET tenant = tenant + 1 WHERE id = {0}",
                    "UPDATE events SET plan = 4 - plan WHERE id BETWEEN {0} AND {0} + 3",
                    "UPDATE events SET id = (SELECT min(id) - 1 FROM events), tenant = 3 WHERE id = {0}",
                    "DELETE FROM events WHERE id = {0}",
                    "INSERT INTO events VALUES ({0}, 99, 1, 'new') ON CONFLICT DO NOTHING",
                    "UPDATE visits SET tenant = tenant + 2 WHERE event = {0}",
                    "UPDATE events SET tenant = {1} WHERE id BETWEEN {0} AND {0} + 3",
                    "UPDATE visits SET tenant = {1} WHERE event BETWEEN {0} AND {0} + 3",
                ]
            ).format(rng.randrange(40), rng.choice([4, "NULL" if is_nullable else 5]))
            for _ in range(12)
        ]
        assert pair.change("; ".join(changes), "events", "visits") == 0

    assert pair.follower.status.placements["events"] == "partitioned by tenant"
    assert [each.problem for each in verify(pair.store, pair.source.url, "p")] == [None] * 3
    for query in (
        "SELECT e.id, e.plan, count(*) FROM events e JOIN visits v USING (tenant) "
        "WHERE e.id < 9 GROUP BY e.id",
        "SELECT conkey FROM pg_constraint WHERE conname = 'events_pkey'",
    ):
        assert rows(pair.server.url, query) == rows(pair.source.url, query)

    pair.stop()
    follower.unfollow(pair.store, pair.source.url, "p")
    for query in "SELECT * FROM events", "SELECT conkey FROM pg_constraint WHERE conname = 'events_pkey'":
        assert rows(pair.server.url, query) == rows(pair.source.url, query)
    with pytest.raises(ConstraintError):
        pair.store.sql("INSERT INTO events (id, tenant) VALUES (500, 77)")


@full_only
def test_new_options_and_a_nullable_key_place_a_table_again(pair):
    pair.start(SCRIPT)
    pair.check("plans")
    pair.start(partition_by=["public.events.tenant", "public.plans.id"], reference="public.visits")
    pair.check(*TABLES)
    expected = {"plans": "partitioned by id", "events": "partitioned by tenant", "visits": "reference"}
    assert pair.follower.status.placements == expected

    pair.change(
        "ALTER TABLE events ALTER tenant DROP NOT NULL; UPDATE events SET tenant = NULL WHERE id = 5", *TABLES
    )
    assert pair.follower.status.placements["events"] == "partitioned by tenant"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"partition_by": "tennant"}, "names no published column"),
        ({"reference": "plans"}, "names no published table; write SCHEMA.TABLE"),
    ],
)
def test_bad_advice_is_refused_at_the_first_start(pair, options, message):
    with pytest.raises(FollowError, match=message):
        pair.start(SCRIPT, **options)


def test_a_join_that_copies_a_large_table_has_a_warning(pair, monkeypatch):
    monkeypatch.setattr(advice, "WARNED_ROWS", 5_000)
    pair.start(SCRIPT)
    pair.check("plans")

    (warning,) = warnings_of(pair, "SELECT count(*) FROM visits JOIN events e ON e.id = event")
    assert "the join copies table" in warning
    assert "--reference public.events" in warning
    assert warnings_of(pair, "SELECT count(*) FROM events JOIN plans p ON p.id = plan") == []


def test_references_on_the_source_choose_the_partition_keys(pair):
    pair.start("""
        CREATE TABLE accounts AS SELECT generate_series(1, 200) AS id;
        ALTER TABLE accounts ADD PRIMARY KEY (id);
        CREATE TABLE kinds (id int PRIMARY KEY); INSERT INTO kinds VALUES (1);
        CREATE TABLE orders (id int PRIMARY KEY, account_id int NOT NULL);
        CREATE TABLE items (id int PRIMARY KEY, sale int NOT NULL REFERENCES orders);
        CREATE TABLE clicks (id int PRIMARY KEY, kind_id int NOT NULL, account_id int NOT NULL);
        CREATE INDEX ON orders (account_id, id); CREATE INDEX ON items (sale);
        CREATE INDEX ON clicks (kind_id, id); CREATE INDEX ON clicks (account_id, id);
        INSERT INTO orders SELECT g, g % 200 FROM generate_series(1, 9000) g;
        INSERT INTO items SELECT id, 1 + id / 2 FROM orders;
        INSERT INTO clicks SELECT id, 1, account_id FROM orders;
        ANALYZE""")
    pair.check("items", "clicks")

    assert [pair.follower.status.placements[each] for each in ("orders", "items", "clicks")] == [
        f"partitioned by {each}" for each in ("id", "sale", "account_id")
    ]


def test_tenants_are_found_by_indexes_and_names_alone(pair, monkeypatch):
    monkeypatch.setattr(placement, "REFERENCE_SHARE", 0)
    pair.start("""
        CREATE TABLE "Site" (id int PRIMARY KEY); INSERT INTO "Site" SELECT generate_series(1, 200);
        CREATE TABLE hits (id int PRIMARY KEY, "siteId" int); CREATE INDEX ON hits ("siteId", id);
        CREATE TABLE jobs (id int PRIMARY KEY, hit_id int, tenant_id int);
        CREATE INDEX ON jobs (hit_id); CREATE INDEX ON jobs (tenant_id);
        CREATE TABLE logs (id int PRIMARY KEY, org_id int, account_id int);
        CREATE INDEX ON logs (org_id, id); CREATE INDEX ON logs (account_id, id);
        CREATE TABLE lines (id int PRIMARY KEY, log_id int); CREATE INDEX ON lines (log_id);
        INSERT INTO hits SELECT g, nullif(g % 200, 0) FROM generate_series(1, 9000) g;
        INSERT INTO jobs SELECT id, id, nullif(id % 30, 0) FROM hits;
        INSERT INTO logs SELECT id, 1, CASE WHEN id < 900 THEN id END FROM hits;
        INSERT INTO lines SELECT id, id FROM hits;
        ANALYZE""")
    keys = {"hits": "siteId", "jobs": "tenant_id", "logs": "id", "lines": "log_id"}
    pair.check(*keys)

    assert {x: pair.store.table(x).schema.partition_key for x in keys} == keys


def test_the_server_reports_a_placement_that_sends_queries_everywhere(pair, caplog):
    def advice_after_queries():
        for n in range(placement_advice.WINDOW_READS):
            joined = "JOIN plans p ON p.id = plan" * (n % 2)
            pair.store.sql(f"SELECT count(*) FROM events {joined} WHERE plan = 1 AND tenant = {n % 17}")
        return rows(pair.server.url, "SELECT tablename, fix FROM crescando_placement_advice")[1]

    pair.start(SCRIPT)
    pair.check("plans")
    assert [*map(tuple, advice_after_queries())] == [(b"events", b"--partition-by public.events.tenant")]
    assert "read every partition for one value of 'tenant'" in caplog.text
    pair.start(partition_by="public.events.tenant")
    pair.check("plans")
    assert not advice_after_queries()


@full_only
def test_columns_come_and_go_in_place_also_under_a_large_transaction(pair, monkeypatch):
    monkeypatch.setattr(follower, "Mirror", partial(Mirror, bytes_max=50_000))
    pair.start(SCRIPT, partition_by="tenant")
    pair.check("plans")
    for change in "DROP plan", "DROP body", "ADD note text DEFAULT 'n'":
        script = f"ALTER TABLE events {change}; UPDATE events SET tenant = tenant + 1 WHERE id < 2000"
        assert pair.change(script, "events") == 0
    assert pair.change("ALTER TABLE events DROP tenant", "events") == 10_000


def test_a_new_partition_is_placed_like_its_siblings(pair):
    pair.start("""CREATE TABLE sales (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF sales FOR VALUES FROM (0) TO (10000);
        INSERT INTO sales SELECT generate_series(0, 9999)""")
    pair.check("low")
    pair.change("CREATE TABLE high PARTITION OF sales DEFAULT", "high")
    assert pair.follower.status.placements == dict.fromkeys(["sales", "low", "high"], "partitioned by id")


def test_generated_joins_agree_with_the_source_while_null_keys_change_and_ranges_move(source):
    assert not list(followed_differences(source, range(scaled(15, 400)), 4, has_moves=True))
