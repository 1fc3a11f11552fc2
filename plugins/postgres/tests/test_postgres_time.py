"""The session's time zone, the time of a transaction, and precisions, compared with PostgreSQL."""

from contextlib import contextmanager

import pytest
from postgres_everyday import Family, agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

from tests.scale import scaled


@contextmanager
def in_zone(zone, *connections):
    for each in connections:
        each.execute(f"SET TIME ZONE '{zone}'")
    try:
        yield
    finally:
        for each in connections:
            each.execute("SET TIME ZONE 'UTC'")


@pytest.fixture
def both(ours, referee):  # noqa: F811
    with in_zone("UTC", ours, referee):
        yield ours, referee


def compare(both, script):
    for statement in script.strip().splitlines():
        a, b = (outcome(each, statement.strip(), is_kept=True) for each in both)
        assert agree(statement, a, b), (statement, a, b)


@pytest.mark.parametrize("n", range(scaled(1, 4)))
def test_functions_follow_the_zone(both, n):
    family = Family("times")
    family.table += str(n)
    with in_zone(("America/New_York", "America/Sao_Paulo", "Australia/Lord_Howe", "GMT-05:30")[n], *both):
        for each in both:
            family.create(each)
        count = len(family.forms) * scaled(1, 5)
        assert not (found := list(family.differences(*both, range(n * count, (n + 1) * count)))), "\n".join(
            found[:20]
        )


def test_cached_and_prepared_statements_follow_the_setting(both):
    probes = """
        SHOW TimeZone
        SELECT at, at::date FROM events WHERE at >= '2024-07-01' ORDER BY 1
        EXECUTE since('2024-07-01')
    """
    compare(both, "CREATE TABLE events (at timestamptz)")
    compare(
        both, "INSERT INTO events VALUES ('2024-06-30 22:00'), ('2024-07-01 02:00'), ('2024-07-01 09:00')"
    )
    compare(both, "PREPARE since(timestamptz) AS SELECT at::date FROM events WHERE at >= $1 ORDER BY 1")
    for change in (
        "SET TIME ZONE 'asia/tokyo'",
        "BEGIN\nSET LOCAL TIME ZONE -7.5",
        "COMMIT",
        "BEGIN\nSET TIME ZONE INTERVAL '-03:00' HOUR TO MINUTE",
        "ROLLBACK",
        "SET TimeZone = 'Mars/Olympus'",
    ):
        compare(both, change + probes)
        query = "SELECT at::text, (at AT TIME ZONE %s)::text FROM events WHERE at >= %s ORDER BY at"
        a, b = (x.execute(query, ["Europe/Zurich", "2024-07-01"], prepare=True).fetchall() for x in both)
        assert a == b


def test_every_write_applies_the_zone_and_the_precision(both):
    compare(both, "CREATE TABLE stamps (id int PRIMARY KEY, a timestamptz, b timestamp(1), c interval(0))")
    compare(both, "SET TIME ZONE 'Europe/Zurich'")
    rows = ", ".join(f"({n}, '2024-07-01 12:00:00', '2024-07-01 12:00:00.{n}', NULL)" for n in range(10, 500))
    compare(both, f"INSERT INTO stamps VALUES {rows}")
    row = "2024-01-01 12:00", "2024-01-01 12:00:00.96", "1.5 s"
    for each in both:
        each.cursor().executemany("INSERT INTO stamps VALUES (%s, %s, %s, %s)", [(n, *row) for n in range(3)])
        each.execute("UPDATE stamps SET a = %s, b = %s, c = %s WHERE id = 10", row)
        with each.cursor().copy("COPY stamps FROM STDIN") as copy:
            copy.write_row((5, *row))
    compare(both, "SELECT * FROM stamps ORDER BY id")
    compare(both, "ALTER TABLE stamps ALTER b TYPE timestamptz(0)\nSELECT * FROM stamps ORDER BY id")


@pytest.mark.parametrize(("creator", "writer"), [("UTC", "Etc/GMT-14"), ("Etc/GMT-14", "Etc/GMT+12")])
def test_defaults_have_the_time_of_the_transaction_in_the_zone_of_the_writer(both, creator, writer):
    columns = (
        "a timestamptz DEFAULT now(), b timestamp(3) DEFAULT CURRENT_TIMESTAMP, c date DEFAULT current_date, "
        "d time DEFAULT localtime, e timestamp DEFAULT (now() AT TIME ZONE 'utc')"
    )
    script = f"""
        SET TIME ZONE '{creator}'
        CREATE TABLE log (id int PRIMARY KEY, {columns})
        SET TIME ZONE '{writer}'
        BEGIN
        INSERT INTO log (id) VALUES (1)
        INSERT INTO log (id) VALUES (2)
        INSERT INTO log (id) VALUES (3), (4) ON CONFLICT (id) DO UPDATE SET a = excluded.a
        INSERT INTO log (id) SELECT id + 10 FROM log
        UPDATE log SET a = 'now', b = DEFAULT WHERE id = 4
    """
    compare(both, script)
    for each in both:
        with each.cursor().copy("COPY log (id) FROM STDIN") as copy:
            copy.write_row((5,))
    script = """
        SELECT a = now(), b = localtimestamp(3), c = 'today', d = localtime, e - b > '0' FROM log ORDER BY id
        SELECT count(*) FROM log x JOIN log y USING (id) WHERE x.a = now()
        SELECT rank() OVER (), statement_timestamp() > a FROM log WHERE a = transaction_timestamp()
        COMMIT
        SELECT count(*) FROM log WHERE a < now()
        DROP TABLE log
    """
    compare(both, script)


def test_intervals_in_the_iso_style(both):
    script = """
        SET intervalstyle = iso_8601
        SELECT i, ARRAY[i], 1.50 FROM unnest('{0, -14 mon 3 d, -1:02:03.45, 10 s, NULL}'::interval[]) i
        RESET intervalstyle
    """
    compare(both, script)


def test_no_clock_precedes_the_transaction(both):
    script = """
        SELECT clock_timestamp() >= statement_timestamp(), statement_timestamp() = now(), now() = 'now'
        BEGIN
        SELECT clock_timestamp() >= statement_timestamp(), statement_timestamp() > now()
        COMMIT
    """
    compare(both, script)
