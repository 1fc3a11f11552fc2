"""Roles and privileges, compared with PostgreSQL."""

import random
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psycopg
import pytest
from crescando_postgres import ServerThread, auth
from crescando_postgres.access.guard import Guard
from postgres_role_cases import GRANTS, MATRIX, STORY, TABLES
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_dump import new_database, run
from test_postgres_two_servers import servers  # noqa: F401

import crescando
from crescando import backup, restore
from crescando.query import usage
from tests.scale import full_only, quick_cases
from tests.system import needs

DENIED = "42501"
STATEMENTS = re.split(r"\n| \| ", MATRIX.strip())


def connect(conninfo, user="crescando", **options):
    login = {} if user == "crescando" else {"user": user, "password": user}
    return psycopg.connect(conninfo, autocommit=True, **{"prepare_threshold": None} | login | options)


def outcome(connection, statement):
    """Return the SQLSTATE of a statement, or the rows or the tag of its last result."""
    cursor = connection.cursor()
    try:
        if statement.startswith("COPY"):
            with cursor.copy(statement) as copy:
                return sorted(map(bytes, copy)) if "STDOUT" in statement else copy.write("9\n")
        cursor.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    while cursor.nextset():
        pass
    has_rows = cursor.description and not statement.startswith("EXPLAIN")
    return sorted(cursor, key=repr) if has_rows else cursor.statusmessage


@pytest.fixture(scope="module")
def both(server, referee):  # noqa: F811
    referee.execute("CREATE USER crescando SUPERUSER")
    found = (
        server.conninfo,
        f"host={referee.info.host} port={referee.info.port} user=crescando dbname=postgres",
    )
    for each in found:
        with connect(each) as main:
            main.execute("CREATE USER ann PASSWORD 'ann'")
    return found


def differences(both, grants, statements):
    def outcomes(conninfo):
        own = new_database(conninfo, f"{TABLES}; {GRANTS[grants]}")
        with connect(own) as main, connect(own, "ann") as ann:
            for statement in statements:
                if statement.startswith(("TABLE t", "SELECT v")) and "INTO" not in statement:
                    outcome(main, statement)  # Fills the caches that sessions share.
                with ann.transaction(force_rollback=True):
                    yield outcome(ann, statement)

    return [each for each in zip(statements, *map(outcomes, both), strict=True) if each[1] != each[2]]


@quick_cases("writes")
@pytest.mark.parametrize(
    "grants", [x if x in ("nothing", "writes") else pytest.param(x, marks=full_only) for x in GRANTS]
)
def test_statements_need_the_same_privileges_as_in_postgresql(both, grants):
    found = differences(both, grants, STATEMENTS)
    assert not found, "\n".join(map(str, found))


def test_the_matrix_finds_a_write_that_reads_without_select(both, monkeypatch):
    monkeypatch.setattr(usage, "_reads_target", lambda *_: False)
    found = differences(both, "writes", [each for each in STATEMENTS if each.startswith("DELETE")])
    assert [each[2] for each in found] == [DENIED] * 2


def story(conninfo):
    own, sessions = new_database(conninfo), {}
    with ExitStack() as stack:
        for user, line in re.findall(r"(?m)^(\w+): (.*)", STORY):
            sessions[user] = sessions.get(user) or stack.enter_context(connect(own, user))
            for statement in line.split(" | "):
                if statement == "pg_dump":
                    yield (
                        statement,
                        sorted(
                            re.findall(r".*(?:GRANT|REVOKE|(?<!public )OWNER).*", run("pg_dump", "-s", own))
                        ),
                    )
                elif statement[0] == "\\":  # The order within a list depends on OIDs.
                    yield statement, sorted(re.split(r"[|\n{},]", run("psql", "-XAtc", statement, own)))
                else:
                    yield statement, outcome(sessions[user], statement)


@full_only
@needs("pg_dump", "psql")
def test_an_application_and_a_dashboard_behave_as_in_postgresql(both):
    found = [(*x, y[1]) for x, y in zip(*map(story, both), strict=True) if x != y]
    assert not found, "\n".join(map(str, found))


@contextmanager
def with_ann(server, script=""):
    with connect(server.conninfo) as main:
        main.execute(f"CREATE USER ann PASSWORD 'ann'; {script}")
        with connect(server.conninfo, "ann") as ann:
            yield main, ann


def refusal(*arguments, **options):
    with pytest.raises(psycopg.OperationalError) as caught:
        connect(*arguments, **options)
    return str(caught.value)


