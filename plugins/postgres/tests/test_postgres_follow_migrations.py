"""Routine migrations apply in place, a table's problem stays with it, and `verify` finds a difference."""

import random
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from crescando_postgres.follow import Follower, FollowError, verify
from crescando_postgres.follow.changes.values import convert
from crescando_postgres.follow.connection.driver import Address, Link
from crescando_postgres.follow.definitions.contents import describe
from crescando_postgres.mirror import Mirror
from postgres_killable import serving
from postgres_pair import PARTED, TABLES, WAIT_S, rows, served, warnings_of

from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

VIA_ROOT = "ALL TABLES WITH (publish_via_partition_root)"


def problems(pair):
    return {each.table: each.problem for each in verify(pair.store, pair.source.url, "p") if each.problem}


def test_renames_and_longer_strings_apply_in_place_below_a_local_view(pair):
    pair.start(f"{TABLES} ALTER TABLE t ADD s varchar(3)")
    pair.check("t")
    served(pair, "CREATE VIEW total AS SELECT sum(v) AS n, max(s) AS m FROM t")
    assert pair.change("ALTER TABLE t ALTER s TYPE varchar(9); UPDATE t SET s = 'too long'", "t") == 0
    assert pair.change("UPDATE t SET v = 1; ALTER TABLE t RENAME v TO w; UPDATE t SET w = w + id", "t") == 0
    script = "ALTER TABLE t ALTER s TYPE text; ALTER TABLE t RENAME TO z; ALTER TABLE z RENAME id TO key"
    assert (
        pair.change(f"{script}; DELETE FROM z WHERE key = 1", "z", total="SELECT sum(w) n, max(s) m FROM z")
        == 0
    )


@full_only
def test_a_local_view_follows_renames_that_come_with_a_new_copy(pair):
    pair.start(f"{TABLES} ALTER TABLE t ADD gone int")
    pair.check("t")
    served(pair, "CREATE VIEW total AS SELECT sum(v) AS n FROM t")
    script = """ALTER TABLE t RENAME TO z; ALTER TABLE z RENAME v TO w; ALTER TABLE z DROP gone;
        ALTER TABLE z ADD v float8 DEFAULT random()"""
    assert pair.change(script, "z", total="SELECT sum(w) n FROM z") == 2


@full_only
def test_an_unfit_value_causes_no_copy_of_another_table(pair):
    pair.start(f"{TABLES} ALTER TABLE t ADD d date; ALTER TABLE u ADD d date")
    pair.check("t")
    before = pair.follower.status.copied_rows
    pair.source.execute("UPDATE t SET d = 'infinity'")
    pair.blocked("--as-text public.t.d")
    assert pair.follower.status.copied_rows == before


def test_views_follow_renamed_labels(pair):
    pair.start("""CREATE TYPE state AS ENUM ('open', 'sent');
        CREATE TABLE t (id int PRIMARY KEY, state state);
        INSERT INTO t VALUES (1, 'open'), (2, 'sent');
        CREATE VIEW theirs AS SELECT id FROM t WHERE state = 'sent'""")
    pair.check("theirs")
    served(pair, "CREATE VIEW mine AS SELECT id FROM t WHERE state = 'sent'")
    script = "ALTER TYPE state RENAME VALUE 'sent' TO 'shipped'"
    assert pair.change(script, "t", "theirs", mine="TABLE theirs") == 0
    assert rows(pair.server.url, "SELECT enum_range(NULL::state)")[1] == [[b"{open,shipped}"]]
    assert pair.change("ALTER TYPE state ADD VALUE 'lost'; ALTER TABLE t RENAME id TO key", "t") == 0


LABELLED = """CREATE TYPE state AS ENUM ('a', 'b');
    CREATE TABLE t (id int PRIMARY KEY, now state, past state[]); INSERT INTO t VALUES (1, 'a', '{b,NULL,a}');
    CREATE TABLE log AS TABLE t; ALTER TABLE log REPLICA IDENTITY FULL"""


def written_with(label):
    return f"""INSERT INTO t SELECT max(id) + 1, '{label}', ARRAY['{label}'::state] FROM t;
        DELETE FROM log WHERE id % 2 = 0; INSERT INTO log TABLE t; UPDATE log SET id = id + 1"""


