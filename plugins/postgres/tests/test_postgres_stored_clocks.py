"""The zone and the clock of views and defaults, compared with PostgreSQL."""

from random import Random

import pytest
from postgres_everyday import Family, agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401
from test_postgres_dump import new_database, psql, run
from test_postgres_time import both, in_zone  # noqa: F401

from tests.scale import scaled
from tests.system import needs

ZONES = ("UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe")

DEFAULTS = (
    "timestamptz DEFAULT '2024-01-01 10:00'",
    "timestamptz DEFAULT date '2024-01-01'",
    "timestamptz DEFAULT '2024-01-01 10:00'::text::timestamptz",
    "timestamptz DEFAULT timestamptz '2024-03-09 12:00Z' + interval '1 day'",
    "timestamptz DEFAULT date_trunc('day', timestamptz '2024-01-01 23:30Z')",
    "timestamptz DEFAULT make_timestamptz(2024, 7, 1, 0, 0, 0)",
    "timestamp DEFAULT timestamptz '2024-01-01 23:30'",
    "date DEFAULT timestamptz '2024-01-01 23:30Z'",
    "text DEFAULT to_char(timestamptz '2024-01-01 23:30Z', 'DD HH24 TZ')",
    "text DEFAULT timestamptz '2024-01-01 23:30Z' || ' ' || (nextval('serials') > 0)",
    "numeric DEFAULT extract(timezone FROM timestamptz '2024-01-01 23:30Z')",
    "timestamptz[] DEFAULT '{2024-01-01}'",
    "date[] DEFAULT '{2024-01-01 23:30Z}'::timestamptz[]",
    "local_day",
)


def executed(connection, statement):
    """Like `outcome`, which would drop a view at once if the statement began with its keywords."""
    return outcome(connection, statement.replace("CREATE VIEW", "create view"), is_kept=True)


def compare(connections, script):
    """Run statements that must succeed on both servers, with the same results."""
    for statement in map(str.strip, script.strip().splitlines()):
        a, b = (executed(each, statement) for each in connections)
        assert a == b, statement


def through_view(connection, query, n_columns, creator, readers):
    """Return what each reader gets from a view, or the error of its creation."""
    names = ", ".join(f"c{n}" for n in range(n_columns))
    connection.execute(f"SET TIME ZONE '{creator}'")
    created = executed(connection, f"CREATE VIEW generated ({names}) AS {query}")
    if isinstance(created, Exception):
        return [created] * len(readers)
    found = []
    for zone in readers:
        with in_zone(zone, connection):
            found.append(executed(connection, "TABLE generated"))
    connection.execute("DROP VIEW generated")
    return found


def test_generated_views_follow_their_readers(both):  # noqa: F811
    family, random = Family("times"), Random(0)
    for each in both:
        family.create(each)
    differences = []
    for seed in random.sample(range(20 * len(family.forms)), scaled(40, 400)):
        query, parameters = family.statement(seed)
        if parameters or not query.startswith("SELECT"):
            continue
        if isinstance(direct := outcome(both[1], query), Exception) or direct != outcome(both[0], query):
            continue  # The tests of the family cover errors, and the differences between releases.
        creator, *readers = random.sample(ZONES, 3)
        a, b = (through_view(each, query, len(direct[0]), creator, readers) for each in both)
        if "not supported in a definition" in str(a[0]):  # A zone's name comes from a column.
            continue
        if not all(agree(query, x, y) for x, y in zip(a, b, strict=True)):
            differences.append(f"{seed} {creator} {readers}: {query}\n{a!r:.400}\n{b!r:.400}")
    assert not differences, "\n".join(differences[:20])


