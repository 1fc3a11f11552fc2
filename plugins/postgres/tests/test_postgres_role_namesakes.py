"""A role shares nothing with an earlier role of its name."""

import asyncio

import psycopg
import pytest
from crescando_postgres.access.lease import Lease
from postgres_pair import TABLES, served
from test_postgres_roles import DENIED, connect, outcome

HIDDEN = "<insufficient privilege>"
CREATE = "CREATE USER ann PASSWORD 'ann'"
DROP, RENAME = "DROP ROLE ann", "ALTER ROLE ann RENAME TO former"


@pytest.fixture
def main(fresh_server):
    with connect(fresh_server.conninfo) as connection:
        connection.execute(CREATE)
        yield connection


@pytest.fixture
def old(fresh_server, main):
    with connect(fresh_server.conninfo, "ann") as connection:
        yield connection


@pytest.mark.parametrize(("removal", "name"), [(DROP, None), (RENAME, "former")])
def test_statements_and_sessions_stay_with_their_role(fresh_server, main, old, removal, name):
    [(oid,)] = outcome(main, "SELECT oid FROM pg_roles WHERE rolname = 'ann'")
    old.execute("SELECT 1 AS secret")
    main.execute(f"{removal}; {CREATE}")
    with connect(fresh_server.conninfo, "ann") as new:
        recorded = "SELECT userid, calls FROM pg_stat_statements WHERE query LIKE '%secret'"
        assert outcome(new, recorded) == []
        session = f"SELECT usesysid, usename, query FROM pg_stat_activity WHERE pid = {old.info.backend_pid}"
        assert outcome(new, session) == [(oid, name, HIDDEN)]
        new.execute("SELECT 2 AS secret")
        assert [calls for _, calls in outcome(main, recorded)] == [1, 1]
        assert outcome(old, recorded) == ([(oid, 1)] if name else [])
        for caller, target in ((old, new), (new, old)):
            assert outcome(caller, f"SELECT pg_terminate_backend({target.info.backend_pid})") == DENIED


@pytest.mark.parametrize("removal", [DROP, RENAME])
def test_an_open_session_gains_nothing_from_a_new_role_of_its_name(main, old, removal):
    main.execute("CREATE TABLE notes AS SELECT 'ann' AS owner; GRANT SELECT ON notes TO PUBLIC")
    own_notes = "SELECT count(*) FROM notes WHERE owner IN (current_user, session_user)"
    assert old.execute(own_notes, prepare=True).fetchall() == [(1,)]
    main.execute(f"{removal}; {CREATE} SUPERUSER")
    for statement in (
        "SET log_min_duration_statement = 0",
        "SET ROLE ann",
        "SET SESSION AUTHORIZATION ann",
        "SELECT pg_stat_statements_reset()",
        f"SELECT pg_cancel_backend({main.info.backend_pid})",
    ):
        assert outcome(old, statement) == DENIED, statement
    assert old.execute(own_notes, prepare=True).fetchall() == [(0,)]
    assert outcome(old, "DISCARD ALL") == "DISCARD ALL"


@pytest.mark.parametrize("statement", ["TABLE mine", "TABLE shared", "COPY shared TO STDOUT"])
def test_the_search_path_follows_a_rename(main, old, statement):
    main.execute(f"""{RENAME}; {CREATE}; GRANT pg_read_all_data TO former;
        CREATE SCHEMA ann; CREATE TABLE ann.shared AS SELECT 1; CREATE SCHEMA former;
        CREATE TABLE former.shared AS SELECT 2; CREATE TABLE former.mine AS SELECT 2""")
    assert outcome(old, statement) in ([(2,)], [b"2\n"])
    assert outcome(old, "SELECT current_user, session_user") == [("former", "former")]


def test_a_rollback_and_a_reset_return_to_the_same_role(main, old):
    main.execute(f"ALTER ROLE ann SUPERUSER; {RENAME}; {CREATE}")
    for start, end in (
        ("BEGIN; SET ROLE ann", "ROLLBACK"),
        ("SET ROLE ann", "RESET ROLE"),
        ("SET SESSION AUTHORIZATION ann", "RESET SESSION AUTHORIZATION"),
    ):
        old.execute(start)
        assert outcome(old, "TABLE pg_authid") == DENIED
        old.execute(end)
        assert outcome(old, "SELECT rolname FROM pg_authid WHERE rolname = current_user") == [("former",)]


def test_a_password_opens_no_role_that_is_created_during_the_login(fresh_server, main, monkeypatch):
    find = Lease.role

    async def replace_afterwards(lease, user):
        role = await find(lease, user)
        await asyncio.to_thread(main.execute, f"{DROP}; CREATE USER ann PASSWORD 'other'")
        return role

    monkeypatch.setattr(Lease, "role", replace_afterwards)
    with pytest.raises(psycopg.OperationalError, match="dropped or renamed"):
        connect(fresh_server.conninfo, "ann")


def test_the_settings_of_a_source_role_end_with_it(pair):
    name = f"tenant_of_{pair.source.name}"
    configure = f"ALTER ROLE {name} SET app.tenant = 7"
    served(pair, f"CREATE USER {name} PASSWORD '{name}'")
    pair.start(f"{TABLES} CREATE ROLE {name}")
    for script, expected in (
        (configure, "7"),
        (f"ALTER ROLE {name} RENAME TO former_{name}; CREATE ROLE {name}", None),
        (f"DROP ROLE former_{name}; {configure}", "7"),
        (f"DROP ROLE {name}; CREATE ROLE {name}", None),
    ):
        pair.change(script)
        with connect(pair.server.conninfo, name) as connection:
            assert outcome(connection, "SELECT current_setting('app.tenant', true)") == [(expected,)]