@full_only
def test_the_log_can_have_former_names_of_labels(pair):
    pair.start(LABELLED)
    pair.check("t")
    for old, new in ("a", "c d"), ("c d", "a"), ("a", "e"):
        pair.stop()
        pair.source.execute(written_with(old))
        pair.source.execute(f"ALTER TYPE state RENAME VALUE '{old}' TO '{new}'; {written_with(new)}")
        pair.source.execute(
            f"ALTER TABLE t RENAME {'now' if old == 'a' else 'was'} TO {'was' if old == 'a' else 'now'}"
        )
        pair.start()
        pair.check("t", "log")
        assert pair.follower.status.copied_rows == 0


@quick_cases(every=3)
@pytest.mark.parametrize(
    "steps",
    [
        ["RENAME VALUE 'a' TO 'c'; ALTER TYPE state RENAME VALUE 'b' TO 'a'"],
        ["RENAME VALUE 'a' TO 'c'", "RENAME VALUE 'b' TO 'a'"],
        ["RENAME VALUE 'a' TO 'c'", "ADD VALUE 'a'"],
    ],
)
def test_a_name_that_passes_to_another_label_needs_a_copy(pair, steps):
    pair.start(LABELLED)
    pair.check("t")
    assert [pair.change(f"ALTER TYPE state {each}", "t", "log") for each in steps][-1] == 2
    assert pair.change(written_with("a"), "t", "log") == 0


@full_only
def test_labels_in_a_key_or_a_local_table_need_a_copy(pair):
    pair.start(f"""{LABELLED}; CREATE TYPE k AS ENUM ('a');
        CREATE TABLE u (k k PRIMARY KEY); INSERT INTO u VALUES ('a')""")
    pair.check("t")
    served(pair, "CREATE TABLE mine AS SELECT now FROM t")
    assert pair.change("ALTER TYPE k RENAME VALUE 'a' TO 'c'", "u") == 1
    assert pair.change("ALTER TYPE state RENAME VALUE 'a' TO 'c'", "t", "log") == 2
    assert pair.local("SELECT * FROM mine") == [("a",)]


@full_only
def test_a_partition_whose_rows_are_all_logged_joins_its_root_in_place(pair):
    pair.start(PARTED, VIA_ROOT)
    pair.check("sales")
    created = "CREATE TABLE {0} PARTITION OF sales FOR VALUES FROM ({1}) TO ({1} + 10) {2}".format
    attached = "ALTER TABLE sales ATTACH PARTITION {0} FOR VALUES FROM ({1}) TO ({1} + 10)".format
    assert pair.change(f"{created('a', 20, '')}; INSERT INTO sales VALUES (21, 0)", "sales") == 0
    nested = f"{created('b', 30, 'PARTITION BY RANGE (id)')}; CREATE TABLE b1 PARTITION OF b DEFAULT"
    assert pair.change(f"{nested}; INSERT INTO sales VALUES (31, 0)", "sales") == 0
    assert pair.change(f"CREATE TABLE c (LIKE sales); {attached('c', 40)}", "sales") == 0
    script = f"{created('e', 60, '')}; ALTER TABLE sales RENAME v TO w; INSERT INTO sales VALUES (41), (61)"
    assert pair.change(script, "sales") == 0
    assert pair.change(
        f"CREATE TABLE d (LIKE sales); INSERT INTO d VALUES (51); {attached('d', 50)}", "sales"
    )


@quick_cases(every=2)
@pytest.mark.parametrize("removal", ["TRUNCATE a", "DROP TABLE a"])
def test_rows_that_a_new_partition_has_lost_again_do_not_stay(pair, removal):
    pair.start(PARTED, VIA_ROOT)
    pair.check("sales")
    pair.stop()
    pair.source.execute("CREATE TABLE a PARTITION OF sales DEFAULT; INSERT INTO sales VALUES (21, 0)")
    pair.source.execute(removal)
    pair.start()
    pair.check("sales")