@needs("psql")
def test_a_login_needs_its_password_and_connect(fresh_server):
    conninfo = fresh_server.conninfo
    with with_ann(fresh_server) as (main, _):
        command = ["psql", "-Xc", r"\password", f"{conninfo} user=ann password=ann"]
        subprocess.run(command, input=b"s3cret\ns3cret\n", check=True, start_new_session=True, timeout=60)
        connect(conninfo, "ann", password="s3cret").close()
        assert "authentication failed" in refusal(conninfo, "ann")
        main.execute("ALTER ROLE ann PASSWORD 'pl41n'")
        assert "pl41n" not in repr(fresh_server.store.schemas())
        assert "SCRAM" not in repr([outcome(main, f"TABLE {x}") for x in ("pg_roles", "pg_user")])
        for change, message in {
            "REVOKE CONNECT ON DATABASE crescando FROM PUBLIC": "permission denied for database",
            "ALTER ROLE ann NOLOGIN": "not permitted to log in",
            "ALTER ROLE ann LOGIN PASSWORD NULL": "authentication failed",
        }.items():
            main.execute(change)
            assert message in refusal(conninfo, "ann", password="pl41n")


@pytest.mark.parametrize("text", ["alter user a Password 'x1'", "SELECT 1; CREATE/**/ROLE a PASSWORD $$x1"])
def test_a_password_is_removed_from_a_statement_that_is_shown(text):
    assert "x1" not in auth.without_password(text)
    assert auth.without_password("SELECT password, x1 FROM role").endswith("role")


def test_the_built_in_logins_keep_their_abilities(fresh_server):
    script = "CREATE TABLE t AS SELECT 1 AS x; REVOKE ALL ON DATABASE crescando FROM PUBLIC; "
    script += "GRANT CONNECT ON DATABASE crescando TO ann"
    with with_ann(fresh_server, script) as (main, _), connect(fresh_server.read_only_conninfo) as reader:
        main.execute("ALTER TABLE t OWNER TO ann; GRANT INSERT ON t TO PUBLIC")
        main.execute("REVOKE ALL ON SCHEMA public FROM PUBLIC, crescando, crescando_readonly")
        assert outcome(main, "TABLE t") == outcome(reader, "TABLE t") == [(1,)]
        for each in (
            "INSERT INTO t VALUES (1)",
            "CREATE ROLE x",
            "GRANT ALL ON t TO PUBLIC",
            "DROP OWNED BY ann",
        ):
            assert outcome(reader, each) == "25006"
        assert outcome(reader, "SET ROLE ann") == DENIED
        main.execute("DROP SCHEMA public CASCADE")
        connect(fresh_server.conninfo, "ann").close()


@pytest.mark.parametrize(
    "statement",
    [
        *(f"CREATE ROLE x {x}" for x in ("CREATEROLE", "VALID UNTIL '2030-01-01'", "CONNECTION LIMIT 3")),
        *(
            f"GRANT {x} TO ann"
            for x in ("SELECT (a) ON t", "USAGE ON TYPE t", "crescando", "ALL ON pg_class")
        ),
        "GRANT SELECT ON t TO ann WITH GRANT OPTION",
        "ALTER ROLE crescando PASSWORD 'x'",
        f"CREATE ROLE x PASSWORD 'md5{'0' * 32}'",
    ],
)
def test_the_rest_is_refused(server, statement):
    with connect(server.conninfo) as main:
        assert outcome(main, statement) == "0A000"


def test_an_error_has_no_values_of_an_unreadable_table(fresh_server):
    script = """
        CREATE TABLE t (k text PRIMARY KEY, a text, n int NOT NULL, UNIQUE (a, n), CHECK (n < length(k)));
        CREATE TABLE c (k text REFERENCES t DEFERRABLE); GRANT UPDATE, DELETE ON t TO ann;
        INSERT INTO t VALUES ('hidden 1', 'hidden', 1), ('hidden 2', 'hidden', 2);
        INSERT INTO c VALUES ('hidden 1')
    """
    updates = [f"UPDATE t SET n = {x}" for x in (1, 99, "NULL", "1 / floor(random())")]

    def reports(connection):
        for each in (*updates, "DELETE FROM t", "SET CONSTRAINTS ALL DEFERRED; DELETE FROM t; SELECT 1"):
            with pytest.raises(psycopg.DatabaseError) as caught:
                connection.execute(each)
            assert caught.value.sqlstate != DENIED
            yield str(caught.value)

    with with_ann(fresh_server, script) as (main, ann):
        assert "hidden" in "".join(reports(main))
        assert "hidden" not in "".join(reports(ann))