def test_views_follow_their_readers_through_changes(both):  # noqa: F811
    script = """
        SET TIME ZONE 'Asia/Tokyo'
        CREATE TABLE sold (id int PRIMARY KEY, at timestamptz)
        INSERT INTO sold VALUES (1, '2024-01-01 23:30Z'), (2, '2024-01-01 02:00Z'), (3, '2023-12-31 16:00Z')
        CREATE TABLE copied (d date)
        CREATE VIEW days AS SELECT id, at::date AS d FROM sold WHERE at >= '2024-01-01'
        CREATE VIEW daily AS SELECT d, d::timestamptz AS at, count(*) FROM days GROUP BY d
        CREATE VIEW today AS SELECT current_date AS d, '2024-01-01'::text::timestamptz AS at
        PREPARE of_day(date) AS SELECT * FROM daily WHERE d = $1
    """
    compare(both, script)
    probes = """
        SELECT * FROM days ORDER BY id
        SELECT * FROM days WHERE id = 1
        SELECT * FROM daily ORDER BY d
        EXECUTE of_day('2024-01-01')
        SELECT d = current_date, at FROM today
        INSERT INTO copied SELECT d FROM days RETURNING d
        DELETE FROM copied WHERE d IN (SELECT d FROM daily) RETURNING d
    """
    for change in (
        "SELECT 1",
        "ALTER TABLE sold RENAME at TO paid_at",
        "BEGIN\nCREATE OR REPLACE VIEW days AS SELECT id, paid_at::date AS d, paid_at::text AS t FROM sold",
        "COMMIT",
    ):
        compare(both, change)
        for zone in ZONES[:3]:
            compare(both, f"SET TIME ZONE '{zone}'{probes}")
    copies = []
    for each in both:
        with each.cursor().copy("COPY (SELECT * FROM daily ORDER BY d) TO STDOUT") as copy:
            copies.append(list(copy.rows()))
    assert copies[0] == copies[1]


@pytest.mark.parametrize("creator", ["UTC", "Asia/Tokyo"])
def test_defaults_follow_their_writers(both, creator):  # noqa: F811
    columns = ", ".join(f"c{n} {each}" for n, each in enumerate(DEFAULTS))
    resets = ", ".join(f"c{n} = DEFAULT" for n in range(len(DEFAULTS)))
    script = f"""
        SET TIME ZONE '{creator}'
        CREATE SEQUENCE serials
        CREATE DOMAIN local_day AS date DEFAULT timestamptz '2024-01-01 23:30Z'
        CREATE TABLE filled (id int PRIMARY KEY, {columns})
        INSERT INTO filled (id) VALUES (0)
    """
    compare(both, script)
    for zone in ZONES[:3]:
        script = f"""
            SET TIME ZONE '{zone}'
            UPDATE filled SET {resets} WHERE id = 0
            INSERT INTO filled (id) VALUES (1)
            INSERT INTO filled (id) VALUES (2), (3)
            INSERT INTO filled (id) SELECT id + 10 FROM filled
            INSERT INTO filled (id) VALUES (4) ON CONFLICT (id) DO UPDATE SET c0 = NULL
            INSERT INTO filled (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET c1 = DEFAULT, c7 = excluded.c7
            MERGE INTO filled USING (VALUES (5)) s (n) ON id = n WHEN NOT MATCHED THEN INSERT (id) VALUES (n)
            BEGIN
            INSERT INTO filled (id) VALUES (6)
            INSERT INTO filled (id) VALUES (7) ON CONFLICT DO NOTHING
            COMMIT
        """
        compare(both, script)
        for each in both:
            with each.cursor().copy("COPY filled (id) FROM STDIN") as copy:
                copy.write_row((8,))
            each.cursor().executemany("INSERT INTO filled (id) VALUES (%s)", [(20,), (21,), (22,)])
        compare(both, "SELECT * FROM filled ORDER BY id\nDELETE FROM filled WHERE id > 0")
    compare(both, "DROP TABLE filled\nDROP DOMAIN local_day\nDROP SEQUENCE serials")


def test_alterations_keep_the_zone_of_the_writer(both):  # noqa: F811
    script = """
        SET TIME ZONE 'Asia/Tokyo'
        CREATE TABLE altered (id int PRIMARY KEY, a timestamp DEFAULT '2024-01-01 10:00', b date)
        INSERT INTO altered (id) VALUES (1)
        ALTER TABLE altered ALTER a TYPE timestamptz, ALTER b SET DEFAULT timestamptz '2024-01-01 23:30Z'
        ALTER TABLE altered ADD c timestamptz DEFAULT date '2024-01-01'
        BEGIN
        ALTER TABLE altered ADD d timestamptz DEFAULT date '2024-01-02'
        COMMIT
        CREATE TABLE alike (LIKE altered INCLUDING DEFAULTS)
        SET TIME ZONE 'America/New_York'
        INSERT INTO altered (id) VALUES (2)
        ALTER TABLE altered ALTER b TYPE timestamp
        INSERT INTO altered (id) VALUES (3)
        SELECT * FROM altered ORDER BY id
        INSERT INTO alike (id) VALUES (1) RETURNING *
    """
    compare(both, script)