def test_a_stalled_table_is_readable_alone_while_the_others_continue(pair):
    pair.start(f"{TABLES} ALTER TABLE t ADD d date; CREATE VIEW both_ AS SELECT t.v FROM t JOIN u USING (id)")
    pair.check("t", "both_")
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        joins = "SELECT 1 FROM t, u", "TABLE both_", "SELECT (SELECT max(v) FROM t) FROM u"
        for query in joins:
            connection.execute(query, prepare=True)
        pair.source.execute("UPDATE u SET v = 2; UPDATE t SET d = 'infinity', v = 0")
        pair.blocked("--as-text public.t.d")
        pair.source.execute("UPDATE u SET v = 3")
        until(lambda: pair.local("SELECT v FROM u") == [(3,)], "the other table is current")
        assert list(pair.follower.status.table_problems) == list(problems(pair)) == ["t"]
        assert pair.local("SELECT sum(v) FROM t") == [(30,)]
        assert warnings_of(pair, "TABLE t") == ['table "t" is behind its source']
        assert warnings_of(pair, "TABLE u") == []
        for query in joins:
            with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
                connection.execute(query, prepare=True)
    pair.start()
    pair.blocked("--as-text public.t.d")
    pair.change("UPDATE t SET d = NULL", "t", "u", "both_")
    assert warnings_of(pair, "TABLE both_") == []


@full_only
def test_a_table_that_never_fitted_does_not_delay_the_first_copy(pair):
    pair.start(f"{TABLES} ALTER TABLE t ADD d date DEFAULT 'infinity'")
    pair.blocked("--as-text public.t.d")
    assert pair.local("SELECT * FROM u") == [(1, 1)]
    pair.change("UPDATE t SET d = NULL", "t")


@full_only
def test_a_local_view_follows_a_renamed_enum(pair):
    pair.start(
        """CREATE TYPE mood AS ENUM ('b', 'a'); CREATE TABLE e (id int PRIMARY KEY, m mood, ms mood[]);
        INSERT INTO e VALUES (1, 'a', '{a}'), (2, 'b', '{}')"""
    )
    pair.check("e")
    served(pair, "CREATE VIEW mine AS SELECT * FROM e WHERE m > 'b'")
    pair.change(
        """ALTER TYPE mood RENAME TO feeling; ALTER TYPE feeling RENAME VALUE 'a' TO 'c';
        INSERT INTO e VALUES (3, 'c', '{b,c}')""",
        "e",
        mine="SELECT * FROM e WHERE m > 'b'",
    )
    assert rows(pair.server.url, "SELECT DISTINCT pg_typeof(m) FROM mine")[1] == [[b"feeling"]]


def test_a_temporary_view_blocks_no_migration(pair):
    pair.start(TABLES)
    pair.check("t")
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute("CREATE TEMP VIEW mine AS TABLE t")
        pair.change("ALTER TABLE t DROP v", "t")


def test_changes_that_the_log_omits_are_copied(pair):
    pair.start(
        f"""{PARTED}; CREATE TYPE size AS (w int); CREATE TABLE boxes AS SELECT row(1)::size;
        CREATE TABLE hits (id int NOT NULL) PARTITION BY RANGE (id);
        CREATE TABLE rest PARTITION OF hits DEFAULT;
        INSERT INTO hits VALUES (1)""",
        VIA_ROOT,
    )
    pair.check()
    pair.change("ALTER TYPE size ADD ATTRIBUTE h int", "boxes")
    pair.change("ALTER TABLE ONLY hits ADD PRIMARY KEY (id); INSERT INTO hits VALUES (1)", "hits")


def test_recopy_leaves_the_slot_of_another_store_alone(pair, source_server):
    pair.start(TABLES)
    pair.check("t")
    pair.stop()
    pair.source.drop_slot("crescando_p")
    with source_server.database() as other:
        other.execute("CREATE TABLE t AS SELECT 7 AS n; CREATE PUBLICATION p FOR ALL TABLES")
        other.execute("SELECT pg_create_logical_replication_slot('crescando_p', 'pgoutput')")
        with Follower(pair.store, other.url, "p", recopy=True) as follower:
            with pytest.raises(FollowError, match="already has a replication slot"):
                follower.wait(WAIT_S)
            other.drop_slot("crescando_p")
            follower.wait(WAIT_S)
            assert pair.local("SELECT * FROM t") == [(7,)]


