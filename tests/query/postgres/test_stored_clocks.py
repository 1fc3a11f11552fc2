"""The zone and the clock of views and defaults in an embedded store."""

import datetime as dt

import pytest

import crescando
from crescando.errors import PostgresError
from tests.stored_sql import stored_view

FIRST, SECOND = dt.date(2024, 1, 1), dt.date(2024, 1, 2)
LATE = "timestamptz '2024-01-01 23:30Z'"


@pytest.fixture(params=[1, 3])
def store(request):
    with crescando.open(storages=request.param, replication=1) as store:
        store.sql("SET TIME ZONE 'Asia/Tokyo'")
        store.sql(
            f"CREATE TABLE sold (id int PRIMARY KEY, at timestamptz DEFAULT {LATE}, d date DEFAULT {LATE})"
        )
        store.sql("CREATE VIEW days AS SELECT id, at::date AS d FROM sold")
        store.sql("INSERT INTO sold (id) VALUES (0)")
        yield store


def values(session, query, *parameters):
    return [row[0] for row in session.sql(query, parameters).rows()]


def test_repeated_statements_follow_the_setting(store):
    for n, (zone, day) in enumerate(
        [("Asia/Tokyo", SECOND), ("UTC", FIRST), ("Europe/Berlin", SECOND)] * 2, 1
    ):
        store.sql(f"SET TIME ZONE '{zone}'")
        store.sql("INSERT INTO sold (id) VALUES ($1)", [n])
        store.sql_many("INSERT INTO sold (id) VALUES ($1)", [[10 * n], [100 * n]])
        assert values(store, "SELECT d FROM sold WHERE id IN ($1, 10 * $1, 100 * $1)", n) == [day] * 3
        assert values(store, "SELECT d FROM days WHERE id = $1", n) == [day]
        assert values(store, f"SELECT d FROM days WHERE id = {n}") == [day]
        assert values(store, "SELECT DISTINCT d FROM days") == [day]


def test_sessions_without_a_zone_use_utc(store):
    store.table("sold").insert([{"id": 1}]).result()
    with store.session("other") as other:
        other.sql("INSERT INTO sold (id) VALUES (2)")
        assert values(other, "SELECT DISTINCT d FROM days") == [FIRST]
    assert values(store, "SELECT d FROM sold ORDER BY id") == [SECOND, FIRST, FIRST]


def test_a_backup_does_not_fix_the_zone(store, tmp_path):
    crescando.backup(store, tmp_path / "backup")
    with crescando.open() as restored:
        crescando.restore(restored, tmp_path / "backup")
        for n, (zone, day) in enumerate([("UTC", FIRST), ("Europe/Berlin", SECOND)], 1):
            restored.sql(f"SET TIME ZONE '{zone}'")
            assert values(restored, "INSERT INTO sold (id) VALUES ($1) RETURNING d", n) == [day]
            assert values(restored, "SELECT DISTINCT d FROM days") == [day]


def test_checks_and_generated_columns_keep_the_zone_of_their_creator(store):
    store.sql(
        f"CREATE TABLE fixed (at timestamptz DEFAULT {LATE} CHECK (at::date = '2024-01-02'), "
        "d date GENERATED ALWAYS AS (at::date) STORED)"
    )
    store.sql("SET TIME ZONE 'UTC'")
    assert values(store, "INSERT INTO fixed DEFAULT VALUES RETURNING d") == [SECOND]


def test_definitions_without_the_marker_keep_their_zone(store):
    stored_view(store, "utc_days", "SELECT CAST(at AS date) AS d FROM sold")
    assert values(store, "SELECT d FROM utc_days") == [FIRST]


def test_the_clock_advances_within_a_transaction(store):
    store.sql("CREATE TABLE audit (id int PRIMARY KEY, at timestamptz DEFAULT clock_timestamp())")
    before = dt.datetime.now(dt.UTC)
    store.table("audit").insert([{"id": 0}]).result()
    store.sql("BEGIN")
    for n in range(1, 5):
        store.sql("INSERT INTO audit (id) VALUES ($1)", [n])
    store.sql("COMMIT")
    for n in range(5, 9):
        store.sql("INSERT INTO audit (id) VALUES ($1)", [n])
    times = [before, *values(store, "SELECT at FROM audit ORDER BY id"), dt.datetime.now(dt.UTC)]
    assert times == sorted(set(times))


def test_an_update_refuses_a_default_with_a_sequence_and_the_clock(store):
    store.sql("CREATE SEQUENCE numbers")
    store.sql("CREATE TABLE tickets (code text DEFAULT nextval('numbers') || ' ' || clock_timestamp())")
    assert values(store, "INSERT INTO tickets DEFAULT VALUES RETURNING code")[0].endswith("+09")
    with pytest.raises(PostgresError, match="write out the expression"):
        store.sql("UPDATE tickets SET code = DEFAULT")


def test_all_replicas_store_one_time():
    with crescando.open(storages=3, replication=3) as store:
        store.sql("CREATE TABLE audit (id int PRIMARY KEY, at timestamptz DEFAULT clock_timestamp())")
        store.sql("INSERT INTO audit (id) VALUES (1), (2)")
        store.sql("UPDATE audit SET at = DEFAULT WHERE id = 1")
        assert not store.cluster.verify().differences
