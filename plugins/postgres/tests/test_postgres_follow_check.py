"""``--check``, and the warnings of a follower about replica identities."""

import os
import subprocess
import sys
from contextlib import closing

import psycopg
import pytest
from crescando_postgres.__main__ import main
from crescando_postgres.follow import check
from postgres_pair import TABLES, WAIT_S, rows
from postgres_source import SourceServer

from benchmarks.peers.databases.postgres_server import program_folder
from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

HOSTILE = '"a""; \\q :x\t\'é\nDROP TABLE keyed; --"'
SCHEMA = f"""
    CREATE TABLE keyed (id int PRIMARY KEY, v int, place point);
    CREATE TABLE heir () INHERITS (keyed);
    CREATE TABLE keyless (id int, v int UNIQUE);
    CREATE TABLE whole (id int, v int); ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE TABLE muted (id int PRIMARY KEY); ALTER TABLE muted REPLICA IDENTITY NOTHING;
    CREATE TABLE late (id int PRIMARY KEY DEFERRABLE);
    CREATE TABLE lost (id int PRIMARY KEY); CREATE UNIQUE INDEX gone ON lost (id);
    ALTER TABLE lost REPLICA IDENTITY USING INDEX gone; DROP INDEX gone;
    CREATE TABLE doubled (id int, twice int GENERATED ALWAYS AS (2 * id) STORED);
    ALTER TABLE doubled REPLICA IDENTITY FULL;
    CREATE TABLE events (id int) PARTITION BY LIST (id); ALTER TABLE events REPLICA IDENTITY FULL;
    CREATE TABLE events_1 PARTITION OF events FOR VALUES IN (1);
    CREATE TABLE sales (id int PRIMARY KEY, v int) PARTITION BY LIST (id);
    CREATE TABLE sales_1 (v int, id int NOT NULL);
    ALTER TABLE sales ATTACH PARTITION sales_1 FOR VALUES IN (1);
    CREATE UNLOGGED TABLE scratch (id int); CREATE TABLE hollow ();
    CREATE SCHEMA {HOSTILE}; CREATE TABLE {HOSTILE}.{HOSTILE} ({HOSTILE} int NOT NULL UNIQUE);
    CREATE VIEW staged AS TABLE scratch; CREATE VIEW plain AS TABLE whole;
    CREATE MATERIALIZED VIEW summary AS SELECT count(*) FROM whole;
    CREATE FUNCTION looping() RETURNS int LANGUAGE plpgsql AS 'BEGIN LOOP RETURN 1; END LOOP; END';
"""
VIRTUAL = "CREATE TABLE computed (id int, twice int GENERATED ALWAYS AS (2 * id) VIRTUAL)"


def create_schema(source):
    with source.connect() as connection:
        connection.execute(SCHEMA + (VIRTUAL if connection.info.server_version >= 180_000 else ""))


def refusing(source):
    """Return the tables on which the source refuses DELETE."""
    found = set()
    with source.connect() as connection:
        connection.execute("SET search_path = ''")
        query = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND oid >= 16384"
        for (name,) in connection.execute(query).fetchall():
            try:
                connection.execute(f"DELETE FROM ONLY {name}")
            except psycopg.errors.ObjectNotInPrerequisiteState, psycopg.errors.InvalidColumnReference:
                found.add(name)
    return found


def paste(source, script):
    command = [program_folder() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", source.url]
    subprocess.run(command, input=str(script).encode(), check=True)


def test_the_listed_tables_are_those_whose_writes_fail(source):
    create_schema(source)
    predicted = check(source.url).identity_problems.keys()
    source.execute("CREATE PUBLICATION p FOR ALL TABLES")
    assert predicted == refusing(source)
    for members in (
        "keyed WHERE (v > 0), whole WHERE (v > 0), sales (v), events",
        "ONLY keyed (id, v) WHERE (id > 0), whole (id, v), sales WHERE (id > 0), doubled (id)",
        "sales WHERE (v > 0), muted, lost, doubled",
    ):
        options = "WITH (publish_via_partition_root = true)"
        source.execute(f"DROP PUBLICATION p; CREATE PUBLICATION p FOR TABLE {members} {options}")
        report = check(source.url, "p")
        assert report.identity_problems.keys() == refusing(source), members
        assert not report.has_passed
    paste(source, report)
    assert refusing(source) == set()
    assert check(source.url, "p").has_passed


def test_the_proposed_publication_is_safe_and_has_the_predicted_omissions(pair):
    create_schema(pair.source)
    report = check(pair.source.url, "p")
    paste(pair.source, report)
    pair.start()
    pair.check("keyless", "events", "sales", "plain", "summary", "doubled", f"{HOSTILE}.{HOSTILE}")
    predicted = {(each.kind, each.name) for each in report.omissions}
    assert predicted == {(each.kind, each.name) for each in pair.follower.status.omissions}
    assert {kind for kind, _ in predicted} >= {"table", "view", "function", "type"}
    pair.source.execute("""CREATE TABLE later (id int); CREATE TABLE events_2 PARTITION OF events DEFAULT;
        CREATE TABLE sales_2 PARTITION OF sales DEFAULT; INSERT INTO sales VALUES (2, 2)""")
    pair.follower.wait(WAIT_S)
    assert rows(pair.server.url, "TABLE sales") == rows(pair.source.url, "TABLE sales")
    assert refusing(pair.source) == set()


def test_the_command_needs_only_the_source_and_writes_nothing(source, tmp_path):
    source.execute(f"{TABLES}; CREATE TABLE keyless (id int)")
    state = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text, count(*) FROM pg_replication_slots"
    before = source.execute(state)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CRESCANDO_")}
    environment |= dict.fromkeys(("HOME", "XDG_CACHE_HOME", "TMPDIR"), str(tmp_path))
    command = [sys.executable, "-m", "crescando_postgres", "--follow", source.url, "--check"]
    result = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True
    )
    assert "public.keyless: it has no primary key" in result.stdout
    assert (source.execute(state), list(tmp_path.iterdir()), result.stderr) == (before, [], "")