@full_only
def test_verify_finds_writes_to_a_table_that_was_unlogged(pair):
    pair.start(TABLES)
    pair.check("t")
    assert problems(pair) == {}
    pair.change("ALTER TABLE t SET UNLOGGED; UPDATE t SET v = 11 WHERE id = 1; ALTER TABLE t SET LOGGED")
    assert problems(pair) == {"t": "rows of the source that it lacks: 1; rows that only it has: 1"}


@full_only
def test_verify_finds_a_partition_that_one_transaction_created_filled_and_truncated(pair):
    pair.start(PARTED, VIA_ROOT)
    pair.check("sales")
    pair.change(
        """CREATE TABLE late PARTITION OF sales FOR VALUES FROM (20) TO (30);
        INSERT INTO sales VALUES (21, 3); TRUNCATE late"""
    )
    assert problems(pair) == {"sales": "rows of the source that it lacks: 0; rows that only it has: 1"}


def test_verify_finds_commits_that_the_source_has_lost(pair):
    pair.start(f"{TABLES} CREATE TABLE log AS SELECT 1 AS n")
    pair.check("log")
    pair.stop()
    with Mirror(pair.store, "p", convert) as mirror:  # As if the source had been restored with its slot.
        mirror.insert("log", (b"1",))
        mirror.flush(mirror.position)
    pair.start()
    assert problems(pair) == {"log": "rows of the source that it lacks: 0; rows that only it has: 1"}


class Migrations:
    """Seeded DDL on three tables, whose columns ``id`` and ``n`` a writer uses."""

    SCHEMA = (
        "CREATE TYPE state AS ENUM ('s0');"
        + "".join(
            f"""CREATE TABLE t{n} (id int PRIMARY KEY, n int, state state DEFAULT 's0');
        INSERT INTO t{n} SELECT generate_series(1, 50);"""
            for n in range(3)
        )
        + PARTED
    )

    def __init__(self, seed):
        self._rng, self._count, self._label = random.Random(seed), 0, "s0"
        self._columns, self._others = {f"t{n}": [] for n in range(3)}, []

    def next(self):
        rng, self._count = self._rng, self._count + 1
        table, new = rng.choice([*self._columns]), f"x{self._count}"
        columns, kind = self._columns[table], rng.randrange(12)
        if kind == 0:
            old, self._label = self._label, new
            return f"ALTER TYPE state RENAME VALUE '{old}' TO '{new}'"
        if kind == 1:
            return f"ALTER TYPE state ADD VALUE '{new}' BEFORE '{self._label}'"
        if kind == 2:
            low = 100 * self._count
            return f"""CREATE TABLE {new} PARTITION OF sales FOR VALUES FROM ({low}) TO ({low + 9});
                INSERT INTO sales VALUES ({low}, 0); DROP TABLE IF EXISTS x{self._count - 30} CASCADE"""
        if kind == 3:
            return f"DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT * FROM {table}"
        if kind == 4:
            return f"""ALTER TABLE {table} RENAME TO {new}; UPDATE {new} SET n = 0;
                ALTER TABLE {new} RENAME TO {table}"""
        if kind == 5:
            value = rng.choice(["'infinity'", "NULL", "NULL", "now()"])
            return f"""ALTER TABLE {table} ADD IF NOT EXISTS day date;
                UPDATE {table} SET day = {value} WHERE id = 1"""
        if kind == 6 or not columns:
            columns.append(new)
            default = rng.choice(["NULL", "'é'", "left(random()::text, 4)"])
            return f"ALTER TABLE {table} ADD {new} varchar(4) DEFAULT {default}"
        column = rng.choice(columns)
        if kind in (7, 8):
            return f"""DROP VIEW IF EXISTS v;
                ALTER TABLE {table} ALTER {column} TYPE varchar({self._count + 9});
                UPDATE {table} SET {column} = '{new}' WHERE id < 9"""
        columns.remove(column)
        if kind == 9:
            return f"ALTER TABLE {table} DROP {column} CASCADE"
        columns.append(new)
        return f"ALTER TABLE {table} RENAME {column} TO {new}; UPDATE {table} SET {new} = 'r' WHERE id = 2"