@pytest.mark.parametrize("statement", ["TABLE outer_view", "CREATE TABLE c AS TABLE outer_view"])
def test_a_view_that_is_replaced_after_the_check_is_checked_again(fresh_server, monkeypatch, statement):
    script = "CREATE TABLE t AS SELECT 1::int8 AS x; GRANT CREATE ON SCHEMA public TO ann"
    approve = Guard.approve

    def approve_and_replace(*arguments):
        approved = approve(*arguments)
        fresh_server.store.sql("CREATE OR REPLACE VIEW inner_view AS SELECT x FROM t")
        return approved

    with with_ann(fresh_server, script) as (_, ann):
        ann.execute(
            "CREATE VIEW inner_view AS SELECT 0::int8 AS x; CREATE VIEW outer_view AS TABLE inner_view"
        )
        monkeypatch.setattr(Guard, "approve", approve_and_replace)
        assert outcome(ann, statement) == DENIED


def test_a_rename_does_not_redirect_a_view(fresh_server):
    with with_ann(fresh_server, TABLES) as (_, ann):
        ann.execute("CREATE VIEW w AS WITH x AS (TABLE t) SELECT v FROM own")
        outcome(ann, "ALTER TABLE own RENAME TO x")
        assert outcome(ann, "TABLE w") in (DENIED, [("a",)])


def test_a_change_holds_on_another_server_at_once(servers):  # noqa: F811
    first, second = (each.conninfo for each in servers)
    script = "CREATE ROLE r ROLE ann; CREATE TABLE t AS SELECT 1 AS x; GRANT SELECT ON t TO r"
    with with_ann(servers[0], script) as (main, _), connect(second, "ann", prepare_threshold=0) as ann:
        for change in ("r {} ann", "SELECT ON t {} r", "USAGE ON SCHEMA public {} PUBLIC"):
            for statement in ("TABLE t", "COPY t TO STDOUT"):
                assert outcome(ann, statement) in ([(1,)], [b"1\n"])
                main.execute(f"REVOKE {change.format('FROM')}" + "; SELECT 1" * ("r {" in change))
                assert outcome(ann, statement) == DENIED
                main.execute(f"GRANT {change.format('TO')}")
        main.execute("ALTER ROLE ann PASSWORD 'new'")
        assert "authentication failed" in refusal(second, "ann")
        connect(second, "ann", password="new").close()

        def add(n):
            with connect((first, second)[n % 2]) as own:
                own.execute(f"CREATE ROLE r{n}")
                own.execute(f"GRANT SELECT ON t TO r{n}" + "; SELECT 1" * (n > 3))

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(add, range(8)))
        query = (
            "SELECT count(*) FROM pg_roles WHERE rolname ~ '^r.$' AND has_table_privilege(oid, 't', 'select')"
        )
        assert outcome(main, query) == [(8,)]


def test_roles_survive_a_restart_a_backup_and_a_template(tmp_path):
    def check(store):
        with ServerThread(store) as server:
            for database in ("crescando", "copied"):
                with connect(server.conninfo, "ann", dbname=database) as ann:
                    found = [outcome(ann, f"TABLE {each}") for each in ("t", "mine", "own", "shown")]
                    assert found == [DENIED, DENIED, [(1, "a")], [(1,), (2,)]]
                    ann.execute("CREATE TABLE x (id int); DROP TABLE x")

    with (
        crescando.open(tmp_path / "data") as store,
        ServerThread(store) as server,
        connect(server.conninfo) as main,
    ):
        main.execute(f"CREATE USER ann PASSWORD 'ann'; {TABLES}")
        main.execute("ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO ann")
        main.execute("CREATE DATABASE copied TEMPLATE crescando")
    with crescando.open(tmp_path / "data") as store:
        check(store)
        backup(store, tmp_path / "backup")
    with crescando.open() as store:
        restore(store, tmp_path / "backup")
        check(store)


def test_followed_tables_keep_their_grants_and_get_the_default_ones(pair):
    pair.start("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int); INSERT INTO t VALUES (1)")
    pair.check("t")
    script = "GRANT SELECT ON t TO ann; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO ann"
    with with_ann(pair.server, script) as (main, ann):
        pair.change("TRUNCATE t; ALTER TABLE t ADD n int DEFAULT 2; INSERT INTO t VALUES (3)", "t")
        pair.change("CREATE TABLE v AS SELECT 4 AS id", "v")
        assert [outcome(ann, f"TABLE {each}") for each in "tuv"] == [[(3, 2)], DENIED, [(4,)]]
        main.execute("REVOKE ALL ON ALL TABLES IN SCHEMA public FROM ann")
        main.execute("ALTER TABLE u OWNER TO ann")
        pair.change("INSERT INTO u VALUES (5)", "u")
        assert [outcome(ann, f"TABLE {each}") for each in "tuv"] == [DENIED, [(5,)], DENIED]


