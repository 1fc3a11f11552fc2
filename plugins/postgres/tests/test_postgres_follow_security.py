"""A role reads no row, and calls no function, that the source withholds from the role of the same name."""

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower, FollowError, unfollow
from crescando_postgres.mirror import Mirror
from msgspec.structs import replace
from postgres_pair import PARTED, UNMERGED, Sessions, served

import crescando
from crescando.catalog.source_objects import objects_of

PAY = """
    CREATE TABLE pay (id int PRIMARY KEY, who text, amount int,
        twice int GENERATED ALWAYS AS (amount * 2) STORED);
    INSERT INTO pay VALUES (1, 'boss', 900), (2, 'clerk', 10); CREATE POLICY own ON pay USING (who <> 'boss');
    CREATE TABLE open (id int PRIMARY KEY); INSERT INTO open VALUES (1), (2)"""
SECURE = "ALTER TABLE pay ENABLE ROW LEVEL SECURITY"


@pytest.fixture
def dash(pair):
    """The guide's role, on both sides."""
    name = f"dash_{pair.source.name}"
    pair.source.execute(f"CREATE ROLE {name} LOGIN IN ROLE pg_read_all_data")
    served(pair, f"CREATE ROLE {name} LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data")
    yield name
    pair.source.execute(f"DROP OWNED BY {name} CASCADE; DROP ROLE {name}")


def is_denied(server, role, query):
    with psycopg.connect(server.url, autocommit=True, user=role, password="secret") as connection:
        try:
            connection.execute(query)
        except psycopg.errors.InsufficientPrivilege:
            return True
    return False


def test_every_route_to_a_secured_table_needs_a_grant(pair, dash):
    pair.start(f"""{PAY}; {SECURE}; CREATE VIEW by_owner AS TABLE pay;
        CREATE MATERIALIZED VIEW kept AS TABLE pay;
        CREATE VIEW invoked WITH (security_invoker) AS TABLE pay; CREATE VIEW above AS TABLE invoked;
        CREATE FUNCTION total() RETURNS bigint RETURN (SELECT sum(amount) FROM pay);
        CREATE FUNCTION listed() RETURNS SETOF int LANGUAGE sql AS 'SELECT amount FROM pay';
        CREATE FUNCTION nested(n bigint DEFAULT total()) RETURNS bigint RETURN n;
        CREATE VIEW calling AS SELECT total(); CREATE VIEW mixed AS SELECT id, total() FROM by_owner""")
    pair.check()
    routes = (
        *(f"TABLE {each}" for each in ("pay", "invoked", "above", "calling", "mixed")),
        *(f"SELECT {each}" for each in ("count(*) FROM pay", "twice FROM pay", "total()", "nested()")),
        "SELECT * FROM listed()",
        "SELECT id FROM open WHERE EXISTS (SELECT FROM pay WHERE amount > 100)",
        "WITH w AS (TABLE pay) SELECT id FROM open JOIN w USING (id)",
        "EXPLAIN ANALYZE TABLE pay",
        "CREATE TEMP TABLE loot AS TABLE pay",
    )
    with Sessions(pair, user=dash) as both:
        both.deny(*routes)
        both.agree("TABLE open ORDER BY 1", "TABLE by_owner ORDER BY 1", "TABLE kept ORDER BY 1")
        both.agree("SELECT count(*) FROM pg_stats WHERE tablename = 'pay'")
        for script in (
            "COPY pay TO STDOUT",
            "COPY (TABLE invoked) TO STDOUT",
            "DECLARE c CURSOR WITH HOLD FOR TABLE pay; FETCH ALL c",
            "CREATE TEMP VIEW own AS TABLE pay; TABLE own",
        ):
            assert is_denied(pair.server, dash, script), script
        served(pair, "CREATE VIEW shown AS SELECT id FROM pay WHERE who <> 'boss'")
        assert both.ours.execute("TABLE shown").fetchall() == [(2,)]
        served(pair, f"GRANT SELECT ON pay TO {dash}")
        pair.source.execute(f"ALTER ROLE {dash} BYPASSRLS")
        both.agree("TABLE pay ORDER BY 1", "TABLE above ORDER BY 1", "TABLE calling", "SELECT nested()")