@full_only
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("published", ["ALL TABLES", VIA_ROOT])
def test_random_migrations_under_writes_and_kills(source, tmp_path, monkeypatch, published):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    source.execute(f"{Migrations.SCHEMA}; CREATE PUBLICATION p FOR {published}")
    arguments = ["--db", str(tmp_path / "db"), "--follow", source.url, "--publication=p"]
    migrations, rng, stop, log = Migrations(1), random.Random(2), threading.Event(), tmp_path / "log"

    def write():
        with source.connect() as connection:
            while not stop.wait(0.02):
                table, key = f"t{rng.randrange(3)}", rng.randrange(60)
                connection.execute(
                    f"INSERT INTO {table} VALUES ({key}, 0) ON CONFLICT (id) DO UPDATE SET n = {key}"
                )

    def verified():
        command = [sys.executable, "-m", "crescando_postgres", *arguments, "--verify"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        results = dict(line.split(": ", 1) for line in done.stdout.splitlines())
        differing = {table for table, result in results.items() if result != "equal"}
        assert (done.returncode, results.keys() >= {"t0", "t1", "t2"}) == (bool(differing), True), done.stderr
        for table in differing:
            assert results[table].startswith("it is behind its source")
            assert f"table {table} is behind its source" in log.read_text()

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            for n in range(25):
                with serving(*arguments, log=log):
                    for _ in range(20):
                        stop.wait(rng.choice([0, 0.05, 0.4]))
                        source.execute(migrations.next())
                    if n % 2:
                        verified()
        finally:
            stop.set()
            print(log.read_text())
    writer.result()
    assert "Traceback" not in log.read_text()


IDENTITY = "CREATE UNIQUE INDEX by_code ON t (code); ALTER TABLE t REPLICA IDENTITY USING INDEX by_code"
SHORT_LIVED = "CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2, 'open');"
LISTED = """CREATE TYPE state AS ENUM ('open');
    CREATE TABLE t (id int PRIMARY KEY, s state) PARTITION BY LIST (id);
    CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1)"""


@quick_cases(every=4)
@pytest.mark.parametrize(
    ("script", "change"),
    [
        (LISTED, f"{SHORT_LIVED} DROP TABLE t2"),
        (LISTED, f"{SHORT_LIVED} ALTER TABLE t DETACH PARTITION t2"),
        (
            f"CREATE TABLE t (code int NOT NULL, n int); INSERT INTO t VALUES (1, 1); {IDENTITY}",
            "ALTER TABLE t REPLICA IDENTITY FULL; DROP INDEX by_code; INSERT INTO t VALUES (1, 2);"
            f"DELETE FROM t WHERE n = 2; {IDENTITY}",
        ),
        (
            "CREATE TYPE unit AS ENUM ('kilo'); CREATE TYPE weight AS (n int, units unit[]);"
            "CREATE TABLE t (id int PRIMARY KEY, w weight); INSERT INTO t VALUES (1, (2, '{kilo}'))",
            "ALTER TYPE unit RENAME VALUE 'kilo' TO 'kg'",
        ),
    ],
    ids=["dropped partition", "detached partition", "rebuilt identity", "label in a composite"],
)
def test_changes_that_leave_no_trace_in_the_definition(pair, script, change):
    pair.start(script, "ALL TABLES WITH (publish_via_partition_root)")
    pair.check("t")
    pair.stop()
    for statement in change.split(";"):
        pair.source.execute(statement)
    pair.start()
    pair.check("t")


def test_excluded_tables_are_not_published(source):
    """A temporary view gives the catalog the column of version 19."""
    source.execute(f"{LISTED}; CREATE TABLE kept (n int); CREATE PUBLICATION p FOR ALL TABLES")
    with Link(Address(source.url, None), threading.Event()) as link:
        link.run("""CREATE TEMPORARY VIEW pg_publication_rel AS
            SELECT 1::oid AS oid, oid AS prpubid, 'public.t'::regclass::oid AS prrelid, true AS prexcept,
                NULL::text AS prqual, NULL::int2[] AS prattrs FROM pg_publication""")
        assert [each.name for each in describe(link, "p").values()] == ["kept"]