def test_session_authorization_behaves_as_in_postgresql(both):
    roles = ("crescando", "ann", "team", "chief", "absent")
    settings = ("SESSION AUTHORIZATION", "LOCAL SESSION AUTHORIZATION", "ROLE")
    statements = [f"SET {setting} {role}" for setting in settings for role in roles]
    statements += ["RESET SESSION AUTHORIZATION", "RESET ROLE", "RESET ALL", "DISCARD ALL", "TABLE t"]
    statements += ["BEGIN", "COMMIT", "ROLLBACK", "SELECT count(*) > 0 FROM pg_authid"] * 2
    script = random.Random(5).choices(statements, k=200)

    def outcomes(conninfo):
        roles = "CREATE ROLE team ROLE ann; CREATE USER chief SUPERUSER PASSWORD 'chief'"
        own = new_database(conninfo, f"{roles}; CREATE TABLE t (id int)")
        for login in ("crescando", "chief", "ann"):
            with connect(own, login) as session:
                for each in script:
                    yield each, outcome(session, each), outcome(session, "SELECT session_user, current_user")
        with connect(own) as main:
            main.execute("DROP ROLE team, chief")

    ours, theirs = (list(outcomes(each)) for each in both)
    assert ours == theirs


def test_a_template_passes_on_its_default_privileges(both):
    def privileges(conninfo):
        with connect(conninfo) as main:
            main.execute("CREATE DATABASE pattern")
            with connect(conninfo, dbname="pattern") as source:
                source.execute("GRANT CREATE ON DATABASE pattern TO ann")
                for each in ("SELECT ON TABLES", "USAGE ON SEQUENCES", "USAGE ON SCHEMAS"):
                    source.execute(f"ALTER DEFAULT PRIVILEGES GRANT {each} TO ann")
                source.execute("ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT INSERT ON TABLES TO ann")
            main.execute("CREATE DATABASE copied TEMPLATE pattern")
        with connect(conninfo, dbname="copied") as copy:
            copy.execute("CREATE TABLE t (id serial); CREATE SCHEMA s")
            return copy.execute(
                "SELECT has_table_privilege('ann', 't', 'select'), has_table_privilege('ann', 't', 'insert'),"
                "has_sequence_privilege('ann', 't_id_seq', 'usage'),"
                "has_schema_privilege('ann', 's', 'usage'), has_database_privilege('ann', 'copied', 'create')"
            ).fetchone()

    assert list(map(privileges, both)) == [(True, True, True, True, False)] * 2


@quick_cases("--globals-only")
@pytest.mark.parametrize("options", ["--globals-only", "--roles-only --no-role-passwords", "--no-sync"])
@needs("pg_dumpall", "psql")
def test_pg_dumpall_is_restored(options, monkeypatch):
    monkeypatch.setenv("PGPASSWORD", "pw")  # pg_dumpall does not pass its own to pg_dump.

    def dump(server):
        return re.sub(r"\\(un)?restrict .*", "", run("pg_dumpall", *options.split(), "-d", server.conninfo))

    with ExitStack() as stack:
        stores = [stack.enter_context(crescando.open(timeout_s=120)) for _ in range(2)]
        source, target = (stack.enter_context(ServerThread(x, "127.0.0.1:0", password="pw")) for x in stores)
        with connect(source.conninfo) as main:
            main.execute(
                """CREATE ROLE "A team" NOINHERIT; CREATE USER bob CREATEDB PASSWORD 'bob' IN ROLE "A team";
                GRANT pg_monitor TO bob; ALTER ROLE bob SET search_path = "A b", public"""
            )
            main.execute("CREATE DATABASE shop OWNER bob")
            main.execute("ALTER DATABASE shop SET lock_timeout = '3s'")
        script = dump(source)
        command = ["psql", "-Xq", target.conninfo]
        done = subprocess.run(command, input=script, capture_output=True, text=True, timeout=120, check=True)
        built_in = f'ERROR:  (role|database) "({auth.USER}|{auth.READ_ONLY_USER})" already exists\n'
        assert re.sub(built_in, "", done.stderr) == ""
        assert dump(target) == script
        assert 'GRANT "A team" TO bob' in script
        assert ("lock_timeout TO '3s'" in script) == ("-only" not in options)
        if "--no-role-passwords" not in options:
            with connect(target.conninfo, "bob") as bob:
                assert outcome(bob, "SHOW search_path") == [('"A b", public',)]
