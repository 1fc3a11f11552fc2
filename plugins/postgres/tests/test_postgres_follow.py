"""A follower's tables equal those of a real PostgreSQL, through changes of rows and definitions."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower, FollowError, replication, unfollow
from crescando_postgres.follow.changes.values import convert
from crescando_postgres.follow.connection.source import position_of
from crescando_postgres.follow.copying import snapshot
from crescando_postgres.mirror import Mirror
from postgres_pair import TABLES, WAIT_S, rows

import crescando
from crescando.spec import ClusterSpec
from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

TOASTED = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 400) n)"


@pytest.fixture
def paused_copy(pair, monkeypatch):
    """Stops the copy of table u after its snapshot, until the second event is set."""
    began, resume, read = threading.Event(), threading.Event(), snapshot._read

    def paused(link, table, *arguments):
        while table.name == "u" and not resume.is_set():
            began.set()
            link.wait(0.01)
        return read(link, table, *arguments)

    monkeypatch.setattr(snapshot, "_read", paused)
    return began, resume


def test_every_replica_identity_is_followed(pair):
    tables = "k", "f", "fk", '"s.1"."I ""x\'"'
    script = 'CREATE SCHEMA "s.1";' + "".join(
        f"CREATE TABLE {each} (a int NOT NULL, b int NOT NULL, c text);"
        f"INSERT INTO {each} VALUES (1, 1, {TOASTED}), (2, 2, E'\\t\\\\é\\n'), (3, 3, NULL);"
        for each in tables
    )
    pair.start(f"""{script} INSERT INTO f TABLE f; ALTER TABLE f REPLICA IDENTITY FULL;
        ALTER TABLE k ADD PRIMARY KEY (a); ALTER TABLE fk ADD PRIMARY KEY (a), REPLICA IDENTITY FULL;
        CREATE UNIQUE INDEX i ON {tables[3]} (b) INCLUDE (a);
        ALTER TABLE {tables[3]} ADD PRIMARY KEY (a), REPLICA IDENTITY USING INDEX i""")
    pair.check(*tables)
    for change in (
        "UPDATE {} SET a = a + 10",
        "UPDATE {} SET b = b + 10",
        "DELETE FROM {0} WHERE ctid = (SELECT max(ctid) FROM {0})",
        "TRUNCATE {0}; INSERT INTO {0} VALUES (5, 5, '')",
    ):
        assert pair.change(";".join(map(change.format, tables)), *tables) == 0


def test_types_are_mapped_or_arrive_as_text(pair, caplog):
    columns = [
        ("s.mood", "ok", "s.mood"),
        ("s.mood[]", "{sad,NULL}", "s.mood[]"),
        ("outer_code", "ab", "character varying(3)"),
        ("code[]", "{a}", "character varying(3)[]"),
        ("char(3)", "a", "character(3)"),
        ("numeric(60,2)", "1e50", "numeric"),
        ("numeric(6,2)", "1.5", "numeric(6,2)"),
        ("timestamptz(2)", "2020-02-03 04:05:06.789+02", "timestamp(2) with time zone"),
        ("interval day", "3", "interval"),
        ("bytea", "\\x00ff", "bytea"),
        ("float8", "NaN", "double precision"),
        ("point", "(1,2)", "text"),
        ("int4range[]", '{"[1,3)"}', "text"),
        ("jsonb", '{"bb":1.50e1,"a":[-0,"\\u0001/"]}', "jsonb"),
        ("float8", "-0", "double precision"),
        ("date", "0001-01-01", "date"),
        ("timestamp", "9999-12-31 23:59:59.999999", "timestamp without time zone"),
        ("bigint", "-9223372036854775808", "bigint"),
    ]
    declared = [f"c{n} {kind} DEFAULT '{value}'" for n, (kind, value, _) in enumerate(columns)]
    pair.start(f"""CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('sad', 'ok'); CREATE DOMAIN code varchar(3);
        CREATE DOMAIN outer_code code; CREATE TABLE t ({", ".join(declared)}); INSERT INTO t DEFAULT VALUES;
        CREATE TABLE u AS SELECT 1 AS id""")
    pair.check("t")
    assert pair.change("INSERT INTO t DEFAULT VALUES", "t") == 0
    assert pair.change(f"ALTER TABLE u ADD {', ADD '.join(declared)}", "u") == 0
    with psycopg.connect(pair.server.url) as connection:
        found = connection.execute(
            "SELECT format_type(atttypid, atttypmod) FROM pg_attribute "
            "WHERE attrelid = 't'::regclass AND attnum > 0 ORDER BY attnum"
        )
        assert found.fetchall() == [each[2:] for each in columns]
    assert caplog.text.count("column public.t.c11 of type point is stored as text") == 1

    pair.source.execute("ALTER TYPE s.mood ADD VALUE 'so''so' BEFORE 'ok'")
    assert pair.change("INSERT INTO t VALUES ('so''so')", "t") == 0
    query = "SELECT c0 FROM t WHERE c0 < 'ok'"
    assert rows(pair.server.url, query) == rows(pair.source.url, query)
    pair.change("ALTER TYPE s.mood RENAME VALUE 'ok' TO 'fine'", "t", "u")


def test_column_lists_row_filters_and_generated_columns(pair, caplog):
    pair.start(
        f"""CREATE TABLE t (id int PRIMARY KEY, v text, secret int);
        INSERT INTO t VALUES (1, {TOASTED}, 1), (2, 'b', 2), (11, 'c', 3);
        CREATE TABLE g (a int, twice int GENERATED ALWAYS AS (2 * a) STORED); INSERT INTO g VALUES (1);
        CREATE TABLE child () INHERITS (g); INSERT INTO child VALUES (7)""",
        "TABLE t (id, v) WHERE (id > 10), g",
    )
    queries = {"t": "SELECT id, v FROM t WHERE id > 10", "ONLY g": "SELECT * FROM ONLY g"}
    pair.check(**queries)
    assert "public.g lacks the rows of its child tables" in caplog.text
    assert pair.change("UPDATE t SET id = 14 - id WHERE id > 1; INSERT INTO g VALUES (2)", **queries) == 0
    pair.change("UPDATE t SET id = 21 WHERE id = 1", **queries)
    pair.change("ALTER PUBLICATION p SET TABLE t, g", "t")
    pair.change("ALTER TABLE g ALTER twice DROP EXPRESSION", "ONLY g")


@quick_cases("True")
@pytest.mark.parametrize("via_root", [True, False])
def test_partitioned_tables(pair, via_root):
    pair.start(
        """CREATE TABLE t (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
        CREATE TABLE a PARTITION OF t FOR VALUES FROM (0) TO (10);
        CREATE TABLE b (v int, id int NOT NULL);
        ALTER TABLE t ATTACH PARTITION b FOR VALUES FROM (10) TO (20);
        CREATE TABLE c (LIKE t); INSERT INTO c VALUES (25, 0);
        INSERT INTO t VALUES (1, 1), (2, 2), (13, 3)""",
        f"TABLE t WITH (publish_via_partition_root = {via_root})",
    )
    tables = "tabc"
    pair.check(*tables[:3])
    assert pair.change("UPDATE t SET id = 11 WHERE id = 1; UPDATE t SET v = -v", *tables[:3]) == 0
    pair.change("ALTER TABLE t ATTACH PARTITION c DEFAULT", *tables)
    pair.change("TRUNCATE a", *tables)
    pair.change("ALTER TABLE t ADD w int DEFAULT 4", *tables)


CHANGES = {
    "UPDATE t SET v = 1; ALTER TABLE t ADD a int DEFAULT 7; INSERT INTO t VALUES (3); "
    "ALTER TABLE t ALTER a SET DEFAULT 8, ADD b text; INSERT INTO t VALUES (4)": False,
    "ALTER TABLE t ADD c timestamptz DEFAULT now()": False,
    "ALTER TABLE t ALTER a SET NOT NULL; CREATE INDEX ON t (a); UPDATE t SET v = 2": False,
    "ALTER TABLE t ADD d float8 DEFAULT random()": True,
    "ALTER TABLE t ADD e int DEFAULT 5; CLUSTER t USING t_pkey": True,
    "ALTER TABLE t DROP e, ADD e int; UPDATE t SET v = 3 WHERE id = 1": True,
    "ALTER TABLE t ALTER v TYPE int USING v * 2": True,
    "ALTER TABLE t ALTER a TYPE text; UPDATE t SET a = 'x' WHERE id = 1": True,
    "ALTER TABLE t ADD f int; UPDATE t SET v = id; ALTER TABLE t DROP f": True,
    "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v); UPDATE t SET id = 0": True,
    "ALTER PUBLICATION p DROP TABLE t; UPDATE t SET id = 1; ALTER PUBLICATION p ADD TABLE t": True,
    "DROP PUBLICATION p; UPDATE t SET id = 2; CREATE PUBLICATION p FOR TABLE t, log": True,
    "DROP TABLE t; ALTER TABLE u RENAME TO t; ALTER PUBLICATION p ADD TABLE t": True,
}


@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_table_is_copied_again_only_if_the_log_cannot_explain_it(pair, is_stopped):
    pair.start(f"{TABLES} CREATE TABLE log (n serial)", "TABLE t, log")
    pair.check("t")
    for change, needs_copy in CHANGES.items():
        script = f"INSERT INTO log DEFAULT VALUES; {change}"
        if is_stopped:
            pair.stop()
            pair.source.execute(script)
            pair.start()
            pair.check("t", "log")
        n_copied = pair.follower.status.copied_rows if is_stopped else pair.change(script, "t", "log")
        assert bool(n_copied) == needs_copy, change


def test_the_stream_continues_while_an_added_table_is_copied(pair, paused_copy):
    began, resume = paused_copy
    pair.start("CREATE TABLE t (n serial); CREATE TABLE u (n serial)", "TABLE t")
    pair.check("t")
    write = "INSERT INTO t DEFAULT VALUES; INSERT INTO u DEFAULT VALUES;"
    pair.source.execute(f"{write} ALTER PUBLICATION p ADD TABLE u; {write}")
    assert began.wait(WAIT_S)
    pair.source.execute(write)
    until(lambda: pair.local("SELECT count(*) FROM t") == [(3,)], "the stream continues")
    assert "u" not in pair.store.schemas()
    # The source must have seen a later acknowledgement, which could wrongly cover the write.
    [(now,)] = pair.source.execute("SELECT now() + '0.3 s'")
    until(
        lambda: pair.source.execute("SELECT 1 FROM pg_stat_replication WHERE reply_time > %s", [now]),
        "it replies",
    )
    resume.set()
    pair.check("t", "u")
    assert pair.change(write, "t", "u") == 0


def test_queries_are_refused_until_a_restarted_first_copy_is_complete(pair, paused_copy):
    began, resume = paused_copy
    pair.start(TABLES)
    assert began.wait(WAIT_S)
    assert rows(pair.server.url, "SELECT state FROM crescando_followers")[1] == [[b"copying"]]
    pair.stop()
    for query in ("SELECT * FROM t", "SELECT * FROM s.t", "COPY t TO STDOUT"):
        with pytest.raises(psycopg.errors.CannotConnectNow):
            rows(pair.server.url, query)
    pair.source.execute("DELETE FROM t WHERE id = 1")
    with pair.store.session("other") as session, ServerThread(session) as other:
        with pytest.raises(psycopg.errors.CannotConnectNow):
            rows(other.url, "TABLE t")
        resume.set()
        pair.start()
        pair.check("t", "u")
        assert rows(other.url, "TABLE t") == rows(pair.source.url, "TABLE t")


def test_the_log_is_released_while_the_tables_are_quiet(pair, monkeypatch):
    monkeypatch.setattr(replication, "QUIET_S", 0.05)
    pair.start(TABLES, "TABLE t")
    pair.check("t")
    pair.source.execute("UPDATE u SET v = 2")
    [(end,)] = pair.source.execute("SELECT pg_current_wal_flush_lsn()")
    query = f"SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{end}'"
    until(lambda: pair.source.execute(query), "the slot advances")
    assert pair.follower.status.position >= position_of(end)
    pair.start()
    pair.check("t")


@pytest.mark.full
def test_a_standby_takes_over_and_unfollow_drops_the_slot(pair):
    pair.start(TABLES)
    pair.check("t")
    with Follower(pair.store, pair.source.url, "p") as second:
        until(lambda: second.status.state == "standby", "it stands by")
        pair.stop()
        pair.follower = second
        assert pair.change("UPDATE t SET v = 0", "t") == 0
        pair.source.execute("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")
        assert pair.change("UPDATE t SET v = 1", "t") == 0
        with pytest.raises(FollowError, match="is active; stop it first"):
            unfollow(pair.store, pair.source.url, "p")
    unfollow(pair.store, pair.source.url, "p")
    assert pair.source.execute("SELECT * FROM pg_replication_slots") == []
    assert pair.store.sql("DELETE FROM t").affected == 2


@quick_cases(every=2)
@pytest.mark.parametrize(
    ("call", "message"),
    [
        ("pg_drop_replication_slot('crescando_p')", "no longer exists"),
        ("pg_replication_slot_advance('crescando_p', pg_current_wal_lsn())", "ahead of the store"),
    ],
)
def test_a_lost_slot_leaves_a_readable_copy(pair, caplog, call, message):
    pair.start(TABLES)
    pair.check("t")
    pair.store.sql("CREATE VIEW total AS SELECT sum(v) AS n FROM t")
    pair.stop()
    until(lambda: not pair.source.execute("SELECT 1 FROM pg_replication_slots WHERE active"), "it is free")
    pair.source.execute("UPDATE t SET v = 1")
    pair.source.execute(f"SELECT {call}")
    pair.start()
    for _ in range(2):
        pair.blocked(f"{message}.*--recopy")
    assert caplog.text.count(message) == 1
    assert pair.follower.status.state == "blocked"
    assert pair.follower.status.lag_bytes > 0
    assert pair.local("SELECT n FROM total") == [(30,)]
    pair.start(recopy=True)
    pair.check("t", total="SELECT sum(v) AS n FROM t")


@pytest.mark.full
def test_a_value_that_does_not_fit_blocks_until_either_fix(pair):
    pair.start(
        f"{TABLES} ALTER TABLE t ADD d date, ADD n numeric(4,1), ADD a int[], ADD z timestamptz",
        stop_all=True,
    )
    pair.check("t")
    values = {"infinity": "d", "NaN": "n", "{{1},{2}}": "a", "[0:1]={1,2}": "a", "0044-03-15 BC": "z"}
    for n, (value, column) in enumerate(values.items(), 1):
        pair.source.execute(f"UPDATE u SET v = v + 1; UPDATE t SET {column} = '{value}'")
        pair.blocked(f"--as-text public.t.{column}")
        assert pair.local("SELECT v FROM u") == [(n,)]
        pair.change(f"UPDATE t SET {column} = NULL", "t", "u")
    pair.source.execute("UPDATE t SET d = 'infinity'")
    pair.start(as_text=["public.t.d"])
    pair.check("t")


@quick_cases(every=2)
@pytest.mark.parametrize("change", ["ALTER TABLE t DROP v", "DROP TABLE t"])
def test_a_view_blocks_a_change_that_would_break_it(pair, caplog, change):
    pair.start(TABLES)
    pair.check("t")
    pair.store.sql("CREATE VIEW total AS SELECT sum(v) AS n FROM t")
    pair.source.execute(change)
    pair.blocked("total")
    assert pair.local("SELECT n FROM total") == [(30,)]
    message = "copied again" if change.startswith("ALTER") else "is dropped"
    assert message not in caplog.text
    pair.store.sql("DROP VIEW total")
    pair.change("UPDATE u SET v = 2", "u")
    assert ("t" in pair.store.schemas()) == change.startswith("ALTER")
    assert caplog.text.count(message) == 1


@pytest.mark.full
def test_an_added_table_does_not_replace_one_of_the_store(pair):
    pair.store.sql("CREATE TABLE u (mine int)")
    pair.start(TABLES, "TABLE t")
    pair.check("t")
    pair.source.execute("ALTER PUBLICATION p ADD TABLE u")
    pair.blocked("already has a table public.u")
    pair.source.execute("DELETE FROM t")
    until(lambda: not pair.local("SELECT * FROM t"), "the stream continues")
    pair.store.sql("DROP TABLE u")
    pair.check("t", "u")


@pytest.mark.full
@pytest.mark.parametrize("is_first_copy", [True, False])
def test_full_memory_blocks_until_less_is_published(source, is_first_copy):
    grow = "INSERT INTO big SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 3000) n;"
    source.execute(f"{TABLES} CREATE TABLE big (n int, s text); {grow * 8 * is_first_copy}")
    source.execute("CREATE PUBLICATION p FOR TABLE u, big")
    spec = ClusterSpec()
    spec = replace(spec, storage=replace(spec.storage, memory_bytes=2 << 20))
    with crescando.open(spec=spec) as store, Follower(store, source.url, "p") as follower:

        def fill():
            for _ in range(30):
                follower.wait(WAIT_S)
                source.execute(f"{grow} UPDATE u SET v = v + 3000")

        with pytest.raises(FollowError, match="memory is full"):
            fill()
        if not is_first_copy:
            assert store.sql("SELECT v - (SELECT count(*) FROM big) FROM u").rows() == [(1,)]
            assert follower.status.lag_s > 0
        source.execute("ALTER PUBLICATION p DROP TABLE big")
        follower.wait(WAIT_S)
        assert store.sql("SELECT v FROM u").rows() == source.execute("SELECT v FROM u")


@pytest.mark.full
def test_every_read_balances_while_tables_are_copied(pair):
    pair.start("".join(f"CREATE TABLE {each} (n int);" for each in "abc"), "TABLE a, b")
    pair.check("a", "b")
    stop = threading.Event()

    def write():
        with pair.source.connect() as connection:
            while not stop.wait(0.005):
                connection.execute("".join(f"INSERT INTO {each} VALUES (1);" for each in "abc"))

    def read():
        seen = set()
        with psycopg.connect(pair.server.url, autocommit=True) as connection:
            while not stop.wait(0.01):
                counts = [f"(SELECT count(*) FROM {x})" for x in "abc" if x in pair.store.schemas()]
                seen.add(connection.execute(f"SELECT {', '.join(counts)}").fetchone())
        return seen

    with ThreadPoolExecutor() as pool:
        writer, reader = pool.submit(write), pool.submit(read)
        try:
            pair.change("ALTER PUBLICATION p ADD TABLE c")
            for table in "abc":
                for action in ("ADD x int DEFAULT 3", "ALTER x TYPE text", "DROP x"):
                    pair.change(f"ALTER TABLE {table} {action}")
        finally:
            stop.set()
    writer.result()
    assert len(reader.result()) > 3
    assert [each for each in reader.result() if len(set(each)) > 1] == []
    pair.check(*"abc")


@full_only
def test_grants_stay_with_a_table_that_is_renamed(pair):
    pair.start(TABLES)
    pair.check("t", "u")
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute("CREATE ROLE reader; GRANT SELECT ON t TO reader")
        pair.change("ALTER TABLE t RENAME TO w; ALTER TABLE u RENAME TO t", "t", "w")
        connection.execute("SET ROLE reader")
        connection.execute("CREATE TEMP VIEW own AS TABLE w")
        assert connection.execute("SELECT sum(v) FROM own").fetchone() == (30,)
        for statement in ("TABLE t", "CREATE TEMP VIEW other AS TABLE t"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute(statement)


def test_a_table_and_its_replacement_are_swapped_at_once(pair):
    pair.start(TABLES)
    pair.check("t")
    pair.store.sql("CREATE VIEW total AS SELECT sum(v) AS n FROM t")
    swap = "ALTER TABLE t RENAME TO old; CREATE TABLE t (LIKE old INCLUDING ALL); INSERT INTO t VALUES (5, 5)"
    pair.change(swap, "t", "old", total="SELECT sum(v) AS n FROM t")


@quick_cases(every=2)
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE t DROP CONSTRAINT t_pkey; UPDATE t SET id = id + 1; ALTER TABLE t ADD PRIMARY KEY (id)",
        "ALTER TABLE t SET SCHEMA s; INSERT INTO s.t VALUES (3, 3); ALTER TABLE s.t SET SCHEMA public",
    ],
)
def test_a_definition_that_is_changed_and_restored_loses_no_rows(pair, change):
    pair.start(f"{TABLES} CREATE SCHEMA s; ALTER TABLE t REPLICA IDENTITY FULL", "TABLES IN SCHEMA public")
    pair.check("t")
    assert pair.change("REINDEX TABLE CONCURRENTLY t", "t") == 0
    pair.change(change, "t")


@full_only
def test_a_source_that_has_lost_commits_stays_refused_when_its_log_grows(pair):
    pair.start(TABLES)
    pair.check("t")
    pair.stop()
    [(end,)] = pair.source.execute("SELECT pg_current_wal_insert_lsn()")
    with Mirror(pair.store, "p", convert) as mirror:  # A commit that the restored source lacks.
        mirror.insert("t", (b"3", b"30"))
        mirror.flush(position_of(end) + 500_000)
    pair.start()
    pair.blocked("restored from a backup")
    pair.source.execute("DELETE FROM u; SELECT pg_logical_emit_message(true, '', repeat('x', 600000))")
    pair.start()
    pair.blocked("restored from a backup")
    pair.start(recopy=True)
    pair.check("t", "u")


def test_two_tables_cannot_share_a_name_in_the_store(pair):
    with pytest.raises(FollowError, match="same name in the store"):
        pair.start('CREATE SCHEMA s; CREATE TABLE s.t (n int); CREATE TABLE "s.t" (n int)')