def test_later_row_security_reaches_cached_plans_and_other_servers(pair, dash):
    pair.start(f"{PAY}; CREATE VIEW invoked WITH (security_invoker) AS TABLE pay")
    pair.check()
    queries = "SELECT max(amount) FROM pay", "SELECT max(amount) FROM invoked", "EXECUTE p"
    with (
        pair.store.session("second") as store,
        ServerThread(store) as second,
        psycopg.connect(second.url, autocommit=True, user=dash, password="secret") as other,
        Sessions(pair, user=dash) as both,
    ):
        both.run("PREPARE p AS SELECT max(amount) FROM pay")
        for _ in range(2):
            for _ in range(7):  # The driver prepares a statement after five runs.
                both.agree(*queries)
                assert [other.execute(each).fetchall() for each in queries[:2]] == [[(900,)]] * 2
            pair.change(SECURE)
            both.deny(*queries)
            for each in queries[:2]:
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    other.execute(each)
            assert pair.change("ALTER TABLE pay DISABLE ROW LEVEL SECURITY") == 0


def test_no_row_that_follows_the_policy_is_readable(pair, dash, monkeypatch):
    def checked_flush(mirror, position):
        flush(mirror, position)
        for table in ("pay", "late", "wages"):
            if table in pair.store.schemas() and pair.local(f"SELECT 1 FROM {table} WHERE id = 7"):
                outcomes.append((table, is_denied(pair.server, dash, f"TABLE {table}")))

    pair.start(PAY)
    pair.check()
    flush, outcomes = Mirror.flush, []
    monkeypatch.setattr(Mirror, "flush", checked_flush)
    pair.change(f"{SECURE}; INSERT INTO pay VALUES (7, 'boss', 1)")
    pair.change("CREATE TABLE late AS SELECT 7 AS id; ALTER TABLE late ENABLE ROW LEVEL SECURITY")
    pair.change("ALTER TABLE pay RENAME TO wages; INSERT INTO wages VALUES (8, 'boss', 1)")
    assert pair.change("ALTER TABLE wages ALTER id TYPE bigint") > 0
    assert set(outcomes) == {("pay", True), ("late", True), ("wages", True)}


def test_default_privileges_do_not_cover_a_secured_table(pair, dash):
    served(pair, f"ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {dash}")
    served(pair, f"REVOKE pg_read_all_data FROM {dash}")
    pair.start(f"{PAY}; {SECURE}; {UNMERGED}; ALTER TABLE sales ENABLE ROW LEVEL SECURITY")
    pair.check()
    with Sessions(pair, user=dash) as both:
        both.deny("TABLE pay", "TABLE sales")
        both.agree("TABLE open ORDER BY 1")


@pytest.mark.parametrize(
    ("schema", "options"),
    [(PARTED, ""), (PARTED, " WITH (publish_via_partition_root)"), (UNMERGED, "")],
    ids=["merged", "root", "union"],
)
def test_only_the_policies_of_the_named_table_count(pair, dash, schema, options):
    pair.start(f"{schema}; ALTER TABLE low ENABLE ROW LEVEL SECURITY", "ALL TABLES" + options)
    pair.check()
    with Sessions(pair, user=dash) as both:
        both.deny("TABLE low")
        both.agree("TABLE sales ORDER BY 1", "TABLE high")
        pair.change("ALTER TABLE sales ENABLE ROW LEVEL SECURITY")
        both.deny("TABLE sales", "TABLE low")
        both.agree("TABLE high")
        pair.change("ALTER TABLE sales DETACH PARTITION low")
        both.deny("TABLE sales", "TABLE low")


def test_a_view_whose_owner_is_restricted_is_refused_to_all(pair, dash):
    pair.start(f"{PAY}; CREATE VIEW owned AS TABLE pay; CREATE VIEW above AS TABLE owned")
    pair.change(f"ALTER VIEW owned OWNER TO {dash}", "above")
    pair.change(SECURE, "pay")
    with Sessions(pair) as superuser, Sessions(pair, user=dash) as restricted:
        for both in (superuser, restricted):
            both.deny("TABLE owned", "TABLE above")
        pair.change("ALTER VIEW owned OWNER TO CURRENT_USER")
        restricted.agree("TABLE above ORDER BY 1")