def test_the_options_are_checked(capsys):
    assert main(["--check"]) == 1
    assert "--check needs --follow" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        main([])
    assert "required: --db" in capsys.readouterr().err


@full_only
def test_all_unmet_prerequisites_are_listed():
    with (
        closing(SourceServer(wal_level="replica", max_replication_slots="1")) as server,
        server.database() as source,
    ):
        source.execute(f"{TABLES}; CREATE ROLE feed LOGIN")
        report = check(source.url.replace("bench", "feed"))
    assert not report.has_passed
    for fix in ("wal_level", "max_replication_slots", "REPLICATION", "GRANT"):
        assert any(fix in each for each in report.prerequisites), fix


def test_a_locked_table_is_reported_without_waiting_for_it(source):
    source.execute(TABLES)
    with source.connect() as connection, connection.transaction():
        connection.execute("LOCK t")
        sizes = check(source.url).table_bytes
    assert sizes["public.t"] is None
    assert sizes["public.u"] > 0


def test_a_follower_warns_once_of_each_table_without_an_identity(pair, caplog):
    pair.start(f"{TABLES}; CREATE TABLE first (id int)")
    pair.check()
    assert pair.follower.status.identity_problems.keys() == {"public.first"}
    pair.change("CREATE TABLE second (id int); ALTER TABLE t REPLICA IDENTITY NOTHING")
    pair.change("ALTER TABLE first REPLICA IDENTITY FULL")
    listed = rows(pair.server.url, "SELECT name FROM crescando_omissions WHERE kind = 'replica identity'")[1]
    assert {name.decode() for [name] in listed} == refusing(pair.source) == {"public.second", "public.t"}
    assert caplog.text.count("no usable replica identity") == 3


# The columns after the key, and the number of rows.
SHAPES = {
    "orders": (
        """i % 5000 AS customer, (i % 9973 / 7.0)::numeric(10, 2) AS price, 'state ' || i % 7 AS state,
        timestamptz '2020-01-01' + i * interval '61.003 s' AS at, md5(i::text) AS note""",
        200_000,
    ),
    "numbers": ("i % 100 AS a, sin(i) AS b, i % 2 = 0 AS c, date '2020-01-01' + i % 999 AS d", 500_000),
    "events": (
        "md5(i::text)::uuid AS token, jsonb_build_object('n', i, 'page', 'p' || i % 50) AS data",
        200_000,
    ),
    "skewed": ("CASE i % 2 WHEN 0 THEN '' ELSE md5(i::text) END AS a, md5((i / 4)::text) AS b", 300_000),
    "compressed": ("repeat(md5(i::text), 300) AS body", 4_000),
    "decimals": ("i / 100.0 AS a, ARRAY[i, i % 9] AS b, i * interval '1 s' AS c", 200_000),
}


@quick_cases("orders")
@pytest.mark.parametrize("shape", SHAPES)
def test_the_estimate_is_near_the_memory_of_a_follower(pair, shape):
    columns, n_rows = SHAPES[shape]
    table = f"CREATE TABLE t AS SELECT i, {columns} FROM generate_series(1, {n_rows}) i"
    pair.start(f"{table}; ALTER TABLE t ADD PRIMARY KEY (i)")
    pair.check()
    estimate = check(pair.source.url, "p").table_bytes["public.t"]

    def used():
        return sum(each.get("memory_bytes", 0) for each in pair.store.cluster.statistics().values())

    # The counter holds the last measurement, which can be from the middle of the copy.
    until(lambda: estimate < 1.6 * used(), lambda: f"{estimate:,} bytes are near {used():,}")
    print(f"{shape}: {estimate:,} bytes estimated, {used():,} used")
    assert estimate > 0.6 * used()
