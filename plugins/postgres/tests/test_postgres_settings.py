"""``pg_settings``, the addresses of a connection, and the settings that are refused instead of ignored."""

import psycopg
import pytest

ASSIGNMENTS = {
    "idle_in_transaction_session_timeout": ("5min", "300000", "ms"),
    "statement_timeout": ("90.5s", "90500", "ms"),
    "lock_timeout": ("0", "0", "ms"),
    "log_min_duration_statement": ("-1", "-1", "ms"),
    "deadlock_timeout": ("2s", "2000", "ms"),
    "client_connection_check_interval": ("1000", "1000", "ms"),
    "tcp_keepalives_idle": ("2min", "120", "s"),
    "tcp_keepalives_count": ("3", "3", None),
    "work_mem": ("64MB", "65536", "kB"),
    "maintenance_work_mem": ("2048", "2048", "kB"),
    "effective_cache_size": ("1 GB", "131072", "8kB"),
    "application_name": ("5min", "5min", None),
}
"""A value, and the setting and the unit that ``pg_settings`` then lists."""


@pytest.fixture
def db(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        yield connection


def check_units(connection):
    for name, (value, *expected) in ASSIGNMENTS.items():
        connection.execute(f"SET {name} = '{value}'")
        listed = connection.execute("SELECT setting, unit FROM pg_settings WHERE name = %s", [name])
        assert list(listed.fetchone()) == expected, name


def test_pg_settings_has_base_units(db):
    check_units(db)
    assert db.execute("SHOW deadlock_timeout").fetchone() == ("2s",)


def test_postgresql_has_the_same_units(source):
    with source.connect() as connection:
        check_units(connection)


def test_the_addresses_of_a_connection(db, server):
    functions = "host(inet_client_addr()), inet_client_port(), inet_server_addr()::text, inet_server_port()"
    (port,) = db.execute("SELECT client_port FROM pg_stat_activity WHERE pid = pg_backend_pid()").fetchone()

    assert db.execute(f"SELECT {functions}").fetchone() == ("127.0.0.1", port, "127.0.0.1/32", server.port)
    assert db.execute("SELECT inet_client_addr() << '127.0.0.0/8'").fetchone() == (True,)
    assert str(db.execute("SELECT inet_client_addr()", binary=True).fetchone()[0]) == "127.0.0.1"


@pytest.mark.parametrize(
    ("name", "value", "sqlstate"),
    [
        ("IntervalStyle", "sql_standard", "0A000"),
        ("lc_numeric", "de_DE.UTF-8", "0A000"),
        ("lc_time", "fr_FR", "0A000"),
        ("lc_monetary", "en_US.UTF-8", "0A000"),
        ("crescando.max_lagg", "1s", "42704"),
        ("TimeZone", "Mars/Olympus", "22023"),
    ],
)
def test_a_setting_that_would_be_ignored_is_refused(db, server, name, value, sqlstate):
    with pytest.raises(psycopg.errors.lookup(sqlstate)):
        db.execute(f"SET {name} = '{value}'")
    with pytest.raises(psycopg.OperationalError, match=f"(?i){name}"):
        psycopg.connect(server.conninfo, options=f"-c {name}={value}")


def test_a_locale_with_the_same_formats_is_accepted(db):
    db.execute("SET lc_numeric = 'en_US.UTF-8'; SET lc_monetary = 'C.UTF-8'; SET lc_messages = 'de_DE'")
    assert db.execute("SHOW lc_numeric").fetchone() == ("en_US.UTF-8",)

    db.execute("RESET lc_numeric")
    assert db.execute("SHOW lc_numeric").fetchone() == ("C",)