def test_tables_stay_secured_without_a_follower_and_after_it(pair, dash):
    pair.start(f"{PAY}; {SECURE}")
    pair.check()
    pair.stop()
    assert is_denied(pair.server, dash, "TABLE pay")
    # As 0.8.0 has left it.
    with Mirror(pair.store, "p", lambda *_: None) as mirror:
        [entry] = (each for each in pair.store.schemas().values() if each.kind == "mirror")
        mirror.entries.set_definitions([], replace(objects_of(entry), secured_tables=("pay",)))
        mirror.entries.set_row_security({"pay": None})
    assert is_denied(pair.server, dash, "TABLE pay")
    unfollow(pair.store, pair.source.url, "p")
    assert is_denied(pair.server, dash, "TABLE pay")
    assert not is_denied(pair.server, dash, "TABLE open")


def test_a_restored_table_stays_secured(pair, dash, tmp_path):
    pair.start(f"{PAY}; {SECURE}")
    pair.check()
    crescando.backup(pair.store, tmp_path / "backup")
    with crescando.open() as store:
        crescando.restore(store, tmp_path / "backup")
        with ServerThread(store) as server:
            assert [is_denied(server, dash, f"TABLE {each}") for each in ("pay", "open")] == [True, False]


def test_the_read_only_login_is_restricted_too(pair):
    pair.start(f"""{PAY}; {SECURE}; CREATE VIEW invoked WITH (security_invoker) AS TABLE pay;
        CREATE VIEW by_owner AS TABLE pay; CREATE FUNCTION salt() RETURNS int RETURN 7;
        REVOKE EXECUTE ON FUNCTION salt FROM PUBLIC""")
    pair.check()
    with ServerThread(pair.store, read_only_password="secret") as server:
        queries = "TABLE pay", "TABLE invoked", "SELECT salt()", "TABLE open", "TABLE by_owner"
        assert [is_denied(server, "crescando_readonly", x) for x in queries] == [True] * 3 + [False] * 2


def test_a_revoked_function_stays_revoked(pair, dash):
    pair.start(f"""{PAY}; CREATE FUNCTION salt(n int) RETURNS int RETURN n + 7;
        CREATE FUNCTION salt(s text) RETURNS int RETURN 0;
        CREATE OPERATOR ### (rightarg = int, function = salt);
        CREATE FUNCTION parsed() RETURNS int RETURN salt(1);
        CREATE FUNCTION written() RETURNS int LANGUAGE sql AS 'SELECT salt(1)';
        CREATE FUNCTION defaulted(n int DEFAULT salt(1)) RETURNS int RETURN n;
        CREATE VIEW direct AS SELECT salt(1); CREATE VIEW above AS TABLE direct;
        CREATE VIEW indirect AS SELECT written()""")
    pair.check()
    calls = (
        *(f"SELECT {each}" for each in ("salt(1)", "salt(2)", "parsed()", "written()", "defaulted()")),
        *(f"TABLE {each}" for each in ("direct", "above", "indirect")),
        "SELECT * FROM salt(1)",
        "SELECT id FROM open WHERE salt(id) = 8",
    )
    with Sessions(pair, user=dash) as both, Sessions(pair) as superuser:
        for _ in range(7):
            both.agree(*calls)
        pair.change("REVOKE EXECUTE ON FUNCTION salt(int) FROM PUBLIC")
        both.both_fail(*calls, sqlstate="42501")
        both.both_fail("SELECT ### 1")
        both.agree("SELECT salt('a'::text)", "SELECT defaulted(1)")
        superuser.agree(*calls)
        pair.change(f"GRANT EXECUTE ON FUNCTION salt(int) TO {dash}")
        both.agree(*calls)
        pair.change("REVOKE ALL ON FUNCTION salt(int) FROM CURRENT_USER, " + dash)
        both.both_fail(*calls, sqlstate="42501")


def test_policies_never_filter_the_copy(pair, dash):
    pair.source.execute(f"{PAY}; {SECURE}; CREATE PUBLICATION p FOR TABLE pay; ALTER ROLE {dash} REPLICATION")
    with pytest.raises(FollowError, match="BYPASSRLS"):
        Follower(pair.store, psycopg.conninfo.make_conninfo(pair.source.url, user=dash), "p")
    assert "pay" not in pair.store.schemas()