@pytest.mark.parametrize("block", ["SELECT 1", "BEGIN"])
def test_a_referential_action_has_the_zone_of_its_statement(both, block):  # noqa: F811
    column = "d date DEFAULT timestamptz '2024-01-01 23:30Z'"
    script = f"""
        CREATE TABLE calendar (d date PRIMARY KEY)
        INSERT INTO calendar VALUES ('2024-01-01'), ('2024-01-02'), ('2024-01-03')
        CREATE TABLE tasks ({column} REFERENCES calendar ON DELETE SET DEFAULT)
        INSERT INTO tasks VALUES ('2024-01-03')
        SET TIME ZONE 'Europe/Berlin'
        {block}
        DELETE FROM calendar WHERE d = '2024-01-03'
        COMMIT
        TABLE tasks
        DROP TABLE tasks, calendar
    """
    compare(both, script)


def test_later_clocks_advance_within_a_transaction(both):  # noqa: F811
    columns = (
        "a timestamptz DEFAULT clock_timestamp(), b timestamp DEFAULT statement_timestamp(), "
        "c float8 DEFAULT extract(epoch FROM clock_timestamp() + '1 hour'), "
        "t text DEFAULT 'clock_timestamp()', "
        "g timestamp GENERATED ALWAYS AS (a AT TIME ZONE 'UTC') STORED"
    )
    script = f"""
        CREATE TABLE audit (id int PRIMARY KEY, {columns})
        SET TIME ZONE 'Asia/Tokyo'
        BEGIN
        INSERT INTO audit (id) VALUES (1)
        INSERT INTO audit (id) VALUES (2)
        INSERT INTO audit (id) VALUES (3)
        INSERT INTO audit (id) SELECT max(id) + 1 FROM audit
        INSERT INTO audit (id) VALUES (5) ON CONFLICT (id) DO UPDATE SET t = ''
        MERGE INTO audit USING (VALUES (6)) s (n) ON id = n WHEN NOT MATCHED THEN INSERT (id) VALUES (n)
        UPDATE audit SET a = DEFAULT, b = DEFAULT, c = DEFAULT WHERE id = 1
    """
    compare(both, script)
    for each in both:
        with each.cursor().copy("COPY audit (id) FROM STDIN") as copy:
            copy.write_row((0,))
        each.cursor().executemany("INSERT INTO audit (id) VALUES (%s)", [(n,) for n in range(10, 20)])
    script = """
        SELECT id, t, a > now(), b > localtimestamp, a < statement_timestamp() FROM audit ORDER BY a
        SELECT count(DISTINCT a), count(DISTINCT b), count(DISTINCT c) FROM audit
        COMMIT
        UPDATE audit SET a = DEFAULT
        SELECT bool_and(g = a AT TIME ZONE 'UTC'), bool_and(b < localtimestamp) FROM audit
        INSERT INTO audit (id) VALUES (8) RETURNING a >= now()
        ALTER TABLE audit ADD e timestamptz(3) NOT NULL DEFAULT clock_timestamp(), ALTER b TYPE timestamptz
        INSERT INTO audit (id) VALUES (7) RETURNING e - b < '1 s', b >= now()
        SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'audit'::regclass AND adnum < 4
    """
    compare(both, script)


@needs("pg_dump", "psql")
def test_a_dump_keeps_constants_and_defers_conversions(server):
    script = """
        SET TIME ZONE 'Asia/Tokyo';
        CREATE TABLE t (at timestamptz DEFAULT date '2024-01-01', seen timestamptz DEFAULT clock_timestamp());
        INSERT INTO t VALUES ('2024-01-01 00:30'), ('2023-12-31 23:30');
        CREATE VIEW v AS SELECT at::timestamp AS local FROM t WHERE at >= '2024-01-01';
    """
    dump = run("pg_dump", "-O", new_database(server.conninfo, script))
    assert "READER" not in dump
    assert "DEFAULT clock_timestamp()" in dump
    script = "SET TIME ZONE 'America/New_York'; INSERT INTO t DEFAULT VALUES; SELECT * FROM v ORDER BY 1"
    rows = psql(new_database(server.conninfo, dump), script)
    assert rows.splitlines() == ["2023-12-31 10:30:00", "2024-01-01 00:00:00"]
